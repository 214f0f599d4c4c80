//! Restart: replaying records, and producing the records of a checkpoint.

use super::{
    Entry, LogPosition, Record, Role, Timer, View, Viewstamped, Waiting,
    log::Log,
    state_transfer::applied_position,
    view_change::{random_duration, random_election_timeout},
};
use concur_core::{Boot, Context, Corrupt, Mark, Phase, ReplicaId, Ticket, Time};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::Duration;

/// The approximate maximum size of the values in one checkpoint record.
const RECORD_BYTES_MAX: usize = 1 << 20;

impl Viewstamped {
    /// Rebuilds the replica from its records. No entry beyond the mark counts as committed until a primary announces it.
    pub(super) fn start(boot: Boot<Self>, cx: &mut Context<Self>) -> Result<Self, Corrupt> {
        if let Some((a, b)) = cx.config.quorums.disjoint(Phase::Prepare, Phase::Accept) {
            return Err(Corrupt::new(format!("the quorums {a:?} (view change) and {b:?} (append) share no voter")));
        }
        let mut this = Self {
            view: View(0),
            view_ticket: Ticket(0),
            primary: None,
            last_normal_view: View(0),
            log: Log::default(),
            out_of_order: BTreeMap::new(),
            committed: 0,
            needs_snapshot: false,
            role: Role::Waiting(Waiting::default()),
            last_contact: Time(0),
            election_timeout: Duration::ZERO,
            down: false,
            view_requests: BTreeMap::new(),
            reads: BTreeMap::new(),
        };
        let empty = boot.records.is_empty();
        for record in boot.records {
            this.replay(record)?;
        }
        this.set_view(this.view, Ticket(0), cx);
        this.committed = this.log.base();
        this.reconcile_with_applied(&boot.mark, cx)?;
        if cx.config.voters().contains(cx.config.me) {
            this.choose_initial_role(boot.first.filter(|_| empty), boot.fresh, cx);
        }
        Ok(this)
    }

    fn replay(&mut self, record: Record) -> Result<(), Corrupt> {
        match record {
            Record::View { view } => self.replay_view(view)?,
            Record::Start { view, at, entries } => {
                self.replay_view(view)?;
                self.last_normal_view = view;
                self.replay_entries(at, entries)?;
            }
            Record::Append { at, .. } if at != self.log.length() => {
                return Err(Corrupt::new(format!("an append at {at} does not match the log's length {}", self.log.length())));
            }
            Record::Append { at, entries } => self.replay_entries(at, entries)?,
            Record::Base { position } if position.length < self.log.base() => {
                return Err(Corrupt::new(format!("a base {position:?} after base {}", self.log.base())));
            }
            Record::Base { position } => self.log.reset(position),
        }
        Ok(())
    }

    fn replay_view(&mut self, view: View) -> Result<(), Corrupt> {
        if view < self.view {
            return Err(Corrupt::new(format!("{view:?} after {:?}", self.view)));
        }
        self.view = view;
        Ok(())
    }

    fn replay_entries(&mut self, at: u64, entries: Vec<Entry>) -> Result<(), Corrupt> {
        if at < self.log.base() || at > self.log.length() {
            return Err(Corrupt::new(format!("entries at {at} in a log from {} to {}", self.log.base(), self.log.length())));
        }
        self.log.truncate(at);
        for entry in entries {
            let last = self.log.end().view;
            if entry.view < last || entry.view > self.view || entry.view == View(0) {
                return Err(Corrupt::new(format!("an entry of {:?} after {last:?} in {:?}", entry.view, self.view)));
            }
            self.log.push(entry);
        }
        Ok(())
    }

    /// Reconciles the log with the applied state. If the state is ahead of the log, the log restarts there. If the state ends before the
    /// log's base, the replica fetches a snapshot.
    fn reconcile_with_applied(&mut self, mark: &Mark<View>, cx: &mut Context<Self>) -> Result<(), Corrupt> {
        let applied = match mark.frontier.epoch.cmp(&cx.config.epoch) {
            Ordering::Less => LogPosition::default(),
            Ordering::Equal => applied_position(mark).ok_or_else(|| Corrupt::new("the applied state has no view"))?,
            Ordering::Greater => return Err(Corrupt::new("the applied state is of a later epoch")),
        };
        if applied.length == self.log.base() && applied != self.log.base_position() {
            return Err(Corrupt::new(format!("the state at {applied:?} contradicts the log's base {:?}", self.log.base_position())));
        }
        self.needs_snapshot = applied.length < self.log.base();
        self.advance_to_applied(applied, cx);
        if applied.view > self.view {
            let promised = cx.persist(Record::View { view: applied.view });
            self.set_view(applied.view, promised, cx);
        }
        Ok(())
    }

    /// Chooses a starting voter's role: backup if it holds its view's log, waiting otherwise.
    fn choose_initial_role(&mut self, first: Option<ReplicaId>, fresh: bool, cx: &mut Context<Self>) {
        cx.arm(Timer::Heartbeat, cx.config.heartbeat);
        match first.and_then(|first| first_view(first, cx)) {
            Some(view) if self.view == View(0) => return self.enter_epoch(view, fresh, cx),
            _ => {}
        }
        if self.primary == Some(cx.config.me) {
            // As the view's primary it may have sent entries that it no longer has.
            return self.promise_view(self.view.next(), cx);
        }
        if self.last_normal_view == self.view && self.view > View(0) {
            self.role = Role::Backup;
        }
        // In view 0 there is no primary to wait for.
        let timeout = if self.view == View(0) { random_duration(cx, cx.config.election) } else { random_election_timeout(cx) };
        self.reset_election_timer(timeout, cx);
        self.retransmit_view_change(cx);
    }

    /// Enters an epoch by promising the view of its first primary, as every voter does. Nothing older can have been accepted, so the view
    /// starts immediately; but its primary leads only until its process restarts, because afterwards it cannot know what it sent.
    fn enter_epoch(&mut self, view: View, fresh: bool, cx: &mut Context<Self>) {
        let promised = cx.persist(Record::Start { view, at: self.log.length(), entries: Vec::new() });
        self.set_view(view, promised, cx);
        self.last_normal_view = view;
        match self.primary == Some(cx.config.me) {
            true if fresh && self.log.length() == 0 => self.become_primary(cx),
            true => self.promise_view(self.view.next(), cx),
            false => {
                self.role = Role::Backup;
                let timeout = random_election_timeout(cx);
                self.reset_election_timer(timeout, cx);
            }
        }
    }

    /// The records of a checkpoint: the base, the retained entries, the last normal view and the promised view.
    pub(super) fn records(&self) -> Vec<Record> {
        let base = self.log.base_position();
        let mut records = vec![Record::Base { position: base }];
        let first = self.log.entries_from(base.length, RECORD_BYTES_MAX);
        let mut at = base.length + first.len() as u64;
        // The entries may belong to views between the two; the record of the later view permits them.
        records.push(Record::Start { view: self.last_normal_view, at: base.length, entries: first });
        while at < self.log.length() {
            let entries = self.log.entries_from(at, RECORD_BYTES_MAX);
            let next = at + entries.len() as u64;
            records.push(Record::Append { at, entries });
            at = next;
        }
        records.push(Record::View { view: self.view });
        records
    }
}

/// The first view of which a voter is the primary.
fn first_view(first: ReplicaId, cx: &Context<Viewstamped>) -> Option<View> {
    let voters = cx.config.voters();
    let index = voters.iter().position(|id| id == first)?;
    Some(View(if index == 0 { voters.len() } else { index } as u64))
}
