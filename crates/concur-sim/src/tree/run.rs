//! One seeded run: requests and faults for a while, then healing and the checks of liveness.

use crate::checkers::ledger::Violation;
use crate::fault::Fault;
use crate::outcome::{Outcome, Verdict};
use crate::panic_guard::catch_panic;
use crate::schedule::Options;
use crate::tree::client_state::ClientState;
use crate::tree::faults::{CONTINUOUS_FAULTS, EPISODE_FAULTS};
use crate::tree::frontend::ensemble_text;
use crate::tree::request::Request;
use crate::tree::wire::without_dates;
use crate::tree::world::{Event, Parameters, Phase, World, node_index};
use concur_core::{Rng, StateMachine};
use concur_peers::Role;
use concur_replica::MemberState;
use concur_tree::Read;
use std::time::Duration;

/// How long the clients and the faults are active.
const ACTIVE_TIME: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long after the recovery a fault may still cost a connection. A late message can stall a commit, and a resume that its client has
/// abandoned can still be applied, which moves the session away from the client's new connection.
const SETTLING_TIME: Duration = Duration::from_secs(3);
const IDLE_RUNS_PER_MILLION: u32 = 250_000;
/// By how much an expiry may be late: a renewal in flight, the tolerance of deadlines, and a tick.
const EXPIRY_DELAY_MAX: Duration = Duration::from_secs(2);

/// What has not happened yet.
type Pending = String;

/// Runs one seed. Of the options, the strategy and the faults apply.
pub fn run(options: &Options, seed: u64) -> Outcome {
    run_traced(options, seed, false).0
}

/// Like [`run`], and returns the trace if `is_traced`.
pub(super) fn run_traced(options: &Options, seed: u64, is_traced: bool) -> (Outcome, Vec<String>) {
    let mut rng = Rng::new(seed);
    let mut world = World::new(generate_parameters(options, &mut rng), rng, is_traced);
    let started_at = world.now;
    let result = catch_panic(|| world.run_phases(&options.faults)).and_then(|result| result);
    let outcome = Outcome {
        verdict: result.map_or_else(Verdict::Violated, |()| Verdict::Valid),
        fingerprint: world.fingerprint,
        met: world.ledger.coverage,
        completed: world.ledger.reply_count,
        events: world.event_count,
        lasted: world.now.since(started_at),
    };
    (outcome, world.trace.unwrap_or_default())
}

fn generate_parameters(options: &Options, rng: &mut Rng) -> Parameters {
    Parameters {
        strategy: options.strategy,
        find_strategy: options.strategies,
        founder_count: if rng.chance(750_000) { 3 } else { 5 },
        client_count: rng.between(3, 4) as usize,
        session_timeout: Duration::from_millis(rng.between(1800, 2700)),
        sync_time: Duration::from_micros(rng.between(200, 8000)),
        delay_ms_max: rng.between(1, 20),
        feed_bytes_max: if rng.chance(500_000) { 1 << 9 } else { 1 << 20 },
        pending_commands_max: if rng.chance(250_000) { 5 } else { concur_replica::PENDING_COMMANDS_MAX },
        outstanding_requests_max: if rng.chance(250_000) { 3 } else { 1000 },
    }
}

impl World {
    fn run_phases(&mut self, enabled_faults: &[Fault]) -> Result<(), Violation> {
        let timeout = self.parameters.session_timeout;
        self.note(|world| format!("{} clients with sessions of {timeout:?}", world.clients.len()));
        self.schedule_faults(enabled_faults);
        self.run_for(ACTIVE_TIME)?;

        self.heal();
        self.check_recovery()?;
        // These checks take as long as the rest of the run, and depend little on its faults.
        if self.rng.chance(IDLE_RUNS_PER_MILLION) {
            self.check_idle_sessions()?;
            self.check_abandoned_sessions()?;
        }
        self.run_until(RECOVERY_TIMEOUT, |world| world.check_members().and_then(|()| world.check_states()))
    }

    /// Waits until all members have caught up and every client has completed a write.
    fn check_recovery(&mut self) -> Result<(), Violation> {
        self.phase = Phase::Recovery;
        self.run_until(RECOVERY_TIMEOUT, |world| world.check_members().and_then(|()| world.check_clients()))?;
        self.note(|_| "all members and clients have recovered".into());
        // The replies must follow every event that is still due.
        (0..self.clients.len()).for_each(|client| self.send_request(client, Request::Sync));
        self.run_until(RECOVERY_TIMEOUT, Self::check_clients)
    }

    /// Clients that only ping or read keep their connections for longer than a session lasts.
    fn check_idle_sessions(&mut self) -> Result<(), Violation> {
        let settled_at = self.now + SETTLING_TIME;
        loop {
            self.phase = Phase::Idle { settled_at };
            self.run_for(self.parameters.session_timeout + EXPIRY_DELAY_MAX / 2)?;
            if self.phase != Phase::Recovery {
                self.cover("idle sessions kept");
                return Ok(());
            }
            self.check_recovery()?;
        }
    }

    fn check_abandoned_sessions(&mut self) -> Result<(), Violation> {
        self.phase = Phase::Abandoned;
        self.note(|_| "all clients vanish".into());
        self.run_until(self.parameters.session_timeout + EXPIRY_DELAY_MAX, |world| match world.ledger.latest().model.sessions.first() {
            Some(session) => Err(format!("the abandoned session {session:x} has not expired")),
            None => Ok(()),
        })
    }

    /// Chooses about half of the continuous faults, and a few episodes.
    fn schedule_faults(&mut self, enabled_faults: &[Fault]) {
        let is_chosen = |fault: &Fault| (EPISODE_FAULTS.contains(fault) || self.rng.chance(500_000)) && enabled_faults.contains(fault);
        self.faults = EPISODE_FAULTS.into_iter().chain(CONTINUOUS_FAULTS).filter(is_chosen).collect();
        for _ in 0..self.rng.between(2, 5) {
            let fault = if self.rng.chance(200_000) { Fault::Split } else { self.choose(&EPISODE_FAULTS) };
            // A partition begins early enough to outlast a session.
            let delay = self.random_millis(700, ACTIVE_TIME.as_millis() as u64 / if fault == Fault::Split { 2 } else { 1 });
            self.schedule(delay, Event::BeginFault(fault));
        }
        let delay = self.random_millis(700, ACTIVE_TIME.as_millis() as u64 / 3);
        self.schedule(delay, Event::Backup);
    }

    /// Runs until `check` finds nothing pending.
    fn run_until(&mut self, timeout: Duration, check: impl Fn(&Self) -> Result<(), Pending>) -> Result<(), Violation> {
        let deadline = self.now + timeout;
        while let Err(pending) = check(self) {
            if self.now >= deadline {
                return Err(Violation::new("liveness", format!("after {timeout:?} without faults, {pending}")));
            }
            self.run_for(CHECK_INTERVAL)?;
        }
        Ok(())
    }

    /// Every member has its role in the newest epoch, and has applied all transactions.
    fn check_members(&self) -> Result<(), Pending> {
        for member in &self.configuration.members {
            let (name, process) = (&member.name, self.nodes[node_index(&member.name)].process.as_ref());
            let process = process.filter(|process| process.paused_until <= self.now).ok_or_else(|| format!("{name} does not run"))?;
            let (epoch, state) = (process.replica.settings().configuration.epoch, process.replica.role());
            let has_role = matches!((member.role, state), (Role::Voter, MemberState::Voter) | (Role::Observer, MemberState::Observer));
            if epoch != self.configuration.epoch || !has_role {
                return Err(format!("{name} is {state} in epoch {}, and should be {}", epoch.0, member.role.name()));
            }
            if process.tree().zxid() != self.ledger.latest().zxid {
                return Err(format!("{name} is at {:x?} instead of {:x?}", process.tree().zxid(), self.ledger.latest().zxid));
            }
        }
        Ok(())
    }

    /// Every client has completed a write on a working connection to a member, and all its requests are answered.
    fn check_clients(&self) -> Result<(), Pending> {
        for (index, client) in self.clients.iter().enumerate() {
            let ClientState::Connected(id) = client.state else { return Err(format!("c{index} is not connected")) };
            let is_working = !self.connections[id].is_cut && !self.ledger.connections[id].is_closed && client.paused_until <= self.now;
            let is_at_member = self.configuration.members.iter().any(|member| node_index(&member.name) == self.connections[id].node);
            if !(is_working && is_at_member && client.has_recovered && client.pending_requests.is_empty()) {
                return Err(format!("c{index} gets no replies"));
            }
        }
        Ok(())
    }

    /// Every member has the model's nodes, the same state as the others, and the newest list of members.
    fn check_states(&self) -> Result<(), Pending> {
        let (model, mut digest) = (&self.ledger.latest().model, None);
        for member in &self.configuration.members {
            let tree = self.nodes[node_index(&member.name)].process.as_ref().ok_or("a member does not run")?.tree();
            let mut nodes = model.nodes.iter().filter(|(path, _)| path.len() > 1);
            if let Some((path, _)) = nodes.find(|(path, node)| tree.stat(path).map(without_dates) != Some(node.stat)) {
                return Err(format!("{} has {:x?} for {path}, which differs from the model", member.name, tree.stat(path)));
            }
            if *digest.get_or_insert(tree.digest()) != tree.digest() {
                return Err(format!("the state of {} differs from that of the first member", member.name));
            }
            let ensemble = tree.read(&Read::GetData { path: "/zookeeper/config".into() }, &[], None);
            if !matches!(ensemble, concur_tree::Outcome::Data { data: Some(data), .. } if data == ensemble_text(&self.configuration)) {
                return Err(format!("/zookeeper/config on {} does not list the members of the newest epoch", member.name));
            }
        }
        Ok(())
    }
}
