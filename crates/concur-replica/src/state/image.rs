//! The durable image of a replica, which the engine keeps, and which snapshots and transfers carry.

use bytes::{Buf, Bytes, BytesMut};
use concur_core::{Change, Corrupt, Mark, StoredImage, Wire};
use concur_execution::Executed;
use concur_peers::Configuration;
use std::sync::Arc;

/// The key of the applied position.
pub(crate) const MARK_KEY: &[u8] = b"\0m";
/// The key of the configuration of the epoch in which that position lies.
pub(crate) const CONFIGURATION_KEY: &[u8] = b"\0c";
/// The prefix of the entries about applied batches and sessions.
pub(crate) const EXECUTED_PREFIX: u8 = 0;
/// The prefix of the state machine's entries.
pub(crate) const MACHINE_PREFIX: u8 = 1;

/// The configuration in a durable image; `None` if the image is empty.
pub fn configuration_of(image: &[(Bytes, Bytes)]) -> Result<Option<Configuration>, Corrupt> {
    let found = image.iter().find(|(key, _)| key == CONFIGURATION_KEY);
    Ok(found.map(|(_, value)| Configuration::from_bytes(value)).transpose()?)
}

/// The logged time of the last command that the image covers.
pub fn logged_ms_of(image: &[(Bytes, Bytes)]) -> Result<u64, Corrupt> {
    let mut executed = Executed::default();
    for (key, value) in image.iter().filter(|(key, _)| is_of_replica(key) && key != MARK_KEY && key != CONFIGURATION_KEY) {
        executed.load(&key.slice(1..), value)?;
    }
    Ok(executed.logged_ms())
}

/// Whether an entry belongs to the replica and not to its state machine.
pub fn is_of_replica(key: &[u8]) -> bool {
    key.first() == Some(&EXECUTED_PREFIX)
}

/// The state machine's own key for an entry of the image, if the entry is the machine's.
pub fn machine_key(key: &Bytes) -> Option<Bytes> {
    (key.first() == Some(&MACHINE_PREFIX)).then(|| key.slice(1..))
}

/// The image's key for an entry of the state machine.
pub fn kept_key(machine_key: &[u8]) -> Bytes {
    [&[MACHINE_PREFIX], machine_key].concat().into()
}

/// Moves a durable image to the start of another epoch. A group goes on from there if it has lost its quorum for good, or begins from a
/// snapshot. `next` makes the new configuration from the one in the image; its epoch must be later. Returns the configuration, and the
/// entries that change.
pub fn stand_elsewhere(
    image: &[(Bytes, Bytes)],
    next: impl FnOnce(&Configuration) -> Configuration,
) -> Result<(Configuration, Vec<(Bytes, Bytes)>), Corrupt> {
    let before = configuration_of(image)?.ok_or_else(|| Corrupt::new("the state has no membership"))?;
    let next = next(&before);
    if next.epoch <= before.epoch {
        return Err(Corrupt::new(format!("epoch {} does not follow epoch {}", next.epoch.0, before.epoch.0)));
    }
    let entries = stand_first(&next);
    Ok((next, entries))
}

/// The entries that place a foreign state at the start of an epoch, to be stored with its state machine's entries.
pub fn stand_first(configuration: &Configuration) -> Vec<(Bytes, Bytes)> {
    let mark = Mark::<Bytes>::start(configuration.epoch).to_bytes();
    vec![(Bytes::from_static(CONFIGURATION_KEY), configuration.to_bytes()), (Bytes::from_static(MARK_KEY), mark)]
}

/// What a durable image says of the replica itself.
#[derive(Debug, Default)]
pub(crate) struct Image {
    pub(crate) mark: Option<Mark<Bytes>>,
    pub(crate) configuration: Option<Configuration>,
    pub(crate) executed: Executed,
}

impl Image {
    /// Reads a whole image, and returns the state machine's entries too.
    pub(crate) fn read(entries: Vec<(Bytes, Bytes)>) -> Result<(Self, Vec<(Bytes, Bytes)>), Corrupt> {
        let (is_empty, mut image) = (entries.is_empty(), Self::default());
        let machine = image.take(entries)?;
        if (image.mark.is_none() || image.configuration.is_none()) && !is_empty {
            return Err(Corrupt::new("the state's image has no applied position, or no membership"));
        }
        Ok((image, machine))
    }

    /// Takes the replica's entries out of a part of an image. What is left is the state machine's, under its own keys.
    pub(crate) fn take(&mut self, mut entries: Vec<(Bytes, Bytes)>) -> Result<Vec<(Bytes, Bytes)>, Corrupt> {
        let mut read = Ok(());
        entries.retain_mut(|(key, value)| {
            let is_machines = key.first() == Some(&MACHINE_PREFIX);
            if is_machines {
                key.advance(1);
            } else if read.is_ok() {
                read = self.add(key, value);
            }
            is_machines
        });
        read.map(|()| entries)
    }

    fn add(&mut self, key: &Bytes, value: &Bytes) -> Result<(), Corrupt> {
        match key.first() {
            Some(_) if key == MARK_KEY => self.mark = Some(Mark::from_bytes(value)?),
            Some(_) if key == CONFIGURATION_KEY => self.configuration = Some(Configuration::from_bytes(value)?),
            Some(&EXECUTED_PREFIX) => self.executed.load(&key.slice(1..), value)?,
            _ => return Err(Corrupt::new("unknown entry in the state's image")),
        }
        Ok(())
    }
}

/// The state machine's part of a stored image, under the machine's own keys.
#[derive(Debug)]
pub(crate) struct MachineImage(pub(crate) Arc<dyn StoredImage>);

impl StoredImage for MachineImage {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Corrupt> {
        self.0.get(&kept_key(key))
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), Corrupt> {
        self.0.scan(&kept_key(from), &mut |key, value| key.strip_prefix(&[MACHINE_PREFIX]).is_some_and(|key| visit(key, value)))
    }

    fn scan_keys(&self, from: &[u8], visit: &mut dyn FnMut(&[u8]) -> bool) -> Result<(), Corrupt> {
        self.0.scan_keys(&kept_key(from), &mut |key| key.strip_prefix(&[MACHINE_PREFIX]).is_some_and(&mut *visit))
    }

    fn index(&self) -> Option<Arc<dyn StoredImage>> {
        self.0.index()
    }

    fn index_entries_min(&self) -> u64 {
        self.0.index_entries_min()
    }

    fn cache_bytes_max(&self) -> usize {
        self.0.cache_bytes_max()
    }
}

/// The changes with a prefix before each key. The keys share one buffer.
pub(crate) fn prefixed(prefix: u8, mut changes: Vec<Change>) -> Vec<Change> {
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
