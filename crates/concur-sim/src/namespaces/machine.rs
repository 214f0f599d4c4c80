//! The state machines of a run: the real directory, and for namespaces the lists of applied writes.

use bytes::Bytes;
use concur_core::{ApplyContext, Change, Corrupt, Footprint, StateMachine};
use concur_directory::Directory;
use std::cell::RefCell;

/// The number of keys in a namespace. Writes to different keys do not conflict.
pub(super) const KEY_COUNT: usize = 4;
/// Precedes the id in every copy of a write, so that the checkers can find payloads in any message.
const PAYLOAD_MARKER: &[u8] = b"\xfepayload";

/// Identifies a write among all namespaces of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WriteId(pub(super) u32);

/// The state machine of any group.
pub(super) enum Machine {
    Directory {
        state: Directory,
        /// The commands that have changed it since the checkers last looked, each with the version after it and its date.
        unchecked_commands: RefCell<Vec<(u64, u64, Bytes)>>,
    },
    Namespace {
        /// The applied writes of each key, in order.
        lists: [Vec<WriteId>; KEY_COUNT],
        /// The lengths of the lists that the engine has been given.
        flushed_lengths: [usize; KEY_COUNT],
    },
}

impl WriteId {
    /// The initial command of a new namespace. It writes every key.
    pub(super) const INITIAL: Self = Self(u32::MAX);

    pub(super) fn payload(self) -> Bytes {
        [PAYLOAD_MARKER, &self.0.to_be_bytes()].concat().into()
    }

    /// The writes whose payloads occur in these bytes.
    pub(super) fn find_all(bytes: &[u8]) -> impl Iterator<Item = Self> {
        bytes.windows(PAYLOAD_MARKER.len() + size_of::<u32>()).filter_map(Self::of_payload)
    }

    fn of_payload(payload: &[u8]) -> Option<Self> {
        Some(Self(u32::from_be_bytes(payload.strip_prefix(PAYLOAD_MARKER)?.try_into().ok()?)))
    }

    fn key(self) -> usize {
        self.0 as usize % KEY_COUNT
    }
}

impl Machine {
    pub(super) fn new(is_directory: bool) -> Self {
        match is_directory {
            true => Self::Directory { state: Directory::default(), unchecked_commands: RefCell::default() },
            false => Self::Namespace { lists: Default::default(), flushed_lengths: [0; KEY_COUNT] },
        }
    }
}

impl StateMachine for Machine {
    fn footprint(&self, command: &[u8]) -> Footprint {
        match WriteId::of_payload(command) {
            Some(write) if write != WriteId::INITIAL => Footprint::write(vec![write.key() as u8].into()),
            _ => Footprint::Everything,
        }
    }

    fn apply(&mut self, command: &Bytes, context: &ApplyContext) -> Bytes {
        match self {
            Self::Directory { state, unchecked_commands } => {
                let (version, reply) = (state.version, state.apply(command, context));
                unchecked_commands.get_mut().extend((state.version != version).then(|| (state.version, context.time_ms, command.clone())));
                reply
            }
            Self::Namespace { lists, .. } => {
                match WriteId::of_payload(command).expect("a namespace gets only writes") {
                    WriteId::INITIAL => lists.iter_mut().for_each(|list| list.push(WriteId::INITIAL)),
                    write => lists[write.key()].push(write),
                }
                Bytes::new()
            }
        }
    }

    /// Reads carry no query: the driver reads the machine itself.
    fn query(&self, _query: &[u8]) -> Bytes {
        Bytes::new()
    }

    fn digest(&self) -> u64 {
        self.image().fold(0, |digest, (key, value)| crate::hash::mix(crate::hash::mix(digest, &key), &value))
    }

    fn changes(&mut self) -> Vec<Change> {
        match self {
            Self::Directory { state, .. } => state.changes(),
            Self::Namespace { lists, flushed_lengths } => {
                let starts = std::mem::replace(flushed_lengths, lists.each_ref().map(Vec::len));
                entries_from(lists, starts).map(|(key, value)| Change { key, value: Some(value) }).collect()
            }
        }
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        match self {
            Self::Directory { state, .. } => state.image(),
            Self::Namespace { lists, .. } => Box::new(entries_from(lists, [0; KEY_COUNT])),
        }
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        let (lists, flushed_lengths) = match self {
            Self::Directory { state, .. } => return state.load(entries),
            Self::Namespace { lists, flushed_lengths } => (lists, flushed_lengths),
        };
        lists.iter_mut().for_each(Vec::clear);
        for (key, value) in entries {
            let list = key.first().and_then(|key| lists.get_mut(usize::from(*key)));
            let (list, write) = list.zip(WriteId::of_payload(&value)).ok_or_else(|| Corrupt::new("an entry is not a write"))?;
            list.push(write);
        }
        *flushed_lengths = lists.each_ref().map(Vec::len);
        Ok(())
    }
}

/// The state entries of the lists from these positions on, in key order.
fn entries_from(lists: &[Vec<WriteId>; KEY_COUNT], starts: [usize; KEY_COUNT]) -> impl Iterator<Item = (Bytes, Bytes)> {
    (0..KEY_COUNT).flat_map(move |key| {
        let entry_key = move |position: usize| Bytes::from([&[key as u8][..], &position.to_be_bytes()].concat());
        (starts[key]..lists[key].len()).map(move |position| (entry_key(position), lists[key][position].payload()))
    })
}
