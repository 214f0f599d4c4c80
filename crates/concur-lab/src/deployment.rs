//! The system that runs the chosen candidates: the scenario's own, with only the lab's decisions replaced.

use crate::candidate::Candidate;
use crate::candidate_result::CandidateResult;
use crate::namespaces::{Assignment, assign_namespaces, etcd_namespace};
use crate::search_space::{DEFAULT_NAMESPACE, SearchSpace};
use concur::regions::canonical_name;
use concur::{Link, Member, Namespace, Network, Quorums, RoundTripSource, Scenario, System};

/// The comment at the top of `system.toml`.
const FILE_HEADER: &str = "\
# Written by `concur lab`. `concur config validate` checks this file, and `concur lab` reads it again.
#
# Members with an address of 127.0.0.1 run on this machine: concur serve --config system.toml
#
# To run them in their regions:
#  1. Set each member's `peer` and `client` to its machine's addresses, such as \"https://10.0.1.5:2380\".
#  2. Name certificates under [security.peer] and [security.client]. On a trusted network, `insecure = true` under [security] allows
#     addresses without TLS.
#  3. Set `data_dir` to a directory on a durable disk, and `cluster_token` to a name that no other cluster has.
#  4. Replace each `round_trip` by your own measurement, and run `concur config validate` again.
#  5. Copy this file to every machine, and start its member there: concur serve --config system.toml --name NAME

";

impl Candidate {
    /// The scenario's system with this candidate as its default namespace. Members that the scenario does not list get addresses on this
    /// machine. The other namespaces are placed by the closed forms; if one cannot be placed on these members, it keeps its constraints,
    /// and the system does not validate.
    pub fn system(&self, space: &SearchSpace<'_>) -> System {
        let assignments = assign_namespaces(space, self, |_, ranked| Ok(CandidateResult::new(ranked[0].clone())));
        build_system(space, self, &assignments.unwrap_or_default())
    }
}

pub(crate) fn build_system(space: &SearchSpace<'_>, default_candidate: &Candidate, assignments: &[Assignment<'_>]) -> System {
    let (names, mut system) = (&space.places.names, space.scenario.system.clone());
    system.members = choose_members(space, default_candidate);
    system.quorum_size = system.members.len();
    (system.decision_making, system.order) = (default_candidate.strategy, default_candidate.order);
    system.quorums = default_candidate.quorum_rule();
    if let Network::Stream { volume, .. } = &mut system.network {
        *volume = space.volume.fanout();
    }
    system.timeouts.election = space.election_timeout(default_candidate);
    system.timeouts.heartbeat = space.heartbeat_interval(default_candidate, system.timeouts.election);
    if system.data_dir.as_os_str().is_empty() {
        system.data_dir = "concur-data".into();
    }
    for region in default_candidate.regions() {
        system.regions.entry(names[region].clone()).or_default();
    }
    // Estimates are not written as links, so that they stay marked as estimates.
    for (a, b, source) in space.places.sources(&space.scenario.system.links) {
        if a < b
            && default_candidate.replicas.contains(&a)
            && default_candidate.replicas.contains(&b)
            && matches!(source, RoundTripSource::Measured { .. })
        {
            system.links.push(Link { between: (names[a].clone(), names[b].clone()), round_trip: space.places.round_trips[a][b] });
        }
    }
    let other_namespaces = assignments.iter().map(|assignment| (&assignment.space, &assignment.result.ranked.candidate));
    system.lead = preferred_leader_regions(&std::iter::once((space, default_candidate)).chain(other_namespaces).collect::<Vec<_>>());
    if etcd_namespace(space.scenario) != DEFAULT_NAMESPACE {
        system.etcd_namespace = etcd_namespace(space.scenario).into();
    }
    for assignment in assignments {
        let (name, candidate) = (&assignment.space.namespace, &assignment.result.ranked.candidate);
        if assignment.is_implicit {
            system.namespaces.push(Namespace::new(name));
            system.etcd_namespace.clone_from(name);
        }
        // A namespace of all members would inherit the default one's quorums.
        let lists_voters = candidate.replicas != default_candidate.replicas
            || default_candidate.quorums.is_some()
            || !assignment.space.jurisdiction.is_empty();
        let voters = candidate.replicas.chunk_by(PartialEq::eq).flat_map(|group| {
            system.members.iter().filter(|member| member.region == names[group[0]]).take(group.len()).map(|member| member.name.clone())
        });
        let voters = voters.filter(|_| lists_voters).collect();
        if let Some(namespace) = system.namespaces.iter_mut().find(|namespace| namespace.name == *name) {
            (namespace.decision_making, namespace.order, namespace.members) = (Some(candidate.strategy), candidate.order, voters);
            let (volume, quorums) = (assignment.space.volume.fanout(), candidate.quorum_rule());
            namespace.volume = namespace.volume.or((volume != space.volume.fanout()).then_some(volume));
            namespace.quorums = namespace.quorums.or((quorums != Quorums::Majority).then_some(quorums));
        }
    }
    system
}

/// The file of a system, with the scenario's own tables and instructions for deploying it on real machines.
pub(crate) fn system_file(scenario: &Scenario, system: System) -> String {
    FILE_HEADER.to_owned() + &Scenario { system, ..scenario.clone() }.to_toml()
}

/// One member for each replica: one of the scenario's in that region, or else a new one.
fn choose_members(space: &SearchSpace<'_>, candidate: &Candidate) -> Vec<Member> {
    let scenario_members = &space.scenario.system.members;
    let (mut unused_members, mut members) = (scenario_members.clone(), Vec::<Member>::new());
    for &region_index in &candidate.replicas {
        let region = &space.places.names[region_index];
        let member = match unused_members.iter().position(|member| canonical_name(&member.region) == canonical_name(region)) {
            Some(index) => unused_members.remove(index),
            None => new_member(region, members.len(), &[&scenario_members[..], &members[..]].concat()),
        };
        members.push(Member { region: region.clone(), weight: 1, ..member });
    }
    members
}

/// A member on this machine whose name and ports differ from those of all `existing_members`.
fn new_member(region: &str, first_index: usize, existing_members: &[Member]) -> Member {
    let region: String = region.chars().take(40).map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' }).collect();
    let numbered_member = |index: usize| {
        // 2379, 12379 and 22379, then the ports above them: higher ones may be in use as the source ports of connections.
        let port = 2379 + index % 3 * 10_000 + index / 3 * 2;
        let name = format!("n{}-{}", index + 1, region.trim_matches('-'));
        Member::new(name.trim_end_matches('-'), format!("127.0.0.1:{}", port + 1), format!("127.0.0.1:{port}"))
    };
    let clashes = |new: &Member, old: &Member| {
        new.name == old.name
            || [&new.peer, &new.client].iter().any(|address| old.peer.ends_with(*address) || old.client.ends_with(*address))
    };
    let mut index = first_index;
    while existing_members.iter().any(|old| clashes(&numbered_member(index), old)) {
        index += 1;
    }
    numbered_member(index)
}

/// The preferred regions of leaders: that of each namespace in turn, then their successors, the fastest first.
fn preferred_leader_regions(groups: &[(&SearchSpace<'_>, &Candidate)]) -> Vec<String> {
    let mut regions: Vec<usize> = groups.iter().filter_map(|(_, candidate)| candidate.leader_region()).collect();
    for (space, candidate) in groups.iter().filter(|(_, candidate)| candidate.leader.is_some()) {
        let latency_ms = |leader: usize| space.mean_ms(&Candidate { leader: Some(leader), ..(*candidate).clone() }, &[]);
        let mut successors: Vec<usize> = (0..candidate.replicas.len()).collect();
        successors.sort_by(|a, b| latency_ms(*a).total_cmp(&latency_ms(*b)));
        regions.extend(successors.into_iter().map(|replica| candidate.replicas[replica]));
    }
    let distinct_regions = regions.iter().enumerate().filter(|(index, region)| !regions[..*index].contains(region));
    distinct_regions.map(|(_, region)| groups[0].0.places.names[*region].clone()).collect()
}
