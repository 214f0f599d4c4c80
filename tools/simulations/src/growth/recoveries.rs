//! Disasters, in which a shard or the directory loses its quorum for good, and the recoveries that follow.

use super::shard::{FOLLOWER, LEADER};
use super::world::{DIRECTORY_MACHINE, MACHINE_COUNT, World};
use bytes::Bytes;
use concur_base::{Corrupt, GroupId};
use concur_directory::recovery::GrowthRole;
use concur_directory::{
    AdminRequest, Agent, Author, Availability, Command, CopyPosition, DIRECTORY_NAME, Directory, DirectoryReport, GrowthStage,
    HostingState, Job, LocalNode, Operation, RunningGroup, Seed, SeedSource, SuccessionStep,
};
use concur_kv::SuccessorRole;
use concur_peers::Newcomer;
use concur_simulator::{Fault, StateEntries, Violation, node_name};
use std::time::Duration;

/// The most that the surviving copy of the directory lags.
const DIRECTORY_LAG_MAX: Duration = Duration::from_millis(800);

impl World<'_> {
    /// Aims faults at a shard that has just entered another phase of a growth.
    pub(super) fn strike_at_transition(&mut self, id: GroupId) -> Result<(), Violation> {
        if self.strikes(Fault::Kill, 300_000) {
            self.crash(id, LEADER)?;
        }

        // The surviving copies are most misleading just after a seal or an opening.
        let shard = &self.shards[&id];
        let is_handover =
            shard.kv().growth_phase().is_sealed() || (shard.is_serving && self.directory().is_growth_child(&shard.place.name));
        if self.operator.remaining_disasters == 0 || !self.strikes(Fault::LostState, if is_handover { 300_000 } else { 50_000 }) {
            return Ok(());
        }
        self.operator.remaining_disasters -= 1;
        self.operator.has_had_disaster = true;

        // One disaster often takes the directory and a shard together.
        let takes_directory = self.rng.chance(600_000);
        if takes_directory {
            self.recover_directory()?;
        }
        if !takes_directory || self.rng.chance(750_000) {
            let parent = self.shards[&id].place.parent.as_ref().and_then(|name| self.group_named(name));
            let victim = parent.filter(|_| self.rng.chance(500_000)).unwrap_or(id);
            self.lose_shard(victim);
        }
        Ok(())
    }

    /// Takes the next steps of all recoveries.
    pub(super) fn advance_recoveries(&mut self) -> Result<(), Violation> {
        let Some(directory) = self.current_directory().filter(|_| self.rng.chance(400_000)) else { return Ok(()) };
        if directory.is_paused() {
            for machine in 0..MACHINE_COUNT {
                self.register(machine)?;
            }
            return self.execute_in_directory(Command::ResumeAfterRecovery);
        }

        let lost_groups = self.lost_groups();
        let Some(lost) = self.choose(&lost_groups) else { return Ok(()) };
        let Some((id, succession)) = directory.succession(&directory.namespaces[&lost].name) else { return self.order_recovery(lost) };
        if let Some(node) = succession.awaited.first().cloned() {
            let position = Some(CopyPosition { epoch: self.shards[&lost].epoch, ..CopyPosition::default() });
            return self.execute_in_directory(Command::Succession(id, SuccessionStep::ConfirmSeal { node, position }));
        }
        match &succession.seed {
            Some(seed) if matches!(succession.source, SeedSource::Parent { .. }) => {
                self.install_seed(lost, id, seed, Some(GrowthRole::LostChild))
            }
            Some(seed) => self.install_seed(lost, id, seed, directory.growth_role(&succession.name)),
            None => self.seed_orders(&directory).into_iter().try_for_each(|command| self.execute_in_directory(command)),
        }
    }

    /// Leaves only the follower's copy of a shard.
    fn lose_shard(&mut self, id: GroupId) {
        // A real parent stays for ten minutes after its children have opened, so a copy from before that does not outlive it.
        let is_lagging = self.rng.chance(600_000) && (self.can_import_again(id) || !self.is_unopened_copy(id));
        let shard = self.shard_mut(id);
        shard.catch_up(FOLLOWER, if is_lagging { 0 } else { usize::MAX });
        shard.is_running = false;

        let lost_count = shard.log.len() - shard.replicas[FOLLOWER].applied_count;
        let has_own_writes = !shard.kv().growth_phase().is_closed();
        let machine = shard.machine;
        let name = shard.place.name.clone();
        self.ledger.has_lost_writes |= has_own_writes && lost_count > 0;
        self.note(machine, || format!("{name} loses its quorum, and its last {lost_count} entries"));
    }

    fn is_unopened_copy(&self, id: GroupId) -> bool {
        let shard = &self.shards[&id];
        shard.place.parent.is_some() && shard.replicas[FOLLOWER].kv.growth_status().opened_at.is_none()
    }

    fn can_import_again(&self, id: GroupId) -> bool {
        let has_parents = self.growth().is_some_and(|growth| !growth.parents.is_removing);
        has_parents && self.directory().is_growth_child(&self.shards[&id].place.name)
    }

    fn order_recovery(&mut self, lost: GroupId) -> Result<(), Violation> {
        let directory = self.directory();
        let namespace = &directory.namespaces[&lost];
        let mut availability = Availability::default();
        if self.can_import_again(lost) && self.rng.chance(300_000) {
            availability.unreachable = namespace.configuration.members.iter().map(|member| member.name.clone()).collect();
        }

        let request = AdminRequest::RecoverNamespace {
            id: lost.successor(self.rng.next_u64()),
            name: namespace.name.clone(),
            source: None,
            ignores_quorum: true,
            accepts_open: false,
            wall_ms: self.wall_ms(),
        };
        match self.prepare(request, availability) {
            Ok(command) => command.map_or(Ok(()), |command| self.execute_in_directory(command)),
            Err(error) => Err(Violation::new("recovery", format!("{} cannot be recovered: {error}", namespace.name))),
        }
    }

    /// The commands with which the directory's leader chooses the successors' first states.
    fn seed_orders(&self, directory: &Directory) -> Vec<Command> {
        let configuration = self.directories.configuration.clone().into();
        let group =
            RunningGroup { name: DIRECTORY_NAME.into(), configuration, is_per_key: false, is_leader: true, is_removed: false, tie: None };
        let leader = LocalNode { groups: [(GroupId(0), group)].into(), ..LocalNode::default() };
        let pass = Agent::new(GroupId(0), Duration::from_secs(600)).plan_pass(directory, &leader, &HostingState::default(), self.now);

        let mut commands = Vec::new();
        for (_, job) in pass.jobs {
            let Job::Lead(view) = job else { continue };
            for operation in view.duties(directory).into_iter().flatten() {
                if let Operation::Execute(command) = operation
                    && matches!(*command, Command::Succession(..))
                {
                    commands.push(*command);
                }
            }
        }
        commands
    }

    fn install_seed(&mut self, lost: GroupId, successor: GroupId, seed: &Seed, role: Option<GrowthRole>) -> Result<(), Violation> {
        let shard = self.shard_mut(lost);
        let had_opened = shard.kv().growth_status().opened_at.is_some();
        let place = shard.place.clone();
        shard.replicas[FOLLOWER].flush();
        let mut copy = shard.replicas[FOLLOWER].stored_state();

        let (role, situation) = match role {
            Some(GrowthRole::SealedParent(route)) => {
                (SuccessorRole::SealedParent { route: route.id.into(), count: route.shard_count }, "parent recovered after the switch")
            }
            Some(GrowthRole::Child) => (SuccessorRole::Child, "child recovered"),
            Some(GrowthRole::LostChild) => {
                copy.clear();
                self.ledger.has_lost_writes |= had_opened;
                (SuccessorRole::Child, "child recovered without a copy")
            }
            None => (SuccessorRole::Recovered, "parent recovered before the switch"),
        };
        self.coverage.insert(situation);

        let state = successor_state(role, &copy, seed).map_err(|error| Violation::new("recovery", error.to_string()))?;
        self.execute_in_directory(Command::Succession(successor, SuccessionStep::Complete))?;
        self.start_shard(&self.directory(), successor, place, state)
    }

    /// Replaces the directory with the successor of a copy that may lag.
    fn recover_directory(&mut self) -> Result<(), Violation> {
        let states = &self.directories.states[self.directories.recoverable_from..];
        let recent =
            Vec::from_iter(states.iter().filter(|(at, _)| self.now.since(*at) < DIRECTORY_LAG_MAX).map(|(_, state)| state.clone()));
        let copy = self.choose(&recent).unwrap_or_else(|| self.directory());

        let report = DirectoryReport {
            node: Newcomer { name: node_name(DIRECTORY_MACHINE), ..Newcomer::default() },
            incarnation: 1,
            configuration: Some(self.directories.configuration.clone()),
            copy: Some(copy.position()),
            is_sound: true,
            ..DirectoryReport::default()
        };
        let author = Author { time_ms: self.wall_ms(), operator: String::new() };
        let (successor, configuration) = copy.successor(&report, std::slice::from_ref(&report), &author).expect("a node has a copy");

        let stage = self.growth().map(|growth| growth.stage);
        self.directories.configuration = configuration;
        self.directories.recoverable_from = self.directories.states.len();
        self.replace_directory(successor)?;

        let is_forgotten = self.growth().map(|growth| growth.stage) != stage;
        self.cover(is_forgotten && stage == Some(GrowthStage::Switched), "switch forgotten");
        self.cover(is_forgotten && stage == Some(GrowthStage::Cancelling), "cancellation forgotten");
        self.note(DIRECTORY_MACHINE, || format!("the directory is recovered from its version {}", copy.version));
        Ok(())
    }
}

fn successor_state(role: SuccessorRole, copy: &StateEntries, seed: &Seed) -> Result<StateEntries, Corrupt> {
    let mut state = StateEntries::new();
    let mut emit = |key, value| {
        state.insert(key, value);
        Ok(true)
    };
    role.write_state(|visit| scan(copy, visit), |revision| seed.raised_revision(revision), 0, false, &mut emit)?;
    Ok(state)
}

fn scan(state: &StateEntries, visit: &mut dyn FnMut(Bytes, Bytes) -> Result<bool, Corrupt>) -> Result<(), Corrupt> {
    for (key, value) in state {
        if !visit(key.clone(), value.clone())? {
            break;
        }
    }
    Ok(())
}
