//! Propose: the replica collects commands into batches and gives them to its protocol, or forwards them to the leader. It retries lost
//! batches under the same id.
//!
//! While a batch is undecided, what comes meanwhile gathers for the next one. Where decisions come from far away, the next one does not wait
//! for them: as many batches are under way as the distance takes ([`Spacing`](crate::state::spacing::Spacing)), and [`crate::order`] keeps
//! them in order. Among neighbours one batch is under way at a time: smaller ones would cost more and gain nothing. A busy leader
//! proposes its own batch together with those that are about to be forwarded ([`Bundle`](crate::state::bundle::Bundle)).
//!
//! When a batch is submitted again:
//!
//! - If no leader is known: as soon as the protocol has taken an input that may tell it who leads, but after at least a quarter of a
//!   heartbeat and at most a whole one ([`Unanswered`]).
//! - If a peer declined it without naming a leader, or was too busy: after 1, 2, 4, then 8 heartbeats.
//! - Otherwise: after an election timeout, twice as long each time.

use crate::api::{Output, Refused, Settings, Token};
use crate::item::Item;
use crate::order::ORDERED_LEVEL;
use crate::replica::Replica;
use crate::state::flights::{DOUBLED_MAX, Flight, REDIRECTS_MAX, Unanswered, WAIT_MIN};
use crate::state::pending::Waiting;
use concur_core::{
    AnyInput, Batch, BatchId, Footprint, Frontier, Ordering, Refusal, ReplicaId, ReplicaSet, StateMachine, Time, Value, Wire,
};
use concur_execution::InSession;
use concur_network::Body;
use std::time::Duration;

/// After this many heartbeats of silence a peer may have stopped.
const SILENT_HEARTBEATS: u32 = 3;

impl<M: StateMachine> Replica<M> {
    /// Makes batches of the waiting commands, as long as few enough are undecided, and submits overdue batches again.
    pub(crate) fn propose(&mut self, out: &mut Output) {
        if self.life.changes_epoch() {
            return; // Nobody proposes during an epoch change.
        }
        if self.bundle.give_up(self.now) {
            out.notes.push(("bundle waited in vain", None));
        }
        self.inputs.extend(self.bundle.begin(self.now).into_iter().map(AnyInput::Submit));
        while self.batch_at().is_some_and(|at| at <= self.now) {
            self.batch(out);
        }
        let overdue: Vec<u64> = self.flights.flights.iter().filter(|(_, f)| f.retry_at <= self.now).map(|(&n, _)| n).collect();
        for number in overdue {
            self.submit_again(number);
        }
    }

    /// When the next batch may be proposed; `None` if nothing waits for one, or if a decision has to come first.
    pub(crate) fn batch_at(&self) -> Option<Time> {
        if self.pending.len() == 0 {
            return None;
        }
        let under_way = self.flights.len();
        if under_way == 0 {
            return Some(self.bundle.waits_until().unwrap_or(self.now));
        }
        let Settings { batches_in_flight_max, config, configuration, .. } = &self.settings;
        let most = batches_in_flight_max.min(&config.window_max);
        // Behind a batch that went astray, others would only come out of turn.
        if configuration.level < ORDERED_LEVEL || under_way >= *most || self.flights.any_astray() {
            return None;
        }
        self.spacing.next_at(self.settings.batch_spacing, *most)
    }

    /// Makes one batch. Refuses commands whose clients no longer wait.
    fn batch(&mut self, out: &mut Output) {
        let (commands_max, bytes_max) = (self.settings.batch_commands_max.max(1), self.settings.batch_bytes_max);
        let mut commands = Vec::with_capacity(self.pending.bytes().min(bytes_max));
        let mut waiting = Vec::with_capacity(self.pending.len().min(commands_max));
        // In a total order everything conflicts, so the state machine is not asked.
        let total = self.settings.order == Ordering::Total;
        let mut footprint = if total { Footprint::Everything } else { Footprint::NOTHING };
        let mut after = Frontier::default();
        while waiting.len() < commands_max {
            let room = if waiting.is_empty() { usize::MAX } else { bytes_max.saturating_sub(commands.len()) };
            let Some(next) = self.pending.pop(room) else { break };
            if next.deadline <= self.now {
                out.replies.extend(next.token.map(|token| (token, Err(Refused::Expired))));
                continue;
            }
            if !total {
                self.touch(&next, &mut footprint);
                next.after.iter().for_each(|position| after.join(position));
            }
            next.item.put(&mut commands);
            waiting.push(next.token.map(|token| (token, next.deadline)));
        }
        if waiting.is_empty() {
            return;
        }
        if after != Frontier::default() {
            self.put_behind(after, &mut footprint, &mut commands, &mut waiting);
        }
        footprint.normalise();
        self.put_after_earlier(&footprint, &mut commands, &mut waiting);
        let number = self.flights.number();
        let id = BatchId { origin: self.me(), boot: self.settings.boot, number };
        let value = Value::Batch(Batch { id, logged_ms: self.wall_ms, footprint, commands: commands.into() });
        let retry_at = self.now + self.retry_after(0);
        self.flights.flights.insert(number, Flight::new(value.clone(), waiting, self.now, retry_at));
        self.spacing.proposed(self.now);
        self.inputs.push_back(AnyInput::Submit(value));
    }

    /// Has a batch applied after a position. Before feature level [`ORDERED_LEVEL`] it comes after everything.
    fn put_behind(&self, frontier: Frontier, footprint: &mut Footprint, commands: &mut Vec<u8>, waiting: &mut Vec<Option<(Token, Time)>>) {
        if self.settings.configuration.level < ORDERED_LEVEL {
            return footprint.join(Footprint::Everything);
        }
        commands.splice(0..0, Item::Behind { frontier }.to_bytes());
        waiting.insert(0, None);
    }

    /// Adds the keys that a command touches in the state machine and in its session.
    fn touch(&self, waiting: &Waiting, footprint: &mut Footprint) {
        match &waiting.item {
            Item::Apply { session, body } => {
                footprint.join(self.machine.footprint(body));
                session.iter().for_each(|place| footprint.join(place.footprint()));
            }
            // A query is not a command, so the state machine is not asked for its footprint.
            Item::Query { .. } => footprint.join(waiting.footprint.as_deref().cloned().unwrap_or(Footprint::Everything)),
            Item::Open { session } => footprint.join(InSession::beginning(*session)),
            Item::Expire { .. }
            | Item::Tick { .. }
            | Item::AdaptiveTick { .. }
            | Item::SessionTick { .. }
            | Item::Take
            | Item::State { .. }
            | Item::After { .. }
            | Item::Behind { .. } => {
                footprint.join(Footprint::Everything);
            }
        }
    }

    fn submit_again(&mut self, number: u64) {
        let retries = self.flights.flights.get(&number).map_or(0, |flight| flight.retries + 1).min(DOUBLED_MAX);
        let retry_at = self.now + self.retry_after(retries);
        let Some(flight) = self.flights.flights.get_mut(&number) else { return };
        flight.retries = retries;
        flight.retry_at = retry_at;
        flight.redirects = 0;
        flight.unanswered = false;
        (flight.astray, flight.declined) = (true, false);
        self.inputs.push_back(AnyInput::Submit(flight.value.clone()));
    }

    /// An election timeout, doubled for each retry.
    pub(crate) fn retry_after(&self, retries: u32) -> Duration {
        self.settings.config.election.max(WAIT_MIN) * (1 << retries.min(DOUBLED_MAX))
    }

    /// When to ask again a peer that knows no leader yet.
    pub(crate) fn soon(&self) -> Time {
        self.now + self.question_every()
    }

    /// The shortest interval at which to ask a protocol that knows no leader yet.
    pub(crate) fn question_every(&self) -> Duration {
        (self.settings.config.heartbeat / 4).max(WAIT_MIN)
    }

    /// Repeats the questions that the protocol could not answer, since it may be able to now.
    pub(crate) fn ask_again(&mut self) {
        self.unanswered = Unanswered::default();
        self.flights.ask_again(self.now);
        self.reads.ask_again(self.now);
    }

    /// The protocol does not take up a batch, or gave it up.
    pub(crate) fn refused(&mut self, id: BatchId, reason: Refusal, out: &mut Output) {
        let (leader, busy) = match reason {
            Refusal::Redirect(leader) => (leader, false),
            Refusal::Lost => (None, false),
            Refusal::Busy => (None, true),
        };
        if id.origin != self.me() {
            return self.send_body(ReplicaSet::one(id.origin), true, Body::Declined { id, leader, busy }, out);
        }
        if id.boot == self.settings.boot && !self.redirect(id.number, leader, out) {
            self.wait_a_while(id.number, busy);
        }
    }

    /// The peer to which a batch was forwarded does not take it up.
    pub(crate) fn declined(&mut self, id: BatchId, leader: Option<ReplicaId>, busy: bool, out: &mut Output) {
        let mine = id.origin == self.me() && id.boot == self.settings.boot;
        if mine && (busy || !self.redirect(id.number, leader, out)) {
            self.wait_a_while(id.number, true);
        }
    }

    /// Forwards a batch to the replica that is said to propose, if that is another one and the batch has not followed too many hints. A
    /// replica without a vote asks the voters that it hears in turn.
    fn redirect(&mut self, number: u64, leader: Option<ReplicaId>, out: &mut Output) -> bool {
        let (me, voters) = (self.me(), self.settings.config.voters());
        let lives = |id: &ReplicaId| self.peers.get(id).is_some_and(|peer| self.seems_up(peer));
        let living: ReplicaSet = voters.without(me).iter().filter(lives).collect();
        let asked = if living.is_empty() { voters.without(me) } else { living };
        let (retry_at, silence) = (self.now + self.retry_after(0), self.settings.config.heartbeat * SILENT_HEARTBEATS);
        let Some(flight) = self.flights.flights.get_mut(&number) else { return true };
        let turn = (flight.retries + flight.redirects) as usize % asked.len().max(1);
        let anybody = if self.life.votes() { None } else { asked.iter().nth(turn) };
        let to = leader.filter(|&to| to != me && voters.contains(to)).or(anybody);
        // A replica that already has the batch and has fallen silent need not get it again. The protocol is asked until it names another
        // leader, or until this one is heard.
        let is_silent = |to: &ReplicaId| self.peers.get(to).is_some_and(|peer| self.now.since(peer.heard_at) >= silence);
        let to = to.filter(|to| flight.at != Some(*to) || !is_silent(to));
        let Some(to) = to.filter(|_| flight.redirects < REDIRECTS_MAX) else { return false };
        flight.redirects += 1;
        flight.at = Some(to);
        flight.retry_at = retry_at;
        let body = Body::Forward(flight.value.clone());
        self.send_body(ReplicaSet::one(to), false, body, out);
        true
    }

    /// Submits a batch again later. If `patiently`, the delay doubles each time. Otherwise it ends as soon as the protocol may know more.
    fn wait_a_while(&mut self, number: u64, patiently: bool) {
        let (now, heartbeat) = (self.now, self.settings.config.heartbeat.max(WAIT_MIN));
        let Some(flight) = self.flights.flights.get_mut(&number) else { return };
        if !patiently {
            flight.retries = 0;
            flight.unanswered = true;
            self.unanswered.asked(now);
        }
        (flight.astray, flight.declined) = (true, true);
        flight.retry_at = flight.retry_at.min(now + heartbeat * (1 << flight.retries));
    }
}
