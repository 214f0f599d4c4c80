//! The ids of stores and of transactions.

use concur_base::{Epoch, GroupId, Malformed, wire_struct};
use std::fmt;
use std::str::FromStr;

/// One history of a store. A recovery or a restore gives the store another id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoreId {
    /// The store's group.
    pub group: GroupId,
    /// The epoch in which the history began.
    pub history: Epoch,
}

/// The id of one attempt of a transaction. Its text is `GROUP-HISTORY-TICKET-NONCE`, in hexadecimal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TxnId {
    /// A recent value of the home's counter. Ids sort by it.
    pub ticket: u64,
    /// The store that decides.
    pub home: StoreId,
    /// Random bits.
    pub nonce: u128,
}

impl fmt::Display for TxnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}-{:x}-{:032x}", self.home.group.0, self.home.history.0, self.ticket, self.nonce)
    }
}

impl FromStr for TxnId {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let parse = || {
            let mut fields = text.splitn(4, '-');
            let mut number = || u64::from_str_radix(fields.next()?, 16).ok();
            let (home, ticket) = (StoreId { group: GroupId(number()?), history: Epoch(number()?) }, number()?);
            Some(Self { ticket, home, nonce: u128::from_str_radix(fields.next()?, 16).ok()? })
        };
        parse().ok_or(Malformed { what: "transaction id" })
    }
}

wire_struct!(StoreId { group, history });
wire_struct!(TxnId { ticket, home, nonce });
