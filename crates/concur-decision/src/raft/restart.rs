//! Restart: recovery from records, installed snapshots, and which records a checkpoint keeps.

use super::STATE_FETCHED;
use super::elect::{draw, draw_election_timeout};
use super::log::Log;
use super::messages::{Entry, Message, Point, Record, Term};
use super::state::{Follower, Raft, Role};
use crate::slots::Forwarded;
use concur_core::{Boot, Config, Context, Corrupt, Frontier, Instance, LaneId, Mark, Phase, ReplicaId, ReplicaSet, Ticket};
use std::cmp::Ordering;
use std::time::Duration;

/// About how many bytes of values one record of a checkpoint holds.
const RECORD_BYTES_MAX: usize = 64 << 10;

impl Raft {
    /// Starts from the records. Beyond the mark nothing counts as decided until a leader says so.
    pub(super) fn start(boot: Boot<Self>, cx: &mut Context<Self>) -> Result<Self, Corrupt> {
        check_quorums(&cx.config)?;
        let mut raft = Self {
            term: Term(0),
            vote: None,
            ballot: Ticket(0),
            log: Log::default(),
            decided: 0,
            needs_snapshot: false,
            role: Role::Follower(Follower { leader: None, heard: cx.now, timeout: Duration::ZERO, down: false }),
            forwarded: Forwarded::default(),
        };
        let empty = boot.records.is_empty();
        for record in boot.records {
            raft.replay(record)?;
        }
        raft.decided = raft.log.base();
        raft.meet(&boot.mark, cx)?;
        if !cx.config.voters().contains(cx.config.me) {
            return Ok(raft);
        }
        match boot.first.filter(|_| empty && raft.term == Term(0)) {
            Some(first) => raft.boot_promised(first, boot.fresh, cx),
            None if raft.term == Term(0) => {
                // No term has begun in this epoch, so there is no leader to wait for.
                let soon = draw(cx, cx.config.election);
                raft.wait(None, soon, cx);
            }
            None => {
                let timeout = draw_election_timeout(cx);
                raft.wait(None, timeout, cx);
            }
        }
        Ok(raft)
    }

    fn replay(&mut self, record: Record) -> Result<(), Corrupt> {
        match record {
            Record::Ballot { term, vote } => {
                if term < self.term || (term == self.term && self.vote.is_some() && self.vote != vote) {
                    return Err(Corrupt::new(format!("{:?} for {:?} after {:?} for {:?}", term, vote, self.term, self.vote)));
                }
                (self.term, self.vote) = (term, vote);
            }
            Record::Append { at, entries } => {
                if at < self.log.base() || at > self.log.length() {
                    let (base, length) = (self.log.base(), self.log.length());
                    return Err(Corrupt::new(format!("an append at {at} to a log from {base} to {length}")));
                }
                self.log.truncate(at);
                for entry in entries {
                    if entry.term < self.log.last_term() || entry.term > self.term || entry.term == Term(0) {
                        let last = self.log.last_term();
                        return Err(Corrupt::new(format!("an entry of {:?} after {:?} in {:?}", entry.term, last, self.term)));
                    }
                    self.log.push(entry);
                }
            }
            Record::Base { point } => {
                if point.length < self.log.base() || point.term > self.term {
                    return Err(Corrupt::new(format!("a base {point:?} after base {} in {:?}", self.log.base(), self.term)));
                }
                self.log.reset(point);
            }
        }
        Ok(())
    }

    /// Reconciles the log with the applied state. If the state is ahead of the log, the log goes on from there. If the state ends before
    /// the log's base, the replica needs a snapshot.
    fn meet(&mut self, mark: &Mark<Term>, cx: &mut Context<Self>) -> Result<(), Corrupt> {
        let executed = match mark.frontier.epoch.cmp(&cx.config.epoch) {
            Ordering::Less => Point::default(),
            Ordering::Equal => point_of(mark).ok_or_else(|| Corrupt::new("the executed state names no term"))?,
            Ordering::Greater => return Err(Corrupt::new("the applied state is of a later epoch")),
        };
        if self.log.point(executed.length).is_some_and(|mine| mine != executed) && executed.length == self.log.base() {
            return Err(Corrupt::new(format!("the state at {executed:?} contradicts the log's base")));
        }
        self.needs_snapshot = executed.length < self.log.base();
        self.adopt(executed, cx);
        Ok(())
    }

    /// Everything up to `executed` is decided and applied here. If the log has that point, it stays. If not, it is too short or conflicts;
    /// nothing that it holds beyond the point can be decided (§5.3), so it begins again at the point.
    fn adopt(&mut self, executed: Point, cx: &mut Context<Self>) -> bool {
        if executed.length <= self.decided {
            let agrees = executed.length < self.log.base() || self.log.has(executed);
            assert!(agrees, "the installed state must agree with the decided entries");
            return false;
        }
        let kept = self.log.has(executed);
        if !kept {
            if executed.term > self.term {
                self.promise(executed.term, None, cx);
            }
            self.log.reset(executed);
            cx.persist(Record::Base { point: executed });
        }
        self.decided = executed.length;
        !kept
    }

    /// Every voter enters an epoch with its vote given to the first leader, in term 1. No older term exists, so that leader needs no
    /// election. It may lead this way only in the run of the process that entered the epoch, because a later run cannot know what the
    /// earlier one sent.
    fn boot_promised(&mut self, first: ReplicaId, fresh: bool, cx: &mut Context<Self>) {
        let me = cx.config.me;
        self.promise(Term(1), Some(first), cx);
        if first == me && fresh && self.log.length() == 0 {
            return self.lead(cx);
        }
        let timeout = draw_election_timeout(cx);
        self.wait(Some(first).filter(|&first| first != me), timeout, cx);
    }

    /// A snapshot from a peer is installed and durable.
    pub(super) fn installed(&mut self, mark: &Mark<Term>, cx: &mut Context<Self>) {
        let Some(executed) = point_of(mark).filter(|_| mark.frontier.epoch == cx.config.epoch) else { return };
        self.needs_snapshot &= executed.length < self.log.base();
        let (term, led) = (self.term, matches!(self.role, Role::Leader(_)));
        if self.adopt(executed, cx) {
            cx.note(STATE_FETCHED, Some(Instance::slot(executed.length)));
            assert!(!led || self.term > term, "a leader must hold everything decided up to its term");
        }
        if let Role::Leader(leader) = &mut self.role {
            leader.proposed = self.log.iter_from(self.decided).filter_map(|entry| entry.value.id()).collect();
        }
        if self.term > term && cx.config.voters().contains(cx.config.me) {
            self.follow_nobody(cx);
        }
        if let Some(leader) = self.leader() {
            cx.send(ReplicaSet::one(leader), Message::Appended { term: self.term, length: self.decided });
        }
    }

    /// Execution waits for an entry that this log has truncated.
    pub(super) fn fetch_if_lost(&mut self, instance: Instance, cx: &mut Context<Self>) {
        self.needs_snapshot |= instance.number < self.log.base();
        self.fetch_snapshot(cx);
    }

    /// If the applied state ends before the log's base, asks a peer for a snapshot.
    pub(super) fn fetch_snapshot(&mut self, cx: &mut Context<Self>) {
        if !self.needs_snapshot {
            return;
        }
        let from = match &self.role {
            Role::Leader(leader) => Self::most_advanced(leader, cx.config.me),
            _ => self.leader(),
        };
        if let Some(from) = from {
            cx.fetch(from, Frontier::slots(cx.config.epoch, self.log.base()));
        }
    }

    /// The term and vote, the base, and the entries that the log holds.
    pub(super) fn records(&self) -> Vec<Record> {
        let mut records = vec![Record::Ballot { term: self.term, vote: self.vote }];
        let base = self.log.base_point();
        if base.length > 0 {
            records.push(Record::Base { point: base });
        }
        let mut at = base.length;
        while at < self.log.length() {
            let entries: Vec<Entry> = self.log.from(at, RECORD_BYTES_MAX);
            let next = at + entries.len() as u64;
            records.push(Record::Append { at, entries });
            at = next;
        }
        records
    }
}

/// The applied position as a point, if it is a valid one for Raft.
fn point_of(mark: &Mark<Term>) -> Option<Point> {
    match mark.frontier.below(LaneId(0)) {
        0 => Some(Point::default()),
        length => Some(Point { term: *mark.order(LaneId(0))?, length }),
    }
}

/// Elections must share a voter, or a term could have two leaders; an election must share a voter with every append quorum, or a leader
/// could lack decided entries.
fn check_quorums(config: &Config) -> Result<(), Corrupt> {
    for phase in [Phase::Prepare, Phase::Accept] {
        if let Some((a, b)) = config.quorums.disjoint(Phase::Prepare, phase) {
            return Err(Corrupt::new(format!("the quorums {a:?} (election) and {b:?} ({phase:?}) share no voter")));
        }
    }
    Ok(())
}
