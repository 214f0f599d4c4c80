//! The directory as a replicated state machine.

use crate::{Command, Directory, DirectoryError};
use bytes::Bytes;
use concur_core::{ApplyContext, Corrupt, Footprint, StateMachine, Wire};

/// The key of the only state entry. Its number is the version of the encoding.
const STATE_KEY: Bytes = Bytes::from_static(b"directory/1");

impl Command {
    /// Encodes the command for the log. With a [fingerprint](Directory::fingerprint), it applies only while that is unchanged.
    pub fn encode(self, fingerprint: Option<u64>) -> Bytes {
        (fingerprint, self).to_bytes()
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

    fn apply(&mut self, command: &Bytes, _context: &ApplyContext) -> Bytes {
        let result = match <(Option<u64>, Command)>::from_bytes(command) {
            Ok((Some(fingerprint), _)) if fingerprint != self.fingerprint() => Err(DirectoryError::Conflict),
            Ok((_, command)) => self.execute(command),
            Err(_) => Err(DirectoryError::Invalid("cannot decode the command".into())),
        };
        result.err().to_bytes()
    }

    /// Returns the whole directory.
    fn query(&self, _query: &[u8]) -> Bytes {
        self.to_bytes()
    }

    fn digest(&self) -> u64 {
        hash_bytes(&self.to_bytes())
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        Box::new((self.version > 0).then(|| (STATE_KEY, self.to_bytes())).into_iter())
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        *self = match (entries.next(), entries.next()) {
            (None, _) => Self::default(),
            (Some((key, value)), None) if key == STATE_KEY => Self::from_bytes(&value)?,
            _ => return Err(Corrupt::new("the directory's state has unknown entries")),
        };
        Ok(())
    }
}

/// FNV-1a.
pub(crate) fn hash_bytes(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash: u64, &byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}
