//! Restart: replaying records, installed snapshots, and producing the records of a checkpoint.

use super::SNAPSHOT_FETCHED;
use super::log::Log;
use super::messages::{Entry, LogPosition, Message, Record, Term};
use super::state::{Follower, Raft, Role};
use crate::slots::ForwardedReads;
use crate::slots::shortcuts::ShortcutState;
use crate::timeouts::{random_duration, random_election_timeout};
use concur_base::{Boot, Config, Context, Corrupt, Frontier, Instance, LaneId, Mark, Phase, ReplicaId, ReplicaSet, Ticket};
use std::cmp::Ordering;
use std::time::Duration;

/// The approximate maximum size of the values in one checkpoint record.
const RECORD_BYTES_MAX: usize = 64 << 10;

impl Raft {
    /// Rebuilds the replica from its records. No entry beyond the mark counts as committed until a leader announces it.
    pub(super) fn start(boot: Boot<Self>, cx: &mut Context<Self>) -> Result<Self, Corrupt> {
        check_quorums(&cx.config)?;
        let mut raft = Self {
            term: Term(0),
            voted_for: None,
            hard_state_ticket: Ticket(0),
            log: Log::new(LogPosition::default()),
            commit_length: 0,
            needs_snapshot: false,
            role: Role::Follower(Follower { leader: None, last_contact: cx.now, election_timeout: Duration::ZERO, is_leader_down: false }),
            forwarded_reads: ForwardedReads::default(),
            shortcuts: ShortcutState::default(),
        };
        let has_no_records = boot.records.is_empty();
        for record in boot.records {
            raft.replay(record)?;
        }
        raft.commit_length = raft.log.base();
        raft.reconcile_with_applied(&boot.mark, cx)?;
        if !cx.config.voters().contains(cx.config.me) {
            return Ok(raft);
        }
        match boot.first.filter(|_| has_no_records && raft.term == Term(0)) {
            Some(first) => raft.enter_epoch(first, boot.fresh, cx),
            None if raft.term == Term(0) => {
                // No term has begun in this epoch, so there is no leader to wait for.
                let short_timeout = random_duration(cx, cx.config.election);
                raft.reset_follower(None, short_timeout, cx);
            }
            None => {
                let timeout = random_election_timeout(cx);
                raft.reset_follower(None, timeout, cx);
            }
        }
        Ok(raft)
    }

    fn replay(&mut self, record: Record) -> Result<(), Corrupt> {
        match record {
            Record::HardState { term, voted_for } => {
                if term < self.term || (term == self.term && self.voted_for.is_some() && self.voted_for != voted_for) {
                    return Err(Corrupt::new(format!(
                        "the hard state ({:?}, vote {:?}) contradicts the earlier one ({:?}, vote {:?})",
                        term, voted_for, self.term, self.voted_for
                    )));
                }
                (self.term, self.voted_for) = (term, voted_for);
            }
            Record::Append { first_position, entries } => {
                if first_position < self.log.base() || first_position > self.log.length() {
                    let (base, length) = (self.log.base(), self.log.length());
                    return Err(Corrupt::new(format!("an append at {first_position} is outside the log, which spans {base} to {length}")));
                }
                self.log.truncate(first_position);
                for entry in entries {
                    if entry.term < self.log.end().term || entry.term > self.term || entry.term == Term(0) {
                        let last = self.log.end().term;
                        return Err(Corrupt::new(format!(
                            "an entry of {:?} is out of order: the previous entry is of {:?} and the current term is {:?}",
                            entry.term, last, self.term
                        )));
                    }
                    self.log.push(entry);
                }
            }
            Record::Base { position } => {
                if position.length < self.log.base() || position.term > self.term {
                    return Err(Corrupt::new(format!(
                        "the recorded base {position:?} is below the earlier base {} or after the current term {:?}",
                        self.log.base(),
                        self.term
                    )));
                }
                self.log.reset(position);
            }
        }
        Ok(())
    }

    /// Reconciles the log with the applied state. If the state is ahead of the log, the log restarts there. If the state ends before the
    /// log's base, the replica needs a snapshot.
    fn reconcile_with_applied(&mut self, mark: &Mark<Term>, cx: &mut Context<Self>) -> Result<(), Corrupt> {
        let applied = match mark.frontier.epoch.cmp(&cx.config.epoch) {
            Ordering::Less => LogPosition::default(),
            Ordering::Equal => applied_position(mark).ok_or_else(|| Corrupt::new("the applied state has no term"))?,
            Ordering::Greater => return Err(Corrupt::new("the applied state is of a later epoch")),
        };
        if self.log.position_at(applied.length).is_some_and(|local| local != applied) && applied.length == self.log.base() {
            return Err(Corrupt::new(format!("the state at {applied:?} contradicts the log's base")));
        }
        self.needs_snapshot = applied.length < self.log.base();
        self.advance_to_applied(applied, cx);
        Ok(())
    }

    /// Records that everything up to `applied` is committed and applied. If the log contains that position, it is kept. Otherwise it is too
    /// short or conflicts, so none of its later entries can be committed (§5.3), and it restarts at the position. Returns true if the log
    /// was reset.
    fn advance_to_applied(&mut self, applied: LogPosition, cx: &mut Context<Self>) -> bool {
        if applied.length <= self.commit_length {
            let agrees_with_log = applied.length < self.log.base() || self.log.contains(applied);
            assert!(agrees_with_log, "the installed state must agree with the decided entries");
            return false;
        }
        let log_matches = self.log.contains(applied);
        if !log_matches {
            if applied.term > self.term {
                self.persist_hard_state(applied.term, None, cx);
            }
            self.log.reset(applied);
            cx.persist(Record::Base { position: applied });
        }
        self.commit_length = applied.length;
        !log_matches
    }

    /// Enters an epoch by voting for the first leader in term 1, as every voter does. No older term exists, so that leader needs no
    /// election. It may lead this way only until its process restarts, because afterwards it cannot know what it sent.
    fn enter_epoch(&mut self, first_leader: ReplicaId, is_first_boot: bool, cx: &mut Context<Self>) {
        let me = cx.config.me;
        self.persist_hard_state(Term(1), Some(first_leader), cx);
        if first_leader == me && is_first_boot && self.log.length() == 0 {
            return self.become_leader(cx);
        }
        let timeout = random_election_timeout(cx);
        self.reset_follower(Some(first_leader).filter(|&first_leader| first_leader != me), timeout, cx);
    }

    /// Handles a peer's snapshot that is now installed and durable.
    pub(super) fn handle_snapshot_installed(&mut self, mark: &Mark<Term>, cx: &mut Context<Self>) {
        let Some(applied) = applied_position(mark).filter(|_| mark.frontier.epoch == cx.config.epoch) else { return };
        self.needs_snapshot &= applied.length < self.log.base();
        let (term, was_leader) = (self.term, matches!(self.role, Role::Leader(_)));
        if self.advance_to_applied(applied, cx) {
            cx.note(SNAPSHOT_FETCHED, Some(Instance::slot(applied.length)));
            assert!(!was_leader || self.term > term, "a leader must hold everything decided up to its term");
        }
        if let Role::Leader(leader) = &mut self.role {
            leader.proposed_ids = self.log.iter_from(self.commit_length).filter_map(|entry| entry.value.id()).collect();
        }
        if self.term > term && cx.config.voters().contains(cx.config.me) {
            self.become_follower(cx);
        }
        if let Some(leader) = self.leader() {
            cx.send(ReplicaSet::one(leader), Message::AppendResponse { term: self.term, length: self.commit_length });
        }
    }

    /// Fetches a snapshot if execution is blocked on a compacted entry.
    pub(super) fn handle_missing_decision(&mut self, instance: Instance, cx: &mut Context<Self>) {
        self.needs_snapshot |= instance.number < self.log.base();
        self.fetch_snapshot(cx);
    }

    /// Fetches a snapshot from a peer if the applied state ends before the log's base.
    pub(super) fn fetch_snapshot(&mut self, cx: &mut Context<Self>) {
        if !self.needs_snapshot {
            return;
        }
        let from = match &self.role {
            Role::Leader(leader) => Self::most_advanced_peer(leader, cx.config.me),
            _ => self.leader(),
        };
        if let Some(from) = from {
            cx.fetch(from, Frontier::slots(cx.config.epoch, self.log.base()));
        }
    }

    /// The records of a checkpoint: the term and vote, the base and the latest entries.
    pub(super) fn checkpoint_records(&self) -> Vec<Record> {
        let log = self.log.for_checkpoint();
        let mut records = vec![Record::HardState { term: self.term, voted_for: self.voted_for }];
        let base = log.base_position();
        if base.length > 0 {
            records.push(Record::Base { position: base });
        }
        let mut first_position = base.length;
        while first_position < log.length() {
            let entries: Vec<Entry> = log.entries_in(first_position..log.length(), RECORD_BYTES_MAX);
            let next = first_position + entries.len() as u64;
            records.push(Record::Append { first_position, entries });
            first_position = next;
        }
        records
    }
}

/// The log position of the applied state, if the mark is valid for Raft.
fn applied_position(mark: &Mark<Term>) -> Option<LogPosition> {
    match mark.frontier.below(LaneId(0)) {
        0 => Some(LogPosition::default()),
        length => Some(LogPosition { term: *mark.order(LaneId(0))?, length }),
    }
}

/// Checks that election quorums intersect each other, or a term could have two leaders, and every append quorum, or a leader could lack
/// committed entries.
fn check_quorums(config: &Config) -> Result<(), Corrupt> {
    for phase in [Phase::Prepare, Phase::Accept] {
        if let Some((a, b)) = config.quorums.find_disjoint_quorums(Phase::Prepare, phase) {
            return Err(Corrupt::new(format!("the quorums {a:?} (election) and {b:?} ({phase:?}) share no voter")));
        }
    }
    Ok(())
}
