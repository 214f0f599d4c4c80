//! One run, from a schedule to its outcome: the next event is the earliest entry of one queue, with ties in insertion order. So a run is a
//! function of its [`Schedule`] alone, and [`Outcome::fingerprint`], a hash over everything that happened, shows it.
//!
//! A run goes on while faults strike, then everything is healed, and every client must make progress within a bounded number of
//! election timeouts, finish, and find all replicas equal. A panic anywhere in it (a broken invariant of a protocol, say) is a violation too.

use crate::checkers::history;
use crate::checkers::ledger::Violation;
use crate::checkers::witness::{mix, mix_u64};
use crate::guard::guarded;
use crate::outcome::Kept;
use crate::schedule::Schedule;
use crate::world::World;
use crate::world::client::Client;
use crate::world::events::Thing;
use crate::world::group::Group;
use crate::world::local::Asker;
use crate::world::trace::Trace;
use crate::{Outcome, Verdict};

/// Runs a schedule.
pub fn run(schedule: &Schedule) -> Outcome {
    World::new(schedule, false).run().0
}

/// Runs a schedule, and keeps a trace of its last events.
pub fn run_traced(schedule: &Schedule) -> (Outcome, Trace) {
    let (outcome, trace) = World::new(schedule, true).run();
    (outcome, trace.unwrap_or_default())
}

/// After how many events a run is given up as one that never ends.
const EVENTS_MAX: u64 = 3_000_000;

impl World<'_> {
    /// Runs to the end, and tells what protocols kept meanwhile.
    pub(crate) fn run_sampled(mut self) -> (Outcome, Vec<Kept>) {
        self.kept = Some(Vec::new());
        let outcome = self.finish();
        (outcome, self.kept.unwrap_or_default())
    }

    /// Runs to the end.
    pub(crate) fn run(mut self) -> (Outcome, Option<Trace>) {
        (self.finish(), self.trace)
    }

    fn finish(&mut self) -> Outcome {
        self.finish_with(Self::live)
    }

    /// Lets `drive` run the world, then checks the clients' histories.
    pub(crate) fn finish_with(&mut self, drive: impl FnOnce(&mut Self) -> Result<(), Violation>) -> Outcome {
        let started = self.now;
        let verdict = match crate::run::guarded(|| drive(self)) {
            Ok(Ok(())) => {
                let world = &*self;
                crate::run::guarded(|| world.judge())
            }
            Ok(Err(violation)) => Ok(Verdict::Violated(violation)),
            Err(panic) => Err(panic),
        };
        let verdict = verdict.unwrap_or_else(Verdict::Violated);
        let completed = self.groups.iter().flat_map(|group| &group.clients).map(Client::completed).sum();
        let (fingerprint, events, lasted) = (self.fingerprint, self.events, self.now.since(started));
        Outcome { verdict, fingerprint, met: std::mem::take(&mut self.met), completed, events, lasted }
    }

    /// What the whole histories of clients show, group by group.
    fn judge(&self) -> Verdict {
        let mut verdict = Verdict::Valid;
        for (group, Group { drawn, ledger, clients, .. }) in self.groups.iter().enumerate() {
            match history::check(drawn, self.schedule.seed, ledger, clients) {
                Verdict::Valid => {}
                Verdict::Violated(violation) => return Verdict::Violated(self.named(group, violation)),
                unknown => verdict = unknown,
            }
        }
        verdict
    }

    pub(crate) fn live(&mut self) -> Result<(), Violation> {
        self.begin()?;
        while self.advance()? {}
        Ok(())
    }

    /// Processes the next event. Returns whether the run goes on.
    pub(crate) fn advance(&mut self) -> Result<bool, Violation> {
        let Some((at, thing)) = self.queue.pop() else { return Ok(false) };
        self.now = at;
        self.events += 1;
        if self.events > EVENTS_MAX {
            return Err(Violation::new("liveness", format!("{EVENTS_MAX} things happened, and no end")));
        }
        self.remember(&thing);
        self.happen(thing)?;
        Ok(!self.done)
    }

    pub(crate) fn begin(&mut self) -> Result<(), Violation> {
        for node in 0..self.schedule.replicas {
            self.start(node)?;
        }
        for group in 0..self.groups.len() {
            for client in 0..self.groups[group].clients.len() {
                let first = self.groups[group].clients[client].first_think();
                self.after(first, Thing::Act { group, client });
            }
        }
        for (index, episode) in self.schedule.episodes.iter().enumerate() {
            self.after(episode.start, Thing::Begin(index));
            self.after(episode.start + episode.lasts, Thing::End(index));
        }
        for group in 0..self.groups.len() {
            for slot in 0..self.groups[group].drawn.wishes.len() {
                let at = self.groups[group].drawn.wishes[slot].at;
                self.after(at, Thing::Wish { group, slot });
            }
            if self.schedule.operated {
                self.after(self.schedule.tuning.election, Thing::Care { group });
            }
        }
        self.after(self.schedule.healed, Thing::Heal);
        self.after(self.schedule.tuning.election / 2, Thing::Look);
        Ok(())
    }

    fn happen(&mut self, thing: Thing) -> Result<(), Violation> {
        if let Some(node) = thing.node()
            && self.nodes[node].paused
        {
            self.held.push((node, thing));
            return Ok(());
        }
        match thing {
            Thing::Arrive { node, letter } => self.arrive(node, letter),
            Thing::Step { node, boot } => self.step_due(node, boot),
            Thing::Wake { node, boot } => self.wake(node, boot),
            Thing::Synced { node, boot } => self.synced(node, boot),
            Thing::Rewrite { node, boot } => self.rewrite(node, boot),
            Thing::Stored { node, boot } => self.stored(node, boot),
            Thing::Viewed { group, node, boot, view } => self.viewed(group, node, boot, view),
            Thing::Request { node, sent } => self.request(node, *sent),
            Thing::Reply { group, to: Asker::Client(client), attempt, result, applied } => {
                self.replied(group, client, attempt, result, applied)
            }
            Thing::Reply { group, to: Asker::Operator(slot), attempt, result, .. } => self.operator_answered(group, slot, attempt, result),
            Thing::Timeout { group, client, attempt } => self.timed_out(group, client, attempt),
            Thing::Lapse { group, slot, attempt } => self.lapsed(group, slot, attempt),
            Thing::Wish { group, slot } => self.wish(group, slot),
            Thing::Care { group } => self.care(group),
            Thing::Enlist { group, node, id } => self.enlist(group, node, id),
            Thing::Retire { group, node, id } => self.retire(group, node, id),
            Thing::Reborn { node } => self.reborn(node),
            Thing::Blow { node, boot } => self.blow(node, boot),
            Thing::Act { group, client } => self.act(group, client),
            Thing::Begin(index) => self.begin_episode(index),
            Thing::Chase { node, strike } => self.strike_chased(node, strike),
            Thing::Unchase { strike } => {
                self.unchase(strike);
                Ok(())
            }
            Thing::Again(index) => self.again(index),
            Thing::End(index) => self.end_episode(index),
            Thing::Restart { node } => self.restart(node),
            Thing::Exit { node, boot } => self.exit(node, boot),
            Thing::Hint { node, about, health } => self.hint(node, about, health),
            Thing::Heal => self.heal(),
            Thing::Look => self.look(),
        }
    }

    fn remember(&mut self, thing: &Thing) {
        let mut hash = mix_u64(self.fingerprint, self.now.0);
        hash = match thing {
            Thing::Arrive { node, letter } => mix(hash, &letter.bytes) ^ ((*node as u64) << 8 | letter.sender as u64),
            Thing::Reply { group, to, attempt, result, .. } => {
                let body = result.as_ref().map_or(&[][..], |reply| &reply.body[..]);
                let to = match to {
                    Asker::Client(client) => *client as u64,
                    Asker::Operator(slot) => 1 << 16 | *slot as u64,
                } | (*group as u64) << 20;
                mix(mix_u64(hash, to << 32 | u64::from(*attempt)), body)
            }
            other => mix_u64(hash, other.node().map_or(99, |node| node as u64)),
        };
        self.fingerprint = hash;
    }

    /// Everything is healed: clients have the rest of their operations to do, and the bounds of liveness hold.
    pub(crate) fn healed_now(&mut self) {
        self.healed = true;
        let now = self.now;
        self.groups.iter_mut().flat_map(|group| &mut group.clients).for_each(|client| client.expect_progress(now));
    }
}
