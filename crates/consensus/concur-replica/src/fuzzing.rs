//! Entry points for `tools/parser-fuzz`.

use crate::batch_item::Item;
use crate::stored_state::ReplicaMetadata;
use bytes::Bytes;
use concur_base::{Corrupt, Malformed, Reader, Wire};

/// An item of a batch.
#[derive(Debug)]
pub struct BatchItem(Item);

impl Wire for BatchItem {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }
    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        Item::get(r).map(Self)
    }
}

/// Decodes the replica's own state entries, and returns those of the state machine.
pub fn read_stored_state(entries: Vec<(Bytes, Bytes)>) -> Result<Vec<(Bytes, Bytes)>, Corrupt> {
    ReplicaMetadata::read(entries).map(|(_, machine)| machine)
}
