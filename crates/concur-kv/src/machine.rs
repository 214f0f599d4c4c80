//! The store as a group's state machine: encoded commands in, encoded replies out.

use crate::command::{Command, Query};
use crate::footprint::footprint;
use crate::receive::Receiving;
use crate::reply::{Answer, Reply};
use crate::stored_index::IndexWriter;
use crate::{Kv, KvError, Ordering};
use bytes::Bytes;
use concur_core::{At, Change, Corrupt, Footprint, Loader, StateMachine, StoredImage, Wire};
use std::sync::Arc;

impl StateMachine for Kv {
    fn footprint(&self, command: &[u8]) -> Footprint {
        match Command::from_bytes(&Bytes::copy_from_slice(command)) {
            Ok(command) => footprint(&command, self.config.ordering),
            Err(_) => Footprint::Everything,
        }
    }

    fn apply(&mut self, command: &Bytes, at: &At) -> Bytes {
        match Command::from_bytes(command) {
            Ok(command) => self.execute(&command, at.time_ms).to_bytes(),
            Err(_) => {
                self.store.begin();
                Reply::Refused(KvError::Malformed).to_bytes()
            }
        }
    }

    fn elapse(&mut self, by_ms: u64) {
        Kv::elapse(self, by_ms);
    }

    fn awaits_time(&self) -> bool {
        self.leases.len() > 0
    }

    /// The answer is a [`Reply::Read`], as if the query had been decided like a command.
    fn query(&self, query: &[u8]) -> Bytes {
        let answer = match Query::from_bytes(&Bytes::copy_from_slice(query)) {
            Ok(query) => {
                let (asker, query) = query.apart();
                self.answer_as(asker, query)
            }
            Err(_) => Answer::Refused(KvError::Malformed),
        };
        Reply::Read(answer).to_bytes()
    }

    fn query_footprint(&self, query: &[u8]) -> Footprint {
        match Query::from_bytes(&Bytes::copy_from_slice(query)) {
            Ok(Query::As { query, .. }) => footprint(&Command::Read(*query), self.config.ordering),
            Ok(query) => footprint(&Command::Read(query), self.config.ordering),
            Err(_) => Footprint::Everything,
        }
    }

    fn changes(&mut self) -> Vec<Change> {
        Kv::changes(self)
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        Box::new(Kv::image(self))
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        self.replace(Self::from_image(self.config, entries)?);
        Ok(())
    }

    fn loader(&self) -> Box<dyn Loader<Self>> {
        Box::new(Receiving::new(self.config))
    }

    fn resume(&mut self, image: Arc<dyn StoredImage>) -> Result<(), Corrupt> {
        self.replace(Self::from_stored(self.config, &image)?);
        Ok(())
    }

    fn stored_in(&mut self, image: Arc<dyn StoredImage>) {
        self.store.values.stored = Some(image);
        self.store.evict();
    }

    fn index_changes(&mut self) -> Vec<Change> {
        let Self { store, index_writer, .. } = self;
        // A part must not show a change that the image may never get.
        let image = store.values.stored.as_ref().filter(|_| store.ordering == Ordering::Total && store.dirty.is_empty());
        let Some(index) = image.and_then(|image| image.index()) else { return Vec::new() };
        if index_writer.is_none() {
            *index_writer = IndexWriter::replacing(index.as_ref(), store);
        }
        index_writer.as_mut().map_or_else(Vec::new, |writer| writer.advance(index.as_ref(), store))
    }

    fn digest(&self) -> u64 {
        Kv::digest(self)
    }
}
