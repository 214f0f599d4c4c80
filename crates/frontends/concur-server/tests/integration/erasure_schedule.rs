//! Runs the queues of many shards, the directory and the nodes' agents against each other, in virtual time.

use concur_base::{ApplyContext, ApplyStep, Epoch, GroupId, ReplicaId, ReplyNeeds, StateMachine, Time};
use concur_directory::health::assess_health;
use concur_directory::{
    AdminReply, Agent, Author, ClusterView, Command, DIRECTORY_NAME, Directory, ErasureReceipt, GroupReport, History, HostingState, Job,
    JobId, LocalNode, Operation, RunningGroup,
};
use concur_kv::purge::{ErasureCommand, ErasureRequest};
use concur_kv::{Account, Config, Kv};
use concur_kv_service::erasure::erasure_report;
use concur_peers::{Configuration, Newcomer};
use concur_proto::concur::admin::v1::StatusResponse;
use std::collections::BTreeMap;
use std::time::Duration;

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const DIRECTORY_ID: GroupId = GroupId(99);
const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const STEP_MS: u64 = HOUR_MS / 4;

struct Model {
    now_ms: u64,
    shards: BTreeMap<GroupId, Kv>,
    history: Epoch,
    directory: Directory,
    /// The times of each running node's scrubs.
    scrubs_ms: BTreeMap<&'static str, Vec<u64>>,
    /// The time until which `n1` keeps a backup's cut.
    cut_until_ms: u64,
}

impl Model {
    fn new(shard_count: u64) -> Self {
        let shards = (1..=shard_count).map(|id| (GroupId(id), Kv::new(Config::default()))).collect();
        let scrubs_ms = NODES.map(|name| (name, Vec::new())).into();
        let mut model = Self { now_ms: 0, shards, history: Epoch(0), directory: Directory::default(), scrubs_ms, cut_until_ms: 0 };

        let configuration = Configuration::of_voters(Epoch(0), "raft", (0..3).map(ReplicaId).collect());
        let groups = Vec::from_iter(model.shards.keys().map(|&id| group_report(id, configuration.clone())));
        for name in NODES {
            model.execute(Command::Register { node: identity(name), incarnation: 1, groups: groups.clone(), regions: BTreeMap::new() });
        }
        model
    }

    fn execute(&mut self, command: Command) {
        self.directory.execute_as(command, &Author { time_ms: self.now_ms, operator: String::new() }).unwrap();
    }

    fn apply(&mut self, shard: GroupId, command: &ErasureCommand) {
        let kv = self.shards.get_mut(&shard).unwrap();
        let mut step = kv.begin_apply(&command.encode(), &ApplyContext { time_ms: self.now_ms }, ReplyNeeds::new(true, None));
        while !matches!(step, ApplyStep::Done { .. }) {
            step = kv.continue_apply();
        }
    }

    fn erase(&mut self, shard: GroupId, id: u64) {
        let request = ErasureRequest { id, key: "k".into(), within_ms: DAY_MS, ..ErasureRequest::default() };
        self.apply(shard, &ErasureCommand::Queue(Account::Node, request));
        self.report(shard);
    }

    /// Sends the report twice, as after a lost reply.
    fn report(&mut self, id: GroupId) {
        let mut report = erasure_report(self.shards[&id].erasure_queue(), self.history, self.directory.reported_erasures(id, self.history));
        if let Some(purge) = &mut report.purge {
            purge.epoch = self.directory.namespaces[&id].configuration.epoch;
        }
        self.execute(Command::ReportErasures { id, report: report.clone() });
        self.execute(Command::ReportErasures { id, report });
    }

    fn advance(&mut self, duration_ms: u64) {
        for _ in 0..duration_ms / STEP_MS {
            self.now_ms += STEP_MS;
            for id in Vec::from_iter(self.shards.keys().copied()) {
                self.lead(id);
            }
            for name in Vec::from_iter(self.scrubs_ms.keys().copied()) {
                self.run_agent(name);
            }
        }
    }

    fn lead(&mut self, id: GroupId) {
        let Some(number) = self.shards[&id].erasure_queue().due_purge(self.now_ms) else { return };
        self.apply(id, &ErasureCommand::Purge(number));
        self.report(id);
        self.apply(id, &ErasureCommand::Release(number));

        let mut configuration = self.directory.namespaces[&id].configuration.clone();
        configuration.epoch.0 += 1;
        self.execute(Command::Report(group_report(id, configuration)));
    }

    fn run_agent(&mut self, name: &'static str) {
        let running = |name: &str, configuration: Configuration| RunningGroup {
            name: name.into(),
            is_per_key: false,
            configuration: configuration.into(),
            is_leader: false,
            is_removed: false,
            tie: None,
        };
        let mut node = LocalNode { identity: identity(name), incarnation: 1, wall_ms: self.now_ms, ..LocalNode::default() };
        node.cut_until_ms = if name == "n1" { self.cut_until_ms } else { 0 };
        node.groups.extend(self.directory.live_namespaces().map(|(id, shard)| (id, running(&shard.name, shard.configuration.clone()))));
        node.groups.insert(DIRECTORY_ID, running(DIRECTORY_NAME, Configuration::initial("raft", Vec::new())));

        let pass = Agent::new(DIRECTORY_ID, Duration::MAX).plan_pass(&self.directory, &node, &HostingState::default(), Time(0));
        if let Some((_, Job::Perform(operations))) = pass.jobs.into_iter().find(|(id, _)| *id == JobId::Scrub) {
            let [Operation::Scrub, Operation::Execute(confirmation)] = &operations[..] else { panic!("{operations:?}") };
            self.scrubs_ms.get_mut(name).unwrap().push(self.now_ms);
            self.execute((**confirmation).clone());
        }
    }

    fn receipts(&self) -> Vec<ErasureReceipt> {
        History::replay(self.directory.audit.entries_from(0)).namespaces.into_values().flat_map(|shard| shard.erasures).collect()
    }

    fn view(&self) -> ClusterView {
        let mut reply = AdminReply::new(self.directory.clone(), Configuration::default(), Default::default());
        reply.wall_ms = self.now_ms;
        reply.into_view()
    }

    fn missed_deadlines(&self) -> Vec<String> {
        let mut status = StatusResponse::default();
        assess_health(&mut status, Some(&self.view()));
        status.findings.into_iter().filter(|finding| finding.cause == "erasure_overdue").map(|finding| finding.message).collect()
    }
}

fn identity(name: &str) -> Newcomer {
    Newcomer { name: name.into(), ..Newcomer::default() }
}

fn group_report(id: GroupId, configuration: Configuration) -> GroupReport {
    GroupReport { id, name: format!("s{}", id.0), is_per_key: false, configuration }
}

#[test]
fn thousand_erasures_over_sixteen_shards_cost_four_scrubs_per_node_and_deadline() {
    let mut model = Model::new(16);
    for id in 0..1000 {
        // The shards begin at different times, so their purges do not coincide.
        let shard_count = (1 + id / 20).min(16);
        model.erase(GroupId(1 + id % shard_count), id);
        model.advance((id + 1) * DAY_MS / 1000 - model.now_ms);
    }
    model.advance(DAY_MS);

    for scrubs_ms in model.scrubs_ms.values() {
        assert!(scrubs_ms.len() <= 5, "{scrubs_ms:?}");
        assert!(scrubs_ms.windows(2).all(|pair| pair[1] - pair[0] >= DAY_MS / 4), "{scrubs_ms:?}");
    }
    let receipts = model.receipts();
    assert_eq!(receipts.len(), 1000);
    for receipt in receipts {
        assert_eq!(receipt.scrubbed.len(), NODES.len(), "{receipt:?}");
        assert!(receipt.purged_ms.unwrap() >= receipt.time_ms + DAY_MS / 4, "{receipt:?}");
        assert!(receipt.completed_ms.unwrap() <= receipt.deadline_ms.unwrap(), "{receipt:?}");
    }
    assert_eq!(model.view().erasure_backlogs, []);
}

#[test]
fn stopped_node_misses_deadlines_and_its_orders_merge() {
    let mut model = Model::new(1);
    model.scrubs_ms.remove("n3");
    for id in 0..10 {
        model.erase(GroupId(1), id);
        model.advance(DAY_MS);
        assert_eq!(model.missed_deadlines().is_empty(), id == 0);
    }
    assert_eq!(model.missed_deadlines(), ["erasures in s1 have missed their deadline: waiting for the scrubs of n3"]);
    assert_eq!(model.directory.erasures.len(), 4);
    assert_eq!(model.directory.plain_erasures().count(), 0);
    assert_eq!(model.scrubs_ms["n1"], Vec::from_iter((0..10).map(|day| day * DAY_MS + 18 * HOUR_MS)));

    let mut restarted = Directory::default();
    restarted.load(&mut model.directory.image()).unwrap();
    model.directory = restarted;
    model.scrubs_ms.insert("n3", Vec::new());
    model.advance(DAY_MS);
    assert_eq!(model.scrubs_ms["n3"].len(), 1);
    assert!(model.receipts().iter().all(|receipt| receipt.completed_ms.is_some()));
    assert!(model.missed_deadlines().is_empty());
}

#[test]
fn erasure_that_a_forced_recovery_loses_is_undone() {
    let mut model = Model::new(1);
    model.erase(GroupId(1), 7);
    model.shards.insert(GroupId(1), Kv::new(Config::default()));
    model.history = Epoch(1);
    assert!(model.directory.has_outdated_erasures(GroupId(1), model.history));

    model.erase(GroupId(1), 8);
    model.advance(DAY_MS);
    let outcomes = Vec::from_iter(model.receipts().iter().map(|receipt| (receipt.id, receipt.is_undone, receipt.completed_ms.is_some())));
    assert_eq!(outcomes, [(7, true, false), (8, false, true)]);
}

#[test]
fn cut_postpones_its_nodes_scrub_by_half_of_the_remaining_time_at_most() {
    for (cut_until_ms, expected_ms) in [(19 * HOUR_MS, 19 * HOUR_MS), (u64::MAX, 21 * HOUR_MS)] {
        let mut model = Model::new(1);
        model.erase(GroupId(1), 7);
        model.cut_until_ms = cut_until_ms;
        model.advance(DAY_MS);

        assert_eq!(model.scrubs_ms["n1"], [expected_ms]);
        assert_eq!(model.scrubs_ms["n2"], [18 * HOUR_MS]);
    }
}
