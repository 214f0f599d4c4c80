//! Validation rules for a node list: its nodes, its voters, its placements and its transaction scopes.
//!
//! They reject what the cluster's directory would refuse, so that a file fails with a line number before anything changes.

use super::names::{NAMESPACE_CHARS_MAX, invalid_name_finding, is_valid_name, region_table_header};
use super::survival::{check_survival, check_tie_break_keys};
use super::zones::suggest_admission;
use crate::system::node_address::{complete_client_address, complete_peer_address};
use crate::system::{LISTED_NODES_MAX, VOTERS_MAX};
use crate::validation::placement::{PlacementKeys, Placements, resolve_voters, spelling_of};
use crate::{DecisionMaking, Finding, Namespace, NamespaceKind, Network, PeerManagement, Quorums, System};
use concur_base::helpers::pluralise;
use concur_base::{REPLICAS_MAX, ReplicaSet};
use concur_directory::Survival;
use concur_regions::closest_match;

/// `system` has its members' addresses as they were written.
pub(super) fn check_node_list(system: &System, findings: &mut Vec<Finding>) {
    if !system.node_list {
        return check_keys_without_node_list(system, findings);
    }

    check_fixed_membership(system, findings);
    check_nodes(system, findings);
    check_region_names(system, findings);
    check_voters(system, findings);
    check_txn_scope("system.txn_scope".into(), &system.txn_scope, findings);
    let placements = Placements::new(system);
    for (index, namespace) in system.namespaces.iter().enumerate() {
        check_namespace(&placements, &format!("namespace[{index}]"), namespace, findings);
    }
}

fn check_keys_without_node_list(system: &System, findings: &mut Vec<Finding>) {
    let mut report = |field: String, key: &str, alternative: &str| {
        let what = format!("`{key}` needs a node list");
        let why = "`concur apply` carries this key out, and only for a node list, so it would be ignored";
        let fix = format!("set `node_list = true` under `[system]`, or {alternative}");
        findings.push(Finding::error("C096", field, what, why, fix));
    };

    if !system.voters.is_empty() {
        report("system.voters".into(), "voters", "list the other members under `observers`");
    }
    if !system.txn_scope.is_empty() {
        report("system.txn_scope".into(), "txn_scope", "run `concur namespace set default --txn-scope`");
    }
    if !system.keyspaces.is_empty() {
        report("keyspace[0]".into(), "[[keyspace]]", "run `concur keyspace create`");
    }
    for (index, namespace) in system.namespaces.iter().enumerate() {
        let keys = [
            ("replicas", namespace.replicas.is_some(), "name the voters under `members`"),
            ("survive", namespace.survive != Survival::Node, survival_alternative(namespace.survive)),
            ("regions", !namespace.regions.is_empty(), "use `members` and `jurisdiction`"),
            ("txn_scope", !namespace.txn_scope.is_empty(), "run `concur namespace set --txn-scope`"),
            ("move_interval", namespace.move_interval.is_some(), "run `concur namespace set --move-interval`"),
        ];
        for (key, _, alternative) in keys.into_iter().filter(|(_, is_set, _)| *is_set) {
            report(format!("namespace[{index}].{key}"), key, alternative);
        }
    }
}

fn survival_alternative(survive: Survival) -> &'static str {
    match survive {
        Survival::Zone => "name voters in three zones under `members`",
        _ => "name voters in three regions under `members`",
    }
}

fn check_fixed_membership(system: &System, findings: &mut Vec<Finding>) {
    if !system.observers.is_empty() {
        let what = "a node list has no `observers`".into();
        let why = "every node that does not vote in the primary namespace observes it";
        findings.push(Finding::error("C091", "system.observers", what, why, "remove the key, and name the voters under `voters`"));
    }
    if system.peer_management == PeerManagement::Static {
        let what = "a node list cannot have a static membership".into();
        let why = "its nodes join and retire while the cluster runs";
        findings.push(Finding::error("C091", "system.peer_management", what, why, "remove the key, or remove `node_list`"));
    }
    if system.network == Network::InProcess {
        let what = "a node list cannot use the in-process network".into();
        let why = "its nodes find each other by their peer addresses";
        findings.push(Finding::error("C091", "network.protocol", what, why, "remove the key, or remove `node_list`"));
    }
    for (index, member) in system.members.iter().enumerate().filter(|(_, member)| member.weight != 1) {
        let what = format!("{} has weight {}, but a node list has no weights", member.name, member.weight);
        let why = "the cluster replaces a lost voter with any other node";
        findings.push(Finding::error("C091", format!("members[{index}].weight"), what, why, "remove the key, or remove `node_list`"));
    }
}

fn check_nodes(system: &System, findings: &mut Vec<Finding>) {
    if system.members.len() > LISTED_NODES_MAX {
        let what = format!("the list has {} nodes, but the limit is {LISTED_NODES_MAX}", system.members.len());
        let why = "every node receives every write of the primary namespace";
        findings.push(Finding::error("C091", "members", what, why, "list fewer nodes"));
    }

    for (index, member) in system.members.iter().enumerate() {
        let invalid_address = |key: &str, address: &str| {
            let what = format!("`{address}` is not an address that other machines can dial");
            let why = "peers and clients could not connect to this node";
            let fix = "use a host, `host:port` or a URL, such as \"db1.internal\", \"10.0.0.7:2380\" or \"https://[::1]:2380\"";
            Finding::error("C013", format!("members[{index}].{key}"), what, why, fix)
        };
        match complete_peer_address(&member.peer, &system.security.peer) {
            None => findings.push(invalid_address("peer", &member.peer)),
            Some(peer) if complete_client_address(&member.client, &peer, &system.security.client).is_none() => {
                findings.push(invalid_address("client", &member.client));
            }
            Some(_) => {}
        }
        if !member.region.is_empty() && !system.regions.contains_key(&member.region) {
            check_name(format!("members[{index}].region"), &member.region, findings);
        }
    }
}

fn check_region_names(system: &System, findings: &mut Vec<Finding>) {
    for (name, region) in &system.regions {
        check_name(format!("regions.{name}"), name, findings);
        if !region.jurisdiction.is_empty() {
            check_name(format!("regions.{name}.jurisdiction"), &region.jurisdiction, findings);
        }
        for (index, jurisdiction) in region.jurisdictions.iter().enumerate() {
            check_name(format!("regions.{name}.jurisdictions[{index}]"), jurisdiction, findings);
        }
    }
}

fn check_name(field: String, name: &str, findings: &mut Vec<Finding>) {
    if !is_valid_name(name, NAMESPACE_CHARS_MAX) {
        findings.push(invalid_name_finding(field, name, NAMESPACE_CHARS_MAX));
    }
}

fn check_voters(system: &System, findings: &mut Vec<Finding>) {
    let nodes = system.numbered_members();
    let domains = system.failure_domains();
    for (index, (name, node)) in system.voters.iter().zip(resolve_voters(&system.voters, &nodes, &domains)).enumerate() {
        let field = format!("system.voters[{index}]");
        let label = spelling_of(name, &nodes);
        let region_size = nodes.iter().filter(|node| node.region == label || domains.names(name, &node.region)).count();

        if !is_valid_name(name, NAMESPACE_CHARS_MAX) {
            findings.push(invalid_name_finding(field, name, NAMESPACE_CHARS_MAX));
        } else if node.is_some() || system.has_unknown_nodes() {
            // Without members, a repeated name may be a region that only the nodes' flags name.
        } else if nodes.iter().any(|node| node.name == *name) {
            let what = format!("`{name}` is listed twice");
            findings.push(Finding::error("C015", field, what, "a node has only one vote", "remove the duplicate"));
        } else if region_size > 0 {
            let what = format!("`voters` needs more nodes in `{name}`, which has {}", pluralise(region_size, "node"));
            let why = "each entry stands for a different node";
            findings.push(Finding::error("C093", field, what, why, "add a member in that region, or remove the entry"));
        } else {
            let names = nodes.iter().flat_map(|node| [node.name.as_str(), node.region.as_str()]);
            let suggestion = closest_match(name, names);
            let suggestion = suggestion.map(|other| format!("; did you mean `{other}`?")).unwrap_or_default();
            let what = format!("`{name}` is neither a member nor a member's region{suggestion}");
            findings.push(Finding::error("C015", field, what, "no node could take this vote", "correct the name, or add the member"));
        }
    }
}

fn check_namespace(placements: &Placements<'_>, table: &str, namespace: &Namespace, findings: &mut Vec<Finding>) {
    let system = placements.system;
    let is_store = namespace.kind == NamespaceKind::Store && namespace.machine.is_empty();
    if is_store {
        check_txn_scope(format!("{table}.txn_scope"), &namespace.txn_scope, findings);
    } else if !namespace.txn_scope.is_empty() {
        let what = format!("`{}` is not a key-value store, so it cannot join a transaction scope", namespace.name);
        let why = "a transaction compares and writes keys";
        findings.push(Finding::error("C095", format!("{table}.txn_scope"), what, why, "remove the key"));
    }

    if namespace.name == system.primary_name() {
        return check_primary(table, namespace, findings);
    }

    let keys = PlacementKeys::of_namespace(system, table.into(), namespace);
    let is_valid_rule = check_rule(system, &keys, findings);
    if !namespace.members.is_empty() {
        check_pinned(system, table, namespace, findings);
    } else if is_valid_rule {
        check_planned(placements, &keys, namespace.decision_making, namespace.quorums, findings);
    }
    if is_valid_rule {
        check_named_nodes_obey_regions(system, table, namespace, findings);
    }
}

fn check_txn_scope(field: String, scope: &str, findings: &mut Vec<Finding>) {
    if !scope.is_empty()
        && let Err(error) = concur_directory::check_txn_scope_name(scope)
    {
        findings.push(Finding::error("C095", field, error.to_string(), "the cluster would refuse this scope", "choose another name"));
    }
}

fn check_primary(table: &str, namespace: &Namespace, findings: &mut Vec<Finding>) {
    let keys = [
        ("members", !namespace.members.is_empty()),
        ("observers", !namespace.observers.is_empty()),
        ("replicas", namespace.replicas.is_some()),
        ("survive", namespace.survive != Survival::Node),
        ("regions", !namespace.regions.is_empty()),
        ("jurisdiction", !namespace.jurisdiction.is_empty()),
    ];
    for (key, _) in keys.into_iter().filter(|(_, is_set)| *is_set) {
        let what = format!("`{key}` does not apply to `{}`, which is the primary namespace", namespace.name);
        let why = "in a node list, every node holds the namespace that the etcd API serves";
        let fix = "name its voters with `voters` under `[system]`, and keep data that needs a placement in another namespace";
        findings.push(Finding::error("C091", format!("{table}.{key}"), what, why, fix));
    }
}

fn check_pinned(system: &System, table: &str, namespace: &Namespace, findings: &mut Vec<Finding>) {
    let keys = [("replicas", namespace.replicas.is_some()), ("survive", namespace.survive != Survival::Node)];
    for (key, _) in keys.into_iter().filter(|(_, is_set)| *is_set) {
        let what = format!("`{key}` cannot be combined with `members`");
        let why = "either the file names the voters, or the cluster chooses them";
        let is_tie_break = key == "survive" && namespace.survive == Survival::EitherRegion;
        let fix = if is_tie_break { "remove `members`, and name the two regions under `regions`" } else { "remove one of the two" };
        findings.push(Finding::error("C092", format!("{table}.{key}"), what, why, fix));
    }

    if system.members_named(&namespace.members).len() > VOTERS_MAX {
        findings.push(voter_count_finding(format!("{table}.members"), namespace.members.len()));
    }
}

fn check_named_nodes_obey_regions(system: &System, table: &str, namespace: &Namespace, findings: &mut Vec<Finding>) {
    if namespace.members.is_empty() && namespace.observers.is_empty() {
        return;
    }
    let outside_nodes = ReplicaSet::first(REPLICAS_MAX).minus(system.nodes_allowed_by(&namespace.regions, ""));
    for (key, names) in [("members", &namespace.members), ("observers", &namespace.observers)] {
        for (index, name) in names.iter().enumerate() {
            if !system.members_named(std::slice::from_ref(name)).intersection(outside_nodes).is_empty() {
                let what = format!("{name} is outside the regions of `{}` ({})", namespace.name, namespace.regions.join(", "));
                let why = "every voter and observer has a full copy of the data";
                let fix = "name a node in one of these regions, or add its region to `regions`";
                findings.push(Finding::error("C031", format!("{table}.{key}[{index}]"), what, why, fix));
            }
        }
    }
}

/// Checks `regions` and `jurisdiction`, and returns whether they are valid.
pub(super) fn check_rule(system: &System, keys: &PlacementKeys<'_>, findings: &mut Vec<Finding>) -> bool {
    let finding_count = findings.len();
    if !keys.regions.is_empty() && !keys.jurisdiction.is_empty() {
        let what = "`regions` cannot be combined with `jurisdiction`".into();
        let why = "the data has one residency rule, so one of them would be ignored";
        findings.push(Finding::error("C092", format!("{}.regions", keys.table), what, why, "remove one of the two"));
    }

    for (index, region) in keys.regions.iter().enumerate() {
        let field = format!("{}.regions[{index}]", keys.table);
        if !system.is_known_region(region) {
            let suggestion = closest_match(region, system.regions.keys().map(String::as_str));
            let suggestion = suggestion.map(|other| format!("; did you mean `{other}`?")).unwrap_or_default();
            let what = format!("region `{region}` has no `[regions]` table{suggestion}");
            let why = "a misspelt name would keep the data out of the intended region";
            findings.push(Finding::error("C014", field, what, why, format!("add `{}`, or correct the name", region_table_header(region))));
        } else {
            check_name(field, region, findings);
        }
    }
    findings.len() == finding_count
}

/// Checks that the cluster can choose the voters. The strategy and the quorums are those that the table itself states.
pub(super) fn check_planned(
    placements: &Placements<'_>,
    keys: &PlacementKeys<'_>,
    strategy: Option<DecisionMaking>,
    quorums: Option<Quorums>,
    findings: &mut Vec<Finding>,
) {
    let system = placements.system;
    let conflicts = check_tie_break_keys(keys, strategy.unwrap_or(system.decision_making), quorums);
    if !conflicts.is_empty() {
        return findings.extend(conflicts);
    }

    let replicas = keys.replica_count();
    if !(1..=VOTERS_MAX).contains(&replicas) {
        return findings.push(voter_count_finding(format!("{}.replicas", keys.table), replicas));
    }

    // More nodes would not let two regions survive the loss of one, so that case gets both findings.
    let candidates = placements.candidates(keys);
    let has_two_regions = keys.survive == Survival::Region && placements.domains.region_count(placements.labels(candidates)) == 2;
    if candidates.len() < replicas && !system.has_unknown_nodes() && keys.survive != Survival::EitherRegion {
        let finding = too_few_nodes_finding(system, keys, candidates.len());
        let adds_advice = has_two_regions && finding.is_error();
        findings.push(finding);
        if !adds_advice {
            return;
        }
    }
    findings.extend(check_survival(placements, keys, candidates));
}

fn too_few_nodes_finding(system: &System, keys: &PlacementKeys<'_>, node_count: usize) -> Finding {
    let replicas = keys.replica_count();
    let (rule_key, scope) = match (keys.regions, keys.jurisdiction) {
        ([], "") => (None, "the list has".to_owned()),
        ([], jurisdiction) => (Some("jurisdiction"), format!("the jurisdiction {jurisdiction} has")),
        _ => (Some("regions"), "the allowed regions have".to_owned()),
    };
    let key = rule_key.filter(|_| keys.replicas.is_none() || node_count == 0).unwrap_or("replicas");

    let what = format!("it needs {}, but {scope} {} that may vote", pluralise(replicas, "replica"), pluralise(node_count, "node"));
    let why = "each replica needs a node of its own";
    let suggestion = system.regulation(keys.jurisdiction).map(|regulation| regulation.suggestion());
    let suggestion = suggestion.or_else(|| suggest_admission(system, keys.regions, keys.jurisdiction)).map(|text| format!("; {text}"));
    let fix = format!("add members, or set a smaller `replicas`{}", suggestion.unwrap_or_default());

    // A cluster that was founded with one or two nodes has such namespaces, and must start with its exported file.
    let finding = if keys.replicas.is_none() && rule_key.is_none() { Finding::warning } else { Finding::error };
    finding("C093", format!("{}.{key}", keys.table), what, why, fix)
}

fn voter_count_finding(field: String, count: usize) -> Finding {
    let what = format!("there would be {count} voters, but a namespace has 1 to {VOTERS_MAX}");
    let why = "a write needs a voter, and each additional voter slows down writes";
    Finding::error("C027", field, what, why, "use 3, 5 or 7")
}
