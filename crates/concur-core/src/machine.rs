//! The state machine that a group replicates.

use crate::{Corrupt, EncodedEntries, Footprint, StoredImage};
use bytes::{Bytes, BytesMut};
use std::sync::Arc;

/// A program whose commands a group replicates: a key-value store, a counter, anything deterministic.
///
/// Every replica applies the same conflicting commands in the same order and must get the same replies and the same state. So a state
/// machine uses no clock, no randomness and no iteration in hash order. Time reaches it only as [`At::time_ms`] and through
/// [`elapse`](Self::elapse).
///
/// Its durable image is a map of byte keys to byte values, and it reports the changes to that map. Where the image is kept (an embedded
/// engine, a snapshot file, a stream to a new member) is not its concern.
pub trait StateMachine: 'static {
    /// The read and write sets of a command. A malformed command conflicts with everything.
    fn footprint(&self, command: &[u8]) -> Footprint;

    /// Applies a command and returns the reply. A refusal is a reply too; malformed bytes are refused and change nothing.
    fn apply(&mut self, command: &Bytes, at: &At) -> Bytes;

    /// The same where nobody waits for the reply. It must change the state exactly as [`apply`](Self::apply) does.
    fn apply_unanswered(&mut self, command: &Bytes, at: &At) {
        self.apply(command, at);
    }

    /// Applies a command, or begins to, and builds only the replies in `needs`. This is the method that a replica calls. The default calls
    /// [`apply`](Self::apply) or [`apply_unanswered`](Self::apply_unanswered).
    ///
    /// A machine overrides it to bound large replies, or to split a long command so that heartbeats continue. After
    /// [`ApplyStep::Pending`] the replica calls [`continue_apply`](Self::continue_apply) until the command is done. Meanwhile it applies,
    /// reads and stores nothing else.
    fn begin_apply(&mut self, command: &Bytes, at: &At, needs: ReplyNeeds) -> ApplyStep {
        if !needs.answer && needs.session_bytes_max.is_none() {
            self.apply_unanswered(command, at);
            return ApplyStep::done(Bytes::new());
        }
        ApplyStep::done(self.apply(command, at))
    }

    /// Does the next few milliseconds of work on the command that is [pending](ApplyStep::Pending).
    fn continue_apply(&mut self) -> ApplyStep {
        ApplyStep::done(Bytes::new())
    }

    /// Shows commands that are about to be applied, so that the machine can load what they touch into the processor's cache.
    fn preload_commands(&self, _commands: &mut dyn Iterator<Item = &[u8]>) {}

    /// The group agrees that `by_ms` milliseconds have passed. Every replica gets the same call at the same place among the commands,
    /// whatever its wall clock says. [`At::time_ms`] is for dates, this is for durations: it never runs ahead of real time, and it stands
    /// still while the group cannot decide. The first call passes 0; while [`awaits_time`](Self::awaits_time) holds, further calls pass at
    /// most [`ELAPSED_MS_MAX`].
    fn elapse(&mut self, _by_ms: u64) {}

    /// Whether something in the state expires, so that the group has to agree on how much time passes.
    fn awaits_time(&self) -> bool {
        false
    }

    /// The allowance that new deadlines get, if the group may change it; `None` if it is always [`ELAPSED_MS_AHEAD`]. With a fixed allowance,
    /// group time falls behind where a decision takes more than 250 ms. The value is replicated state, and starts at [`ELAPSED_MS_AHEAD`].
    fn deadline_allowance_ms(&self) -> Option<u64> {
        None
    }

    /// Sets the [allowance](Self::deadline_allowance_ms) of the deadlines that later commands set.
    fn set_deadline_allowance_ms(&mut self, _allowance_ms: u64) {}

    /// Answers a read from the current state.
    fn query(&self, query: &[u8]) -> Bytes;

    /// The read set of a query.
    fn query_footprint(&self, _query: &[u8]) -> Footprint {
        Footprint::Everything
    }

    /// The changes to the durable image since the last call, removed keys included. The default reports the whole image
    /// ([`Change::everything`]). That is correct for any state machine, but each write of the engine then costs as much as the whole state,
    /// so a machine with a large state should report only what changed.
    fn changes(&mut self) -> Vec<Change> {
        Change::everything(self.image())
    }

    /// The whole durable image, in key order.
    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_>;

    /// Replaces the state by the one in an image. On an error the state is unchanged.
    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt>;

    /// Takes in an image that comes in parts, while this machine goes on. The default keeps the parts and gives them to [`load`](Self::load)
    /// at the end, when everything else waits for that. A machine with a large state should build the new one as the parts come.
    fn loader(&self) -> Box<dyn Loader<Self>>
    where
        Self: Sized,
    {
        Box::new(Gathered(Vec::new()))
    }

    /// Replaces the state by the one in a stored image, at a start. Nothing writes to the image meanwhile, and
    /// [`stored_in`](Self::stored_in) follows. On an error the state is unchanged. The default gives the image to a
    /// [`loader`](Self::loader), part by part; a machine with a [stored index](Self::index_changes) can read less.
    fn resume(&mut self, image: Arc<dyn StoredImage>) -> Result<(), Corrupt>
    where
        Self: Sized,
    {
        let mut loader = self.loader();
        loader.stored_in(image.clone());
        let mut part = part_from(image.as_ref(), &[])?;
        while let Some((last, _)) = part.last() {
            let next = [&last[..], &[0]].concat();
            loader.add(part)?;
            part = part_from(image.as_ref(), &next)?;
        }
        loader.finish(self)
    }

    /// Tells the machine where it can read its durable image, so that it need not hold all of it in memory. This holds for the present
    /// state, until another one is loaded. The default ignores it.
    fn stored_in(&mut self, _image: Arc<dyn StoredImage>) {}

    /// Changes to the machine's *stored index*: a second map, from which it can start without reading its whole image. It belongs to this
    /// replica alone, so no snapshot has it, and it is empty after one is installed. The engine writes them in one transaction, after all
    /// [`changes`](Self::changes) reported so far. A node asks at least ten times a second, while its engine keeps up.
    fn index_changes(&mut self) -> Vec<Change> {
        Vec::new()
    }

    /// A hash of the whole state. Two replicas with equal applied frontiers have equal digests.
    fn digest(&self) -> u64;
}

/// The replies that a replica needs of a command. See [`StateMachine::begin_apply`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplyNeeds {
    /// Whether a client of this replica waits for the reply. It differs between replicas, so it must not affect the state.
    pub answer: bool,
    /// If the command belongs to a session: the size above which the session should keep a short reply. Equal on all replicas.
    pub session_bytes_max: Option<usize>,
}

impl ReplyNeeds {
    /// Needs with these fields.
    pub fn new(answer: bool, session_bytes_max: Option<usize>) -> Self {
        Self { answer, session_bytes_max }
    }
}

/// The result of [`StateMachine::begin_apply`] and [`StateMachine::continue_apply`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ApplyStep {
    /// The command is applied. A reply that is not needed may be empty.
    Done {
        /// The reply for the client that waits at this replica.
        answer: Bytes,
        /// The reply that the session keeps for a retry. It is replicated state, so all replicas must return the same bytes.
        session_reply: Bytes,
    },
    /// The command needs more calls.
    Pending,
}

impl ApplyStep {
    /// A command whose client and session get the same reply.
    pub fn done(reply: Bytes) -> Self {
        Self::Done { answer: reply.clone(), session_reply: reply }
    }
}

/// A state that is being loaded beside a state machine of type `M`. See [`StateMachine::loader`].
pub trait Loader<M> {
    /// Takes the next entries, in key order.
    fn add(&mut self, entries: Vec<(Bytes, Bytes)>) -> Result<(), Corrupt>;

    /// The same as they came, for a loader that keeps few of them.
    fn add_encoded(&mut self, entries: EncodedEntries) -> Result<(), Corrupt> {
        self.add(entries.to_vec())
    }

    /// Like [`StateMachine::stored_in`], for the state that is being loaded. The machine gets the same call after [`finish`](Self::finish).
    fn stored_in(&mut self, _image: Arc<dyn StoredImage>) {}

    /// Replaces the machine's state by the loaded one. On an error it is unchanged.
    fn finish(self: Box<Self>, machine: &mut M) -> Result<(), Corrupt>;
}

/// How much of a stored image a loader gets at once.
const PART_BYTES: usize = 256 << 10;

fn part_from(stored: &dyn StoredImage, from: &[u8]) -> Result<Vec<(Bytes, Bytes)>, Corrupt> {
    let (mut bytes, mut lengths) = (BytesMut::new(), Vec::new());
    stored.scan(from, &mut |key, value| {
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(value);
        lengths.push((key.len(), value.len()));
        bytes.len() < PART_BYTES
    })?;
    let mut bytes = bytes.freeze();
    Ok(lengths.into_iter().map(|(key, value)| (bytes.split_to(key), bytes.split_to(value))).collect())
}

/// The parts of an image, until all have come.
struct Gathered(Vec<(Bytes, Bytes)>);

impl<M: StateMachine> Loader<M> for Gathered {
    fn add(&mut self, entries: Vec<(Bytes, Bytes)>) -> Result<(), Corrupt> {
        self.0.extend(entries);
        Ok(())
    }

    fn finish(self: Box<Self>, machine: &mut M) -> Result<(), Corrupt> {
        machine.load(&mut self.0.into_iter())
    }
}

/// The most that one call of [`StateMachine::elapse`] reports, in milliseconds.
pub const ELAPSED_MS_MAX: u64 = 400;

/// What a deadline counted by [`StateMachine::elapse`] gets on top, in milliseconds, so that it never ends early: part of the first
/// reported interval may have passed before the deadline was set.
pub const ELAPSED_MS_AHEAD: u64 = 500;

/// The circumstances under which a command is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct At {
    /// The proposer's wall clock when it made the batch, in milliseconds since 1970. In a total order it never falls. In a partial order
    /// each batch keeps its own time, since commands that do not conflict must not see each other's.
    pub time_ms: u64,
}

/// One change of a durable image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub key: Bytes,
    /// The new value, or `None` if the key was removed.
    pub value: Option<Bytes>,
}

/// The end of the key of a change that says "the image was reported whole". A reader that takes it for an ordinary change removes a key
/// that nobody has.
const EVERYTHING: &[u8] = b"\0everything was reported, and what was not is gone\0";

impl Change {
    /// A whole image as changes, with a last one that says that every other key is gone. Use it for a state that was replaced, or whose
    /// changes are not worth tracking.
    pub fn everything(image: impl Iterator<Item = (Bytes, Bytes)>) -> Vec<Change> {
        let last = Change { key: Bytes::from_static(EVERYTHING), value: None };
        image.map(|(key, value)| Change { key, value: Some(value) }).chain([last]).collect()
    }

    /// Whether this change says that the image was reported whole. The machine itself may have said it, or a machine inside it whose keys
    /// got a prefix. In the second case read the full image from the outermost machine, which may have reported only the changes to its own
    /// keys.
    pub fn says_everything(&self) -> bool {
        self.value.is_none() && self.key.ends_with(EVERYTHING)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_says_everything_under_a_prefix_too() {
        let image = [(Bytes::from_static(b"a"), Bytes::from_static(b"1"))];
        let changes = Change::everything(image.into_iter());
        let prefixed = changes.iter().map(|change| Change { key: [b"inner/", &change.key[..]].concat().into(), ..change.clone() });
        assert_eq!(changes.iter().map(Change::says_everything).collect::<Vec<_>>(), [false, true]);
        assert_eq!(prefixed.map(|change| change.says_everything()).collect::<Vec<_>>(), [false, true]);
    }
}
