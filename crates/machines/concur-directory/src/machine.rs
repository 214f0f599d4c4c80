//! The directory as a replicated state machine.

mod stored_state;

use crate::{AuditLog, Author, Command, Directory, DirectoryError};
use bytes::Bytes;
use concur_base::helpers::fnv1a;
use concur_base::{ApplyContext, Change, Corrupt, Footprint, StateMachine, Wire};
use stored_state::{ENTRIES, block_key};

impl Command {
    /// Encodes the command for the log. With a [fingerprint](Directory::fingerprint), or from feature level 7 an
    /// [intent id](Directory::intent_id), it applies only while that is unchanged.
    pub fn encode(self, fingerprint: Option<u64>) -> Bytes {
        self.encode_for("", fingerprint)
    }

    /// Like [`encode`](Self::encode), with the name of the operator for the audit log.
    pub fn encode_for(self, operator: &str, fingerprint: Option<u64>) -> Bytes {
        (fingerprint, operator.to_owned(), self).to_bytes()
    }

    /// Decodes the reply to an encoded command.
    ///
    /// # Errors
    ///
    /// The reason why the directory rejected the command.
    pub fn decode_reply(reply: &Bytes) -> Result<(), DirectoryError> {
        Option::<DirectoryError>::from_bytes(reply).unwrap_or(Some(DirectoryError::Conflict)).map_or(Ok(()), Err)
    }
}

impl StateMachine for Directory {
    fn footprint(&self, _command: &[u8]) -> Footprint {
        Footprint::Everything
    }

    fn apply(&mut self, command: &Bytes, context: &ApplyContext) -> Bytes {
        let result = match <(Option<u64>, String, Command)>::from_bytes(command) {
            Ok((Some(fingerprint), ..)) if fingerprint != self.fingerprint() && fingerprint != self.intent_id() => {
                Err(DirectoryError::Conflict)
            }
            Ok((_, operator, command)) => self.execute_as(command, &Author { time_ms: context.time_ms, operator }),
            Err(_) => Err(DirectoryError::Invalid("cannot decode the command".into())),
        };
        result.err().to_bytes()
    }

    /// Returns the whole directory, without the audit log.
    fn query(&self, _query: &[u8]) -> Bytes {
        self.to_bytes()
    }

    fn digest(&self) -> u64 {
        self.image().fold(0, |digest: u64, (_, value)| digest.rotate_left(1) ^ fnv1a(&value[..]))
    }

    fn digest_version(&self) -> Option<u32> {
        None
    }

    fn changes(&mut self) -> Vec<Change> {
        let blocks = self.audit.take_changed_blocks().into_iter();
        let blocks = blocks.map(|(number, block)| Change { key: block_key(number), value: Some(block) });

        let entries = ENTRIES.iter().map(|entry| Change { key: entry.key(), value: (entry.encode)(self) });
        // Before its first command, a directory has stored nothing that it could delete.
        blocks.chain(entries.filter(|change| change.value.is_some() || self.version > 0)).collect()
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        let blocks = self.audit.blocks_from(0).map(|(number, block)| (block_key(number), block));
        let entries = ENTRIES.iter().filter_map(move |entry| Some((entry.key(), (entry.encode)(self)?)));
        Box::new(blocks.chain(entries))
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        let mut directory = Self::default();
        let mut blocks = Vec::new();
        for (key, value) in entries {
            if key == block_key(blocks.len()) {
                blocks.push(value);
            } else if let Some(entry) = ENTRIES.iter().find(|entry| entry.key() == key) {
                (entry.decode)(&mut directory, &value)?;
            } else {
                return Err(Corrupt::new("the directory's state has unknown entries"));
            }
        }

        directory.audit = AuditLog::from_blocks(blocks)?;
        *self = directory;
        Ok(())
    }
}
