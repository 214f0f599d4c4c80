//! `WatchCursor` is the position of a watch across shards.

use super::map::RoutingError;
use crate::Revision;
use concur_base::Epoch;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// Each shard's first undelivered event. Revisions of different shards do not compare, so a watch resumes each shard from its own.
///
/// Its text is `SHARD=REVISION` for each shard, separated by commas. `+N` follows a revision of which `N` events are delivered.
///
/// Revisions compare only within one history, which a restore or a recovery ends. An entry that knows its history has a 0 before `N`, and
/// then `@HISTORY` unless that is 0. Earlier releases can therefore read the cursors of shards that were never restored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WatchCursor {
    positions: BTreeMap<String, (Revision, u32)>,
    histories: BTreeMap<String, Epoch>,
}

impl WatchCursor {
    /// The revision from which to watch a shard; `None` if the cursor does not know the shard.
    pub fn start_revision(&self, shard: &str) -> Option<Revision> {
        self.positions.get(shard).map(|(revision, _)| *revision)
    }

    /// Records that all of a shard's events up to and including `revision` are delivered.
    pub fn advance(&mut self, shard: &str, revision: Revision) {
        self.raise(shard, (Revision(revision.0.saturating_add(1)), 0));
    }

    /// Records the delivery of the event with this index in its revision. Returns false if it was delivered before.
    pub fn accept(&mut self, shard: &str, revision: Revision, index: u32) -> bool {
        self.raise(shard, (revision, index.saturating_add(1)))
    }

    /// The history to which a shard's revision belongs; `None` if a client or a member of an earlier release has supplied it.
    pub fn history(&self, shard: &str) -> Option<Epoch> {
        self.histories.get(shard).copied()
    }

    /// Records the history to which a shard's revision belongs.
    pub fn set_history(&mut self, shard: &str, history: Epoch) {
        self.histories.insert(shard.into(), history);
    }

    /// Replaces a shard by its [children](super::KeyspaceMap::children), once its watch has ended or it has been removed. Each child
    /// gets its position, unless it has one. A child has a history of its own.
    ///
    /// A child opens at the revision after its parent's last, and is compacted to it. A position that lacks any of the parent's changes
    /// therefore fails as compacted, and never skips them.
    pub fn inherit<'a>(&mut self, parent: &str, children: impl IntoIterator<Item = &'a str>) {
        self.histories.remove(parent);
        let Some(position) = self.positions.remove(parent) else { return };
        for child in children {
            self.positions.entry(child.into()).or_insert(position);
        }
    }

    /// The shards that the cursor knows, sorted by name.
    pub fn shards(&self) -> impl Iterator<Item = &str> {
        self.positions.keys().map(String::as_str)
    }

    fn raise(&mut self, shard: &str, next: (Revision, u32)) -> bool {
        match self.positions.get_mut(shard) {
            Some(position) if next <= *position => return false,
            Some(position) => *position = next,
            None => _ = self.positions.insert(shard.into(), next),
        }
        true
    }
}

impl AsRef<Self> for WatchCursor {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl fmt::Display for WatchCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (shard, (Revision(revision), delivered))) in self.positions.iter().enumerate() {
            write!(f, "{}{shard}={revision}", if index == 0 { "" } else { "," })?;
            match self.history(shard) {
                Some(Epoch(0)) => write!(f, "+0{delivered}")?,
                Some(Epoch(history)) => write!(f, "+0{delivered}@{history}")?,
                None if *delivered > 0 => write!(f, "+{delivered}")?,
                None => {}
            }
        }
        Ok(())
    }
}

impl FromStr for WatchCursor {
    type Err = RoutingError;

    fn from_str(text: &str) -> Result<Self, RoutingError> {
        let mut cursor = Self::default();
        let add_entry = |entry: &str| {
            let (shard, position) = entry.split_once('=').filter(|(shard, _)| !shard.is_empty())?;
            let (revision, mut delivered) = position.split_once('+').unwrap_or((position, "0"));
            if let Some(suffix) = delivered.strip_prefix('0').filter(|suffix| !suffix.is_empty()) {
                let (count, history) = suffix.split_once('@').unwrap_or((suffix, "0"));
                cursor.set_history(shard, Epoch(history.parse().ok()?));
                delivered = count;
            }

            let position = (Revision(revision.parse().ok().filter(|revision| *revision > 0)?), delivered.parse().ok()?);
            cursor.positions.insert(shard.into(), position).is_none().then_some(())
        };
        text.split_terminator(',').try_for_each(add_entry).ok_or(RoutingError::InvalidCursor)?;
        Ok(cursor)
    }
}
