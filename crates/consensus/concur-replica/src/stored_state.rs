//! The key layout of a replica's stored state, as held by the storage engine and carried in snapshots.

use bytes::{Buf, Bytes, BytesMut};
use concur_base::{Change, Corrupt, Mark, StoredState, Wire};
use concur_execution::{AppliedTable, DigestComparison};
use concur_peers::Configuration;
use std::sync::Arc;

/// The key of the applied position.
pub(crate) const MARK_KEY: &[u8] = b"\0m";
/// The key of the configuration of the epoch in which that position lies.
pub(crate) const CONFIGURATION_KEY: &[u8] = b"\0c";
/// The key of the latest comparison of digests. Snapshot files omit it: a restore drops its verdict, and earlier releases reject it.
pub const DIGEST_COMPARISON_KEY: &[u8] = b"\0d";
/// The prefix of the entries about applied batches and sessions.
pub(crate) const REPLICA_PREFIX: u8 = 0;
/// The prefix of the state machine's entries.
pub(crate) const MACHINE_PREFIX: u8 = 1;

/// The configuration in these state entries; `None` if there is none.
pub fn configuration_of(state: &[(Bytes, Bytes)]) -> Result<Option<Configuration>, Corrupt> {
    let entry = state.iter().find(|(key, _)| key == CONFIGURATION_KEY);
    Ok(entry.map(|(_, value)| Configuration::from_bytes(value)).transpose()?)
}

/// The highest logged time (a batch's wall-clock timestamp) of the commands that these state entries include.
pub fn logged_ms_of(state: &[(Bytes, Bytes)]) -> Result<u64, Corrupt> {
    Ok(applied_table_of(state)?.logged_ms())
}

/// Whether these state entries belong to a copy whose digest differed from the majority's.
pub fn is_diverged(state: &[(Bytes, Bytes)]) -> Result<bool, Corrupt> {
    let history = configuration_of(state)?.map(|configuration| configuration.history);
    let is_current = |comparison: &&DigestComparison| Some(comparison.history().1) == history;
    Ok(applied_table_of(state)?.digest_comparison().filter(is_current).is_some_and(DigestComparison::is_diverged))
}

fn applied_table_of(state: &[(Bytes, Bytes)]) -> Result<AppliedTable, Corrupt> {
    let mut applied_table = AppliedTable::default();
    for (key, value) in state.iter().filter(|(key, _)| is_replica_key(key) && key != MARK_KEY && key != CONFIGURATION_KEY) {
        applied_table.load_entry(&key.slice(1..), value)?;
    }
    Ok(applied_table)
}

/// Reads the replica's own entries from the stored state.
pub fn read_replica_entries(stored_state: &dyn StoredState) -> Result<Vec<(Bytes, Bytes)>, Corrupt> {
    let mut replica_entries = Vec::new();
    stored_state.scan(&[], &mut |key, value| {
        replica_entries.extend(is_replica_key(key).then(|| (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))));
        is_replica_key(key)
    })?;
    Ok(replica_entries)
}

/// Whether a key belongs to the replica rather than to its state machine.
pub fn is_replica_key(key: &[u8]) -> bool {
    key.first() == Some(&REPLICA_PREFIX)
}

/// Converts a stored key into the state machine's key, if it belongs to the machine.
pub fn machine_key(key: &Bytes) -> Option<Bytes> {
    (key.first() == Some(&MACHINE_PREFIX)).then(|| key.slice(1..))
}

/// Converts a state machine's key into the stored key.
pub fn stored_key(machine_key: &[u8]) -> Bytes {
    [&[MACHINE_PREFIX], machine_key].concat().into()
}

/// Moves a stored state to the start of a later epoch, from which a group resumes after permanent quorum loss or a restore. `next` derives
/// the new configuration from the stored one; its epoch must be later. Returns the new configuration and the changed entries.
pub fn rebase_to_epoch(
    state: &[(Bytes, Bytes)],
    next: impl FnOnce(&Configuration) -> Configuration,
) -> Result<(Configuration, Vec<(Bytes, Bytes)>), Corrupt> {
    let previous = configuration_of(state)?.ok_or_else(|| Corrupt::new("the stored state has no configuration"))?;
    let next = next(&previous);
    if next.epoch <= previous.epoch {
        return Err(Corrupt::new(format!("epoch {} does not follow epoch {}", next.epoch.0, previous.epoch.0)));
    }
    let entries = epoch_start_entries(&next);
    Ok((next, entries))
}

/// The entries that place an imported state at the start of an epoch. Store them together with the state machine's entries.
pub fn epoch_start_entries(configuration: &Configuration) -> Vec<(Bytes, Bytes)> {
    let mark = Mark::<Bytes>::start(configuration.epoch).to_bytes();
    vec![(Bytes::from_static(CONFIGURATION_KEY), configuration.to_bytes()), (Bytes::from_static(MARK_KEY), mark)]
}

/// The replica's own part of the stored state.
#[derive(Debug, Default)]
pub(crate) struct ReplicaMetadata {
    pub(crate) mark: Option<Mark<Bytes>>,
    pub(crate) configuration: Option<Configuration>,
    pub(crate) applied_table: AppliedTable,
}

impl ReplicaMetadata {
    /// Decodes a full stored state, and also returns the state machine's entries.
    pub(crate) fn read(entries: Vec<(Bytes, Bytes)>) -> Result<(Self, Vec<(Bytes, Bytes)>), Corrupt> {
        let (is_empty, mut state) = (entries.is_empty(), Self::default());
        let machine_entries = state.extract(entries)?;
        if (state.mark.is_none() || state.configuration.is_none()) && !is_empty {
            return Err(Corrupt::new("the stored state has no applied position or no configuration"));
        }
        Ok((state, machine_entries))
    }

    /// Extracts the replica's entries from a chunk. Returns the remaining entries under the state machine's own keys.
    pub(crate) fn extract(&mut self, mut entries: Vec<(Bytes, Bytes)>) -> Result<Vec<(Bytes, Bytes)>, Corrupt> {
        let mut result = Ok(());
        entries.retain_mut(|(key, value)| {
            let is_machine_key = key.first() == Some(&MACHINE_PREFIX);
            if is_machine_key {
                key.advance(1);
            } else if result.is_ok() {
                result = self.add(key, value);
            }
            is_machine_key
        });
        result.map(|()| entries)
    }

    fn add(&mut self, key: &Bytes, value: &Bytes) -> Result<(), Corrupt> {
        match key.first() {
            Some(_) if key == MARK_KEY => self.mark = Some(Mark::from_bytes(value)?),
            Some(_) if key == CONFIGURATION_KEY => self.configuration = Some(Configuration::from_bytes(value)?),
            Some(&REPLICA_PREFIX) => self.applied_table.load_entry(&key.slice(1..), value)?,
            _ => return Err(Corrupt::new("unknown entry in the stored state")),
        }
        Ok(())
    }
}

/// The state machine's part of the stored state, under the machine's own keys.
#[derive(Debug)]
pub(crate) struct MachineStoredState(pub(crate) Arc<dyn StoredState>);

impl StoredState for MachineStoredState {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Corrupt> {
        self.0.get(&stored_key(key))
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), Corrupt> {
        self.0.scan(&stored_key(from), &mut |key, value| key.strip_prefix(&[MACHINE_PREFIX]).is_some_and(|key| visit(key, value)))
    }

    fn scan_keys(&self, from: &[u8], visit: &mut dyn FnMut(&[u8]) -> bool) -> Result<(), Corrupt> {
        self.0.scan_keys(&stored_key(from), &mut |key| key.strip_prefix(&[MACHINE_PREFIX]).is_some_and(&mut *visit))
    }

    fn index(&self) -> Option<Arc<dyn StoredState>> {
        self.0.index()
    }

    fn index_entries_min(&self) -> u64 {
        self.0.index_entries_min()
    }

    fn cache_bytes_max(&self) -> usize {
        self.0.cache_bytes_max()
    }
}

/// Prepends a prefix to each key. The keys share one buffer.
pub(crate) fn prefix_keys(prefix: u8, mut changes: Vec<Change>) -> Vec<Change> {
    let mut keys = BytesMut::with_capacity(changes.iter().map(|change| 1 + change.key.len()).sum());
    for change in &mut changes {
        keys.extend_from_slice(&[prefix]);
        keys.extend_from_slice(&change.key);
        change.key = keys.split().freeze();
    }
    changes
}

pub(crate) fn with_prefix(prefix: u8, key: &Bytes) -> Bytes {
    let mut out = Vec::with_capacity(1 + key.len());
    out.push(prefix);
    out.extend_from_slice(key);
    Bytes::from(out)
}
