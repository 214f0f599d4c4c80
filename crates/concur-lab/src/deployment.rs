//! The system that runs the chosen candidates: the scenario's own, with only the lab's decisions replaced.

use crate::candidate::Candidate;
use crate::namespaces::{Assignment, assign, etcd_namespace};
use crate::setting::{DEFAULT_NAMESPACE, Setting};
use crate::standing::Standing;
use concur::regions::identity;
use concur::{Link, Member, Namespace, Quorums, RoundTripSource, Scenario, System};

/// The comment at the top of `system.toml`.
const HEADER: &str = "\
# Written by `concur lab`. `concur validate` checks this file, and `concur lab` reads it again.
#
# Members with an address of 127.0.0.1 run on this machine: concur serve --config system.toml
#
# To run them in their regions:
#  1. Set each member's `peer` and `client` to its machine's addresses, such as \"https://10.0.1.5:2380\".
#  2. Name certificates under [security.peer] and [security.client]. On a trusted network, `insecure = true` under [security] allows
#     addresses without TLS.
#  3. Set `data_dir` to a directory on a durable disk, and `cluster_token` to a name that no other cluster has.
#  4. Replace each `round_trip` by your own measurement, and run `concur validate` again.
#  5. Copy this file to every machine, and start its member there: concur serve --config system.toml --name NAME

";

impl Candidate {
    /// The scenario's system with this candidate as its default namespace. Members that the scenario does not list get addresses on this
    /// machine. The other namespaces are placed by the closed forms; if one has no place among these members, it keeps its constraints,
    /// and the system does not validate.
    pub fn system(&self, setting: &Setting<'_>) -> System {
        let assignments = assign(setting, self, |_, ranked| Ok(Standing::new(ranked[0].clone())));
        system(setting, self, &assignments.unwrap_or_default())
    }
}

pub(crate) fn system(setting: &Setting<'_>, default: &Candidate, assignments: &[Assignment<'_>]) -> System {
    let (names, mut system) = (&setting.places.names, setting.scenario.system.clone());
    system.members = members(setting, default);
    system.quorum_size = system.members.len();
    (system.decision_making, system.order) = (default.strategy, default.order);
    system.quorums = default.quorums.map_or(Quorums::Majority, |(prepare, accept, fast)| Quorums::Counts { prepare, accept, fast });
    system.timeouts.election = setting.election_timeout(default);
    system.timeouts.heartbeat = setting.heartbeat(default, system.timeouts.election);
    if system.data_dir.as_os_str().is_empty() {
        system.data_dir = "concur-data".into();
    }
    for region in default.regions() {
        system.regions.entry(names[region].clone()).or_default();
    }
    // Estimates are not written as links, so that they stay marked as estimates.
    for (a, b, source) in setting.places.sources(&setting.scenario.system.links) {
        if a < b && default.replicas.contains(&a) && default.replicas.contains(&b) && matches!(source, RoundTripSource::Measured { .. }) {
            system.links.push(Link { between: (names[a].clone(), names[b].clone()), round_trip: setting.places.round_trips[a][b] });
        }
    }
    let others = assignments.iter().map(|assignment| (&assignment.setting, &assignment.standing.ranked.candidate));
    system.lead = lead(&std::iter::once((setting, default)).chain(others).collect::<Vec<_>>());
    if etcd_namespace(setting.scenario) != DEFAULT_NAMESPACE {
        system.etcd_namespace = etcd_namespace(setting.scenario).into();
    }
    for assignment in assignments {
        let (name, candidate) = (&assignment.setting.namespace, &assignment.standing.ranked.candidate);
        if assignment.is_added {
            system.namespaces.push(Namespace::new(name));
            system.etcd_namespace.clone_from(name);
        }
        // A namespace of all members would inherit the default one's quorum sizes.
        let lists_voters =
            candidate.replicas != default.replicas || default.quorums.is_some() || !assignment.setting.jurisdiction.is_empty();
        let voters = candidate.replicas.chunk_by(PartialEq::eq).flat_map(|group| {
            system.members.iter().filter(|member| member.region == names[group[0]]).take(group.len()).map(|member| member.name.clone())
        });
        let voters = voters.filter(|_| lists_voters).collect();
        if let Some(namespace) = system.namespaces.iter_mut().find(|namespace| namespace.name == *name) {
            (namespace.decision_making, namespace.order, namespace.members) = (Some(candidate.strategy), candidate.order, voters);
        }
    }
    system
}

/// The file of a system, with the scenario's own tables and the steps that lead to real machines.
pub(crate) fn file(scenario: &Scenario, system: System) -> String {
    HEADER.to_owned() + &Scenario { system, ..scenario.clone() }.to_toml()
}

/// One member for each replica: one of the scenario's in that region, or else a new one.
fn members(setting: &Setting<'_>, candidate: &Candidate) -> Vec<Member> {
    let listed = &setting.scenario.system.members;
    let (mut unused, mut members) = (listed.clone(), Vec::<Member>::new());
    for &place in &candidate.replicas {
        let region = &setting.places.names[place];
        let member = match unused.iter().position(|member| identity(&member.region) == identity(region)) {
            Some(index) => unused.remove(index),
            None => new_member(region, members.len(), &[&listed[..], &members[..]].concat()),
        };
        members.push(Member { region: region.clone(), weight: 1, ..member });
    }
    members
}

/// A member on this machine whose name and ports none of `taken` has.
fn new_member(region: &str, first_index: usize, taken: &[Member]) -> Member {
    let region: String = region.chars().take(40).map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' }).collect();
    let numbered = |index: usize| {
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
    while taken.iter().any(|old| clashes(&numbered(index), old)) {
        index += 1;
    }
    numbered(index)
}

/// The preferred regions of leaders: that of each namespace in turn, then their successors, the fastest first.
fn lead(groups: &[(&Setting<'_>, &Candidate)]) -> Vec<String> {
    let mut regions: Vec<usize> = groups.iter().filter_map(|(_, candidate)| candidate.leader_region()).collect();
    for (setting, candidate) in groups.iter().filter(|(_, candidate)| candidate.leader.is_some()) {
        let latency_ms = |leader: usize| setting.mean_ms(&Candidate { leader: Some(leader), ..(*candidate).clone() }, &[]);
        let mut successors: Vec<usize> = (0..candidate.replicas.len()).collect();
        successors.sort_by(|a, b| latency_ms(*a).total_cmp(&latency_ms(*b)));
        regions.extend(successors.into_iter().map(|replica| candidate.replicas[replica]));
    }
    let firsts = regions.iter().enumerate().filter(|(index, region)| !regions[..*index].contains(region));
    firsts.map(|(_, region)| groups[0].0.places.names[*region].clone()).collect()
}
