//! An exhaustive search of the bootstrap protocol.
//!
//! A poll may return anything that a process with the host's name has ever reported, or nothing. That covers delays, partitions and
//! restarts. A bounded number of faults replaces disks and lists.

use concur_base::helpers::fnv1a;
use concur_directory::{
    Applicant, BootstrapRecord, Census, DiskState, EmptyNode, PollReplies, Presence, StartPolicy, StartStep, StartingNode,
};
use concur_peers::Newcomer;
use std::collections::{BTreeSet, HashSet};

/// Each letter is a node's name.
type Names = &'static str;

type Protocol = fn(&EmptyNode, &PollReplies) -> StartStep;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Process {
    list: Names,
    node: EmptyNode,
    cluster: Option<u64>,
    /// Everything that it has reported, on all its disks.
    reports: Vec<Presence>,
    /// The id of each disk that has entered a cluster, and that cluster.
    memberships: Vec<(u64, u64)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct World {
    processes: Vec<Process>,
    fault_count: usize,
}

impl Process {
    fn new(disk_id: u64, name: char, list: Names) -> Self {
        let applicant = Applicant { node: Newcomer { name: name.into(), ..Newcomer::default() }, incarnation: 1, disk_id };
        let node = EmptyNode { applicant, settings_hash: Some(1), ..EmptyNode::default() };
        Self { list, node, cluster: None, reports: Vec::new(), memberships: Vec::new() }.publish()
    }

    fn name(&self) -> &str {
        &self.node.applicant.node.name
    }

    fn publish(mut self) -> Self {
        self.node.list_hash = fnv1a(self.list.bytes());
        let member = self.cluster.map(|cluster| Presence::Member { name: self.name().into(), cluster, is_blank: false });
        self.reports.push(member.unwrap_or_else(|| Presence::Empty(self.node.clone())));
        self.memberships.extend(self.cluster.map(|cluster| (self.node.applicant.disk_id, cluster)));
        self
    }

    fn after(&self, step: StartStep) -> Result<Self, String> {
        let (promise, cluster) = match step {
            StartStep::Wait(reason) => return Err(reason),
            StartStep::Promise(record) => (Some(record), None),
            StartStep::Found(record) => (Some(record.clone()), Some(record.cluster())),
            StartStep::Join(cluster) => (self.node.promise.clone(), Some(cluster)),
            step => panic!("an empty node that knows its settings has the step {step:?}"),
        };
        assert!(self.node.promise.is_none() || self.node.promise == promise, "a disk has promised twice");
        Ok(Self { node: EmptyNode { promise, ..self.node.clone() }, cluster, ..self.clone() }.publish())
    }
}

impl World {
    fn new(names: Names, lists: &[Names]) -> Self {
        let processes = (0..).zip(names.chars()).zip(lists.iter().cycle()).map(|((id, name), list)| Process::new(id, name, list));
        Self { processes: processes.collect(), fault_count: 0 }
    }

    fn possible_polls(&self, poller: &Process) -> Vec<PollReplies> {
        let mut polls = vec![PollReplies::from_iter(poller.list.chars().map(|name| (name.into(), Err(String::new()))))];
        for name in poller.list.chars().map(String::from).filter(|name| name != poller.name()) {
            let without_reply = polls.clone();
            for report in self.processes.iter().filter(|host| host.name() == name).flat_map(|host| &host.reports) {
                for mut poll in without_reply.clone() {
                    poll.insert(name.clone(), Ok(report.clone()));
                    polls.push(poll);
                }
            }
        }
        polls
    }

    fn successors(&self, protocol: Protocol, lists: &[Names], faults_max: usize) -> Vec<Self> {
        let mut worlds = Vec::new();
        for (index, process) in self.processes.iter().enumerate() {
            let mut add = |next: Process, is_fault: bool| {
                let mut world = Self { fault_count: self.fault_count + usize::from(is_fault), ..self.clone() };
                world.processes[index] = next;
                worlds.push(world);
            };
            if process.cluster.is_none() {
                let mut steps = Vec::from_iter(self.possible_polls(process).iter().map(|poll| protocol(&process.node, poll)));
                steps.retain(|step| !matches!(step, StartStep::Wait(_)));
                steps.dedup();
                steps.into_iter().for_each(|step| add(process.after(step).unwrap(), false));
            }
            if self.fault_count < faults_max {
                let mut emptied = Process { cluster: None, ..process.clone() };
                (emptied.node.promise, emptied.node.applicant.disk_id) = (None, process.node.applicant.disk_id + 100);
                add(emptied.publish(), true);
                for list in lists.iter().filter(|list| **list != process.list && list.contains(process.name())) {
                    add(Process { list, ..process.clone() }.publish(), true);
                }
            }
        }
        worlds
    }

    /// The records of the clusters that have a running founder.
    fn founded_records(&self) -> impl Iterator<Item = &BootstrapRecord> {
        self.processes.iter().filter_map(|process| process.cluster.and(process.node.promise.as_ref()))
    }

    fn check_disks(&self) {
        for record in self.founded_records() {
            for (disk_id, cluster) in self.processes.iter().flat_map(|process| &process.memberships) {
                let is_named = record.applicants.iter().any(|applicant| applicant.disk_id == *disk_id);
                assert!(!is_named || *cluster == record.cluster(), "two clusters share a disk: {self:#?}");
            }
        }
    }

    /// On a healthy network, all nodes enter a cluster. Only a fault can stall them, and then they name the remedy.
    fn check_progress(mut self) {
        let mut reasons = Vec::new();
        for _ in 0..3 {
            reasons.clear();
            for index in 0..self.processes.len() {
                if self.processes[index].cluster.is_some() {
                    continue;
                }
                let poll = self.processes.iter().map(|host| (host.name().into(), Ok(host.reports.last().unwrap().clone()))).collect();
                match self.processes[index].after(next_step(&self.processes[index].node, &poll)) {
                    Ok(next) => self.processes[index] = next,
                    Err(reason) => reasons.push(reason),
                }
            }
        }
        assert!(reasons.iter().all(|reason| self.fault_count > 0 && reason.contains("empty")), "{reasons:?}: {self:#?}");
    }
}

fn next_step(node: &EmptyNode, poll: &PollReplies) -> StartStep {
    let node = StartingNode {
        policy: StartPolicy::Unanimous,
        intent: concur_directory::StartIntent::Found,
        disk: DiskState::Empty,
        identity: node.clone(),
    };
    node.next_step(&Census { presences: poll.clone(), ..Census::default() })
}

fn search(names: Names, lists: &[Names], faults_max: usize) {
    search_with(next_step, names, lists, faults_max);
}

/// Visits every reachable state. The processes start with the lists in turn.
fn search_with(protocol: Protocol, names: Names, lists: &[Names], faults_max: usize) {
    let (mut pending, mut visited, mut has_founded) = (vec![World::new(names, lists)], HashSet::new(), false);
    while let Some(world) = pending.pop() {
        world.check_disks();
        let clusters = BTreeSet::from_iter(world.founded_records().map(BootstrapRecord::cluster));
        has_founded |= !clusters.is_empty();
        // Nodes with different lists may have no host in common.
        assert!(lists.len() > 1 || clusters.len() <= 1, "two clusters: {world:#?}");
        pending.extend(world.successors(protocol, lists, faults_max).into_iter().filter(|next| visited.insert(next.clone())));
    }
    assert!(has_founded);
    visited.iter().filter(|_| lists == [names]).cloned().for_each(World::check_progress);
    println!("{names} with {lists:?} and {faults_max} faults: {} states", visited.len());
}

#[test]
fn lost_disk_never_leads_to_a_second_cluster() {
    search("abc", &["abc"], 1);
}

#[test]
#[should_panic(expected = "two clusters")]
fn search_catches_bootstrap_by_majority() {
    let by_majority: Protocol = |node, poll| {
        let mut answers = poll.clone();
        answers.retain(|name, reply| reply.is_ok() || *name == node.applicant.node.name);
        next_step(node, if 2 * answers.len() > poll.len() { &answers } else { poll })
    };
    search_with(by_majority, "abc", &["abc"], 1);
}

#[test]
fn duplicate_names_and_different_lists_never_share_a_disk() {
    search("abcc", &["abc"], 0);
    search("abc", &["ab", "abc", "bc"], 1);
}

#[test]
#[ignore = "cargo xtask full nodes"]
fn deeper_search_finds_no_violation() {
    search("abc", &["abc"], 2);
    search("ab", &["ab"], 3);
    search("abcd", &["abcd"], 1);
    search("abcc", &["abc"], 1);
    search("abc", &["ab", "abc", "bc", "a"], 3);
}

#[test]
fn long_list_is_founded_from_every_region_and_joined_by_the_rest() {
    let mut world = World::new("abcdefghijkl", &["abcdefghijkl"]);
    world.clone().check_progress();
    world.processes[11].node.applicant.node.region = "far".into();
    let record =
        BootstrapRecord { applicants: world.processes.into_iter().map(|process| process.node.applicant).collect(), settings_hash: 1 };
    assert_eq!(String::from_iter(record.founders().iter().map(|founder| founder.node.name.as_str())), "albcdefgh");
}
