//! The heartbeat tick: retransmission and recovery of abandoned slots. The timer runs only while a slot is undecided, a read is pending or
//! a peer lags.

use super::accept::accept_messages;
use super::messages::{Message, push_slot, split_into_messages};
use super::{Paxos, Stage, Timer};
use crate::slots::CatchUp;
use concur_core::{Context, ReplicaId, ReplicaSet, Ticket};
use std::collections::BTreeMap;

impl Paxos {
    /// Starts the heartbeat timer if it is stopped.
    pub(super) fn start_ticking(&mut self, cx: &mut Context<Self>) {
        if !self.ticking && cx.config.index().is_some() {
            self.ticking = true;
            cx.arm(Timer::Tick, cx.config.heartbeat);
        }
    }

    pub(super) fn tick(&mut self, cx: &mut Context<Self>) {
        self.ticking = false;
        if cx.config.index().is_none() {
            return;
        }
        self.peers.tick();
        self.retransmit(cx);
        self.recover_holes(cx);
        self.stagger = None;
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
        let summary = CatchUp::Summary { decided: self.slots.decided(), known: self.slots.known() };
        cx.send_after(Ticket(0), to, Message::CatchUp(summary));
    }

    fn is_busy(&self) -> bool {
        let all_decided = self.driven.is_empty() && self.slots.decided() >= self.slots.known();
        !(all_decided && self.reads.is_empty() && !self.needs_snapshot && self.peers.all_decided_to(self.slots.decided()))
    }

    /// An election timeout, in ticks.
    pub(super) fn election_ticks(&self, cx: &Context<Self>) -> u32 {
        let ticks = cx.config.election.as_nanos() / cx.config.heartbeat.as_nanos().max(1);
        u32::try_from(ticks).unwrap_or(u32::MAX / 16).min(u32::MAX / 16)
    }

    /// Retransmits unanswered requests with backoff, and at most about one message's worth of values per tick. Backs off from a slot if
    /// some voters rejected it and the rest are silent, because those may have failed.
    fn retransmit(&mut self, cx: &mut Context<Self>) {
        let (mut preempted, mut due) = (Vec::new(), Vec::new());
        for (&slot, driver) in &mut self.driven {
            driver.ticks = driver.ticks.saturating_add(1);
            if driver.ticks >= 2 && !driver.rejected_by.is_empty() {
                preempted.push(slot);
            } else if driver.ticks >= 2 && (driver.ticks.is_power_of_two() || driver.ticks.is_multiple_of(16)) {
                due.push(slot);
            }
        }
        preempted.into_iter().for_each(|slot| self.back_off(slot, cx));
        let (mut prepares, mut accepts, mut bytes) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, Vec<_>>::new(), 0);
        for slot in due {
            let driver = &self.driven[&slot];
            match &driver.stage {
                Stage::Prepare { responders: responses, .. } => {
                    push_slot(prepares.entry(cx.config.voters().minus(*responses)).or_default(), slot, driver.ballot);
                }
                Stage::Accept { value, votes } if bytes <= cx.config.message_bytes_max => {
                    let missing = cx.config.voters().minus(*votes);
                    bytes += value.size_bytes() * missing.len();
                    accepts.entry(missing).or_default().push((slot, driver.ballot, value.clone()));
                }
                Stage::Accept { .. } => {}
            }
        }
        for (missing, ranges) in prepares {
            split_into_messages(ranges).into_iter().for_each(|ranges| cx.send(missing, Message::Prepare { ranges }));
        }
        for (missing, votes) in accepts {
            accept_messages(votes, cx.config.message_bytes_max).into_iter().for_each(|message| cx.send(missing, message));
        }
    }

    /// Schedules an early retransmission after a peer reconnects.
    pub(super) fn handle_peer_up(&mut self, id: ReplicaId, cx: &mut Context<Self>) {
        self.peers.set_down(id, false);
        self.driven.values_mut().for_each(|driver| driver.ticks = driver.ticks.min(1));
        if cx.config.index().is_some() {
            self.send_progress(ReplicaSet::one(id), cx);
            self.start_ticking(cx);
        }
    }
}
