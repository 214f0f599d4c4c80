//! What can be wrong with a system.
//!
//! Each check looks at one thing and says everything that is wrong with it; none hides another's findings. Only what the value
//! itself shows is looked at: the disk and the network come when a node starts.

use crate::regions::identity;
use crate::spelling::nearest;
use crate::{Finding, Invalid, Network, Order, Prediction, Quorums, RoundTripSource, System};
use concur_core::{Family, Ordering, Phase, QuorumRule, QuorumSystem, ReplicaId, ReplicaSet, show_duration as show};
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest time that a system may name. Sums of a few of these cannot overflow.
pub(crate) const DURATION_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// Most voters that one group can have: beyond this a write costs more messages than it is worth.
const VOTERS_MAX: usize = 9;

pub(crate) fn check(system: &System) -> Vec<Finding> {
    let mut findings = Vec::new();
    let looks =
        [members, addresses, sizes, quorums, weights, regions, lead, links, goals, durations, timeouts, limits, namespaces, etcd, security];
    for look in looks {
        look(system, &mut findings);
    }
    findings
}

/// The largest value of `limits.request_bytes_max`.
pub const REQUEST_BYTES_MAX: usize = 32 << 20;

/// The longest name of a namespace, and of a member: many are called as their machines, with the domain.
const NAMESPACE_LETTERS_MAX: usize = 64;
const MEMBER_LETTERS_MAX: usize = 253;

/// Letters, digits, `-`, `_` and `.`: what a directory, a URL and a metric label all take.
fn is_name(name: &str, letters_max: usize) -> bool {
    let plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    plain && !name.is_empty() && name.len() <= letters_max && !name.starts_with('.')
}

/// A member may also be called `user@host` or `host:port`.
fn is_member_name(name: &str) -> bool {
    is_name(&name.replace(['@', ':'], "-"), MEMBER_LETTERS_MAX)
}

fn bad_name(field: String, name: &str, letters_max: usize) -> Finding {
    let why = "names become directory names, labels of metrics and parts of URLs";
    let fix = format!("use 1 to {letters_max} letters, digits, `-`, `_` or `.`, not beginning with `.`");
    Finding::error("C017", field, format!("`{name}` is not a valid name"), why, fix)
}

fn members(system: &System, out: &mut Vec<Finding>) {
    let mut seen = BTreeMap::new();
    for (i, member) in system.members.iter().enumerate() {
        if !is_member_name(&member.name) {
            out.push(bad_name(format!("members[{i}].name"), &member.name, MEMBER_LETTERS_MAX));
        } else if let Some(first) = seen.insert(member.name.as_str(), i) {
            let what = format!("two members are called `{}` (numbers {} and {})", member.name, first + 1, i + 1);
            let why = "peers know a member by its name: two members with one name would cast one vote twice";
            out.push(Finding::error("C011", format!("members[{i}].name"), what, why, "give each member a name of its own"));
        }
    }
    if !system.members.is_empty() && system.quorum_size != system.members.len() {
        let what = format!("`quorum_size` is {}, but {} members are listed", system.quorum_size, system.members.len());
        let why = "every listed member votes: a majority of another number could be too small";
        let fix = format!("set `quorum_size = {}`, or list {} members", system.members.len(), system.quorum_size);
        out.push(Finding::error("C010", "system.quorum_size", what, why, fix));
    }
}

fn addresses(system: &System, out: &mut Vec<Finding>) {
    let mut seen: BTreeMap<String, String> = BTreeMap::new();
    for (i, member) in system.members.iter().enumerate() {
        for (kind, address) in [("peer", member.peer.as_str()), ("client", member.client.as_str())] {
            let field = format!("members[{i}].{kind}");
            if address.is_empty() {
                continue;
            }
            // A Unix socket is as local as a loopback port.
            let is_socket = kind == "peer" && concur_tls::unix_path(&concur_tls::address(address)).is_some_and(|path| !path.is_empty());
            let Some((host, port)) = is_socket.then_some(("localhost", 1)).or_else(|| split_address(address)) else {
                let what = format!("`{address}` is not an address");
                let why = "others could not reach this member";
                out.push(Finding::error("C013", field, what, why, "write `host:port`, such as \"127.0.0.1:2380\" or \"[::1]:2380\""));
                continue;
            };
            if let Some(first) = seen.insert(concur_tls::address(address), field.clone()).filter(|_| port != 0) {
                let what = format!("{address} is already the address in `{first}`");
                let why = "two listeners cannot share a port";
                out.push(Finding::error("C012", field.clone(), what, why, "give each listener a port of its own"));
            }
            if !is_loopback(host) && !system.insecure && !concur_tls::is_tls(address) {
                let what = format!("other machines can reach {address}, and it has neither encryption nor authentication");
                let why = "whoever reaches the port can read and write all data, and vote";
                let fix = "write `https://` before it and name certificates under `[security]`, use 127.0.0.1, or say `insecure = true` under \
                           `[security]` if the network itself is trusted";
                out.push(Finding::error("C060", field, what, why, fix));
            }
        }
    }
}

/// Host and port, of an address with or without `https://` or `http://`.
pub(crate) fn split_address(address: &str) -> Option<(&str, u16)> {
    let (host, port) = concur_tls::host_port(address).rsplit_once(':')?;
    let host = host.strip_prefix('[').and_then(|h| h.strip_suffix(']')).unwrap_or(host);
    let plain = !host.is_empty() && !host.contains(['/', ' ', '@', '[', ']']);
    plain.then_some((host, port.parse().ok()?))
}

/// Whether only this machine reaches it.
pub(crate) fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

fn sizes(system: &System, out: &mut Vec<Finding>) {
    let voters = if system.members.is_empty() { system.quorum_size } else { system.members.len() };
    let field = if system.members.is_empty() { "system.quorum_size" } else { "members" };
    match voters {
        0 => {
            let why = "without voters no command can be committed";
            out.push(Finding::error("C021", field, "there are no voters".into(), why, "use at least 1; 3 tolerate one failure"));
        }
        1 => {
            let why = "the system stops while this voter is down, and loses its data with this voter's disk";
            out.push(Finding::warning("C026", field, "there is one voter".into(), why, "use 3 voters, which tolerate one failure"));
        }
        n if n > VOTERS_MAX => {
            let what = format!("there are {n} voters, and the limit is {VOTERS_MAX}");
            let why = "every additional voter makes writes slower, and hardly raises the number of failures tolerated";
            out.push(Finding::error("C027", field, what, why, "use 3, 5 or 7"));
        }
        n if n % 2 == 0 && system.quorums == Quorums::Majority && equal_weights(system) => {
            let tolerated = (n - 1) / 2;
            let failures = if tolerated == 1 { "failure" } else { "failures" };
            let fewer = if n == 2 { "one voter does".into() } else { format!("{} voters do", n - 1) };
            let what = format!("{n} voters tolerate {tolerated} {failures}, as {fewer}");
            let why = "the last voter makes every majority larger, and the system tolerates no further failure for it";
            out.push(Finding::warning("C023", field, what, why, format!("use {} or {} voters", n - 1, n + 1)));
        }
        _ => {}
    }
}

fn equal_weights(system: &System) -> bool {
    system.members.iter().all(|m| m.weight == 1)
}

fn quorums(system: &System, out: &mut Vec<Finding>) {
    let Quorums::Counts { prepare, accept, fast } = system.quorums else { return };
    let quorums = system.quorum_system();
    let voters = quorums.voters.len();
    let traits = system.decision_making.0.traits;
    for (name, size) in [("prepare", prepare), ("accept", accept), ("fast", fast)] {
        if size == 0 || size > voters {
            let what = format!("`{name}` is {size}, of {voters} voters");
            let why = "no set of voters has that size, so no command could be committed";
            out.push(Finding::error("C021", format!("quorums.{name}"), what, why, format!("use a number from 1 to {voters}")));
            return;
        }
    }
    if !equal_weights(system) {
        let why = "a quorum is a number of members or a sum of weights, not both";
        let what = "`[quorums]` counts members, and members have weights".into();
        out.push(Finding::error("C028", "quorums", what, why, "remove `[quorums]`, or every `weight`"));
    }
    if let Some((a, b)) = quorums.disjoint(Phase::Prepare, Phase::Accept) {
        let what = format!(
            "a quorum that elects or reads ({prepare} of {voters}) and one that writes ({accept} of {voters}) need not intersect: {} and {}",
            names(system, a),
            names(system, b)
        );
        let why = "the first would miss what the second committed: acknowledged writes would be lost, and strong reads would be stale";
        let fix = format!("make `prepare` + `accept` at least {}", voters + 1);
        out.push(Finding::error("C020", "quorums.prepare", what, why, fix));
    } else if let Some((a, b)) = quorums.disjoint(Phase::Prepare, Phase::Prepare).filter(|_| system.decision_making.0.prepares_meet) {
        let (a, b) = (names(system, a), names(system, b));
        let what = format!("two quorums that elect ({prepare} of {voters}) need not intersect: {a} and {b}");
        let why = format!("each could elect a leader of its own in the same term of {}", traits.title);
        out.push(Finding::error("C020", "quorums.prepare", what, why, format!("make `prepare` at least {}", voters / 2 + 1)));
    } else {
        alone(&quorums, out);
    }
    let own = (system.decision_making.0.quorums)(quorums.voters);
    fast_quorum(system, &quorums, &own, out);
}

/// One of several is enough for a phase.
fn alone(quorums: &QuorumSystem, out: &mut Vec<Finding>) {
    let voters = quorums.voters.len();
    for (name, phase, does) in [("accept", Phase::Accept, "commits writes"), ("prepare", Phase::Prepare, "answers strong reads")] {
        if quorums.size(phase) == 1 && voters > 1 {
            let what = format!("`{name}` is 1 of {voters}: each voter {does} alone");
            let why =
                "a member that starts from an old copy of its disk would go on alone, and what it alone committed is lost with its disk";
            let fix = "use 2 or more, and never restore a member's disk from a copy";
            out.push(Finding::warning("C036", format!("quorums.{name}"), what, why, fix));
        }
    }
}

fn fast_quorum(system: &System, quorums: &QuorumSystem, own: &QuorumSystem, out: &mut Vec<Finding>) {
    let traits = system.decision_making.0.traits;
    if traits.family != Family::Optimistic {
        return;
    }
    let voters = quorums.voters.len();
    let fixed = matches!(own.rule, QuorumRule::Counts { .. });
    for (name, phase) in [("fast", Phase::Fast), ("accept", Phase::Accept), ("prepare", Phase::Prepare)] {
        let (size, needed) = (quorums.size(phase), own.size(phase));
        if size < needed && phase != Phase::Prepare {
            let what = format!("`{name}` is {size} of {voters}, and {} needs {needed}", traits.title);
            let why = "after a failure, recovery would see too few votes to tell what may have been committed";
            let more = if fixed { "" } else { " or more" };
            out.push(Finding::error("C022", format!("quorums.{name}"), what, why, format!("use {needed}{more}, or leave it out")));
        } else if size != needed && fixed {
            let what = format!("`{name}` is {size} of {voters}, and {} uses {needed}", traits.title);
            let why = "its quorum sizes are proved together for each number of voters, and cannot be chosen";
            out.push(Finding::error("C022", format!("quorums.{name}"), what, why, "leave it out, or choose another strategy"));
        }
    }
}

fn names(system: &System, set: ReplicaSet) -> String {
    let members = system.numbered_members();
    let names = set.iter().filter_map(|id| members.get(usize::from(id.0))).map(|m| m.name.as_str());
    format!("{{{}}}", names.collect::<Vec<_>>().join(", "))
}

fn weights(system: &System, out: &mut Vec<Finding>) {
    let traits = system.decision_making.0.traits;
    let total: u64 = system.members.iter().map(|m| m.weight.min(u64::from(u32::MAX))).sum();
    for (i, member) in system.members.iter().enumerate() {
        let field = format!("members[{i}].weight");
        if member.weight == 0 || member.weight > u64::from(u32::MAX) {
            let what = format!("{} has the weight {}", member.name, member.weight);
            let why = "every listed member votes, so its vote must have a weight";
            out.push(Finding::error("C025", field, what, why, "use 1 to 4294967295; remove the member if it should not vote"));
        } else if member.weight != 1 && !traits.has_leader {
            let what = format!("{} has the weight {}, and {} counts every vote as one", member.name, member.weight, traits.title);
            let why = "its quorums are proved for equal votes: with weights, two of them might not intersect";
            out.push(Finding::error("C024", field, what, why, "give every member the weight 1, or choose a strategy with a leader"));
        } else if system.members.len() > 1 && 2 * member.weight > total {
            let what = format!("{} alone is a majority ({} of {total})", member.name, member.weight);
            let why = "it commits alone, and nothing is committed without it: the other members only replicate";
            out.push(Finding::warning("C029", field, what, why, "make every weight less than half of the total"));
        }
    }
}

fn regions(system: &System, out: &mut Vec<Finding>) {
    for (i, member) in system.members.iter().enumerate() {
        if member.region.is_empty() || system.knows_region(&member.region) {
            continue;
        }
        let known = system.regions.keys().map(String::as_str);
        let guess = nearest(&member.region, known).map(|n| format!("; did you mean `{n}`?")).unwrap_or_default();
        let what = format!("{} is in the region `{}`, which has no `[regions]` table{guess}", member.name, member.region);
        let why = "Concur cannot check the jurisdiction and the distances of an unknown region";
        let fix = format!("add `[regions.{}]`, or correct the name", member.region);
        out.push(Finding::error("C014", format!("members[{i}].region"), what, why, fix));
    }
}

fn lead(system: &System, out: &mut Vec<Finding>) {
    let members = system.numbered_members();
    for (i, name) in system.lead.iter().enumerate() {
        let field = format!("system.lead[{i}]");
        let is_member = members.iter().any(|member| member.name == *name);
        if system.lead[..i].contains(name) {
            let what = format!("`{name}` is listed twice");
            let why = "the list is in order of preference, and a name has one place in it";
            out.push(Finding::error("C018", field, what, why, "remove one of the two"));
        } else if !is_member && !system.knows_region(name) {
            let names = members.iter().map(|member| member.name.as_str()).chain(system.regions.keys().map(String::as_str));
            let guess = nearest(name, names).map(|n| format!("; did you mean `{n}`?")).unwrap_or_default();
            let what = format!("`{name}` is neither a region nor a member{guess}");
            let why = "whoever is elected would lead, wherever it is";
            out.push(Finding::error("C018", field, what, why, "correct the name, or list the member or the region"));
        } else if !is_member && !members.iter().any(|member| identity(&member.region) == identity(name)) {
            let what = format!("no member is in the region `{name}`");
            out.push(Finding::warning("C053", field, what, "nobody there votes, so nobody there can lead", "name a region with members"));
        }
    }
    let own = std::iter::once(system.decision_making);
    let mut strategies = own.chain(system.namespaces.iter().filter_map(|namespace| namespace.decision_making));
    if !system.lead.is_empty() && !strategies.any(|strategy| strategy.0.traits.has_leader) {
        let what = format!("{} has no leader, so `lead` has no effect", system.decision_making.0.traits.title);
        let why = "every member commits the writes of its own clients";
        out.push(Finding::warning("C053", "system.lead", what, why, "remove `lead`, or choose a strategy with a leader"));
    }
}

fn links(system: &System, out: &mut Vec<Finding>) {
    let mut seen = BTreeMap::new();
    for (i, link) in system.links.iter().enumerate() {
        let (a, b) = (&link.between.0, &link.between.1);
        for name in [a, b].into_iter().filter(|name| !name.is_empty() && !system.knows_region(name)) {
            let what = format!("the region `{name}` has no `[regions]` table");
            let why = "the round trip of a misspelt region would leave the real one unknown";
            out.push(Finding::error(
                "C033",
                format!("link[{i}].between"),
                what,
                why,
                format!("add `[regions.{name}]`, or correct the name"),
            ));
        }
        if let Some(first) = seen.insert(crate::round_trips::pair(a, b), i) {
            let what = format!("the round trip between `{a}` and `{b}` is given twice (numbers {} and {})", first + 1, i + 1);
            let (c, d) = (&system.links[first].between.0, &system.links[first].between.1);
            // Links under two spellings of one region do not keep a member from starting: the first one counts.
            let finding = if (a, b) == (c, d) || (a, b) == (d, c) { Finding::error } else { Finding::warning };
            out.push(finding("C033", format!("link[{i}]"), what, "Concur cannot tell which one is right", "remove one of the two"));
        }
    }
    if !system.links.is_empty() && crate::predict::round_trips(system).is_none() {
        let why = "Concur predicts latencies only if it knows the round trips between all members";
        let fix = "give every member a region, and every two regions a `[[link]]`";
        out.push(Finding::warning("C034", "link", "some round trips between members are missing".into(), why, fix));
    }
}

fn security(system: &System, out: &mut Vec<Finding>) {
    if let Err(error) = system.security.rules.check() {
        let why = "no client could connect, or only with weaker encryption than was meant";
        out.push(Finding::error("C069", "security.cipher_suites", error.to_string(), why, "name a supported one, or remove the key"));
    }
    let sides = [("client", &system.security.client), ("peer", &system.security.peer)];
    for (name, options) in sides {
        if options.cert_file.as_os_str().is_empty() != options.key_file.as_os_str().is_empty() {
            let what = "only one of `cert_file` and `key_file` is set".to_owned();
            let why = "a listener proves with the key that the certificate is its own";
            out.push(Finding::error("C064", format!("security.{name}"), what, why, "set both `cert_file` and `key_file`"));
        }
    }
    for (i, member) in system.members.iter().enumerate() {
        for ((name, options), address) in sides.into_iter().zip([&member.client, &member.peer]) {
            if concur_tls::is_tls(address) && !options.has_certificate() && !options.auto {
                let what = format!("{address} uses TLS, and `[security.{name}]` names no certificate");
                let why = "a TLS listener needs a certificate";
                let fix = "set `cert_file` and `key_file`, or `auto = true` for a self-signed certificate, which encrypts but does not authenticate";
                out.push(Finding::warning("C064", format!("members[{i}].{name}"), what, why, fix));
            }
        }
    }
}

fn goals(system: &System, out: &mut Vec<Finding>) {
    if let Some(goal) = system.goals.write_latency {
        latency_goal(system, goal, out);
    }
    if system.goals.regions_lost > 0 {
        survive(system, out);
    }
}

fn latency_goal(system: &System, goal: Duration, out: &mut Vec<Finding>) {
    let Some((bounds, source)) = crate::predict::physical_bounds(system) else {
        let what = format!("the write latency of {} is unchecked: the round trips between the members are unknown", show(goal));
        let why = "the latency of a write follows from the round trips";
        let fix = "give every member a cloud's region, such as `eu-central-1`, or add `[[link]]` tables";
        return out.push(Finding::warning("C037", "goals.write_latency", what, why, fix));
    };
    let Some((member, bound)) = bounds.into_iter().filter(|(_, bound)| *bound > goal).max_by_key(|(_, bound)| *bound) else {
        return unmet(system, goal, out);
    };
    let what = format!("{} is impossible: the nearest quorum is {} away from {member}", show(goal), show(bound));
    let why = "no strategy commits a write before a quorum has answered";
    let fix = format!("allow {} or more, or place members closer to one another", show(bound));
    out.push(by_source(Finding::error("C032", "goals.write_latency", what, why, fix), source));
}

/// Turns an error into a warning if it rests on the catalog's round trips: the user's own network may be faster.
fn by_source(finding: Finding, source: RoundTripSource) -> Finding {
    match source {
        RoundTripSource::Given => finding,
        _ => Finding { severity: crate::Severity::Warning, what: format!("{}, by round trips {source}", finding.what), ..finding },
    }
}

fn unmet(system: &System, goal: Duration, out: &mut Vec<Finding>) {
    let latencies = system.predict().latencies;
    let slow: Vec<_> = latencies.iter().filter(|l| l.usual > goal).map(|l| format!("{} {}", l.member, show(l.usual))).collect();
    if !slow.is_empty() {
        let what =
            format!("with {}, writes take longer than {} at: {}", system.decision_making.0.traits.title, show(goal), slow.join(", "));
        let why = "a quorum could answer them in time, but this strategy needs more than that";
        out.push(Finding::warning("C035", "goals.write_latency", what, why, "compare the strategies, or send writes to other members"));
    }
}

fn survive(system: &System, out: &mut Vec<Finding>) {
    let quorums = system.quorum_system();
    let regions: Vec<(String, ReplicaSet)> = crate::predict::regions(system).into_iter().collect();
    let placed = regions.iter().fold(ReplicaSet::EMPTY, |all, (_, set)| all.union(*set));
    if let Some(id) = quorums.voters.minus(placed).iter().next() {
        let what = format!("{} has no region, and `regions_lost` is {}", names(system, ReplicaSet::one(id)), system.goals.regions_lost);
        let why = "Concur does not know which members fail together with it";
        out.push(Finding::error("C030", "goals.regions_lost", what, why, "set the `region` of every member"));
        return;
    }
    // The regions whose loss takes most votes are the worst case.
    let mut by_votes: Vec<_> = regions.iter().map(|(name, set)| (votes(system, *set), name, *set)).collect();
    by_votes.sort_by(|a, b| b.0.cmp(&a.0).then(a.1.cmp(b.1)));
    let lost = &by_votes[..system.goals.regions_lost.min(by_votes.len())];
    let left = lost.iter().fold(quorums.voters, |left, (_, _, set)| left.minus(*set));
    if !quorums.is_quorum(Phase::Prepare, left) || !quorums.is_quorum(Phase::Accept, left) {
        let which = lost.iter().map(|(_, name, _)| name.as_str()).collect::<Vec<_>>().join(" and ");
        let what = format!(
            "without {which}, {} of {} voters are left, which is no quorum ({} regions)",
            left.len(),
            quorums.voters.len(),
            regions.len()
        );
        let why = "one of two regions always has at least half of the votes";
        let fix = format!("spread the voters over at least {} regions, none with half of the votes", 2 * system.goals.regions_lost + 1);
        let spellings: std::collections::BTreeSet<&String> = system.members.iter().map(|member| &member.region).collect();
        // A member must still start if only the catalog knows that two of the file's regions are one.
        let finding = if spellings.len() > regions.len() { Finding::warning } else { Finding::error };
        out.push(finding("C030", "goals.regions_lost", what, why, fix));
    }
}

fn votes(system: &System, set: ReplicaSet) -> u64 {
    let members = system.numbered_members();
    set.iter().map(|ReplicaId(i)| members[usize::from(i)].weight).sum()
}

fn durations(system: &System, out: &mut Vec<Finding>) {
    let timeouts = &system.timeouts;
    let named =
        [("heartbeat", timeouts.heartbeat), ("election", timeouts.election), ("request", timeouts.request), ("stop", timeouts.stop)];
    let timeouts = named.into_iter().map(|(name, duration)| (format!("timeouts.{name}"), duration));
    let links = system.links.iter().enumerate().map(|(i, link)| (format!("link[{i}].round_trip"), link.round_trip));
    let goal = system.goals.write_latency.map(|goal| ("goals.write_latency".to_owned(), goal));
    for (field, duration) in timeouts.chain(links).chain(goal).filter(|(_, duration)| *duration > DURATION_MAX) {
        let what = format!("{} is longer than a year", show(duration));
        out.push(Finding::error("C045", field, what, "nothing would ever wait for so long", "write a shorter time, and check its unit"));
    }
}

fn timeouts(system: &System, out: &mut Vec<Finding>) {
    let timeouts = &system.timeouts;
    for (name, duration) in [("heartbeat", timeouts.heartbeat), ("election", timeouts.election), ("request", timeouts.request)] {
        if duration.is_zero() {
            let what = format!("`{name}` is zero");
            out.push(Finding::error(
                "C042",
                format!("timeouts.{name}"),
                what,
                "it would expire before any message arrives",
                "remove the key for the default",
            ));
        }
    }
    if timeouts.heartbeat >= timeouts.election {
        let what = format!(
            "the heartbeat interval ({}) is not below the election timeout ({})",
            show(timeouts.heartbeat),
            show(timeouts.election)
        );
        let why = "followers would start an election between two heartbeats of a healthy leader";
        let fix = format!("make `heartbeat` a tenth of `election`, such as {}", show(timeouts.election / 10));
        out.push(Finding::error("C040", "timeouts.heartbeat", what, why, fix));
    } else if timeouts.heartbeat.saturating_mul(3) > timeouts.election {
        let what = format!(
            "fewer than three heartbeats ({}) fit into an election timeout ({})",
            show(timeouts.heartbeat),
            show(timeouts.election)
        );
        let why = "one late or lost heartbeat could start a needless election";
        out.push(Finding::warning("C043", "timeouts.heartbeat", what, why, "make `election` ten times `heartbeat`"));
    }
    let Some((table, source)) = crate::predict::round_trips(system) else { return };
    let farthest = table.into_iter().flatten().max().unwrap_or_default();
    if timeouts.election <= farthest {
        let what = format!("the election timeout ({}) is not above the longest round trip ({})", show(timeouts.election), show(farthest));
        let why = "a candidate would give up before its votes arrive, so that no leader may ever be elected";
        let fix = format!("make `election` at least ten round trips: {}", show(farthest * 10));
        out.push(by_source(Finding::error("C041", "timeouts.election", what, why, fix), source));
    } else if timeouts.election < farthest * 5 {
        let what =
            format!("the election timeout ({}) is below five times the longest round trip ({})", show(timeouts.election), show(farthest));
        let why = "jitter of a few round trips would start needless elections";
        out.push(Finding::warning("C041", "timeouts.election", what, why, format!("make `election` {} or more", show(farthest * 10))));
    }
}

fn limits(system: &System, out: &mut Vec<Finding>) {
    let limits = &system.limits;
    let all = [
        ("request_bytes_max", limits.request_bytes_max as u64),
        ("batch_bytes_max", limits.batch_bytes_max as u64),
        ("batches_in_flight_max", limits.batches_in_flight_max as u64),
        ("pending_commands_max", limits.pending_commands_max as u64),
        ("quota_bytes", limits.quota_bytes),
        ("checkpoint_bytes", limits.checkpoint_bytes),
    ];
    for (name, _) in all.into_iter().filter(|(_, value)| *value == 0) {
        let why = "no request could be served";
        out.push(Finding::error("C042", format!("limits.{name}"), format!("`{name}` is zero"), why, "remove the key for the default"));
    }
    if limits.request_bytes_max > 16 << 20 {
        let is_allowed = limits.request_bytes_max <= REQUEST_BYTES_MAX;
        let (finding, bound) = if is_allowed {
            (Finding::warning as fn(_, _, _, _, _) -> _, "the advised limit is 16")
        } else {
            (Finding::error as _, "the limit is 32")
        };
        let what = format!("`request_bytes_max` is {} MiB, and {bound} MiB", limits.request_bytes_max >> 20);
        let why = "each request travels to every voter as a whole, and delays heartbeats and other requests";
        out.push(finding("C044", "limits.request_bytes_max", what, why, "use 16 MiB or less, and keep large objects in an object store"));
    }
}

fn namespaces(system: &System, out: &mut Vec<Finding>) {
    let mut seen = BTreeMap::new();
    for (i, namespace) in system.namespaces.iter().enumerate() {
        let field = |key: &str| format!("namespace[{i}].{key}");
        if !is_name(&namespace.name, NAMESPACE_LETTERS_MAX) {
            out.push(bad_name(field("name"), &namespace.name, NAMESPACE_LETTERS_MAX));
        } else if namespace.name == "default" || seen.insert(namespace.name.as_str(), i).is_some() {
            let what = format!("there is another namespace `{}`", namespace.name);
            let why = "requests choose a namespace by its name";
            out.push(Finding::error("C016", field("name"), what, why, "choose another name; `default` always exists"));
        }
        voters_of(system, i, out);
        let traits = namespace.decision_making.unwrap_or(system.decision_making).0.traits;
        unused_order(namespace.order, traits, field("order"), out);
    }
    unused_order(system.order, system.decision_making.0.traits, "system.order".into(), out);
}

fn unused_order(order: Order, traits: &concur_core::Traits, field: String, out: &mut Vec<Finding>) {
    if order == Order::PerKey && traits.order == Ordering::Total {
        let what = format!("{} orders all commands totally, so `per-key` has no effect on it", traits.title);
        let why = "the namespace loses its common revision and gains nothing";
        out.push(Finding::warning("C051", field, what, why, "use `order = \"total\"`, or a strategy without a leader"));
    }
}

fn voters_of(system: &System, i: usize, out: &mut Vec<Finding>) {
    let namespace = &system.namespaces[i];
    let members = system.numbered_members();
    for (j, name) in namespace.members.iter().enumerate() {
        let field = format!("namespace[{i}].members[{j}]");
        let Some(member) = members.iter().find(|m| m.name == *name) else {
            let guess = nearest(name, members.iter().map(|m| m.name.as_str())).map(|n| format!("; did you mean `{n}`?"));
            let what = format!("`{name}` is not a member{}", guess.unwrap_or_default());
            out.push(Finding::error(
                "C015",
                field,
                what,
                "quorums would count a vote that no member casts",
                "correct the name, or add the member",
            ));
            continue;
        };
        if namespace.members[..j].contains(name) {
            let what = format!("`{name}` is listed twice");
            out.push(Finding::error("C015", field.clone(), what, "a member has one vote", "remove one of the two"));
        }
        jurisdiction(system, i, member, field, out);
    }
    if namespace.members.is_empty() {
        for member in &members {
            jurisdiction(system, i, member, format!("namespace[{i}].jurisdiction"), out);
        }
    }
}

fn jurisdiction(system: &System, i: usize, member: &crate::Member, field: String, out: &mut Vec<Finding>) {
    let namespace = &system.namespaces[i];
    if namespace.jurisdiction.is_empty() {
        return;
    }
    if !system.is_in_jurisdiction(&member.region, &namespace.jurisdiction) {
        let country = || crate::regions::find(&member.region).map(|region| region.country);
        let law = system.stated_jurisdiction(&member.region).or_else(country).unwrap_or_default();
        let place = if law.is_empty() { "no known jurisdiction".to_string() } else { format!("the jurisdiction {law}") };
        let what = format!("{} is in {place}, and the data of `{}` must stay in {}", member.name, namespace.name, namespace.jurisdiction);
        let why = "every voter has a full copy of the data";
        let fix = format!("list only members in {} under `members`", namespace.jurisdiction);
        out.push(Finding::error("C031", field, what, why, fix));
    }
}

fn etcd(system: &System, out: &mut Vec<Finding>) {
    let name = system.etcd_namespace.as_str();
    let order = match system.namespaces.iter().find(|n| n.name == name) {
        Some(namespace) => namespace.order,
        None if name.is_empty() || name == "default" => system.order,
        None => {
            let names = system.namespaces.iter().map(|n| n.name.as_str()).chain(["default"]);
            let guess = nearest(name, names).map(|n| format!("; did you mean `{n}`?")).unwrap_or_default();
            let what = format!("there is no namespace `{name}`{guess}");
            out.push(Finding::error(
                "C052",
                "etcd.namespace",
                what,
                "the etcd API would have no store to serve",
                "name an existing namespace",
            ));
            return;
        }
    };
    if order == Order::PerKey && matches!(system.network, Network::Stream { .. }) {
        let field = if name.is_empty() || name == "default" { "system.order" } else { "etcd.namespace" };
        let what = "the etcd API cannot serve a namespace with `order = \"per-key\"`".to_string();
        let why = "every etcd reply carries the revision of the whole store, and a namespace ordered per key has none";
        let fix = "set `order = \"total\"`; keep data that should be ordered per key in another namespace, which the native API serves";
        out.push(Finding::error("C050", field, what, why, fix));
    }
}

impl System {
    /// Looks for everything that is wrong, and says what to expect of what is right.
    pub fn validate(&self) -> Result<Report, Invalid> {
        let findings = crate::check::check(self);
        if findings.iter().any(Finding::is_error) {
            return Err(Invalid { findings });
        }
        Ok(Report { warnings: findings, prediction: self.predict() })
    }
}

/// What [`System::validate`] found in a valid system.
#[derive(Debug, Clone, PartialEq)]
pub struct Report {
    /// What is allowed and probably not meant.
    pub warnings: Vec<Finding>,
    /// What to expect of it.
    pub prediction: Prediction,
}
