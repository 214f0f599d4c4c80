//! Restart: replaying records, installed snapshots, and producing the records of a checkpoint.

use super::SNAPSHOT_FETCHED;
use super::history::History;
use super::messages::{Entry, Record, ZabEpoch, Zxid};
use super::state::{Follower, Role, Zab};
use crate::slots::ForwardedReads;
use crate::slots::shortcuts::ShortcutState;
use crate::timeouts::random_duration;
use concur_base::{Boot, Config, Context, Corrupt, Frontier, Instance, LaneId, Mark, Phase, ReplicaId, Ticket, Value};
use std::cmp::Ordering;

/// The approximate maximum size of the values in one checkpoint record.
const RECORD_BYTES_MAX: usize = 64 << 10;

impl Zab {
    /// Rebuilds the replica from its records. No entry beyond the mark counts as committed until a leader announces it.
    pub(super) fn start(boot: Boot<Self>, cx: &mut Context<Self>) -> Result<Self, Corrupt> {
        check_quorums(&cx.config)?;
        let mut zab = Self {
            accepted_epoch: ZabEpoch(0),
            promised_to: None,
            accepted_epoch_ticket: Ticket(0),
            current_epoch: ZabEpoch(0),
            history: History::new(Zxid::default()),
            commit_length: 0,
            needs_snapshot: false,
            role: Role::Follower(Follower::default()),
            forwarded_reads: ForwardedReads::default(),
            shortcuts: ShortcutState::default(),
        };
        for record in boot.records {
            zab.replay(record)?;
        }
        zab.commit_length = zab.history.base();
        zab.reconcile_with_applied(&boot.mark, cx)?;
        if !cx.config.voters().contains(cx.config.me) {
            return Ok(zab);
        }
        match boot.first {
            _ if zab.accepted_epoch > ZabEpoch(0) => zab.become_follower(cx),
            Some(first_leader) => zab.enter_first_epoch(first_leader, boot.fresh, cx),
            None => {
                // No epoch has begun, so there is no leader to wait for.
                let short_timeout = random_duration(cx, cx.config.election);
                zab.wait_for_leader(short_timeout, cx);
            }
        }
        Ok(zab)
    }

    fn replay(&mut self, record: Record) -> Result<(), Corrupt> {
        let (accepted_epoch, base, end) = (self.accepted_epoch, self.history.base_position(), self.history.end());
        match record {
            Record::AcceptedEpoch { epoch, promised_to } => {
                if epoch <= accepted_epoch && (epoch, promised_to) != (accepted_epoch, self.promised_to) {
                    return Err(Corrupt::new(format!(
                        "the promise of {epoch:?} to {promised_to:?} contradicts the earlier one, of {accepted_epoch:?} to {:?}",
                        self.promised_to
                    )));
                }
                (self.accepted_epoch, self.promised_to) = (epoch, promised_to);
            }
            Record::CurrentEpoch { epoch } => {
                if !(self.current_epoch..=accepted_epoch).contains(&epoch) {
                    return Err(Corrupt::new(format!(
                        "the current epoch {epoch:?} is not between the earlier one, {:?}, and the accepted epoch {accepted_epoch:?}",
                        self.current_epoch
                    )));
                }
                self.current_epoch = epoch;
            }
            Record::Append { first_position, entries } => self.replay_append(first_position, entries)?,
            Record::Truncate { length } => {
                if !(base.length..=end.length).contains(&length) {
                    return Err(Corrupt::new(format!("a truncation to {length} is outside the history, which spans {base:?} to {end:?}")));
                }
                self.history.truncate(length);
            }
            Record::Base { zxid } => {
                if zxid.length < base.length || zxid.epoch > accepted_epoch {
                    return Err(Corrupt::new(format!(
                        "the recorded base {zxid:?} is below the earlier base {base:?} or after the accepted epoch {accepted_epoch:?}"
                    )));
                }
                self.history.reset(zxid);
            }
        }
        Ok(())
    }

    fn replay_append(&mut self, first_position: u64, entries: Vec<Entry>) -> Result<(), Corrupt> {
        let length = self.history.length();
        if first_position != length || length.checked_add(entries.len() as u64).is_none() {
            return Err(Corrupt::new(format!("an append at {first_position} does not continue the history, which has {length} entries")));
        }
        for entry in entries {
            let last_epoch = self.history.end().epoch;
            if !(last_epoch.max(ZabEpoch(1))..=self.accepted_epoch).contains(&entry.epoch) {
                return Err(Corrupt::new(format!(
                    "an entry of {:?} is out of order: the previous entry is of {last_epoch:?} and the accepted epoch is {:?}",
                    entry.epoch, self.accepted_epoch
                )));
            }
            self.history.push(entry);
        }
        Ok(())
    }

    /// Reconciles the history with the applied state. If the state is ahead of the history, the history restarts there. If the state ends
    /// before the history's base, the replica needs a snapshot.
    fn reconcile_with_applied(&mut self, mark: &Mark<ZabEpoch>, cx: &mut Context<Self>) -> Result<(), Corrupt> {
        let applied = match mark.frontier.epoch.cmp(&cx.config.epoch) {
            Ordering::Less => Zxid::default(),
            Ordering::Equal => applied_zxid(mark).ok_or_else(|| Corrupt::new("the applied state has no zxid"))?,
            Ordering::Greater => return Err(Corrupt::new("the applied state is of a later epoch")),
        };
        let base = self.history.base_position();
        if applied.length == base.length && applied != base {
            return Err(Corrupt::new(format!("the state at {applied:?} contradicts the history's base {base:?}")));
        }
        self.needs_snapshot = applied.length < base.length;
        self.advance_to_applied(applied, cx);
        Ok(())
    }

    /// Records that everything up to `applied` is committed and applied. If the history contains that zxid, it is kept. Otherwise it is too
    /// short or diverges, so none of its later entries can be committed, and it restarts at the zxid. The current epoch stays, because a
    /// snapshot need not cover any epoch's whole initial history. Returns true if the history was reset.
    fn advance_to_applied(&mut self, applied: Zxid, cx: &mut Context<Self>) -> bool {
        if applied.length <= self.commit_length {
            assert!(self.history.may_contain(applied), "the installed state must agree with the decided entries");
            return false;
        }
        self.commit_length = applied.length;
        if self.history.contains(applied) {
            return false;
        }
        if applied.epoch > self.accepted_epoch {
            self.persist_accepted_epoch(applied.epoch, None, cx);
        }
        self.history.reset(applied);
        cx.persist(Record::Base { zxid: applied });
        true
    }

    /// Promises epoch 1 to the first leader and adopts it, as every voter does. No earlier epoch exists and the initial history is empty,
    /// so that leader starts with broadcast. It may lead this way only until its process restarts, because afterwards it cannot know what
    /// it sent.
    fn enter_first_epoch(&mut self, first_leader: ReplicaId, is_first_boot: bool, cx: &mut Context<Self>) {
        let epoch = ZabEpoch(1);
        self.persist_accepted_epoch(epoch, Some(first_leader), cx);
        self.adopt_epoch(cx);
        if first_leader == cx.config.me && is_first_boot {
            self.become_leader(cx);
            self.establish(cx);
            cx.config.others().iter().for_each(|id| self.handle_sync_ack(id, epoch, Zxid::default(), cx));
        } else {
            self.become_follower(cx);
            self.follow_leader(first_leader, epoch, cx);
        }
    }

    /// Handles a peer's snapshot that is now installed and durable.
    pub(super) fn handle_snapshot_installed(&mut self, mark: &Mark<ZabEpoch>, cx: &mut Context<Self>) {
        let Some(applied) = applied_zxid(mark).filter(|_| mark.frontier.epoch == cx.config.epoch) else { return };
        self.needs_snapshot &= applied.length < self.history.base();
        let previous_epoch = self.accepted_epoch;
        if self.advance_to_applied(applied, cx) {
            cx.note(SNAPSHOT_FETCHED, Some(Instance::slot(applied.length)));
            // A leader that lacked committed entries has been superseded, and a prospective leader has compared another history.
            let is_leading = matches!(self.role, Role::Leader(_) | Role::ProspectiveLeader(_));
            if (is_leading || self.accepted_epoch > previous_epoch) && cx.config.voters().contains(cx.config.me) {
                self.become_follower(cx);
            }
        }
        if let Role::Leader(leader) = &mut self.role {
            let uncommitted_values = self.history.iter_from(self.commit_length).map(|entry| &*entry.value);
            leader.proposed_ids = uncommitted_values.chain(&leader.queued_values).filter_map(Value::id).collect();
        }
        if let Some(leader) = self.leader() {
            self.acknowledge(leader, cx);
        }
    }

    /// Fetches a snapshot if execution is blocked on a compacted entry.
    pub(super) fn handle_missing_decision(&mut self, instance: Instance, cx: &mut Context<Self>) {
        self.needs_snapshot |= instance.number < self.history.base();
        self.fetch_snapshot(cx);
    }

    /// Fetches a snapshot if the applied state ends before the history's base: from the leader, or from the most advanced follower.
    pub(super) fn fetch_snapshot(&self, cx: &mut Context<Self>) {
        if !self.needs_snapshot {
            return;
        }
        let source = match &self.role {
            Role::Leader(leader) => {
                let followers = leader.peers.iter().filter(|peer| peer.id != cx.config.me);
                followers.max_by_key(|peer| (peer.window.matched_length, peer.last_contact)).map(|peer| peer.id)
            }
            _ => self.leader(),
        };
        if let Some(source) = source {
            cx.fetch(source, Frontier::slots(cx.config.epoch, self.history.base()));
        }
    }

    /// The records of a checkpoint: the accepted epoch, the base, the latest entries and the current epoch.
    pub(super) fn checkpoint_records(&self) -> Vec<Record> {
        let history = self.history.for_checkpoint();
        let mut records = vec![Record::AcceptedEpoch { epoch: self.accepted_epoch, promised_to: self.promised_to }];
        let (base, length) = (history.base_position(), history.length());
        if base.length > 0 {
            records.push(Record::Base { zxid: base });
        }
        let mut first_position = base.length;
        while first_position < length {
            let entries = history.entries_in(first_position..length, RECORD_BYTES_MAX);
            let next_position = first_position + entries.len() as u64;
            records.push(Record::Append { first_position, entries });
            first_position = next_position;
        }
        records.push(Record::CurrentEpoch { epoch: self.current_epoch });
        records
    }
}

/// The zxid of the applied state, if the mark is valid for ZAB.
fn applied_zxid(mark: &Mark<ZabEpoch>) -> Option<Zxid> {
    match mark.frontier.below(LaneId(0)) {
        0 => Some(Zxid::default()),
        length => Some(Zxid { epoch: *mark.order(LaneId(0))?, length }),
    }
}

/// Checks that discovery quorums intersect each other, or an epoch could have two leaders, and every broadcast quorum, or a leader could
/// lack committed entries.
fn check_quorums(config: &Config) -> Result<(), Corrupt> {
    for phase in [Phase::Prepare, Phase::Accept] {
        if let Some((a, b)) = config.quorums.find_disjoint_quorums(Phase::Prepare, phase) {
            return Err(Corrupt::new(format!("the quorums {a:?} (discovery) and {b:?} ({phase:?}) share no voter")));
        }
    }
    Ok(())
}
