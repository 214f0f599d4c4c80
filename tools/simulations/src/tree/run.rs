//! One seeded run: requests and faults for a while, then healing and the checks of liveness.

use crate::script::Script;
use crate::single_group::SingleGroupExt;
use crate::suite::ScriptOutcome;
use crate::tree::client::ClientExt;
use crate::tree::client_state::ClientState;
use crate::tree::faults::{CONTINUOUS_FAULTS, EPISODE_FAULTS};
use crate::tree::frontend::ensemble_text;
use crate::tree::request::Request;
use crate::tree::wire::without_dates;
use crate::tree::world::{CLIENTS_MAX, Event, GROUP, Phase, TreeRun, World, tree_of};
use concur_base::{Rng, StateMachine};
use concur_simulator::{Cluster, Fault, Options, Pending, Verdict, Violation, catch_panic, node_index};
use concur_tree::Read;
use easy_ext::ext;
use std::time::Duration;

/// How long the clients and the faults are active.
const ACTIVE_TIME: Duration = Duration::from_secs(5);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long after the recovery a fault may still cost a connection. A late message can stall a commit, and a resume that its client has
/// abandoned can still be applied, which moves the session away from the client's new connection.
const SETTLING_TIME: Duration = Duration::from_secs(3);
const IDLE_RUNS_PER_MILLION: u32 = 250_000;
/// By how much an expiry may be late: a renewal in flight, the tolerance of deadlines, and a tick.
const EXPIRY_DELAY_MAX: Duration = Duration::from_secs(2);

pub(super) fn generate(options: &Options, seed: u64) -> Script {
    let rng = &mut Rng::new(seed ^ 0x5eed_72ee_5c21);
    // One machine is a spare.
    let mut script = Script::new(options, seed, if rng.chance(750_000) { 4 } else { 6 }, rng);
    script.set_timeouts(Duration::from_millis(150), Duration::from_millis(500));
    script.add_turns(CLIENTS_MAX, ACTIVE_TIME);
    for _ in 0..rng.between(2, 5) {
        let fault = if rng.chance(200_000) { Fault::Split } else { EPISODE_FAULTS[rng.below(EPISODE_FAULTS.len() as u64) as usize] };
        // Many faults outlast a session, and a partition begins early enough for that.
        let start_ms = rng.between(700, ACTIVE_TIME.as_millis() as u64 / if fault == Fault::Split { 2 } else { 1 });
        script.add_episode(fault, start_ms, rng.between(200, 4500) / if fault == Fault::Kill { 2 } else { 1 }, rng);
    }
    script.finish_faults(&CONTINUOUS_FAULTS, options, rng);
    script
}

pub(super) fn run_script(script: &Script, is_recorded: bool) -> ScriptOutcome {
    let mut world = Cluster::with_mode(TreeRun::new(script), &script.schedule);
    world.recorder = is_recorded.then(Box::default);
    let verdict = catch_panic(|| world.run_phases()).flatten().map_or_else(Verdict::Violated, |()| Verdict::Valid);
    world.coverage.append(&mut world.run.ledger.coverage);
    let outcome = world.take_outcome(verdict, world.run.ledger.reply_count);
    ScriptOutcome { outcome, recorder: world.recorder, group_titles: vec![String::new()] }
}

#[ext(RunExt)]
impl World<'_> {
    fn run_phases(&mut self) -> Result<(), Violation> {
        let timeout = self.run.session_timeout;
        self.note(0, |world| format!("{} clients with sessions of {timeout:?}", world.run.clients.len()));
        self.found_group();
        (0..self.run.clients.len()).for_each(|client| self.schedule_client(client));
        let (backup_delay, has_idle_phase) = (self.random_millis(700, 1700), self.rng.chance(IDLE_RUNS_PER_MILLION));
        self.schedule_after(backup_delay, Event::Backup);
        self.schedule_episodes();
        self.run_for(ACTIVE_TIME)?;

        self.heal_machines();
        self.check_recovery()?;
        // These checks take as long as the rest of the run, and depend little on its faults.
        if has_idle_phase {
            self.check_idle_sessions()?;
            self.check_abandoned_sessions()?;
        }
        self.run_until(RECOVERY_TIMEOUT, |world| world.check_members().and_then(|()| world.check_states()))
    }

    /// Waits until all members have caught up and every client has completed a write.
    fn check_recovery(&mut self) -> Result<(), Violation> {
        self.run.phase = Phase::Recovery;
        self.run_until(RECOVERY_TIMEOUT, |world| world.check_members().and_then(|()| world.check_clients()))?;
        self.note(0, |_| "all members and clients have recovered".into());
        // The replies must follow every event that is still due.
        (0..self.run.clients.len()).for_each(|client| self.send_request(client, Request::Sync));
        self.run_until(RECOVERY_TIMEOUT, |world| world.check_clients())
    }

    /// Clients that only ping or read keep their connections for longer than a session lasts.
    fn check_idle_sessions(&mut self) -> Result<(), Violation> {
        let settled_at = self.now + SETTLING_TIME;
        loop {
            self.run.phase = Phase::Idle { settled_at };
            self.run_for(self.run.session_timeout + EXPIRY_DELAY_MAX / 2)?;
            if self.run.phase != Phase::Recovery {
                self.coverage.insert("idle sessions kept");
                return Ok(());
            }
            self.check_recovery()?;
        }
    }

    fn check_abandoned_sessions(&mut self) -> Result<(), Violation> {
        self.run.phase = Phase::Abandoned;
        self.note(0, |_| "all clients vanish".into());
        self.run_until(self.run.session_timeout + EXPIRY_DELAY_MAX, |world| match world.run.ledger.latest().model.sessions.first() {
            Some(session) => Err(format!("the abandoned session {session:x} has not expired")),
            None => Ok(()),
        })
    }

    /// Every member has its role in the newest epoch, and has applied all transactions.
    fn check_members(&self) -> Result<(), Pending> {
        for member in &self.run.group.configuration.members {
            let (name, node) = (&member.name, &self.nodes[node_index(&member.name)]);
            node.check_role(GROUP, member, self.run.group.configuration.epoch).map_err(|pending| format!("{name} {pending}"))?;
            if tree_of(node).zxid() != self.run.ledger.latest().zxid {
                return Err(format!("{name} is at {:x?} instead of {:x?}", tree_of(node).zxid(), self.run.ledger.latest().zxid));
            }
        }
        Ok(())
    }

    /// Every client has completed a write on a working connection to a member, and all its requests are answered.
    fn check_clients(&self) -> Result<(), Pending> {
        for (index, client) in self.run.clients.iter().enumerate() {
            let ClientState::Connected(id) = client.state else { return Err(format!("c{index} is not connected")) };
            let is_working =
                !self.run.connections[id].is_cut && !self.run.ledger.connections[id].is_closed && client.paused_until <= self.now;
            let is_at_member =
                self.run.group.configuration.members.iter().any(|member| node_index(&member.name) == self.run.connections[id].node);
            if !(is_working && is_at_member && client.has_recovered && client.pending_requests.is_empty()) {
                return Err(format!("c{index} gets no replies"));
            }
        }
        Ok(())
    }

    /// Every member has the model's nodes, the same state as the others, and the newest list of members.
    fn check_states(&self) -> Result<(), Pending> {
        let (model, mut digest) = (&self.run.ledger.latest().model, None);
        for member in &self.run.group.configuration.members {
            let tree = tree_of(&self.nodes[node_index(&member.name)]);
            let mut nodes = model.nodes.iter().filter(|(path, _)| path.len() > 1);
            if let Some((path, _)) = nodes.find(|(path, node)| tree.stat(path).map(without_dates) != Some(node.stat)) {
                return Err(format!("{} has {:x?} for {path}, which differs from the model", member.name, tree.stat(path)));
            }
            if *digest.get_or_insert(tree.digest()) != tree.digest() {
                return Err(format!("the state of {} differs from that of the first member", member.name));
            }
            let ensemble = tree.read(&Read::GetData { path: "/zookeeper/config".into() }, &[], None);
            if !matches!(ensemble, concur_tree::Outcome::Data { data: Some(data), .. } if data == ensemble_text(&self.run.group.configuration))
            {
                return Err(format!("/zookeeper/config on {} does not list the members of the newest epoch", member.name));
            }
        }
        Ok(())
    }
}
