//! An ordinary run, which turns a [`Schedule`] into an [`Outcome`].
//!
//! Faults are injected for a while and then all healed. After that, every client must make progress within a bounded number of election
//! timeouts and finish, and all replicas must converge. Any panic, such as a protocol's failed assertion, is also a violation.

use crate::checkers::ledger::Violation;
use crate::cluster::local_group::Requester;
use crate::cluster::trace::Trace;
use crate::kind::{ClientHistory, History};
use crate::outcome::RetentionSample;
use crate::panic_guard::catch_panic;
use crate::schedule::Schedule;
use crate::simulator::Simulator;
use crate::world::World;
use crate::world::client::Client;
use crate::world::events::Event;
use crate::world::group::Group;
use crate::world::overload_state::OverloadState;
use crate::{Outcome, Verdict};
use concur_base::Level;

/// Runs a schedule in virtual time, and checks every invariant.
///
/// ```
/// # use concur_simulator as concur_sim;
/// # use concur_decision::raft::Raft as MyProtocol;
/// use concur_sim::{Options, Schedule, Verdict};
///
/// let seed = 7;
/// let schedule = Schedule::generate(&Options::of::<MyProtocol>(), seed);
/// assert_eq!(concur_sim::run(&schedule).verdict, Verdict::Valid);
/// ```
pub fn run(schedule: &Schedule) -> Outcome {
    Simulator::STORE.run(schedule)
}

/// Runs a schedule, and keeps a trace of its last events.
pub fn run_traced(schedule: &Schedule) -> (Outcome, Trace) {
    Simulator::STORE.run_traced(schedule)
}

impl Simulator<'_> {
    /// Like [`run`], for this simulator's kind of state machine.
    pub fn run(&self, schedule: &Schedule) -> Outcome {
        World::new(self.kind, schedule, false).run().0
    }

    /// Like [`run_traced`], for this simulator's kind of state machine.
    pub fn run_traced(&self, schedule: &Schedule) -> (Outcome, Trace) {
        let (outcome, trace) = World::new(self.kind, schedule, true).run();
        (outcome, trace.unwrap_or_default())
    }
}

/// The number of events after which a run is considered non-terminating.
const EVENTS_MAX: u64 = 3_000_000;

impl World<'_> {
    /// Runs to the end, and returns samples of the protocols' retention.
    pub(crate) fn run_sampled(mut self) -> (Outcome, Vec<RetentionSample>) {
        self.run.retention_samples = Some(Vec::new());
        let outcome = self.finish();
        (outcome, self.run.retention_samples.unwrap_or_default())
    }

    /// Runs to the end.
    pub(crate) fn run(mut self) -> (Outcome, Option<Trace>) {
        (self.finish(), self.trace)
    }

    fn finish(&mut self) -> Outcome {
        self.finish_with(Self::run_events)
    }

    /// Lets `drive` run the world, then checks the clients' histories.
    pub(crate) fn finish_with(&mut self, drive: impl FnOnce(&mut Self) -> Result<(), Violation>) -> Outcome {
        let verdict = match catch_panic(|| drive(self)) {
            Ok(Ok(())) => {
                let world = &*self;
                catch_panic(|| world.check_histories())
            }
            Ok(Err(violation)) => Ok(Verdict::Violated(violation)),
            Err(panic) => {
                if let Some(trace) = &mut self.trace {
                    trace.push_panic(self.now);
                }
                Err(panic)
            }
        };
        let verdict = verdict.unwrap_or_else(Verdict::Violated);
        let completed_count = self.run.groups.iter().flat_map(|group| &group.clients).map(Client::completed_count).sum();
        self.take_outcome(verdict, completed_count)
    }

    /// Checks the clients' complete histories, group by group.
    fn check_histories(&self) -> Verdict {
        let mut verdict = Verdict::Valid;
        for group in 0..self.run.groups.len() {
            match self.check_history(group) {
                Verdict::Valid => {}
                Verdict::Violated(violation) => return Verdict::Violated(self.add_group_prefix(group, violation)),
                unknown => verdict = unknown,
            }
        }
        verdict
    }

    /// Checks the apply order itself, then passes the history to the kind's checker.
    fn check_history(&self, group: usize) -> Verdict {
        let Group { ledger, clients, checker, .. } = &self.run.groups[group];
        if let Err(violation) = ledger.decisions.check_conflicts_ordered().and_then(|()| ledger.check_arrival_order()) {
            return Verdict::Violated(violation);
        }
        let open_loop_entries = self.run.overload.as_ref().map(OverloadState::history);
        let open_loop_client = open_loop_entries.iter().map(|entries| ClientHistory { weak_read_level: Level::Eventual, entries });
        let clients = clients.iter().map(|client| ClientHistory { weak_read_level: client.weak_read_level, entries: &client.history });
        let (clients, is_searchable) = (clients.chain(open_loop_client).collect(), open_loop_entries.is_none());
        checker.check_history(&History { seed: self.schedule.seed, clients, ledger, is_searchable })
    }

    pub(crate) fn run_events(&mut self) -> Result<(), Violation> {
        self.start_run()?;
        while self.process_next_event()? {}
        Ok(())
    }

    /// Processes the next event. Returns whether the run continues.
    pub(crate) fn process_next_event(&mut self) -> Result<bool, Violation> {
        if self.event_count >= EVENTS_MAX {
            return Err(Violation::new("liveness", format!("the run did not end within {EVENTS_MAX} events")));
        }
        Ok(self.handle_next_event()? && !self.run.is_done)
    }

    pub(crate) fn start_run(&mut self) -> Result<(), Violation> {
        for node in 0..self.schedule.replicas {
            self.start_process(node)?;
        }
        for group in 0..self.run.groups.len() {
            for client in 0..self.run.groups[group].clients.len() {
                let think_time = self.run.groups[group].clients[client].first_think_time();
                self.schedule_after(think_time, Event::AdvanceClient { group, client });
            }
        }
        self.start_lease_holder();
        self.schedule_episodes();
        for group in 0..self.run.groups.len() {
            for task in 0..self.run.groups[group].spec.wishes.len() {
                let at = self.run.groups[group].spec.wishes[task].at;
                self.schedule_after(at, Event::ChangeDue { group, task });
            }
            if self.schedule.operated {
                self.schedule_after(self.schedule.tuning.election, Event::Maintenance { group });
            }
        }
        self.schedule_after(self.schedule.healed, Event::Heal);
        self.schedule_after(self.schedule.tuning.election / 2, Event::PeriodicCheck);
        Ok(())
    }

    pub(crate) fn handle_event(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::Request { node, inflight } => self.handle_request(node, *inflight),
            Event::Reply { group, to: Requester::Client(client), attempt, result, applied_frontier } => {
                self.handle_client_reply(group, client, attempt, result, applied_frontier)
            }
            Event::Reply { group, to: Requester::Operator(task), attempt, result, .. } => {
                self.handle_operator_reply(group, task, attempt, result)
            }
            Event::Reply { to: Requester::OpenLoop(index), result, .. } => self.handle_open_loop_reply(index, result),
            Event::Reply { to: Requester::Reader(_) | Requester::LeaseHolder(_), .. } => Ok(()),
            Event::ClientTimeout { group, client, attempt } => self.handle_client_timeout(group, client, attempt),
            Event::OperatorTimeout { group, task, attempt } => self.handle_operator_timeout(group, task, attempt),
            Event::ChangeDue { group, task } => self.try_planned_change(group, task),
            Event::Maintenance { group } => self.maintain_members(group),
            Event::StartMember { group, node, id } => self.start_added_member(group, node, id),
            Event::Retire { group, node, id } => self.retire_node(group, node, id),
            Event::ReplaceDisk { node } => self.replace_disk(node),
            Event::ReconfigCrash { node, boot } => self.crash_during_reconfig(node, boot),
            Event::AmbushPartition { machines, is_cut } => {
                self.set_ambush_partition(machines, is_cut);
                Ok(())
            }
            Event::AdvanceLeaseHolder => self.advance_lease_holder(),
            Event::AdvanceClient { group, client } => self.advance_client(group, client),
            Event::Strike { node, strike } => self.perform_strike(node, strike),
            Event::EndStrike { strike_number } => {
                self.end_strike(strike_number);
                Ok(())
            }
            Event::RepeatEpisode(index) => self.repeat_episode(index),
            Event::Heal => self.heal_all_faults(),
            Event::PeriodicCheck => self.run_periodic_checks(),
            Event::PacketSent { node, boot } => self.handle_packet_sent(node, boot),
            Event::QuotaRefilled { node, boot } => self.handle_quota_refilled(node, boot),
            Event::Overload(event) => self.handle_overload_event(event),
        }
    }
}
