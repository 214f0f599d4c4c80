//! `BlockPipeline` builds the blocks of snapshot parts on its own thread, while the engine thread stores the earlier parts.

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Mutex, PoisonError};
use std::thread;

use concur_core::EncodedEntries;

use super::block::{BlockBuilder, BlockSize};

/// The maximum number of parts in the pipeline.
const PARTS_MAX: usize = 6;

/// A part with its blocks; `None` if they could not be built.
pub(super) type SnapshotPart = (EncodedEntries, Option<Vec<BlockBuilder>>);

/// The parts that are not stored yet. The thread ends when this is dropped.
#[derive(Debug)]
pub(super) struct BlockPipeline {
    parts: VecDeque<EncodedEntries>,
    requests: Sender<EncodedEntries>,
    /// The lock only keeps the engine `Sync`.
    blocks: Mutex<Receiver<Option<Vec<BlockBuilder>>>>,
}

impl BlockPipeline {
    pub(super) fn start() -> Self {
        let ((requests, request_rx), (blocks_tx, blocks)) = (channel::<EncodedEntries>(), channel());
        let worker = move || request_rx.iter().all(|part| blocks_tx.send(build_blocks(&part)).is_ok());
        // If the thread cannot start, parts are returned without blocks.
        drop(thread::Builder::new().name("engine-blocks".into()).spawn(worker));
        Self { parts: VecDeque::new(), requests, blocks: Mutex::new(blocks) }
    }

    /// Adds a part. Returns the oldest one if the pipeline is full.
    pub(super) fn push(&mut self, part: &EncodedEntries) -> Option<SnapshotPart> {
        drop(self.requests.send(part.clone()));
        self.parts.push_back(part.clone());
        if self.parts.len() > PARTS_MAX { self.next() } else { None }
    }
}

impl Iterator for BlockPipeline {
    type Item = SnapshotPart;

    fn next(&mut self) -> Option<SnapshotPart> {
        Some((self.parts.pop_front()?, self.blocks.get_mut().unwrap_or_else(PoisonError::into_inner).recv().ok().flatten()))
    }
}

/// `None` if the keys are out of order.
fn build_blocks(part: &EncodedEntries) -> Option<Vec<BlockBuilder>> {
    let (mut blocks, mut next, mut entries) = (Vec::new(), BlockBuilder::default(), part.iter().peekable());
    while let Some((key, value)) = entries.next() {
        next.push(key, value);
        match entries.peek() {
            Some((next_key, _)) if *next_key <= key => return None,
            Some((_, value)) if next.has_capacity(BlockSize::Large, value.len()) => continue,
            _ => next.compute_checksums(),
        }
        blocks.push(next.clone());
        next.clear();
    }
    Some(blocks)
}
