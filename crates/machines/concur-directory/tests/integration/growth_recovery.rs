//! Recoveries, restores and erasures in a route that grows from two shards to four.

use crate::model::{ExecuteChecked, Model, names};
use crate::recovery::survey;
use concur_base::{Epoch, GroupId, Time};
use concur_directory::recovery::{GrowthRole, NamespaceAction, RecoveryStep, plan_recovery};
use concur_directory::{
    AdminRequest, Agent, Author, Command, CopyKind, CopyPosition, DirectoryReport, DirectoryRequest, GrowthStage, History, HostingState,
    Job, KeyspaceChange, NewRoute, Operation, ParentPhase, ParentProgress, Placement, RestoreRequest, SavedState, SeedSource,
    SuccessionStep, Survival,
};
use concur_peers::{Configuration, Newcomer};
use std::collections::BTreeSet;
use std::time::Duration;

const RECEIPT: u64 = 0xe1;

struct Growing {
    model: Model,
    parents: Vec<String>,
    children: Vec<String>,
}

impl Growing {
    /// Each shard has one voter. The parents have a backup each.
    fn start() -> Self {
        let mut model = Model::with_nodes(&["a"; 6]);
        let mut route = NewRoute::new("", 2);
        route.placement = Placement::Planned { replicas: 1, survive: Survival::Node };
        model.send(DirectoryRequest::change_keyspace("k", KeyspaceChange::Create)).unwrap();
        model.send(DirectoryRequest::change_keyspace("k", KeyspaceChange::AddRoute(route))).unwrap();

        let parents = model.view().keyspaces[0].routes[0].shards.clone();
        let mut growing = Self { model, parents, children: Vec::new() };
        for parent in growing.parents.clone() {
            growing.confirm(&parent);
            growing.execute(Command::RecordBackupStart { id: growing.id(&parent), region: String::new() });
        }

        growing.set_shard_count(4);
        growing.children = growing.model.view().keyspaces[0].routes[0].growth.clone().unwrap().children;
        for child in growing.children.clone() {
            growing.confirm(&child);
        }
        growing
    }

    fn set_shard_count(&mut self, shard_count: u32) {
        let change = KeyspaceChange::SetShardCount { prefix: "".into(), shard_count };
        self.model.send(DirectoryRequest::change_keyspace("k", change)).unwrap();
    }

    fn id(&self, shard: &str) -> GroupId {
        self.model.directory.namespace(shard).unwrap().0
    }

    fn voter(&self, shard: &str) -> String {
        self.model.namespace(shard).configuration.members[0].name.clone()
    }

    fn execute(&mut self, command: Command) {
        self.model.directory.execute_checked(command).unwrap();
    }

    fn confirm(&mut self, shard: &str) {
        let id = self.id(shard);
        self.model.report(id, self.model.namespace(shard).configuration.clone());
        if let Some(version) = self.model.directory.scope_order(id).map(|order| order.version) {
            self.execute(Command::ReportTxnScope { id, version, is_applied: true });
        }
    }

    /// Lets every parent report a phase, and the directory's leader take the next step.
    fn advance(&mut self, phase: ParentPhase) {
        for parent in self.parents.clone() {
            let order = self.model.directory.parent_order(self.id(&parent)).unwrap();
            if let Some(report) = order.report(ParentProgress { phase, ..ParentProgress::default() }) {
                self.execute(report);
            }
        }
        self.take_step();
    }

    fn take_step(&mut self) {
        let author = Author { time_ms: 1000, ..Author::default() };
        for command in self.model.directory.growth_commands(&BTreeSet::new(), &self.model.availability) {
            self.model.directory.execute_as(command, &author).unwrap();
        }
    }

    fn stage(&self) -> Option<GrowthStage> {
        self.model.directory.growth_at("k", b"").map(|growth| growth.stage)
    }

    /// Returns the role of the successor.
    fn recover(&mut self, shard: &str) -> Option<GrowthRole> {
        self.model.send(DirectoryRequest::recover_namespace(shard, None).ignore_quorum()).unwrap();
        let (id, succession) = self.model.directory.succession(shard).unwrap();
        for node in succession.awaited.clone() {
            self.execute(Command::Succession(id, SuccessionStep::ConfirmSeal { node, position: Some(CopyPosition::default()) }));
        }
        self.execute(self.seed_order());

        let role = self.model.directory.growth_role(shard);
        self.execute(Command::Succession(id, SuccessionStep::Complete));
        self.confirm(shard);
        role
    }

    /// The model's own leader does not follow a recovery of the directory.
    fn seed_order(&self) -> Command {
        let directory = &self.model.directory;
        let mut leader = self.model.directory_leader();
        let group = leader.groups.get_mut(&GroupId(0)).unwrap();
        group.configuration = Configuration { history: directory.position().0, ..self.model.directory_members() }.into();

        let pass = Agent::new(GroupId(0), Duration::from_secs(600)).plan_pass(directory, &leader, &HostingState::default(), Time(0));
        let views = pass.jobs.into_iter().filter_map(|(_, job)| if let Job::Lead(view) = job { Some(view) } else { None });
        let order = views.flat_map(|view| view.duties(directory)).flatten().find_map(|operation| match operation {
            Operation::Execute(command) if matches!(*command, Command::Succession(..)) => Some(*command),
            _ => None,
        });
        order.unwrap()
    }

    fn recover_directory(&mut self) {
        let reports = [DirectoryReport {
            node: Newcomer { name: "n0".into(), ..Newcomer::default() },
            incarnation: 1,
            configuration: Some(self.model.directory_members()),
            is_sound: true,
            ..DirectoryReport::default()
        }];
        self.model.directory = self.model.directory.successor(&reports[0], &reports, &Author::default()).unwrap().0;
        for node in Vec::from_iter(self.model.directory.nodes.keys().cloned()) {
            self.model.register(&node, 1);
        }
        self.execute(Command::ResumeAfterRecovery);
    }

    fn erase_in(&mut self, shard: &str) {
        let epoch = Epoch(self.model.namespace(shard).configuration.epoch.0 - 1);
        self.execute(Command::Erase { erasure: RECEIPT, id: self.id(shard), epoch, key_count: 1, revision: 9 });
    }

    /// Lets every node delete its removed copies, and scrub.
    fn scrub(&mut self) {
        for id in Vec::from_iter(self.model.directory.namespaces.keys().copied()) {
            self.model.erase_copies(id);
        }
        for node in Vec::from_iter(self.model.directory.nodes.keys().cloned()) {
            self.execute(Command::ConfirmScrub { node, version: u64::MAX, erasures: vec![RECEIPT] });
        }
    }

    fn history(&self) -> History {
        History::replay(self.model.directory.audit.entries_from(0))
    }

    fn remaining_copies(&self) -> BTreeSet<(CopyKind, String)> {
        self.history().trace_erasure(RECEIPT).unwrap().remaining.into_iter().map(|copy| (copy.kind, copy.namespace)).collect()
    }
}

#[test]
fn recovery_before_the_switch_cancels_the_growth_only_in_a_parent() {
    let mut growing = Growing::start();
    assert_eq!(growing.recover(&growing.children[0].clone()), Some(GrowthRole::Child));
    assert_eq!(growing.stage(), Some(GrowthStage::Copying));

    assert_eq!(growing.recover(&growing.parents[0].clone()), None);
    assert_eq!(growing.stage(), Some(GrowthStage::Cancelling));
}

#[test]
fn parent_is_recovered_sealed_after_the_switch() {
    let mut growing = Growing::start();
    growing.advance(ParentPhase::CaughtUp);
    let role = growing.recover(&growing.parents[0].clone());
    assert!(matches!(role, Some(GrowthRole::SealedParent(route)) if route.shard_count == 4));
    assert_eq!(growing.stage(), Some(GrowthStage::Switched));
}

#[test]
fn recovered_directory_takes_a_lost_parent_for_switched() {
    let mut growing = Growing::start();
    growing.recover_directory();
    for child in growing.children.clone() {
        growing.recover(&child);
    }
    assert_eq!(growing.stage(), Some(GrowthStage::Copying));

    assert!(matches!(growing.recover(&growing.parents[0].clone()), Some(GrowthRole::SealedParent(_))));
    assert_eq!(growing.stage(), Some(GrowthStage::Switched));
}

#[test]
fn cancellation_after_a_forgotten_switch_unseals_no_parent() {
    let mut growing = Growing::start();
    growing.recover_directory();
    growing.set_shard_count(2);

    assert!(matches!(growing.recover(&growing.parents[0].clone()), Some(GrowthRole::SealedParent(_))));
    assert_eq!(growing.stage(), Some(GrowthStage::Switched));
}

#[test]
fn growth_that_began_after_the_directorys_recovery_is_cancelled() {
    let mut growing = Growing::start();
    growing.set_shard_count(2);
    growing.advance(ParentPhase::Dropped);
    growing.recover_directory();
    growing.set_shard_count(4);

    assert_eq!(growing.recover(&growing.parents[0].clone()), None);
    assert_eq!(growing.stage(), Some(GrowthStage::Cancelling));
}

#[test]
fn child_without_a_copy_is_recovered_from_its_parent() {
    let mut growing = Growing::start();
    growing.advance(ParentPhase::CaughtUp);
    let kept_nodes = [names(&["n0"]), growing.parents.iter().map(|parent| growing.voter(parent)).collect()].concat();
    let child = growing.children.iter().find(|child| !kept_nodes.contains(&growing.voter(child))).unwrap().clone();
    let lost_node = growing.voter(&child);

    let mut copy = Model::default();
    copy.directory = growing.model.directory.clone();
    let plan = plan_recovery(&survey(copy, &[&lost_node], &[&lost_node]));
    assert!(plan.namespaces.iter().all(|namespace| namespace.action != NamespaceAction::Restore), "{plan:?}");
    assert!(plan.steps.iter().any(|step| matches!(step, RecoveryStep::RecoverNamespace { name, .. } if *name == child)), "{plan:?}");

    growing.model.availability.unreachable.insert(lost_node);
    growing.model.send(DirectoryRequest::recover_namespace(&child, None)).unwrap();
    assert!(matches!(growing.model.directory.succession(&child).unwrap().1.source, SeedSource::Parent { .. }));
    growing.recover(&child);
}

#[test]
fn open_child_that_is_lost_with_its_parent_needs_its_own_backup() {
    let mut growing = Growing::start();
    growing.advance(ParentPhase::CaughtUp);
    growing.advance(ParentPhase::Opened);
    // The survey needs n0.
    let mut pairs = growing.children.iter().zip(growing.parents.iter().cycle());
    let (child, parent) = pairs.find(|(child, parent)| growing.voter(child) != "n0" && growing.voter(parent) != "n0").unwrap();
    let lost_nodes = [growing.voter(child), growing.voter(parent)];
    let lost = lost_nodes.each_ref().map(String::as_str);

    let mut copy = Model::default();
    copy.directory = growing.model.directory.clone();
    let plan = plan_recovery(&survey(copy, &lost, &lost));
    let action_of = |name: &String| plan.namespaces.iter().find(|namespace| namespace.name == *name).map(|namespace| namespace.action);
    assert_eq!(action_of(child), Some(NamespaceAction::Restore));
    assert_eq!(action_of(parent), None);

    let request = DirectoryRequest::recover_namespace(child, None);
    growing.model.availability.unreachable.extend(lost_nodes);
    let error = growing.model.send(request).unwrap_err();
    assert!(error.to_string().contains("concur restore"), "{error}");
}

#[test]
fn switched_parent_is_restored_only_without_a_quorum() {
    let mut growing = Growing::start();
    growing.advance(ParentPhase::CaughtUp);
    let parent = growing.parents[0].clone();
    let mut request = RestoreRequest {
        id: GroupId(77),
        name: parent.clone(),
        replaces: Some(growing.id(&parent)),
        configuration: growing.model.namespace(&parent).configuration.clone(),
        node: growing.voter(&parent),
        ..RestoreRequest::default()
    };
    let error = growing.model.prepare(AdminRequest::RestoreNamespace(Box::new(request.clone()))).unwrap_err();
    assert!(error.to_string().contains("remove-route"), "{error}");

    growing.model.availability.unreachable.insert(request.node.clone());
    request.node = growing.model.directory.restore_nodes(&request, &growing.model.environment()).unwrap().pop_first().unwrap();
    growing.model.prepare(AdminRequest::RestoreNamespace(Box::new(request))).unwrap();
}

#[test]
fn erasure_in_a_child_waits_for_its_parent_and_lists_its_backup() {
    let mut growing = Growing::start();
    growing.advance(ParentPhase::CaughtUp);
    growing.advance(ParentPhase::Opened);
    let parent = growing.parents[1].clone();
    let parent_id = growing.id(&parent);

    growing.erase_in(&growing.children[3].clone());
    assert!(growing.model.directory.erasures[&RECEIPT].awaited.contains_key(&growing.voter(&parent)));
    let backup = (CopyKind::Backup, parent.clone());
    assert!(growing.remaining_copies().is_superset(&[(CopyKind::FormerCopy, parent.clone()), backup.clone()].into()));

    growing.take_step();
    for parent in growing.parents.clone() {
        growing.confirm(&parent);
    }
    growing.take_step();
    assert_eq!(growing.stage(), None, "the erasure ends the ten minutes");
    growing.scrub();
    assert_eq!(growing.remaining_copies(), [backup].into());

    let undone_in = |name| {
        let state = SavedState { name, id: Some(parent_id), revision: Some(5), ..SavedState::default() };
        growing.history().undone_by_restore(&state).receipts.get(&RECEIPT).map(|undone| undone.revision)
    };
    assert_eq!(undone_in(&parent), Some(5));
    assert_eq!(undone_in(&growing.parents[0]), None);
}

#[test]
fn erasure_in_a_parent_lists_only_the_children_of_a_cancelled_growth() {
    let mut growing = Growing::start();
    let parent = growing.parents[0].clone();
    let epoch = growing.model.namespace(&parent).configuration.epoch;
    growing.execute(Command::Erase { erasure: RECEIPT, id: growing.id(&parent), epoch, key_count: 1, revision: 9 });
    let listed_children = |growing: &Growing| {
        Vec::from_iter(growing.remaining_copies().into_iter().map(|(_, name)| name).filter(|name| growing.children.contains(name)))
    };
    assert!(listed_children(&growing).is_empty());

    growing.set_shard_count(2);
    growing.advance(ParentPhase::Dropped);
    assert_eq!(listed_children(&growing), [growing.children[0].clone(), growing.children[2].clone()]);
    growing.scrub();
    assert!(listed_children(&growing).is_empty());
}
