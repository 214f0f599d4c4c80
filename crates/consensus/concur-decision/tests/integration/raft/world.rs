//! Raft helpers for the common world: logs described by their terms, and leader control.

use crate::common::TestProtocol;
use concur_base::{Corrupt, Input, Mark, Protocol};
use concur_decision::raft::{Entry, LogPosition, Message, Raft, Record, Term, Timer};
use concur_decision::slots::Shortcut;
use std::sync::Arc;

pub(crate) use crate::common::{HEARTBEAT_INTERVAL, Setup, batch, replica_id};

pub(crate) type World = crate::common::World<Raft>;

impl TestProtocol for Raft {
    const SHORTCUT_MESSAGE: Option<fn(Shortcut) -> Self::Message> = Some(Self::Message::Shortcut);
}

/// Creates entries with these terms. Each value encodes its position and term.
pub(crate) fn entries(terms: &[u64]) -> Vec<Entry> {
    let entry = |(at, &term): (usize, &u64)| Entry { term: Term(term), value: Arc::new(batch(0, term * 1000 + at as u64)) };
    terms.iter().enumerate().map(entry).collect()
}

/// The records of a replica in `term` whose log has entries with `terms`.
pub(crate) fn records(term: u64, terms: &[u64]) -> Vec<Record> {
    vec![Record::HardState { term: Term(term), voted_for: None }, Record::Append { first_position: 0, entries: entries(terms) }]
}

pub(crate) fn mark(position: LogPosition) -> Mark<Term> {
    crate::common::mark(position.length, position.term)
}

/// Recovers a standalone protocol instance from records and an applied state.
pub(crate) fn recover(setup: &Setup, i: usize, records: Vec<Record>, applied_position: LogPosition) -> Result<Raft, Corrupt> {
    World::recover(setup, i, records, mark(applied_position))
}

impl World {
    /// Delivers messages in order, holding back those that match `is_held`. A replica's messages to itself are never held.
    pub(crate) fn deliver_all_but(&mut self, is_held: impl Fn(&Message) -> bool) {
        self.deliver_all_except(|from, to, message| from != to && is_held(message));
    }

    /// Fires only the election timer of replica `i`.
    pub(crate) fn campaign(&mut self, i: usize) {
        self.now = self.now + Raft::ELECTION_TIMEOUT * 3;
        self.step(i, Input::Expired(Timer::Election));
    }

    pub(crate) fn role(&self, i: usize) -> &'static str {
        self.inspect(i).role
    }

    pub(crate) fn term(&self, i: usize) -> u64 {
        self.inspect(i).ballot
    }

    /// The terms of the retained log entries.
    pub(crate) fn log_terms(&self, i: usize) -> Vec<u64> {
        let records = self.nodes[i].protocol.as_ref().expect("the replica is running").checkpoint();
        let terms_per_record = records.iter().flat_map(|record| match record {
            Record::Append { entries, .. } => entries.iter().map(|entry| entry.term.0).collect(),
            _ => Vec::new(),
        });
        terms_per_record.collect()
    }
}
