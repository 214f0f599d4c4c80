//! Restart: replaying records, and producing the records of a checkpoint.

use super::messages::Record;
use super::state::{Follower, MultiPaxos, Role};
use crate::slots::shortcuts::ShortcutState;
use crate::slots::{ForwardedReads, PeerTracker, Slot, Slots};
use crate::timeouts::{random_duration, random_election_timeout};
use concur_base::{Ballot, Boot, Config, Context, Corrupt, Instance, LaneId, Mark, Phase, ReplicaId, Ticket, Value};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The approximate maximum size of the values in one record.
pub(super) const RECORD_BYTES_MAX: usize = 1 << 20;

impl MultiPaxos {
    /// Rebuilds the replica from its records. Beyond the mark it knows only the decisions in the last checkpoint, until a leader announces
    /// more.
    pub(super) fn start(boot: Boot<Self>, cx: &mut Context<Self>) -> Result<Self, Corrupt> {
        check_quorums(&cx.config)?;
        let mut replica = Self {
            promised_ballot: Ballot::default(),
            promise_ticket: Ticket(0),
            slots: Slots::default(),
            announced_below: 0,
            highest_round: 0,
            attempt_count: 0,
            needs_snapshot: false,
            role: Role::Follower(Follower {
                leader: None,
                last_contact: cx.now,
                election_timeout: Duration::ZERO,
                is_leader_down: false,
                last_announced_below: u64::MAX,
                last_prepare: None,
            }),
            peers: PeerTracker::new(cx.config.others()),
            local_proposals: BTreeMap::new(),
            forwarded_reads: ForwardedReads::default(),
            shortcuts: ShortcutState::default(),
        };
        let has_no_records = boot.records.is_empty();
        for record in boot.records {
            replica.replay(record)?;
        }
        replica.reconcile_with_applied(&boot.mark, cx)?;
        if !cx.config.voters().contains(cx.config.me) {
            return Ok(replica);
        }
        match boot.first.filter(|_| has_no_records) {
            Some(first) => replica.enter_epoch(first, boot.fresh, cx),
            None if replica.promised_ballot == Ballot::default() => {
                // No ballot has begun in this epoch, so there is no leader to wait for.
                let short_timeout = random_duration(cx, cx.config.election);
                replica.reset_follower(None, short_timeout, cx);
            }
            None => {
                let timeout = random_election_timeout(cx);
                replica.reset_follower(None, timeout, cx);
            }
        }
        Ok(replica)
    }

    fn replay(&mut self, record: Record) -> Result<(), Corrupt> {
        match record {
            Record::Promised { ballot } => {
                if ballot < self.promised_ballot {
                    return Err(Corrupt::new(format!(
                        "the promise of {ballot:?} is lower than the earlier promise of {:?}",
                        self.promised_ballot
                    )));
                }
                self.promised_ballot = ballot;
            }
            Record::Accepted { ballot, first, values } => {
                if ballot != self.promised_ballot || first.checked_add(values.len() as u64).is_none() {
                    return Err(Corrupt::new(format!(
                        "votes at {ballot:?} from slot {first} on, but the promised ballot is {:?}",
                        self.promised_ballot
                    )));
                }
                for (value, slot) in values.into_iter().zip(first..) {
                    self.replay_vote(slot, ballot, value)?;
                }
            }
            Record::Base { below } => {
                self.slots.mark_applied(below);
            }
            Record::Slot { slot, state } => {
                if slot == u64::MAX || !self.slots.restore(slot, state) {
                    return Err(Corrupt::new(format!("the record of slot {slot} contradicts itself")));
                }
            }
        }
        Ok(())
    }

    /// Replays a vote. At one ballot a slot has one value. A slot that the checkpoint knows to be decided needs no vote.
    fn replay_vote(&mut self, slot: u64, ballot: Ballot, value: Value) -> Result<(), Corrupt> {
        let contradicts_vote =
            |(vote_ballot, voted_value): (Ballot, &Arc<Value>)| vote_ballot > ballot || (vote_ballot == ballot && **voted_value != value);
        if self.slots.vote(slot).is_some_and(contradicts_vote) {
            return Err(Corrupt::new(format!("two different votes in slot {slot} at {ballot:?}, or an earlier vote at a higher ballot")));
        }
        if !self.slots.is_decided(slot) {
            self.slots.accept(slot, ballot, Arc::new(value));
        }
        Ok(())
    }

    /// Reconciles the votes with the applied state, and redelivers the known decisions beyond it to execution.
    fn reconcile_with_applied(&mut self, mark: &Mark<()>, cx: &mut Context<Self>) -> Result<(), Corrupt> {
        let applied_below = match mark.frontier.epoch.cmp(&cx.config.epoch) {
            Ordering::Less => 0,
            Ordering::Equal => mark.frontier.below(LaneId(0)),
            Ordering::Greater => return Err(Corrupt::new("the applied state is of a later epoch")),
        };
        self.needs_snapshot = applied_below < self.slots.base();
        self.slots.mark_applied(applied_below);
        for (slot, slot_state) in self.slots.iter_from(applied_below) {
            if let Slot::Decided(value) = slot_state {
                cx.decide(Instance::slot(slot), Value::clone(value), ());
            }
        }
        Ok(())
    }

    /// Enters an epoch by promising round 1 of the first leader, as every voter does. No older ballot exists, so that leader needs no
    /// phase 1. It may lead this way only until its process restarts, because afterwards it cannot know what it sent.
    fn enter_epoch(&mut self, first_leader: ReplicaId, is_first_boot: bool, cx: &mut Context<Self>) {
        let me = cx.config.me;
        self.promise_ballot(Ballot { round: 1, owner: first_leader }, cx);
        if first_leader == me && is_first_boot {
            return self.become_leader(BTreeMap::new(), 0, cx);
        }
        let timeout = random_election_timeout(cx);
        self.reset_follower(Some(first_leader).filter(|&first_leader| first_leader != me), timeout, cx);
    }

    /// The records of a checkpoint: the promise, the base and the latest slots.
    pub(super) fn checkpoint_records(&self) -> Vec<Record> {
        let slots = self.slots.for_checkpoint();
        let mut records = vec![Record::Promised { ballot: self.promised_ballot }];
        if slots.base() > 0 {
            records.push(Record::Base { below: slots.base() });
        }
        records.extend(slots.stored_slots().map(|(slot, state)| Record::Slot { slot, state }));
        records
    }
}

/// Checks that every phase 1 quorum intersects every phase 2 quorum; otherwise a new leader could miss a decided value.
fn check_quorums(config: &Config) -> Result<(), Corrupt> {
    match config.quorums.find_disjoint_quorums(Phase::Prepare, Phase::Accept) {
        Some((a, b)) => Err(Corrupt::new(format!("the quorums {a:?} (promises) and {b:?} (votes) share no voter"))),
        None => Ok(()),
    }
}
