//! A checker that compares the clients' responses with the single history that every member's watch delivers.
//!
//! - A watch of all keys from the first revision must deliver every revision's changes, in order and identically on every member.
//! - An acknowledged write reports a revision, which must contain exactly that write's changes.
//! - A read reports a revision, and its result must match the state at that revision.
//! - No response may report a revision below one that any client knew when the call began. A write must report a higher one.

use bytes::Bytes;
use concur_proto::mvccpb::event::EventType;
use concur_proto::mvccpb::{Event, KeyValue};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// A change to one key: its new value, or `None` for a deletion.
pub(crate) type Change = (Bytes, Option<Bytes>);

/// The outcome of a successful call.
pub(crate) enum Outcome {
    /// The call made these changes, in order. `previous_entry` is the previous value, if it was requested.
    Write { changes: Vec<Change>, previous_entry: Option<(Bytes, Option<KeyValue>)>, comparison: Option<(Bytes, i64)> },
    /// The call changed nothing and read `entry`. For a failed transaction, `expected_revision` is the modification revision that it
    /// expected.
    Read { key: Bytes, entry: Option<KeyValue>, expected_revision: Option<i64> },
}

pub(crate) struct CompletedCall {
    pub(crate) revision: i64,
    pub(crate) outcome: Outcome,
}

/// The recorded history of one run.
#[derive(Default)]
pub(crate) struct History {
    /// The highest revision in any response so far.
    pub(crate) known_revision: i64,
    pub(crate) completed_calls: Vec<CompletedCall>,
    /// All attempted writes. Every value is unique.
    pub(crate) attempted_writes: BTreeSet<Change>,
    /// The number of deletions without a response, by key.
    pub(crate) pending_deletes: BTreeMap<Bytes, u64>,
    /// The events that each member's watch delivered, grouped by revision and starting at revision 2.
    pub(crate) watched_events: Vec<Vec<Vec<Event>>>,
    /// Leased keys and their earliest allowed expiry.
    pub(crate) lease_deadlines: BTreeMap<Bytes, Instant>,
    pub(crate) violations: Vec<String>,
}

impl History {
    pub(crate) fn new(member_count: usize) -> Self {
        Self { known_revision: 1, watched_events: vec![Vec::new(); member_count], ..Self::default() }
    }

    /// Records the response to a call that began when `known_revision` was the highest known revision.
    pub(crate) fn record_response(&mut self, known_revision: i64, revision: i64, outcome: Outcome) {
        let revision_min = known_revision + i64::from(matches!(outcome, Outcome::Write { .. }));
        if revision < revision_min {
            self.violations.push(format!("a response has revision {revision}, but {known_revision} was known when the call began"));
        }
        self.known_revision = self.known_revision.max(revision);
        self.completed_calls.push(CompletedCall { revision, outcome });
    }

    /// Returns the next revision that a member's watch must deliver.
    pub(crate) fn next_watch_revision(&self, member: usize) -> i64 {
        self.watched_events[member].len() as i64 + 2
    }

    /// Records events from a member's watch.
    pub(crate) fn record_events(&mut self, member: usize, events: Vec<Event>) {
        for events in events.chunk_by(|a, b| mod_revision(a) == mod_revision(b)) {
            let (revision, expected_revision) = (mod_revision(&events[0]), self.next_watch_revision(member));
            if revision != expected_revision {
                return self.violations.push(format!("n{member}'s watch delivered revision {revision} instead of {expected_revision}"));
            }
            for event in events.iter().filter(|event| event.r#type() == EventType::Delete) {
                let key = &event.kv.as_ref().expect("an event has a key").key;
                if let Some(deadline) = self.lease_deadlines.get(key).filter(|deadline| **deadline > Instant::now()) {
                    self.violations.push(format!("{} expired {:?} too early", key_text(key), *deadline - Instant::now()));
                }
            }
            self.watched_events[member].push(events.to_vec());
        }
    }

    /// Records the earliest time at which a key's lease may expire.
    pub(crate) fn record_lease(&mut self, key: &Bytes, granted_at: Instant, ttl: Duration) {
        self.lease_deadlines.insert(key.clone(), granted_at + ttl);
    }

    /// Asserts all invariants and returns the final state.
    pub(crate) fn verify(mut self) -> BTreeMap<Bytes, KeyValue> {
        assert!(self.violations.is_empty(), "{:#?}", self.violations);
        let history = self.watched_events[0].clone();
        for (member, member_events) in self.watched_events.iter().enumerate() {
            let first_difference = (0..history.len()).find(|&i| member_events.get(i) != history.get(i)).map(|i| i + 2);
            assert_eq!((first_difference, member_events.len()), (None, history.len()), "the watches of n0 and n{member} differ");
        }
        self.completed_calls.sort_by_key(|completed| (completed.revision, matches!(completed.outcome, Outcome::Read { .. })));
        let mut completed = std::mem::take(&mut self.completed_calls).into_iter().peekable();
        let (mut state, mut applied_changes) = (BTreeMap::new(), BTreeSet::new());
        while let Some(before) = completed.next_if(|completed| completed.revision < 2) {
            check_read(&state, &before);
        }
        for (revision, events) in (2..).zip(&history) {
            let before = state.clone();
            let changes: Vec<Change> = events.iter().map(|event| apply_event(&mut state, revision, event)).collect();
            let write = completed.next_if(|completed| completed.revision == revision && matches!(completed.outcome, Outcome::Write { .. }));
            match write {
                Some(CompletedCall {
                    outcome: Outcome::Write { changes: acknowledged_changes, previous_entry: found, comparison },
                    ..
                }) => {
                    assert_eq!(acknowledged_changes, changes, "revision {revision} differs from the write acknowledged at it");
                    if let Some((key, found)) = found {
                        assert_eq!(
                            before.get(&key),
                            found.as_ref(),
                            "the write at revision {revision} returned a wrong previous value of {}",
                            key_text(&key)
                        );
                    }
                    if let Some((key, expected_revision)) = comparison {
                        assert_eq!(
                            before.get(&key).map_or(0, |kv| kv.mod_revision),
                            expected_revision,
                            "the transaction at revision {revision} succeeded although its comparison was false"
                        );
                    }
                }
                _ => changes.iter().for_each(|change| self.check_unacknowledged_change(revision, change)),
            }
            for change in changes.into_iter().filter(|(_, value)| value.is_some()) {
                assert!(
                    self.attempted_writes.contains(&change),
                    "revision {revision} contains a value that no client wrote: {}",
                    key_text(&change.0)
                );
                assert!(applied_changes.insert(change.clone()), "revision {revision} writes {} a second time", key_text(&change.0));
            }
            while let Some(read) = completed.next_if(|completed| completed.revision == revision) {
                check_read(&state, &read);
            }
        }
        assert!(completed.next().is_none(), "a response has a revision that no watch delivered");
        state
    }

    /// Checks a change that was not acknowledged. A deletion must come from a lease or from a pending request.
    fn check_unacknowledged_change(&mut self, revision: i64, (key, value): &Change) {
        if value.is_none() && !self.lease_deadlines.contains_key(key) {
            let pending_count = self.pending_deletes.get_mut(key).filter(|pending_count| **pending_count > 0);
            *pending_count.unwrap_or_else(|| panic!("revision {revision} deletes {}, which no client requested", key_text(key))) -= 1;
        }
    }
}

fn check_read(state: &BTreeMap<Bytes, KeyValue>, call: &CompletedCall) {
    let Outcome::Read { key, entry, expected_revision } = &call.outcome else {
        panic!("two writes were acknowledged at revision {}, or that revision does not exist", call.revision);
    };
    let expected = state.get(key);
    assert_eq!(expected, entry.as_ref(), "a read of {} at revision {} returned a wrong value", key_text(key), call.revision);
    if let Some(compared) = expected_revision {
        assert_ne!(
            expected.map_or(0, |kv| kv.mod_revision),
            *compared,
            "a comparison of {} at revision {} failed although it was true",
            key_text(key),
            call.revision
        );
    }
}

/// Applies an event to the state, asserting that its metadata is consistent with the state.
fn apply_event(state: &mut BTreeMap<Bytes, KeyValue>, revision: i64, event: &Event) -> Change {
    let kv = event.kv.clone().expect("an event has a key");
    if event.r#type() == EventType::Delete {
        assert!(state.remove(&kv.key).is_some(), "revision {revision} deletes {}, which does not exist", key_text(&kv.key));
        return (kv.key, None);
    }
    let previous_entry = state.get(&kv.key);
    let (create_revision, version) =
        previous_entry.map_or((revision, 1), |previous_entry| (previous_entry.create_revision, previous_entry.version + 1));
    assert_eq!((kv.create_revision, kv.mod_revision, kv.version), (create_revision, revision, version), "{}", key_text(&kv.key));
    state.insert(kv.key.clone(), kv.clone());
    (kv.key, Some(kv.value))
}

fn mod_revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

fn key_text(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}
