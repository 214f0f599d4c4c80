//! The store as a group's state machine: encoded commands in, encoded replies out.

use crate::command::{Command, Query, key_of_put};
use crate::footprint::footprint;
use crate::receive::Receiving;
use crate::reply::{Answer, Reply};
use crate::stored_index::IndexWriter;
use crate::{Kv, KvError, Ordering};
use bytes::Bytes;
use concur_core::{At, Change, Corrupt, Footprint, Loader, StateMachine, StoredImage, Wire};
use std::sync::Arc;

impl Kv {
    /// The [loader](StateMachine::loader), for any thread.
    pub fn sendable_loader(&self) -> Box<dyn Loader<Self> + Send> {
        Box::new(Receiving::new(self.config))
    }

    fn execute_encoded(&mut self, command: &Bytes, at: &At) -> Reply {
        match &Command::from_bytes(command) {
            Ok(command) => self.execute(command, at.time_ms),
            Err(_) => {
                self.store.begin();
                Reply::Refused(KvError::Malformed)
            }
        }
    }
}

impl StateMachine for Kv {
    fn footprint(&self, command: &[u8]) -> Footprint {
        match Command::from_bytes(&Bytes::copy_from_slice(command)) {
            Ok(command) => footprint(&command, self.config.ordering),
            Err(_) => Footprint::Everything,
        }
    }

    fn apply(&mut self, command: &Bytes, at: &At) -> Bytes {
        self.execute_encoded(command, at).to_bytes()
    }

    fn apply_unanswered(&mut self, command: &Bytes, at: &At) {
        self.execute_encoded(command, at);
    }

    fn preload_commands(&self, commands: &mut dyn Iterator<Item = &[u8]>) {
        self.store.keys.preload(commands.filter_map(key_of_put));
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
        self.sendable_loader()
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, DeleteRange, Put, Revision};

    #[test]
    fn state_does_not_depend_on_whether_anybody_waits_for_the_reply() {
        let put = Command::Put(Put { key: "a".into(), prev_kv: true, ..Put::default() });
        let delete = Command::DeleteRange(DeleteRange { key: "a".into(), range_end: Bytes::new(), prev_kv: true });
        let commands = [put.clone(), put, delete, Command::Compact { revision: Revision(3) }].map(|command| command.to_bytes());
        let (mut asked, mut other, at) = (Kv::new(Config::default()), Kv::new(Config::default()), At { time_ms: 1 });
        for command in commands.iter().chain([&Bytes::from("malformed")]) {
            asked.apply(command, &at);
            other.apply_unanswered(command, &at);
            assert_eq!((asked.digest(), asked.changes()), (other.digest(), other.changes()));
        }
        assert_eq!(other.revision(), Revision(4));
    }
}
