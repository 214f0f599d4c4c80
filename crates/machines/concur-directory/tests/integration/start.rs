//! The start decision for every policy, every state of the disk, and every combination of replies from up to five hosts.

mod quorum_search;

use concur_base::{QuorumSystem, ReplicaSet};
use concur_directory::{Census, DiskState, EmptyNode, Founders, MemberReport, Presence, StartIntent, StartPolicy, StartStep, StartingNode};
use concur_peers::Configuration;
use std::collections::HashSet;
use std::mem::discriminant;
use {DiskState::*, StartPolicy::*, StartStep::*};

/// The starting node is the first.
const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
const CLUSTER: u64 = 1;
const OTHER_CLUSTER: u64 = 2;

/// What answers at an address. From `Starting` on, it has data, and from `KnowsFormerDisk` on, it rejects the node as a founder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Host {
    Silent,
    Vacant,
    BlankFounder,
    Starting,
    AwaitsFounder,
    KnowsThisDisk,
    KnowsFormerDisk,
    ConnectedToFormerProcess,
    HasRemovedNode,
    Foreign,
}
use Host::*;

const HOSTS: [Host; 8] = [Silent, Vacant, Starting, AwaitsFounder, KnowsFormerDisk, ConnectedToFormerProcess, HasRemovedNode, Foreign];

fn empty_node(name: &str) -> EmptyNode {
    let mut node = EmptyNode { settings_hash: Some(1), ..EmptyNode::default() };
    node.applicant.node.name = name.into();
    node
}

/// The hosts spell their names in capitals, which must make no difference.
fn take_census(hosts: &[Host]) -> Census {
    let mut census = Census::default();
    for (name, &host) in NAMES.into_iter().zip(hosts) {
        let cluster = if host == Foreign { OTHER_CLUSTER } else { CLUSTER };
        let presence = match host {
            Silent => Err(String::new()),
            Vacant => Ok(Presence::Empty(empty_node(&name.to_uppercase()))),
            _ => Ok(Presence::Member { name: name.to_uppercase(), cluster, is_blank: host == BlankFounder }),
        };
        census.presences.insert(name.into(), presence);

        let removed_members = Vec::from_iter((host == HasRemovedNode).then(|| (NAMES[0].into(), 0)));
        let report = MemberReport {
            cluster,
            configurations: vec![Configuration { removed_members, ..Configuration::default() }],
            founding_disk: matches!(host, KnowsFormerDisk | ConnectedToFormerProcess).then_some(7).or((host == KnowsThisDisk).then_some(0)),
            is_connected: Some(host == ConnectedToFormerProcess),
        };
        census.members.extend((host > Starting).then(|| (name.into(), report)));
    }
    census
}

fn founders(size: usize) -> Founders {
    let names = NAMES[..size].iter().map(|name| name.to_string()).collect();
    Founders { cluster: CLUSTER, names, quorums: vec![QuorumSystem::majority(ReplicaSet::first(size))] }
}

fn all_nodes(size: usize) -> Vec<StartingNode> {
    let starts = [
        (Unanimous, vec![Empty, Member(CLUSTER), Moved(CLUSTER)]),
        (Quorum(founders(size)), vec![Empty, Member(CLUSTER), Member(OTHER_CLUSTER)]),
        (Ensemble(founders(size)), vec![Empty, Blank, Member(CLUSTER), Member(OTHER_CLUSTER)]),
    ];

    let mut nodes = Vec::new();
    for (policy, disks) in starts {
        for disk in disks {
            nodes.extend([StartIntent::Found, StartIntent::Rejoin, StartIntent::Join].map(|intent| StartingNode {
                policy: policy.clone(),
                intent,
                disk,
                identity: empty_node("a"),
            }));
        }
    }
    nodes
}

/// The specification: when each step is safe, and which reasons justify not starting.
fn is_allowed(node: &StartingNode, hosts: &[Host], step: &StartStep) -> bool {
    let others = &hosts[1..];
    let is_majority = |predicate: fn(&&Host) -> bool| 2 * hosts.iter().filter(predicate).count() > hosts.len();
    let has_original = hosts[0] > Starting && hosts[0] != Foreign;
    let is_rejected = others.iter().any(|host| *host >= KnowsFormerDisk);
    let is_verdict_pending = others.contains(&Starting) && others.iter().all(|host| *host <= Starting);
    let may_bootstrap = node.intent == StartIntent::Found && hosts[0] == Silent && others.iter().all(|host| *host == Vacant);
    let is_split = node.disk == Member(OTHER_CLUSTER) && is_majority(|host| (Starting..Foreign).contains(*host));

    match (&node.policy, node.disk, step) {
        (Unanimous, Empty, Promise(_)) => may_bootstrap,
        (Unanimous, Empty, Join(_)) => hosts[0] == Silent && others.iter().any(|host| *host >= Starting),
        (Unanimous, Empty, Wait(_)) => !may_bootstrap,
        (Unanimous, Member(_) | Moved(_), _) if has_original => *step == ExitAsCopy,
        (Unanimous, Moved(_), _) if others.contains(&ConnectedToFormerProcess) => matches!(step, Wait(_)),
        (Unanimous, Moved(_), Move { is_unanimous }) => *is_unanimous != others.contains(&Silent),
        (Ensemble(_), Member(_), _) if is_split => matches!(step, Wait(_)),
        (_, Member(_), Start) => true,
        (Unanimous, ..) | (_, Member(_), _) => false,
        (Quorum(_), Empty, _) if node.intent == StartIntent::Join => *step == RequestJoin,
        (Ensemble(_), Empty, _) if node.intent == StartIntent::Join => *step == AwaitAdmission,
        (_, Empty, _) if node.intent == StartIntent::Rejoin && others.iter().all(|host| *host < Starting) => matches!(step, Wait(_)),
        _ if is_verdict_pending => matches!(step, Wait(_)),
        (Quorum(_), _, Start) => !is_rejected || !is_majority(|host| **host < Starting),
        (Quorum(_), _, ExitAsRemoved) => others.contains(&HasRemovedNode),
        (_, _, Start) => !is_rejected,
        (_, _, AwaitAdmission) => is_rejected,
        _ => false,
    }
}

#[test]
fn every_census_leads_to_an_allowed_step_under_every_policy() {
    let (mut worlds, mut seen_steps) = (vec![Vec::new()], HashSet::new());
    for size in 1..=NAMES.len() {
        worlds = worlds.iter().flat_map(|hosts: &Vec<Host>| HOSTS.map(|host| [&hosts[..], &[host]].concat())).collect();
        let nodes = all_nodes(size);
        for hosts in &worlds {
            let census = take_census(hosts);
            // Only a node with a list polls its own address.
            for node in nodes.iter().filter(|node| hosts[0] == Silent || matches!(node.policy, Unanimous)) {
                let step = node.next_step(&census);
                assert!(is_allowed(node, hosts, &step), "{step:?} among {hosts:?}: {node:?}");
                seen_steps.insert(discriminant(&step));
            }
        }
    }
    assert_eq!(seen_steps.len(), 9, "every step but `ReadSettings` and `Found` occurs");
}
