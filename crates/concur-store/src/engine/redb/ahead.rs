//! The blocks of a snapshot's parts are made on a thread of their own, while the engine's stores those before them.

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Mutex, PoisonError};
use std::thread;

use concur_core::EncodedEntries;

use super::block::{Builder, Size};

/// How many parts the thread may hold.
const PARTS_MAX: usize = 6;

/// A part, and its blocks unless they could not be made.
pub(super) type Part = (EncodedEntries, Option<Vec<Builder>>);

/// The parts that are not stored yet. The thread ends when this is dropped.
#[derive(Debug)]
pub(super) struct Ahead {
    parts: VecDeque<EncodedEntries>,
    orders: Sender<EncodedEntries>,
    /// The lock only keeps the engine `Sync`.
    blocks: Mutex<Receiver<Option<Vec<Builder>>>>,
}

impl Ahead {
    pub(super) fn start() -> Self {
        let ((orders, ordered), (made, blocks)) = (channel::<EncodedEntries>(), channel());
        let make = move || ordered.iter().all(|part| made.send(blocks_of(&part)).is_ok());
        // Without a thread the parts come back without blocks.
        drop(thread::Builder::new().name("engine-blocks".into()).spawn(make));
        Self { parts: VecDeque::new(), orders, blocks: Mutex::new(blocks) }
    }

    /// Adds a part, and returns the oldest if there are too many.
    pub(super) fn push(&mut self, part: &EncodedEntries) -> Option<Part> {
        drop(self.orders.send(part.clone()));
        self.parts.push_back(part.clone());
        if self.parts.len() > PARTS_MAX { self.next() } else { None }
    }
}

impl Iterator for Ahead {
    type Item = Part;

    fn next(&mut self) -> Option<Part> {
        Some((self.parts.pop_front()?, self.blocks.get_mut().unwrap_or_else(PoisonError::into_inner).recv().ok().flatten()))
    }
}

/// `None` if the keys are out of order.
fn blocks_of(part: &EncodedEntries) -> Option<Vec<Builder>> {
    let (mut blocks, mut next, mut entries) = (Vec::new(), Builder::default(), part.iter().peekable());
    while let Some((key, value)) = entries.next() {
        next.push(key, value);
        match entries.peek() {
            Some((later, _)) if *later <= key => return None,
            Some((_, value)) if next.has_room(Size::Large, value.len()) => continue,
            _ => next.sum(),
        }
        blocks.push(next.clone());
        next.clear();
    }
    Some(blocks)
}
