//! The keys and values of a run. Each has the marker of its route's region, and each value has a unique *mark*.

use bytes::Bytes;

/// The region of each route. Only the first route grows.
pub(super) const REGIONS: [&str; 2] = ["eu", "us"];
pub(super) const GROWING_ROUTE: usize = 0;
/// The number of accounts in each route.
const ACCOUNT_COUNTS: [u64; 2] = [8, 2];
const OPENING_BALANCE: i64 = 100;

/// The use of a key.
#[derive(Debug, Clone, Copy)]
pub(super) enum KeyKind {
    Account,
    /// Clients overwrite and delete it.
    Plain,
    Lock,
    /// It has a TTL.
    Expiring,
    /// Its value is so large that the copy needs several pages.
    Ballast,
}

/// The content of a value.
#[derive(Debug, Clone, Copy)]
pub(super) struct Value {
    /// Identifies the write. It is also the id of a lock's lease.
    pub(super) mark: u64,
    pub(super) balance: i64,
}

impl KeyKind {
    pub(super) fn prefix(self, route: usize) -> String {
        format!("{}{self:?}/", route_prefix(route))
    }

    pub(super) fn key(self, route: usize, number: u64) -> Bytes {
        let tag = match self {
            Self::Lock => format!("{{{number}}}"),
            Self::Ballast => "{ballast}".into(),
            Self::Account | Self::Plain | Self::Expiring => String::new(),
        };
        format!("{}{tag}{number}{}", self.prefix(route), marker(route)).into()
    }
}

impl Value {
    pub(super) fn opening(mark: u64) -> Self {
        Self { mark, balance: OPENING_BALANCE }
    }

    pub(super) fn encode(self, route: usize) -> Bytes {
        [&self.mark.to_le_bytes(), &self.balance.to_le_bytes(), marker(route).as_bytes()].concat().into()
    }

    pub(super) fn decode(bytes: &[u8]) -> Self {
        let (numbers, _) = bytes.as_chunks();
        Self { mark: u64::from_le_bytes(numbers[0]), balance: i64::from_le_bytes(numbers[1]) }
    }
}

pub(super) fn route_prefix(route: usize) -> String {
    format!("{}/", REGIONS[route])
}

pub(super) fn route_of(key: &[u8]) -> usize {
    REGIONS.iter().position(|region| key.starts_with(region.as_bytes())).expect("every key has a route")
}

pub(super) fn accounts() -> Vec<Bytes> {
    let accounts_of = |(route, count): (usize, u64)| (0..count).map(move |number| KeyKind::Account.key(route, number));
    ACCOUNT_COUNTS.into_iter().enumerate().flat_map(accounts_of).collect()
}

pub(super) fn total_balance() -> i64 {
    accounts().len() as i64 * OPENING_BALANCE
}

/// Whether a message has a key or a value of this route.
pub(super) fn has_data_of(route: usize, bytes: &[u8]) -> bool {
    String::from_utf8_lossy(bytes).contains(&marker(route))
}

fn marker(route: usize) -> String {
    format!("<data of {}>", REGIONS[route])
}
