//! The state machines of a run: the real directory, stores and trees, and the writes that clients send to them.

use bytes::Bytes;
use concur_base::Wire;
use concur_directory::{DIRECTORY_NAME, Directory, HostedRecord};
use concur_simulator::kind::{Kind, Ordering, StoreKind};
use concur_simulator::{InstrumentedMachine, new_store, put_all};
use concur_store::log::SECTOR_BYTES;
use concur_tree::{Acl, Command, NodeKind, Operation, Tree, Write};

/// The number of keys in a store. Writes to different keys do not conflict.
const KEY_COUNT: u8 = 4;
/// Precedes the id in every copy of a write, so that the checkers can find payloads in any message.
const PAYLOAD_MARKER: &[u8] = b"\xfepayload";

/// Identifies a write among all namespaces of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WriteId(pub(super) u32);

impl WriteId {
    /// The initial command of a new store. It writes every key.
    pub(super) const INITIAL: Self = Self(u32::MAX);

    /// Its command for a namespace of this kind: a put, or the creation of a node.
    pub(super) fn command(self, kind: &str) -> Bytes {
        // Only a write of several sectors can tear.
        let padding = vec![b'.'; if self.0 % 7 == 1 { SECTOR_BYTES } else { 0 }];
        let (payload, key) = ([PAYLOAD_MARKER, &self.0.to_be_bytes(), &padding].concat().into(), self.0 as u8 % KEY_COUNT);
        if kind != concur_tree::KIND {
            return put_all(if self == Self::INITIAL { 0..KEY_COUNT } else { key..key + 1 }, &payload);
        }
        let (path, data, kind) = (format!("/{}", self.0), Some(payload), NodeKind::Persistent);
        let create = Write::Create { path, data, acl: Acl::open(), kind, is_sequential: false, is_hidden: false };
        Command::Native { identities: Vec::new(), operation: Operation::Write(create) }.to_bytes()
    }

    /// The writes whose payloads occur in these bytes.
    pub(super) fn find_all(bytes: &[u8]) -> impl Iterator<Item = Self> {
        let starts = (0..bytes.len()).filter(|&start| bytes[start] == PAYLOAD_MARKER[0]);
        starts.filter_map(|start| Self::of_payload(&bytes[start..]))
    }

    fn of_payload(payload: &[u8]) -> Option<Self> {
        Some(Self(u32::from_be_bytes(*payload.strip_prefix(PAYLOAD_MARKER)?.first_chunk()?)))
    }
}

/// The empty state machine of a hosted group.
pub(super) fn new_machine(record: &HostedRecord) -> InstrumentedMachine {
    let keys = record.is_per_key.then(|| (0..KEY_COUNT).map(|number| StoreKind.key(number)).collect());
    match record.configuration.kind.as_str() {
        _ if record.name == DIRECTORY_NAME => InstrumentedMachine::wrap(Box::<Directory>::default(), None),
        concur_tree::KIND => InstrumentedMachine::wrap(Box::<Tree>::default(), None),
        _ => InstrumentedMachine::wrap(new_store(if record.is_per_key { Ordering::PerKey } else { Ordering::Total }), keys),
    }
}
