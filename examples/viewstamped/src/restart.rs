//! Restart: replaying records, and producing the records of a checkpoint.

use super::{
    Entry, LogPosition, Record, Role, Timer, View, ViewChangeState, Viewstamped,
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
        if let Some((a, b)) = cx.config.quorums.find_disjoint_quorums(Phase::Prepare, Phase::Accept) {
            return Err(Corrupt::new(format!("the quorums {a:?} (view change) and {b:?} (append) share no voter")));
        }
        let mut replica = Self {
            view: View(0),
            view_ticket: Ticket(0),
            primary: None,
            last_normal_view: View(0),
            log: Log::default(),
            out_of_order_entries: BTreeMap::new(),
            commit_number: 0,
            needs_snapshot: false,
            role: Role::ViewChange(ViewChangeState::default()),
            last_contact: Time(0),
            election_timeout: Duration::ZERO,
            is_primary_down: false,
            view_requests: BTreeMap::new(),
            reads: BTreeMap::new(),
        };
        let has_no_records = boot.records.is_empty();
        for record in boot.records {
            replica.replay(record)?;
        }
        replica.set_view(replica.view, Ticket(0), cx);
        replica.commit_number = replica.log.base();
        replica.reconcile_with_applied(&boot.mark, cx)?;
        if cx.config.voters().contains(cx.config.me) {
            replica.choose_initial_role(boot.first.filter(|_| has_no_records), boot.fresh, cx);
        }
        Ok(replica)
    }

    fn replay(&mut self, record: Record) -> Result<(), Corrupt> {
        match record {
            Record::View { view } => self.replay_view(view)?,
            Record::Start { view, first_position, entries } => {
                self.replay_view(view)?;
                self.last_normal_view = view;
                self.replay_entries(first_position, entries)?;
            }
            Record::Append { first_position, .. } if first_position != self.log.length() => {
                return Err(Corrupt::new(format!("an append at {first_position} does not match the log's length {}", self.log.length())));
            }
            Record::Append { first_position, entries } => self.replay_entries(first_position, entries)?,
            Record::Base { position } if position.length < self.log.base() => {
                return Err(Corrupt::new(format!("the recorded base {position:?} is below the earlier base {}", self.log.base())));
            }
            Record::Base { position } => self.log.reset(position),
        }
        Ok(())
    }

    fn replay_view(&mut self, view: View) -> Result<(), Corrupt> {
        if view < self.view {
            return Err(Corrupt::new(format!("the records go back to {view:?} after {:?}", self.view)));
        }
        self.view = view;
        Ok(())
    }

    fn replay_entries(&mut self, first_position: u64, entries: Vec<Entry>) -> Result<(), Corrupt> {
        if first_position < self.log.base() || first_position > self.log.length() {
            return Err(Corrupt::new(format!(
                "entries at {first_position} are outside the log, which spans {} to {}",
                self.log.base(),
                self.log.length()
            )));
        }
        self.log.truncate(first_position);
        for entry in entries {
            let last = self.log.end().view;
            if entry.view < last || entry.view > self.view || entry.view == View(0) {
                return Err(Corrupt::new(format!(
                    "an entry of {:?} is out of order: the previous entry is of {last:?} and the promised view is {:?}",
                    entry.view, self.view
                )));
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
            let view_ticket = cx.persist(Record::View { view: applied.view });
            self.set_view(applied.view, view_ticket, cx);
        }
        Ok(())
    }

    /// Chooses a starting voter's role: backup if it holds its view's log, waiting otherwise.
    fn choose_initial_role(&mut self, first_primary: Option<ReplicaId>, is_first_boot: bool, cx: &mut Context<Self>) {
        cx.arm(Timer::Heartbeat, cx.config.heartbeat);
        match first_primary.and_then(|first_primary| first_view(first_primary, cx)) {
            Some(view) if self.view == View(0) => return self.enter_epoch(view, is_first_boot, cx),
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
    fn enter_epoch(&mut self, view: View, is_first_boot: bool, cx: &mut Context<Self>) {
        let view_ticket = cx.persist(Record::Start { view, first_position: self.log.length(), entries: Vec::new() });
        self.set_view(view, view_ticket, cx);
        self.last_normal_view = view;
        match self.primary == Some(cx.config.me) {
            true if is_first_boot && self.log.length() == 0 => self.become_primary(cx),
            true => self.promise_view(self.view.next(), cx),
            false => {
                self.role = Role::Backup;
                let timeout = random_election_timeout(cx);
                self.reset_election_timer(timeout, cx);
            }
        }
    }

    /// The records of a checkpoint: the base, the retained entries, the last normal view and the promised view.
    pub(super) fn checkpoint_records(&self) -> Vec<Record> {
        let base = self.log.base_position();
        let mut records = vec![Record::Base { position: base }];
        let first_entries = self.log.entries_from(base.length, RECORD_BYTES_MAX);
        let mut first_position = base.length + first_entries.len() as u64;
        // The entries may belong to views between the two; the record of the later view permits them.
        records.push(Record::Start { view: self.last_normal_view, first_position: base.length, entries: first_entries });
        while first_position < self.log.length() {
            let entries = self.log.entries_from(first_position, RECORD_BYTES_MAX);
            let next = first_position + entries.len() as u64;
            records.push(Record::Append { first_position, entries });
            first_position = next;
        }
        records.push(Record::View { view: self.view });
        records
    }
}

/// The first view of which a voter is the primary.
fn first_view(first_primary: ReplicaId, cx: &Context<Viewstamped>) -> Option<View> {
    let voters = cx.config.voters();
    let index = voters.iter().position(|id| id == first_primary)?;
    Some(View(if index == 0 { voters.len() } else { index } as u64))
}
