//! The state machine that a group replicates.

use crate::{Corrupt, EncodedEntries, Epoch, Footprint, GroupId, KeyLocks, StoredState};
use bytes::{Bytes, BytesMut};
use std::sync::Arc;
use std::time::Duration;

/// A deterministic application whose commands a group replicates, such as a key-value store or a counter.
///
/// Every replica applies conflicting commands in the same order and must produce the same replies and the same state. A state machine
/// therefore uses no clock, no randomness and no iteration in hash order. Time reaches it only as [`ApplyContext::time_ms`] and through
/// [`elapse`](Self::elapse).
///
/// Its *stored state* is a map of byte keys to byte values, and it reports the changes to that map. It does not know where the entries go:
/// an embedded engine, a snapshot file, or a stream to a new member.
pub trait StateMachine: 'static {
    /// The read and write sets of a command. A malformed command conflicts with everything.
    fn footprint(&self, command: &[u8]) -> Footprint;

    /// Applies a command and returns the reply. A rejection is also a reply; a malformed command must be rejected and change nothing.
    fn apply(&mut self, command: &Bytes, context: &ApplyContext) -> Bytes;

    /// Applies a command whose reply no client waits for. It must change the state exactly as [`apply`](Self::apply) does.
    fn apply_unanswered(&mut self, command: &Bytes, context: &ApplyContext) {
        self.apply(command, context);
    }

    /// Applies a command, or begins to, and builds only the replies in `needs`. This is the method that a replica calls. The default calls
    /// [`apply`](Self::apply) or [`apply_unanswered`](Self::apply_unanswered).
    ///
    /// A machine overrides it to bound large replies, or to split a long command so that heartbeats continue. After
    /// [`ApplyStep::Pending`] the replica calls [`continue_apply`](Self::continue_apply) until the command is done. Meanwhile it applies,
    /// reads and stores nothing else.
    fn begin_apply(&mut self, command: &Bytes, context: &ApplyContext, needs: ReplyNeeds) -> ApplyStep {
        if !needs.is_client_waiting && needs.session_bytes_max.is_none() {
            self.apply_unanswered(command, context);
            return ApplyStep::done(Bytes::new());
        }
        ApplyStep::done(self.apply(command, context))
    }

    /// Does the next few milliseconds of work on the command that is [pending](ApplyStep::Pending).
    fn continue_apply(&mut self) -> ApplyStep {
        ApplyStep::done(Bytes::new())
    }

    /// An estimate of the time that commands and queries have taken since the last call. Once a step has used its share of the thread, the
    /// replica leaves the remaining commands to the next step. A machine whose work is proportional to a command's size need not count it.
    fn take_work_estimate(&mut self) -> Duration {
        Duration::ZERO
    }

    /// Called after each command. If the command erased data, returns the function that removes it from the replies that sessions keep.
    fn take_reply_redactor(&mut self) -> Option<ReplyRedactor> {
        None
    }

    /// The machine's locks, if it has ever had any. A `strong` read and a [blocked](ApplyStep::Blocked) command wait for them.
    fn locks(&self) -> Option<&dyn KeyLocks> {
        None
    }

    /// Receives the commands that are about to be applied, so that the machine can prefetch their data into the CPU cache.
    fn preload_commands(&self, _commands: &mut dyn Iterator<Item = &[u8]>) {}

    /// Advances *group time*, the group's replicated clock, by `elapsed_ms` milliseconds. Every replica gets the same call at the same
    /// position in the command sequence, regardless of its wall clock. Use [`ApplyContext::time_ms`] for dates and this for durations:
    /// group time never runs ahead of real time, and it stops while the group cannot commit. The first call passes 0; while
    /// [`awaits_time`](Self::awaits_time) holds, further calls pass at most [`ELAPSED_MS_MAX`].
    fn elapse(&mut self, _elapsed_ms: u64) {}

    /// Whether the state contains anything that expires, so that the group must advance group time.
    fn awaits_time(&self) -> bool {
        false
    }

    /// The group time until the nearest deadline, or 0 if a deadline was set since the last [`elapse`](Self::elapse). While it is distant,
    /// the group ticks rarely, and passes most time to [`skip_time`](Self::skip_time). With the default, 0, it never does.
    fn skippable_time_ms(&self) -> u64 {
        0
    }

    /// Advances group time by a part of the [skippable time](Self::skippable_time_ms). Deadlines that were set since the last
    /// [`elapse`](Self::elapse) must be postponed by as much, because the time may have passed before they were set. An `elapse` follows.
    fn skip_time(&mut self, _skipped_ms: u64) {}

    /// Tells the machine how much time the next tick would [skip](Self::skip_time) by now, for queries that report a remaining time. It
    /// differs between replicas, so it must not affect the state or the reply to a command.
    fn set_pending_skip_ms(&mut self, _skipped_ms: u64) {}

    /// The tolerance added to new deadlines, if the group may change it; `None` if it is always [`DEADLINE_TOLERANCE_MS`]. With a fixed
    /// tolerance, group time falls behind if a commit takes more than 250 ms. The value is replicated state, and starts at
    /// [`DEADLINE_TOLERANCE_MS`].
    fn deadline_tolerance_ms(&self) -> Option<u64> {
        None
    }

    /// Sets the [tolerance](Self::deadline_tolerance_ms) of the deadlines that later commands set.
    fn set_deadline_tolerance_ms(&mut self, _tolerance_ms: u64) {}

    /// Called when the replica starts, and whenever it enters an epoch. All replicas apply a command under the same `context`. The machine
    /// must not store it, and must keep it when it loads another state.
    fn set_epoch_context(&mut self, _context: EpochContext) {}

    /// Evaluates a *query* against the current state: a read-only request, in this machine's own encoding.
    fn query(&self, query: &[u8]) -> Bytes;

    /// The read set of a query.
    fn query_footprint(&self, _query: &[u8]) -> Footprint {
        Footprint::Everything
    }

    /// The changes to the stored state since the last call, including removed keys. The default reports the full state
    /// ([`Change::full_state`]). That is correct for any state machine, but the cost of each engine write then grows with the state, so a
    /// machine with a large state should report only its changes.
    fn changes(&mut self) -> Vec<Change> {
        Change::full_state(self.image())
    }

    /// All entries of the stored state, in key order.
    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_>;

    /// Replaces the state with the given entries.
    ///
    /// # Errors
    ///
    /// [`Corrupt`] if the entries are invalid. The state is then unchanged.
    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt>;

    /// Creates a loader that receives a snapshot in chunks while this machine keeps running. The default buffers the chunks and passes them
    /// to [`load`](Self::load) at the end, which blocks the replica. A machine with a large state should build the new state incrementally.
    fn loader(&self) -> Box<dyn Loader<Self>>
    where
        Self: Sized,
    {
        Box::new(BufferingLoader(Vec::new()))
    }

    /// Restores the machine from its stored state at startup. The stored state is not written meanwhile, and a call of
    /// [`stored_in`](Self::stored_in) follows. The default reads the entries in chunks, and passes them to the machine's own
    /// [`loader`](Self::loader), or else to [`load`](Self::load). A machine with a [stored index](Self::index_changes) can read less.
    ///
    /// # Errors
    ///
    /// [`Corrupt`] if the stored state is unreadable or invalid. The machine is then unchanged.
    fn resume(&mut self, state: Arc<dyn StoredState>) -> Result<(), Corrupt>
    where
        Self: Sized,
    {
        let mut loader = self.loader();
        if loader.buffers_all_entries() {
            return load_in_chunks(self, state.as_ref());
        }

        loader.stored_in(state.clone());
        let mut chunk = read_chunk(state.as_ref(), &[])?;
        while let Some((last_key, _)) = chunk.last() {
            let next_key = [&last_key[..], &[0]].concat();
            loader.add(chunk)?;
            chunk = read_chunk(state.as_ref(), &next_key)?;
        }
        loader.finish(self)
    }

    /// Gives the machine read access to its stored state, so that it need not hold all of it in memory. The handle is valid until another
    /// state is loaded. The default ignores it.
    fn stored_in(&mut self, _state: Arc<dyn StoredState>) {}

    /// Evicts cached data beyond [`StoredState::cache_bytes_max`]. A node calls it between commands, about once per second or more often.
    fn trim_cache(&mut self) {}

    /// Changes to the machine's *stored index*: a second map, from which the machine can start without reading its full state. The index is
    /// local to this replica, so snapshots omit it, and it is empty after a snapshot is installed. The engine writes these changes in one
    /// transaction, after all [`changes`](Self::changes) reported so far. A node calls this at least ten times a second while its engine
    /// keeps up.
    fn index_changes(&mut self) -> Vec<Change> {
        Vec::new()
    }

    /// A hash of the whole state. Two replicas with equal applied frontiers have equal digests.
    fn digest(&self) -> u64;

    /// The version of [`digest`](Self::digest), with which members compare their digests to detect divergence. Start with `Some(1)`. Only
    /// equal versions are compared, so change the version whenever the same commands may give another digest. With `None`, a node never
    /// calls `digest`, and a member that has diverged keeps serving.
    ///
    /// A member that differs from a majority stops serving. The digest must therefore depend only on the applied commands, and survive
    /// [`image`](Self::image) and [`load`](Self::load). It blocks the replica, so a machine with a large state should maintain it in `apply`.
    fn digest_version(&self) -> Option<u32>;

    /// The size of the fields that a typed machine does not store, of which the machine check warns. Other machines keep the default.
    fn unlisted_field_bytes(&self) -> Option<usize> {
        None
    }

    /// Encoded queries that a typed machine makes up from their type, for the machine check. Other machines keep the default.
    fn made_up_queries(&self) -> Vec<Bytes> {
        Vec::new()
    }
}

/// Returns the replacement of a reply that contains erased data. It must be deterministic. See [`StateMachine::take_reply_redactor`].
pub type ReplyRedactor = Box<dyn Fn(&Bytes) -> Option<Bytes>>;

/// The replies that a replica needs from a command. See [`StateMachine::begin_apply`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplyNeeds {
    /// Whether a client of this replica waits for the reply. It differs between replicas, so it must not affect the state.
    pub is_client_waiting: bool,
    /// If the command belongs to a session: the size above which the session should keep a short reply. Equal on all replicas.
    pub session_bytes_max: Option<usize>,
    /// Whether every member [redacts replies](StateMachine::take_reply_redactor), as from feature level 4. Equal on all replicas.
    pub can_redact: bool,
    /// Whether every member handles [`ApplyStep::Blocked`], as from feature level 5. Equal on all replicas.
    pub can_block: bool,
}

impl ReplyNeeds {
    /// Creates the value for a group at the current feature level.
    pub fn new(is_client_waiting: bool, session_bytes_max: Option<usize>) -> Self {
        Self { is_client_waiting, session_bytes_max, can_redact: true, can_block: true }
    }
}

/// The result of [`StateMachine::begin_apply`] and [`StateMachine::continue_apply`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ApplyStep {
    /// The command is applied. A reply that is not needed may be empty.
    Done {
        /// The reply for the client that waits at this replica.
        client_reply: Bytes,
        /// The reply that the session keeps for a retry. It is replicated state, so all replicas must return the same bytes.
        session_reply: Bytes,
    },
    /// The command needs more calls.
    Pending,
    /// The command has met a [lock](StateMachine::locks) and changed nothing. Its number in a session stays unused, and the replica at which
    /// its client waits proposes it again once these keys are free. Only [`StateMachine::begin_apply`] may return this, on all replicas alike.
    Blocked(Footprint),
}

impl ApplyStep {
    /// A completed command whose client and session get the same reply.
    pub fn done(reply: Bytes) -> Self {
        Self::Done { client_reply: reply.clone(), session_reply: reply }
    }
}

/// Builds a new state for a running state machine of type `M`. See [`StateMachine::loader`].
pub trait Loader<M> {
    /// Adds the next entries, in key order.
    ///
    /// # Errors
    ///
    /// [`Corrupt`] if an entry is invalid.
    fn add(&mut self, entries: Vec<(Bytes, Bytes)>) -> Result<(), Corrupt>;

    /// Like [`add`](Self::add), with the entries still encoded. Suits a loader that retains few of them.
    fn add_encoded(&mut self, entries: EncodedEntries) -> Result<(), Corrupt> {
        self.add(entries.to_vec())
    }

    /// Like [`StateMachine::stored_in`], for the state that is being loaded. The machine gets the same call after [`finish`](Self::finish).
    fn stored_in(&mut self, _state: Arc<dyn StoredState>) {}

    /// Whether this is the default loader, which only collects the entries for [`StateMachine::load`]. Do not override it.
    fn buffers_all_entries(&self) -> bool {
        false
    }

    /// Replaces the machine's state with the loaded state.
    ///
    /// # Errors
    ///
    /// [`Corrupt`] if the loaded state is invalid. The machine is then unchanged.
    fn finish(self: Box<Self>, machine: &mut M) -> Result<(), Corrupt>;
}

/// The approximate size of the chunks in which a loader receives the stored state.
const CHUNK_BYTES: usize = 256 << 10;

fn read_chunk(stored_state: &dyn StoredState, from: &[u8]) -> Result<Vec<(Bytes, Bytes)>, Corrupt> {
    let (mut bytes, mut lengths) = (BytesMut::new(), Vec::new());
    stored_state.scan(from, &mut |key, value| {
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(value);
        lengths.push((key.len(), value.len()));
        bytes.len() < CHUNK_BYTES
    })?;
    let mut bytes = bytes.freeze();
    Ok(lengths.into_iter().map(|(key, value)| (bytes.split_to(key), bytes.split_to(value))).collect())
}

/// Calls [`StateMachine::load`] with an iterator that holds one chunk of the stored state at a time.
fn load_in_chunks(machine: &mut dyn StateMachine, stored_state: &dyn StoredState) -> Result<(), Corrupt> {
    // An iterator cannot report an error, so damage must be found before the machine takes a part of its state for the whole.
    stored_state.scan(&[], &mut |_, _| true)?;

    let mut read_result = Ok(());
    let mut next_key = Vec::new();
    let chunks = std::iter::from_fn(|| match read_chunk(stored_state, &next_key) {
        Ok(chunk) => {
            let (last_key, _) = chunk.last()?;
            next_key = [&last_key[..], &[0]].concat();
            Some(chunk)
        }
        Err(error) => {
            read_result = Err(error);
            None
        }
    });

    let load_result = machine.load(&mut chunks.flatten());
    read_result.and(load_result)
}

/// The default loader, which buffers all entries until the last has arrived.
struct BufferingLoader(Vec<(Bytes, Bytes)>);

impl<M: StateMachine> Loader<M> for BufferingLoader {
    fn add(&mut self, entries: Vec<(Bytes, Bytes)>) -> Result<(), Corrupt> {
        self.0.extend(entries);
        Ok(())
    }

    fn buffers_all_entries(&self) -> bool {
        true
    }

    fn finish(self: Box<Self>, machine: &mut M) -> Result<(), Corrupt> {
        machine.load(&mut self.0.into_iter())
    }
}

/// The maximum interval that one call of [`StateMachine::elapse`] reports, in milliseconds.
pub const ELAPSED_MS_MAX: u64 = 400;

/// The tolerance added to a deadline counted by [`StateMachine::elapse`], in milliseconds, so that it never expires early: part of the
/// first reported interval may have passed before the deadline was set.
pub const DEADLINE_TOLERANCE_MS: u64 = 500;

/// The context in which a command is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ApplyContext {
    /// The proposer's wall clock when it created the batch, in milliseconds since 1970. It may be earlier than the previous
    /// command's, because a clock that was ahead must not date later commands. A total order evens out differences of up to 2 s.
    pub time_ms: u64,
}

/// The properties of a group that change only between epochs. See [`StateMachine::set_epoch_context`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct EpochContext {
    /// The group.
    pub group: GroupId,
    /// The number of its history, which every restore and recovery raises.
    pub history: Epoch,
    /// Its feature level.
    pub feature_level: u32,
}

impl EpochContext {
    /// Creates a context.
    pub fn new(group: GroupId, history: Epoch, feature_level: u32) -> Self {
        Self { group, history, feature_level }
    }
}

/// One change to the stored state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub key: Bytes,
    /// The new value, or `None` if the key was removed.
    pub value: Option<Bytes>,
}

/// The key suffix that marks a full-state report. A reader that treats the marker as an ordinary change removes a key that does not exist.
const FULL_STATE_MARKER: &[u8] = b"\0everything was reported, and what was not is gone\0";

impl Change {
    /// Converts a full state into changes, followed by a marker which means that all other keys are deleted. Use it for a state that was
    /// replaced, or whose changes are not worth tracking.
    pub fn full_state(state: impl Iterator<Item = (Bytes, Bytes)>) -> Vec<Change> {
        let marker = Change { key: Bytes::from_static(FULL_STATE_MARKER), value: None };
        state.map(|(key, value)| Change { key, value: Some(value) }).chain([marker]).collect()
    }

    /// Whether this change marks a full-state report. The marker may come from the machine itself, or from a nested machine whose keys were
    /// prefixed. In the second case, read the full state from the outermost machine, which may have reported only the changes to its own
    /// keys.
    pub fn is_full_state_marker(&self) -> bool {
        self.value.is_none() && self.key.ends_with(FULL_STATE_MARKER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU8, Ordering};

    const ROW_COUNT: u8 = 8;

    /// A stored state in which each row fills a chunk.
    #[derive(Debug, Default)]
    struct Rows {
        last_read: AtomicU8,
        damaged_row: Option<u8>,
    }

    impl StoredState for Rows {
        fn get(&self, _: &[u8]) -> Result<Option<Bytes>, Corrupt> {
            Ok(None)
        }

        fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), Corrupt> {
            for row in (0..ROW_COUNT).filter(|row| &[*row][..] >= from) {
                if self.damaged_row == Some(row) {
                    return Err(Corrupt::new("damaged"));
                }
                self.last_read.store(row, Ordering::Relaxed);
                if !visit(&[row], &vec![0; CHUNK_BYTES]) {
                    break;
                }
            }
            Ok(())
        }

        fn cache_bytes_max(&self) -> usize {
            0
        }
    }

    /// A machine with the default loader.
    struct RowReader {
        rows: Arc<Rows>,
        loaded_rows: Vec<u8>,
    }

    impl StateMachine for RowReader {
        fn footprint(&self, _: &[u8]) -> Footprint {
            Footprint::Everything
        }

        fn apply(&mut self, _: &Bytes, _: &ApplyContext) -> Bytes {
            Bytes::new()
        }

        fn query(&self, _: &[u8]) -> Bytes {
            Bytes::new()
        }

        fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
            Box::new(std::iter::empty())
        }

        fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
            for (key, _) in entries {
                assert_eq!(self.rows.last_read.load(Ordering::Relaxed), key[0], "a later row is already in memory");
                self.loaded_rows.push(key[0]);
            }
            Ok(())
        }

        fn digest(&self) -> u64 {
            0
        }

        fn digest_version(&self) -> Option<u32> {
            None
        }
    }

    #[test]
    fn resume_holds_one_chunk_at_a_time() {
        let rows = Arc::new(Rows::default());
        let mut machine = RowReader { rows: rows.clone(), loaded_rows: Vec::new() };

        machine.resume(rows).unwrap();
        assert_eq!(machine.loaded_rows, Vec::from_iter(0..ROW_COUNT));
    }

    #[test]
    fn resume_loads_nothing_from_a_damaged_state() {
        let rows = Arc::new(Rows { damaged_row: Some(5), ..Rows::default() });
        let mut machine = RowReader { rows: rows.clone(), loaded_rows: Vec::new() };

        assert_eq!(machine.resume(rows), Err(Corrupt::new("damaged")));
        assert!(machine.loaded_rows.is_empty());
    }

    #[test]
    fn full_state_marker_is_detected_under_a_prefix() {
        let state = [(Bytes::from_static(b"a"), Bytes::from_static(b"1"))];
        let changes = Change::full_state(state.into_iter());
        let prefixed_changes = changes.iter().map(|change| Change { key: [b"inner/", &change.key[..]].concat().into(), ..change.clone() });
        assert_eq!(changes.iter().map(Change::is_full_state_marker).collect::<Vec<_>>(), [false, true]);
        assert_eq!(prefixed_changes.map(|change| change.is_full_state_marker()).collect::<Vec<_>>(), [false, true]);
    }
}
