//! A [`MockSite`] keeps machines and a cluster in memory, records each change, and can fail just after any of them.

use crate::certificates::NodeIdentity;
use crate::rollout::executor::Site;
use crate::rollout::faults::Fault;
use crate::rollout::survey::{ClusterState, DepartedMachine, Machine, Survey};
use crate::rollout::{Consent, Risk};
use crate::test_support::node;
use crate::{BundleKind, Error, InstallReport};
use concur::System;
use concur::apply::{self, Observed, Plan};
use concur_directory::NodeState;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct MockSite(pub(super) RefCell<World>);

#[derive(Default)]
pub(super) struct World {
    /// The members of the file, and its other tables.
    pub(super) members: Vec<String>,
    pub(super) tables: String,
    /// The same for the cluster.
    pub(super) joined: BTreeSet<String>,
    pub(super) applied_tables: String,
    pub(super) retired: BTreeSet<String>,
    /// A node without an entry has an empty machine.
    pub(super) machines: BTreeMap<String, InstallReport>,
    pub(super) dead_machines: BTreeSet<String>,
    /// The namespace that loses its quorum with a node.
    pub(super) outages: BTreeMap<String, String>,
    /// The nodes that run, but do not become ready.
    pub(super) stuck_nodes: BTreeSet<String>,
    pub(super) used_bytes: BTreeMap<String, u64>,
    pub(super) faults: Vec<Fault>,
    /// The fault that follows an event, by the event's text.
    pub(super) consequences: BTreeMap<String, Fault>,
    pub(super) events: Vec<String>,
    pub(super) notes: Vec<String>,
    /// The change that takes effect, but returns an error.
    pub(super) failing_event: Option<usize>,
}

impl World {
    /// A healthy cluster that matches its file.
    pub(super) fn running(names: &str) -> Self {
        let mut world = Self::empty(names);
        for name in world.members.clone() {
            world.start(&name);
        }
        world
    }

    pub(super) fn empty(names: &str) -> Self {
        Self { members: names.split(' ').map(String::from).collect(), ..Self::default() }
    }

    pub(super) fn machine(&mut self, name: &str) -> &mut InstallReport {
        let empty = InstallReport { node: name.into(), is_first: true, changed: true, ..InstallReport::default() };
        self.machines.entry(name.into()).or_insert(empty)
    }

    /// Edits the file so that every running node needs a restart.
    pub(super) fn edit(mut self, names: &str, change: &str) -> Self {
        self.members = names.split(' ').map(String::from).collect();
        for report in self.machines.values_mut() {
            report.changed = true;
            report.needs_restart = true;
            report.changes = vec![change.into()];
        }
        self
    }

    pub(super) fn survey(&mut self) -> Survey {
        let cluster = self.observe();
        let mut survey = Survey { members: Vec::new(), departed: Vec::new(), cluster };
        for name in self.members.clone() {
            survey.members.push(Machine { node: node(&name), report: self.machine(&name).clone() });
        }
        for name in self.joined.iter().filter(|name| survey.cluster.is_ok() && !self.members.contains(name)) {
            let is_dead = self.dead_machines.contains(name);
            let report = if is_dead { Err(Error::unreachable(format!("cannot reach {name}"))) } else { Ok(self.machines[name].clone()) };
            survey.departed.push(DepartedMachine { node: node(name), report });
        }
        survey
    }

    fn observe(&self) -> Result<ClusterState, Error> {
        let is_up = |name: &String| self.machines[name].was_running && !self.dead_machines.contains(name);
        if 2 * self.joined.iter().filter(|name| is_up(name)).count() <= self.joined.len() {
            return Err(Error::unreachable("no quorum"));
        }

        let mut observed = Observed::of(&system(&self.joined, &self.applied_tables)).unwrap();
        for listed in &mut observed.view.nodes {
            listed.is_reachable = is_up(&listed.name);
            if self.retired.contains(&listed.name) {
                listed.state = NodeState::Draining;
                listed.is_directory_voter = false;
            }
        }
        for namespace in &mut observed.view.namespaces {
            namespace.voters.retain(|voter| !self.retired.contains(voter));
        }

        let apply = concur::apply::plan(&system(&self.members, &self.tables), &observed).unwrap();
        Ok(ClusterState { view: observed.view, used_bytes: self.used_bytes.clone(), apply })
    }

    fn start(&mut self, name: &str) {
        *self.machine(name) = InstallReport { node: name.into(), has_data: true, was_running: true, ..InstallReport::default() };
        self.joined.insert(name.into());
        if self.members.iter().all(|member| member != name) {
            self.retired.insert(name.into());
        }
    }

    fn record(&mut self, event: String) -> Result<(), Error> {
        let index = self.events.len();
        self.faults.extend(self.consequences.remove(&event));
        self.events.push(event);
        if self.failing_event == Some(index) { Err(Error::unreachable("the connection was lost")) } else { Ok(()) }
    }
}

impl Site for MockSite {
    async fn survey(&self) -> Result<Survey, Error> {
        Ok(self.0.borrow_mut().survey())
    }

    fn prepare_directory(&self) -> Result<(), Error> {
        Ok(())
    }

    fn move_endpoint(&self, node: &NodeIdentity, former_endpoint: Option<&str>) -> Result<(), Error> {
        if former_endpoint.is_some() { self.0.borrow_mut().record(format!("move {}", node.name)) } else { Ok(()) }
    }

    fn update_directory(&self, _: &Survey) -> Result<(), Error> {
        Ok(())
    }

    async fn install(&self, node: &NodeIdentity) -> Result<(), Error> {
        let mut world = self.0.borrow_mut();
        world.machine(&node.name).changed = false;
        world.record(format!("install {}", node.name))
    }

    async fn start(&self, node: &NodeIdentity, kind: &BundleKind) -> Result<(), Error> {
        let mut world = self.0.borrow_mut();
        let readiness = if world.stuck_nodes.contains(&node.name) { Err(Error::unreachable("it is not ready")) } else { Ok(()) };
        let report = world.machine(&node.name);
        let verb = match (report.was_running, report.needs_restart) {
            (true, false) => return readiness,
            (true, true) => "restart",
            _ if *kind == BundleKind::NewCluster => "found",
            _ => "start",
        };
        world.start(&node.name);
        world.record(format!("{verb} {}", node.name)).and(readiness)
    }

    async fn stop(&self, node: &NodeIdentity) -> Result<(), Error> {
        let mut world = self.0.borrow_mut();
        assert!(world.retired.contains(&node.name), "{} is stopped while it votes", node.name);
        let was_running = std::mem::take(&mut world.machine(&node.name).was_running);
        if was_running { world.record(format!("stop {}", node.name)) } else { Ok(()) }
    }

    async fn remove(&self, node: &NodeIdentity) -> Result<(), Error> {
        let mut world = self.0.borrow_mut();
        world.joined.remove(&node.name);
        world.record(format!("remove {}", node.name))
    }

    async fn await_nodes(&self, _: &[String]) -> Result<(), Error> {
        self.0.borrow().observe().map(drop)
    }

    async fn await_certificates(&self, _: &Survey) -> Result<(), Error> {
        Ok(())
    }

    async fn find_outages(&self, name: &str, _: &[Consent]) -> Result<Vec<Risk>, Error> {
        let risk = |namespace: &String| Risk { consent: Consent::Outage(namespace.clone()), reason: format!("{namespace} would stop") };
        Ok(Vec::from_iter(self.0.borrow().outages.get(name).map(risk)))
    }

    async fn find_faults(&self, _: impl Fn(&Fault) -> bool) -> Result<Vec<Fault>, Error> {
        Ok(self.0.borrow().faults.clone())
    }

    async fn plan_apply(&self) -> Result<Plan, Error> {
        Ok(self.0.borrow().observe()?.apply)
    }

    async fn apply(&self, _: &Plan, _: Vec<apply::Consent>) -> Result<(), Error> {
        let mut world = self.0.borrow_mut();
        world.applied_tables = world.tables.clone();
        world.record("apply".into())
    }

    fn note(&self, message: &str) {
        self.0.borrow_mut().notes.push(message.into());
    }
}

fn system<'a>(names: impl IntoIterator<Item = &'a String>, tables: &str) -> System {
    let member = |name| format!("[[members]]\nname = \"{name}\"\npeer = \"{name}.internal:2380\"\n");
    let members: String = names.into_iter().map(member).collect();
    System::from_toml(&format!("[system]\nnode_list = true\n{tables}\n{members}")).unwrap()
}
