//! Keeps a member from skipping a command that other members apply.
//!
//! All members must reject a client's garbage, but a member that merely has another program must not. The proposer tells the two apart: it
//! marks a command that it can decode, and strips the payload from one that it cannot. A member stops at a marked command that it cannot
//! decode. Its data stays intact, and a suitable program continues from that command.

use super::Typed;
use crate::encoding::{Rejection, encode, split_version};
use crate::machine::Machine;
use crate::monitor::{catch_panic, reject_panic};
use crate::requests::{DECODED_PREFIX, OutboxCommand, decode_command, split_caller};
use bytes::Bytes;
use std::panic::resume_unwind;

/// The first feature level at which every member knows [`DECODED_PREFIX`].
const DECODED_MARK_LEVEL: u32 = 7;

impl<M: Machine> Typed<M> {
    /// The bytes that this member proposes for a client's command; `None` for the command itself.
    #[doc(hidden)]
    pub fn proposal_for(&self, command: &[u8]) -> Option<Bytes> {
        let (version, decoding) = try_decoding::<M>(command)?;
        // This member keeps a later version inactive, so all members reject the command without decoding it.
        if version > M::VERSION {
            return None;
        }

        match decoding {
            Decoding::Exact if self.knows_decoded_mark() => Some([DECODED_PREFIX, command].concat().into()),
            Decoding::Malformed => Some(Bytes::copy_from_slice(&version.to_le_bytes())),
            // With a mark on bytes that this program has not read, a client could stop the members that do read them.
            Decoding::Inexact => None,
            Decoding::Exact | Decoding::Panicked => None,
        }
    }

    /// The command inside the proposer's mark; `None` if it has no mark.
    pub(super) fn strip_decoded_mark<'a>(&self, command: &'a [u8]) -> Option<&'a [u8]> {
        // Earlier releases log these bytes from a client, and reject them as malformed.
        command.strip_prefix(DECODED_PREFIX).filter(|_| self.knows_decoded_mark())
    }

    /// Stops the member if it cannot decode a command that its proposer could.
    pub(super) fn stop_if_undecodable(&self, command: &[u8]) {
        if let Some((version, Decoding::Malformed | Decoding::Panicked)) = try_decoding::<M>(command)
            && version <= self.versions.active
        {
            resume_unwind(Box::new(format!(
                "this program cannot decode a command of version {version} that another member has accepted: start that member's program. \
                 A new command needs a new `VERSION` in `introduced_in`, and a released command must keep its form"
            )));
        }
    }

    fn knows_decoded_mark(&self) -> bool {
        self.environment.epoch.feature_level >= DECODED_MARK_LEVEL
    }
}

/// The result of decoding a command with this program's types.
enum Decoding {
    /// This program would encode the command with the same bytes. A hash map may put them in another order.
    Exact,
    /// The bytes may hold more than this program has read, such as unknown fields.
    Inexact,
    Malformed,
    Panicked,
}

/// The version and the decoding of the application's command or of an effect's follow-up; `None` if the command is neither.
fn try_decoding<M: Machine>(command: &[u8]) -> Option<(u32, Decoding)> {
    let (_, command) = split_caller(command);
    let outbox_command = OutboxCommand::parse(command);
    let command = match &outbox_command {
        Some((_, OutboxCommand::Complete(_, Some(follow_up)))) => &follow_up.0[..],
        Some(_) => return None,
        None => command,
    };

    let (version, payload) = split_version(command).ok()?;
    let decoding = match reject_panic(|| decode_command::<M>(command)) {
        Ok(decoded) => match catch_panic(move || encode(&decoded)) {
            Ok(Ok(encoded)) if encoded == payload || count_bytes(&encoded) == count_bytes(payload) => Decoding::Exact,
            _ => Decoding::Inexact,
        },
        Err(Rejection::Panicked) => Decoding::Panicked,
        Err(_) => Decoding::Malformed,
    };
    Some((version, decoding))
}

/// How often each value of a byte occurs.
fn count_bytes(bytes: &[u8]) -> [usize; 256] {
    let mut counts = [0; 256];
    for byte in bytes {
        counts[usize::from(*byte)] += 1;
    }
    counts
}
