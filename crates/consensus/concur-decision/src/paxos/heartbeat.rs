//! The heartbeat tick: retransmission and recovery of abandoned slots. The timer runs only while a slot is undecided, a read is pending or
//! a peer lags.

use super::accept::accept_messages;
use super::messages::{Message, push_slot, split_into_messages};
use super::{Paxos, Stage, Timer};
use crate::saturation::is_retransmit_due;
use crate::slots::CatchUp;
use concur_base::{Context, ReplicaId, ReplicaSet, Ticket};
use std::collections::BTreeMap;

impl Paxos {
    /// Starts the heartbeat timer if it is stopped.
    pub(super) fn start_ticking(&mut self, cx: &mut Context<Self>) {
        if !self.is_ticking && cx.config.index().is_some() {
            self.is_ticking = true;
            cx.arm(Timer::Tick, cx.config.heartbeat);
        }
    }

    pub(super) fn tick(&mut self, cx: &mut Context<Self>) {
        self.is_ticking = false;
        if cx.config.index().is_none() {
            return;
        }
        self.peers.tick();
        self.retransmit(cx);
        self.recover_holes(cx);
        self.stagger_ticks = None;
        self.retry_reads(cx);
        self.assign_slots(cx);
        self.fetch_snapshot(cx);
        self.send_progress(cx.config.others(), cx);
        if self.is_busy() {
            self.start_ticking(cx);
        }
    }

    /// Sends this replica's progress. The summary is only a hint that prompts a lagging peer to request decisions, so it waits for no
    /// record.
    pub(super) fn send_progress(&self, to: ReplicaSet, cx: &mut Context<Self>) {
        let summary = CatchUp::Summary { decided_below: self.slots.decided_below(), known_below: self.slots.known_below() };
        cx.send_after(Ticket(0), to, Message::CatchUp(summary));
    }

    fn is_busy(&self) -> bool {
        let is_all_decided = self.driven_slots.is_empty() && self.slots.decided_below() >= self.slots.known_below();
        !(is_all_decided && self.reads.is_empty() && !self.needs_snapshot && self.peers.have_all_decided_below(self.slots.decided_below()))
    }

    /// An election timeout, in ticks.
    pub(super) fn election_ticks(&self, cx: &Context<Self>) -> u32 {
        let ticks = cx.config.election.as_nanos() / cx.config.heartbeat.as_nanos().max(1);
        u32::try_from(ticks).unwrap_or(u32::MAX / 16).min(u32::MAX / 16)
    }

    /// Retransmits unanswered requests with backoff, and at most about one message's worth of values per tick. Backs off from a slot if
    /// some voters rejected it and the rest are unresponsive, because those may have failed.
    fn retransmit(&mut self, cx: &mut Context<Self>) {
        let (mut preempted_slots, mut due_slots) = (Vec::new(), Vec::new());
        for (&slot, driven_slot) in &mut self.driven_slots {
            driven_slot.elapsed_ticks = driven_slot.elapsed_ticks.saturating_add(1);
            let value_bytes = match &driven_slot.stage {
                Stage::Prepare { .. } => 0,
                Stage::Accept { value, .. } => value.size_bytes(),
            };
            if driven_slot.elapsed_ticks >= 2 && !driven_slot.rejected_by.is_empty() {
                preempted_slots.push(slot);
            } else if is_retransmit_due(driven_slot.elapsed_ticks, value_bytes) {
                due_slots.push(slot);
            }
        }
        preempted_slots.into_iter().for_each(|slot| self.back_off(slot, cx));
        let (mut prepares, mut accepts, mut bytes) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, Vec<_>>::new(), 0);
        for slot in due_slots {
            let driven_slot = &self.driven_slots[&slot];
            match &driven_slot.stage {
                Stage::Prepare { responders, .. } => {
                    push_slot(prepares.entry(cx.config.voters().minus(*responders)).or_default(), slot, driven_slot.ballot);
                }
                Stage::Accept { value, votes } if bytes <= cx.config.message_bytes_max => {
                    let missing_voters = cx.config.voters().minus(*votes);
                    bytes += value.size_bytes() * missing_voters.len();
                    accepts.entry(missing_voters).or_default().push((slot, driven_slot.ballot, value.clone()));
                }
                Stage::Accept { .. } => {}
            }
        }
        for (missing_voters, ranges) in prepares {
            split_into_messages(ranges).into_iter().for_each(|ranges| cx.send(missing_voters, Message::Prepare { ranges }));
        }
        for (missing_voters, votes) in accepts {
            accept_messages(votes, cx.config.message_bytes_max).into_iter().for_each(|message| cx.send(missing_voters, message));
        }
    }

    /// Schedules an early retransmission after a peer reconnects.
    pub(super) fn handle_peer_up(&mut self, id: ReplicaId, cx: &mut Context<Self>) {
        self.peers.set_down(id, false);
        self.driven_slots.values_mut().for_each(|driven_slot| driven_slot.elapsed_ticks = driven_slot.elapsed_ticks.min(1));
        if cx.config.index().is_some() {
            self.send_progress(ReplicaSet::one(id), cx);
            self.start_ticking(cx);
        }
    }
}
