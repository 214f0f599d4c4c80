//! Read tokens: the positions that a client has read and written, which it carries from member to member.
//!
//! A token holds a position for each namespace that the client has used. A member that has applied that position can respond without
//! contacting other members, and the client still sees all its earlier reads and writes. A client can pass the token as text to another
//! client, which then sees at least as much.
//!
//! Positions are comparable only within one history. Restoring a snapshot or forcing a new cluster after quorum loss starts a new history,
//! which may lack the token's position. A token therefore also identifies its cluster and history, and a member rejects foreign tokens.

use crate::{Consistency, Epoch, Frontier, GroupId, Level, Malformed, Reader, Wire, wire_struct};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// The version of the encoding.
const VERSION: u8 = 1;
/// The maximum number of ranges that a token keeps beyond a lane's prefix. Excess ranges are rounded up, so that the token stays short.
const RANGES_MAX: usize = 4;
/// The maximum size of a token that is parsed.
const BYTES_MAX: usize = 64 << 10;

/// The positions that a client has read and written in each namespace that it used. All belong to one cluster and one history.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReadToken {
    /// The cluster; 0 if the token is empty.
    cluster: u64,
    positions: BTreeMap<GroupId, GroupPosition>,
}

/// The applied position of the responding member in one namespace.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Position {
    /// The cluster.
    pub cluster: u64,
    /// The namespace's group.
    pub group: GroupId,
    /// The epoch in which the group's history began; 0 if it was never restored.
    pub history: Epoch,
    /// The applied frontier.
    pub applied: Frontier,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct GroupPosition {
    history: Epoch,
    read_frontier: Frontier,
    write_frontier: Frontier,
}

wire_struct!(GroupPosition { history, read_frontier, write_frontier });

/// A token belongs to a different history than the member's.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct HistoryMismatch;

crate::debug_as_display!(HistoryMismatch);

impl fmt::Display for HistoryMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "the token belongs to another history: this cluster was restored or force-recovered after losing its quorum, and may lack the token's position; retry without a token",
        )
    }
}

impl std::error::Error for HistoryMismatch {}

impl ReadToken {
    /// Whether the token records no read and no write.
    pub fn is_empty(&self) -> bool {
        self.positions.is_empty()
    }

    /// Records a response at this position: to a write if `is_write`, otherwise to a read.
    pub fn record(&mut self, position: Position, is_write: bool) {
        let Position { cluster, group, history, applied } = position;
        if self.cluster != cluster {
            *self = Self { cluster, ..Self::default() };
        }
        if self.has_other_history(group, history) {
            self.positions.retain(|other, _| !other.is_related_to(group));
        }
        let entry = self.positions.entry(group).or_insert_with(|| GroupPosition { history, ..GroupPosition::default() });
        let frontier = if is_write { &mut entry.write_frontier } else { &mut entry.read_frontier };
        frontier.join(&applied);
        frontier.round_up(RANGES_MAX);
    }

    /// Merges another client's token. Its reads and writes both count as reads of this client.
    ///
    /// # Errors
    ///
    /// [`HistoryMismatch`] if `other` belongs to a different cluster or history. This token is then unchanged.
    pub fn join(&mut self, other: &Self) -> Result<(), HistoryMismatch> {
        self.merge(other, false)
    }

    /// Merges the token of a response to this client. Its writes count as this client's writes.
    ///
    /// # Errors
    ///
    /// [`HistoryMismatch`] if `response` belongs to a different cluster or history. This token is then unchanged.
    pub fn merge_response(&mut self, response: &Self) -> Result<(), HistoryMismatch> {
        self.merge(response, true)
    }

    /// The history in which the token has a position of this group.
    pub fn history_of(&self, group: GroupId) -> Option<Epoch> {
        self.positions.get(&group).map(|entry| entry.history)
    }

    /// Like [`history_of`](Self::history_of), but as a hash that also differs between clusters and between groups. Programs store it in
    /// the cursors of watches, so it cannot change.
    pub fn unique_history_of(&self, group: GroupId) -> Option<Epoch> {
        let parts = [self.cluster, group.0, self.history_of(group)?.0];
        Some(Epoch(crate::helpers::fnv1a(parts.into_iter().flat_map(u64::to_le_bytes))))
    }

    fn has_other_history(&self, group: GroupId, history: Epoch) -> bool {
        let related = || self.positions.iter().find(|(other, _)| other.is_related_to(group)).map(|(_, entry)| entry);
        self.positions.get(&group).or_else(related).is_some_and(|entry| entry.history != history)
    }

    fn merge(&mut self, other: &Self, is_own: bool) -> Result<(), HistoryMismatch> {
        let has_other_history = |(group, entry): (&GroupId, &GroupPosition)| self.has_other_history(*group, entry.history);
        if !self.is_empty() && !other.is_empty() && (self.cluster != other.cluster || other.positions.iter().any(has_other_history)) {
            return Err(HistoryMismatch);
        }
        for (&group, GroupPosition { history, read_frontier, write_frontier }) in &other.positions {
            for (applied, is_write) in [(read_frontier, false), (write_frontier, is_own)] {
                if *applied != Frontier::default() {
                    self.record(Position { cluster: other.cluster, group, history: *history, applied: applied.clone() }, is_write);
                }
            }
        }
        Ok(())
    }

    /// The frontier that a read or write in this namespace must follow at this level; `None` if there is none.
    ///
    /// # Errors
    ///
    /// [`HistoryMismatch`] if the token belongs to a different cluster or history.
    pub fn required_frontier(
        &self,
        level: Level,
        cluster: u64,
        group: GroupId,
        history: Epoch,
    ) -> Result<Option<Frontier>, HistoryMismatch> {
        if self.is_empty() {
            return Ok(None);
        }
        let entry = self.positions.get(&group);
        if self.cluster != cluster || self.has_other_history(group, history) {
            return Err(HistoryMismatch);
        }
        let Some(GroupPosition { read_frontier, write_frontier, .. }) = entry else { return Ok(None) };
        let mut frontier = if level == Level::ReadYourWrites { Frontier::default() } else { read_frontier.clone() };
        if level != Level::Monotonic {
            frontier.join(write_frontier);
        }
        Ok((frontier != Frontier::default()).then_some(frontier))
    }
}

impl Consistency {
    /// The requirement of a read at this level in this namespace, for a client with this token.
    ///
    /// # Errors
    ///
    /// [`HistoryMismatch`] if the level uses the token, and the token belongs to a different cluster or history.
    pub fn of_read(token: &ReadToken, level: Level, cluster: u64, group: GroupId, history: Epoch) -> Result<Self, HistoryMismatch> {
        Ok(match level {
            Level::Strong => Self::Strong,
            Level::Bounded(age) => Self::Bounded(age),
            Level::Eventual => Self::Eventual,
            Level::Causal | Level::Monotonic | Level::ReadYourWrites => {
                token.required_frontier(level, cluster, group, history)?.map_or(Self::Eventual, Self::After)
            }
        })
    }
}

impl Wire for ReadToken {
    fn put(&self, out: &mut Vec<u8>) {
        let start = out.len();
        VERSION.put(out);
        self.cluster.put(out);
        self.positions.put(out);
        let hash = checksum(&out[start..]);
        hash.put(out);
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let error = Malformed { what: "token" };
        let mut checksum_reader = r.clone();
        let remaining_before = r.remaining();
        if u8::get(r)? != VERSION {
            return Err(error);
        }
        let token = Self { cluster: Wire::get(r)?, positions: Wire::get(r)? };
        let encoded_bytes = checksum_reader.slice(remaining_before - r.remaining())?;
        if u32::get(r)? == checksum(&encoded_bytes) { Ok(token) } else { Err(error) }
    }
}

/// A short checksum (FNV-1a) that detects truncated or mistyped tokens.
fn checksum(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}

/// Formats the token as hexadecimal digits; an empty token gives an empty string.
impl fmt::Display for ReadToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return Ok(());
        }
        f.write_str(&base16ct::lower::encode_string(&self.to_bytes()))
    }
}

/// Parses a token, or merges several of one history that are separated by commas. Clients that treat tokens as opaque produce such lists.
impl FromStr for ReadToken {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let (text, error) = (text.trim(), Malformed { what: "token" });
        if text.len() / 2 > BYTES_MAX {
            return Err(error);
        }
        let mut parts = text.split(',');
        let mut token = parse_hex(parts.next().unwrap_or_default())?;
        for part in parts {
            token.merge_response(&parse_hex(part)?).map_err(|_| error)?;
        }
        Ok(token)
    }
}

fn parse_hex(text: &str) -> Result<ReadToken, Malformed> {
    let error = Malformed { what: "token" };
    let digits = text.trim();
    if digits.is_empty() {
        return Ok(ReadToken::default());
    }
    let bytes = base16ct::mixed::decode_vec(digits).map_err(|_| error)?;
    ReadToken::from_bytes(&bytes.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position(group: u64, history: u64, count: u64) -> Position {
        Position { cluster: 7, group: GroupId(group), history: Epoch(history), applied: Frontier::slots(Epoch(history + 2), count) }
    }

    fn required_count(token: &ReadToken, level: Level, group: u64) -> Result<Option<u64>, HistoryMismatch> {
        let after = token.required_frontier(level, 7, GroupId(group), Epoch(0))?;
        Ok(after.map(|after| after.count()))
    }

    #[test]
    fn each_level_requires_its_own_frontier() {
        let mut token = ReadToken::default();
        assert_eq!(required_count(&token, Level::Causal, 1), Ok(None));
        token.record(position(1, 0, 5), false);
        token.record(position(1, 0, 3), true);
        token.record(position(1, 0, 4), false);
        token.record(position(2, 0, 9), true);
        let levels = [Level::Causal, Level::Monotonic, Level::ReadYourWrites];
        assert_eq!(levels.map(|level| required_count(&token, level, 1)), [Ok(Some(5)), Ok(Some(5)), Ok(Some(3))]);
        assert_eq!(levels.map(|level| required_count(&token, level, 2)), [Ok(Some(9)), Ok(None), Ok(Some(9))]);
        assert_eq!(levels.map(|level| required_count(&token, level, 3)), [Ok(None); 3]);
        let mut other = ReadToken::default();
        other.record(position(1, 0, 1), true);
        assert_eq!(other.join(&token), Ok(()));
        assert_eq!(
            levels.map(|level| required_count(&other, level, 1)),
            [Ok(Some(5)), Ok(Some(5)), Ok(Some(1))],
            "another client's writes do not count as this client's"
        );
    }

    #[test]
    fn token_of_another_history_is_rejected() {
        let mut token = ReadToken::default();
        token.record(position(1, 1000, 5), true);
        let is_accepted =
            |token: &ReadToken, cluster, history| token.required_frontier(Level::Causal, cluster, GroupId(1), Epoch(history)).is_ok();
        assert!(is_accepted(&token, 7, 1000) && !is_accepted(&token, 7, 0) && !is_accepted(&token, 8, 1000));
        let mut restored_token = ReadToken::default();
        restored_token.record(position(1, 2000, 1), false);
        assert_eq!(
            (token.merge_response(&restored_token), token.join(&restored_token)),
            (Err(HistoryMismatch), Err(HistoryMismatch)),
            "histories must not be merged"
        );
        assert!(is_accepted(&token, 7, 1000));
        token.record(position(1, 2000, 1), false);
        assert!(is_accepted(&token, 7, 2000) && !is_accepted(&token, 7, 1000), "the later history replaces the earlier one");
    }

    #[test]
    fn list_of_tokens_is_merged() {
        let [mut read, mut written, mut restored] = <[ReadToken; 3]>::default();
        read.record(position(1, 0, 5), false);
        written.record(position(1, 0, 3), true);
        restored.record(position(1, 1000, 1), true);
        let merged: ReadToken = format!("{read}, {written}").parse().unwrap();
        let levels = [Level::Monotonic, Level::ReadYourWrites];
        assert_eq!(levels.map(|level| required_count(&merged, level, 1)), [Ok(Some(5)), Ok(Some(3))]);
        for text in [format!("{read},{restored}"), format!("{read},00"), format!("{read},").repeat(BYTES_MAX / 8)] {
            assert!(text.parse::<ReadToken>().is_err());
        }
    }

    #[test]
    fn token_round_trips_as_text_and_detects_corruption() {
        let mut token = ReadToken::default();
        assert_eq!((token.to_string(), "".parse()), (String::new(), Ok(ReadToken::default())));
        token.record(position(1, 0, 5), false);
        token.record(position(9, 0, 1 << 40), true);
        let text = token.to_string();
        assert_eq!((text.parse().as_ref(), text.to_uppercase().parse().as_ref()), (Ok(&token), Ok(&token)));
        for offset in 0..text.len() {
            let truncated_token: Result<ReadToken, _> = text[..offset].parse();
            assert!(offset == 0 || truncated_token.is_err(), "a token truncated at offset {offset} was accepted");
            let other_digit = if &text[offset..=offset] == "0" { "1" } else { "0" };
            let corrupted_token: Result<ReadToken, _> = format!("{}{other_digit}{}", &text[..offset], &text[offset + 1..]).parse();
            assert!(corrupted_token.is_err(), "a token corrupted at offset {offset} was accepted");
        }
        assert!("zz".parse::<ReadToken>().is_err());
    }
}
