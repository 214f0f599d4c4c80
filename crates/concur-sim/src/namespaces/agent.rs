//! Runs the product's [`Agent`](concur_directory::Agent) on each node, and performs the operations of its jobs one at a time. A node may
//! pause or crash before any of them.

use crate::checkers::ledger::Violation;
use crate::fault::Fault;
use crate::namespaces::node::{DIRECTORY_ID, DirectoryReader, JobKey, LocalReplica, Node, Process, RunningJob, Waiter, node_index};
use crate::namespaces::residency::{REGIONS, Trace};
use crate::namespaces::world::{Event, REQUEST_TIMEOUT, World};
use bytes::Bytes;
use concur_core::{Footprint, GroupId, Phase, ReplicaSet, Wire};
use concur_directory::{Command, HostingState, Job, JobId, LocalNode, Operation, RunningGroup};
use concur_execution::Consistency;
use concur_peers::{Change, Outcome};
use concur_replica::{MemberState, Request};
use std::time::Duration;

/// The timers of a real node's agent.
const PASS_INTERVAL_MAX: Duration = Duration::from_secs(1);
const PASS_INTERVAL_MIN: Duration = Duration::from_millis(20);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The rates of faults between two operations.
const PAUSES_PER_MILLION: u32 = 80_000;
const CRASHES_PER_MILLION: u32 = 40_000;
/// The rate of crashes during a scrub.
const SCRUB_CRASHES_PER_MILLION: u32 = 300_000;

impl World {
    pub(super) fn request_pass(&mut self, node: usize) {
        self.schedule_pass(node, PASS_INTERVAL_MIN);
    }

    fn schedule_pass(&mut self, node: usize, delay: Duration) {
        let at = self.now + delay;
        if let Some(process) = self.nodes[node].process.as_mut().filter(|process| process.pass_at.is_none_or(|planned_at| at < planned_at))
        {
            process.pass_at = Some(at);
            self.queue.push(at, Event::Pass { node });
        }
    }

    pub(super) fn handle_pass(&mut self, node: usize) -> Result<(), Violation> {
        let now = self.now;
        if self.nodes[node].process.as_mut().and_then(|process| process.pass_at.take_if(|at| *at == now)).is_none() {
            return Ok(());
        }
        self.schedule_pass(node, PASS_INTERVAL_MAX);
        let local_node = self.nodes[node].view();
        let Node { disk: Some(disk), process: Some(Process { replicas, agent, .. }), .. } = &mut self.nodes[node] else { return Ok(()) };
        let (hosting, jobs) = match replicas.get(&DIRECTORY_ID).and_then(LocalReplica::directory) {
            Some(directory) => {
                let pass = agent.plan_pass(directory, &local_node, &disk.hosting, now);
                for (group, configuration) in &pass.newer_configurations {
                    replicas.get_mut(group).into_iter().for_each(|local| local.learn_members(configuration));
                }
                for (&group, local) in replicas.iter_mut().filter(|(group, _)| **group != DIRECTORY_ID) {
                    local.is_hidden &= !pass.hosting.may_reveal(group);
                }
                (pass.hosting, pass.jobs)
            }
            None => match agent.plan_directory(&local_node, None, &disk.hosting) {
                Some(hosting) => (hosting, vec![(JobId::Host(DIRECTORY_ID), Job::Perform(vec![Operation::Start(DIRECTORY_ID)]))]),
                None => return Ok(()),
            },
        };
        self.store_hosting(node, hosting)?;
        for (id, job) in jobs {
            let job = match (job, id) {
                (Job::Perform(operations), _) => RunningJob { duties: [operations.into()].into(), ..RunningJob::default() },
                (Job::Lead(view), id) => {
                    let replica = if let JobId::Lead(group) = id { self.nodes[node].replica(group) } else { None };
                    RunningJob {
                        reader: Some(DirectoryReader::Leader(view)),
                        replica_run: replica.map(|local| local.run),
                        ..RunningJob::default()
                    }
                }
            };
            self.start_job(node, JobKey::Agent(id), job);
        }
        Ok(())
    }

    /// Makes a pass's state durable. From then on, a group that it no longer lists does not survive a crash.
    fn store_hosting(&mut self, node: usize, hosting: HostingState) -> Result<(), Violation> {
        let disk = self.nodes[node].disk.as_mut().expect("a running node has a disk");
        let dropped: Vec<GroupId> = disk.hosting.groups.keys().filter(|group| !hosting.groups.contains_key(group)).copied().collect();
        let added: Vec<GroupId> = hosting.groups.keys().filter(|group| !disk.hosting.groups.contains_key(group)).copied().collect();
        if added.iter().any(|group| hosting.tombstones.contains_key(group)) {
            self.coverage.insert("leaver added again");
        }
        let incarnation = disk.incarnation;
        disk.hosting = hosting;
        for group in dropped {
            let strategy = self.strategy_of(group);
            self.ledger.group_mut(group).record_erasure(incarnation, &strategy).map_err(|violation| self.locate(node, group, violation))?;
        }
        added.into_iter().try_for_each(|group| self.check_name_is_free(group).map_err(|violation| self.locate(node, group, violation)))
    }

    /// Checks that no node has a copy of an earlier namespace with this group's name, unless that was removed by force.
    fn check_name_is_free(&mut self, group: GroupId) -> Result<(), Violation> {
        let Some(namespace) = self.ledger.directory.namespaces.get(&group).filter(|namespace| namespace.is_live()) else { return Ok(()) };
        for (&other, history) in self.ledger.groups.iter().filter(|(other, history)| **other != group && history.name == namespace.name) {
            self.coverage.insert("name used again");
            let has_copy = |node: &&Node| !node.is_retired && node.disk.iter().any(|disk| disk.hosting.groups.contains_key(&other));
            match self.nodes.iter().find(has_copy) {
                Some(_) if history.is_removal_forced => drop(self.coverage.insert("name used again while a node has the old copy")),
                Some(holder) => {
                    return Err(Violation::new("name", format!("{} still hosts {}", holder.identity.name, self.describe(other))));
                }
                None => {}
            }
        }
        Ok(())
    }

    pub(super) fn start_job(&mut self, node: usize, key: JobKey, job: RunningJob) {
        let Some(process) = &mut self.nodes[node].process else { return };
        process.jobs.insert(key, job);
        self.schedule_advance(node, key);
    }

    fn schedule_advance(&mut self, node: usize, job: JobKey) {
        let run = self.nodes[node].process.as_ref().expect("the process is running").run;
        let delay = if self.strikes(Fault::Pause, PAUSES_PER_MILLION) { self.random_millis(100, 3000) } else { self.random_millis(0, 2) };
        self.schedule(delay, Event::Advance { node, run, job });
    }

    pub(super) fn advance_job(&mut self, node: usize, key: JobKey) -> Result<(), Violation> {
        if self.strikes(Fault::Chase, CRASHES_PER_MILLION) {
            let duration = self.random_millis(20, 1000);
            self.crash(node, duration);
            return Ok(());
        }
        let process = self.nodes[node].process.as_mut().expect("the process is running");
        let (run, job) = (process.run, process.jobs.get_mut(&key).expect("the job is running"));
        if job.reader.is_some() {
            self.submit(node, DIRECTORY_ID, Waiter::Job(key), strong_read(Footprint::Everything));
            return Ok(());
        }
        job.duties.retain(|duty| !duty.is_empty());
        job.current_operation = job.duties.front_mut().and_then(|duty| duty.pop_front());
        let Some(operation) = job.current_operation.clone() else {
            let delay = if job.has_failed { RETRY_DELAY } else { Duration::ZERO };
            self.schedule(delay, Event::EndJob { node, run, job: key });
            return Ok(());
        };
        let (fingerprint, replica_run, waiter, timeout) = (job.fingerprint, job.replica_run, Waiter::Job(key), REQUEST_TIMEOUT);
        self.note(node, |world| world.describe_operation(&operation));
        let command = |body| Request::Command { session: None, body, timeout };
        let (group, request) = match operation {
            Operation::Execute(directory_command) => (DIRECTORY_ID, command(directory_command.encode(fingerprint))),
            Operation::Write(group, body) => (group, command(body)),
            Operation::ProbeQuorum(group) => (group, strong_read(Footprint::read(Bytes::from_static(b"health")))),
            Operation::Change(group, epoch, change) => (group, Request::ChangeInEpoch { epoch, change, timeout }),
            Operation::Start(_) | Operation::Stop(_) | Operation::Erase(_) | Operation::Scrub => {
                let body = self.perform_on_node(node, &operation)?.then(Bytes::new);
                let is_scrub = matches!(operation, Operation::Scrub);
                let duration = self.random_millis(1, if is_scrub { 1000 } else { 30 });
                if is_scrub && self.strikes(Fault::Chase, SCRUB_CRASHES_PER_MILLION) {
                    self.schedule(duration / 2, Event::Crash { node });
                    self.coverage.insert("scrub interrupted");
                }
                self.schedule(duration, Event::Reply { node, run, waiter, body });
                return Ok(());
            }
        };
        if group == DIRECTORY_ID || self.nodes[node].replica(group).map(|local| local.run) == replica_run {
            self.submit(node, group, waiter, request);
        } else {
            self.schedule(Duration::ZERO, Event::Reply { node, run, waiter, body: None });
        }
        Ok(())
    }

    /// Begins an operation that needs no other node. Returns whether it succeeds.
    fn perform_on_node(&mut self, node: usize, operation: &Operation) -> Result<bool, Violation> {
        let Node { disk: Some(disk), process: Some(process), .. } = &mut self.nodes[node] else { return Ok(false) };
        match *operation {
            Operation::Start(group) => {
                let is_startable = |name: &String| process.replicas.values().all(|local| local.name != *name);
                if !disk.hosting.groups.get(&group).is_some_and(|record| is_startable(&record.name)) {
                    return Ok(false);
                }
                self.start_replica(node, group)?;
            }
            Operation::Stop(group) => self.stop_replica(node, group),
            // The log and the engine are erased separately, and a crash may come in between.
            Operation::Erase(group) if self.rng.chance(500_000) => drop(disk.records.remove(&group)),
            Operation::Erase(group) => drop(disk.states.remove(&group)),
            Operation::Scrub => self.ledger.copies.advance(disk.incarnation, None, Trace::Deleted, Trace::Scrubbing),
            _ => unreachable!("{operation:?} is a request to a group"),
        }
        Ok(true)
    }

    /// Ends a job's read or operation. `body` is the reply, if there was one.
    pub(super) fn finish_operation(&mut self, node: usize, key: JobKey, body: Option<Bytes>) {
        let Some(mut job) = self.nodes[node].process.as_mut().and_then(|process| process.jobs.remove(&key)) else { return };
        let has_succeeded = match (body, job.reader.take(), job.current_operation.take()) {
            (None, ..) => false,
            (Some(_), Some(DirectoryReader::Leader(view)), _) => {
                job.duties =
                    self.nodes[node].directory().into_iter().flat_map(|directory| view.duties(directory)).map(Into::into).collect();
                true
            }
            (Some(_), Some(DirectoryReader::Operator(request)), _) => {
                self.prepare_request(node, request, &mut job);
                true
            }
            (Some(body), None, operation) => operation.is_some_and(|operation| self.complete(node, &operation, &body)),
        };
        if !has_succeeded {
            job.duties.pop_front();
            job.has_failed = true;
        }
        self.start_job(node, key, job);
    }

    /// Completes an operation that has got a reply. Returns whether it has succeeded.
    fn complete(&mut self, node: usize, operation: &Operation, reply: &Bytes) -> bool {
        let (has_succeeded, transition) = match operation {
            Operation::Execute(command) => (
                Command::decode_reply(reply).is_ok(),
                match **command {
                    Command::Create { .. } => Some("namespace created"),
                    Command::Remove { .. } => Some("namespace removed"),
                    Command::Place { .. } => Some("move planned"),
                    _ => None,
                },
            ),
            Operation::Change(group, _, change) => (
                matches!(Outcome::from_bytes(reply), Ok(Outcome::Done(_))),
                match (*group == DIRECTORY_ID, change) {
                    (_, Change::Rebuild { .. }) => Some("voter rebuilt"),
                    (true, Change::Promote { .. } | Change::Demote { .. }) => Some("directory's voters changed"),
                    (false, Change::AllowRegions { .. }) => Some("rule changed"),
                    (false, Change::Add { newcomer, .. }) if newcomer.region != self.nodes[node_index(&newcomer.name)].identity.region => {
                        Some("mislabelled member added")
                    }
                    (false, Change::Replace { .. }) => Some("member replaced"),
                    (false, Change::Add { .. }) => Some("member added"),
                    (false, Change::Remove { .. }) => Some("member removed"),
                    _ => None,
                },
            ),
            Operation::Erase(group) => {
                let disk = self.nodes[node].disk.as_mut().expect("a running node has a disk");
                disk.records.remove(group);
                disk.states.remove(group);
                self.ledger.copies.advance(disk.incarnation, Some(*group), Trace::Live, Trace::Deleted);
                (true, Some("copy erased"))
            }
            Operation::Scrub => {
                let disk = self.nodes[node].disk.as_ref().expect("a running node has a disk");
                self.ledger.copies.advance(disk.incarnation, None, Trace::Scrubbing, Trace::Scrubbed);
                (true, Some("files scrubbed"))
            }
            _ => (true, None),
        };
        self.coverage.extend(transition.filter(|_| has_succeeded));
        has_succeeded
    }

    pub(super) fn end_job(&mut self, node: usize, key: JobKey) {
        self.nodes[node].process.as_mut().expect("the process is running").jobs.remove(&key);
        self.request_pass(node);
    }

    fn describe_operation(&self, operation: &Operation) -> String {
        match operation {
            Operation::Start(group) => format!("starts {}", self.describe(*group)),
            Operation::Stop(group) => format!("stops {}", self.describe(*group)),
            Operation::Erase(group) => format!("erases {}", self.describe(*group)),
            Operation::Scrub => "scrubs its files".into(),
            Operation::Write(group, _) => format!("initialises {}", self.describe(*group)),
            Operation::ProbeQuorum(group) => format!("probes the quorum of {}", self.describe(*group)),
            Operation::Change(group, epoch, change) => format!("proposes to {change} in epoch {} of {}", epoch.0, self.describe(*group)),
            Operation::Execute(command) => match &**command {
                Command::Report(report) => format!("reports epoch {} of {}", report.configuration.epoch.0, self.describe(report.id)),
                Command::Create { group, .. } => {
                    let names: Vec<&str> = group.configuration.members.iter().map(|member| member.name.as_str()).collect();
                    format!("creates {}#{} on {}", group.name, group.id.0, names.join(", "))
                }
                Command::Register { incarnation, .. } => format!("registers disk {incarnation}"),
                Command::Update { id, spec, target } => {
                    format!("sets {} to {} in {}, with the target {target:?}", self.describe(*id), spec.placement, spec.regions)
                }
                command => format!("executes {command:?}"),
            },
        }
    }
}

impl Node {
    /// The running node, as its agent sees it.
    pub(super) fn view(&self) -> LocalNode {
        let Self { identity, disk: Some(disk), process: Some(process), .. } = self else { return LocalNode::default() };
        let running_group = |local: &LocalReplica| RunningGroup {
            name: local.name.clone(),
            is_per_key: local.is_per_key,
            configuration: local.configuration().clone(),
            is_leader: local.is_leader(&process.connections),
            is_removed: local.replica.is_removed(),
        };
        let names = self.directory().into_iter().flat_map(|directory| directory.nodes.keys());
        let regions = REGIONS.into_iter().filter(|_| !identity.region.is_empty());
        LocalNode {
            identity: identity.clone(),
            incarnation: disk.incarnation,
            groups: process.replicas.iter().map(|(&group, local)| (group, running_group(local))).collect(),
            unreachable: names.filter(|name| !process.connections[node_index(name)]).cloned().collect(),
            running_jobs: process.jobs.keys().filter_map(|key| if let JobKey::Agent(id) = key { Some(*id) } else { None }).collect(),
            regions: regions.map(|(region, jurisdiction)| (region.into(), [jurisdiction.into()].into())).collect(),
        }
    }
}

impl LocalReplica {
    /// Whether it leads or, in a leaderless group, is the first responsive voter of a quorum that it reaches.
    fn is_leader(&self, connections: &[bool]) -> bool {
        let (settings, config) = (self.replica.settings(), &self.replica.settings().config);
        if self.replica.role() != MemberState::Voter {
            return false;
        }
        if settings.strategy.traits.has_leader {
            return self.replica.inspect().leader == Some(config.me);
        }
        let reachable: ReplicaSet = config.voters().iter().filter(|id| connections[self.nodes_by_id[id]]).collect();
        config.quorums.is_quorum(Phase::Accept, reachable)
            && reachable.minus(self.replica.unresponsive_members()).iter().next() == Some(config.me)
    }
}

fn strong_read(footprint: Footprint) -> Request {
    Request::Read { consistency: Consistency::Strong, footprint, query: None, timeout: REQUEST_TIMEOUT }
}
