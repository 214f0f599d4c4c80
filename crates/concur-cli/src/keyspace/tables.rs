//! The tables of routes and shards, which `concur keyspace`, `status` and `namespace list` share.

use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::output::{OutputArgs, Table, escape_bytes, format_size, insert_bytes, or_dash, problem_json, state_name};
use concur_client::admin::KeyspaceStatus;
use concur_client::directory::{ClusterView, KeyspaceView, NamespaceView, RegionRule};
use concur_directory::shard_names::join_namespaces;
use concur_directory::{GrowthStage, GrowthView, RouteView};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The most shards of one keyspace that a summary lists.
pub(crate) const LISTED_SHARDS_MAX: usize = 3;

pub(crate) fn require_keyspace<'a>(view: &'a ClusterView, name: &str) -> CliResult<&'a KeyspaceView> {
    let message = || format!("there is no keyspace `{}`; `concur keyspace list` lists them", name.escape_debug());
    view.keyspace(name).ok_or_else(|| Failure::new(ExitStatus::InvalidInput, message()))
}

/// Returns a filter of namespaces that admits only the first few shards of each keyspace that need attention.
pub(crate) fn shard_filter<'a>() -> impl FnMut(Option<&'a str>, bool) -> bool {
    let mut counts = BTreeMap::new();
    move |keyspace, needs_attention| {
        keyspace.is_none() || needs_attention && *counts.entry(keyspace).and_modify(|count| *count += 1).or_insert(1) <= LISTED_SHARDS_MAX
    }
}

pub(crate) fn needs_attention(state: &str) -> bool {
    !["ready", "moving", "creating", "erasing", "abandoned", "closed", "sealed"].contains(&state)
}

/// A shard's state, or else what keeps a healthy one from serving clients during a growth.
pub(crate) fn shard_state(view: &ClusterView, shard: &str, state: &'static str) -> &'static str {
    match state {
        "ready" | "moving" if view.is_closed_child(shard) => "closed",
        "ready" | "moving" if view.is_sealed_parent(shard) => "sealed",
        _ => state,
    }
}

/// Counts equal words: "14 ready, 2 moving".
pub(crate) fn count_states<'a>(states: impl IntoIterator<Item = &'a str>) -> String {
    let mut counts = BTreeMap::<_, usize>::new();
    states.into_iter().for_each(|state| *counts.entry(state).or_default() += 1);
    Vec::from_iter(counts.iter().map(|(state, count)| format!("{count} {state}"))).join(", ")
}

pub(crate) fn prefix_text(prefix: &[u8]) -> String {
    if prefix.is_empty() { "(all keys)".into() } else { escape_bytes(prefix) }
}

pub(crate) fn route_state(route: &RouteView, state_of: impl Fn(&str) -> Option<&'static str>) -> String {
    if route.is_removing {
        return "being removed".into();
    }
    let states = count_states(route.shards.iter().map(|shard| state_of(shard).unwrap_or("missing")));
    match &route.growth {
        Some(growth) => format!("{states} ({growth})"),
        None => states,
    }
}

pub(crate) fn routes_table(view: &ClusterView, keyspaces: &[KeyspaceView], state_of: impl Fn(&NamespaceView) -> &'static str) -> String {
    let mut table = Table::new(&["KEYSPACE", "PREFIX", "SHARDS", "STRATEGY", "PLACEMENT", "REGIONS"]);
    for keyspace in keyspaces {
        if keyspace.routes.is_empty() {
            table.add_row([&keyspace.name, "-", "no routes"].map(String::from));
        }
        for route in &keyspace.routes {
            let distinct = |cell: fn(&NamespaceView) -> String| {
                let cells = BTreeSet::from_iter(route.shards.iter().filter_map(|shard| view.namespace(shard)).map(cell));
                or_dash(&Vec::from_iter(cells).join("; "))
            };
            table.add_row([
                keyspace.name.clone(),
                prefix_text(&route.prefix),
                route_state(route, |shard| view.namespace(shard).map(|listed| shard_state(view, shard, state_of(listed)))),
                distinct(|shard| shard.strategy.clone()),
                distinct(|shard| shard.spec.placement.to_string()),
                route.regions.to_string(),
            ]);
        }
    }
    table.render()
}

pub(crate) fn keyspace_json(keyspace: &KeyspaceView) -> Value {
    let route_json = |route: &RouteView| {
        let (regions, jurisdiction) = match &route.regions {
            RegionRule::Regions(regions) => (Some(regions), None),
            RegionRule::Jurisdiction(jurisdiction) => (None, Some(jurisdiction)),
            _ => (None, None),
        };
        let mut fields = Map::new();
        insert_bytes(&mut fields, "prefix", &route.prefix);
        let mut value = Value::Object(fields);
        (value["shards"], value["ready"]) = (json!(route.shards), json!(route.ready_count));
        (value["regions"], value["jurisdiction"]) = (json!(regions), json!(jurisdiction));
        value["removing"] = route.is_removing.into();
        value["growth"] = json!(route.growth.as_ref().map(growth_json));
        value["cancellation"] = json!(route.cancellation);
        value
    };
    json!({ "name": keyspace.name, "routes": Vec::from_iter(keyspace.routes.iter().map(route_json)) })
}

fn growth_json(growth: &GrowthView) -> Value {
    let stage = match growth.stage {
        GrowthStage::Copying => "copying",
        GrowthStage::Cancelling => "cancelling",
        GrowthStage::Switched if growth.has_opened() => "open",
        GrowthStage::Switched => "opening",
    };
    json!({ "stage": stage, "old_shards": growth.parents, "new_shards": growth.children, "copied_percent": growth.copied_percent() })
}

/// Prints the routes, each node's share, and either all shards or those that need attention.
pub(crate) fn print_keyspace_status(status: &KeyspaceStatus, output: &OutputArgs, lists_all: bool) -> CliResult {
    let KeyspaceStatus { keyspace, directory, shards, .. } = status;
    let state_of = |it: &NamespaceView| state_name(it.state, shards.get(&it.name).map(|shard| shard.health).unwrap_or_default());
    let (mut records, mut rows, mut shares) = (Vec::new(), Vec::new(), BTreeMap::<&str, (usize, usize, u64)>::new());
    for (route, name) in keyspace.routes.iter().flat_map(|route| route.shards.iter().map(move |name| (route, name))) {
        let (listed, shard) = (directory.namespace(name), &shards[name]);
        let (state, voters) =
            listed.map_or(("missing", &[][..]), |listed| (shard_state(directory, name, state_of(listed)), &listed.voters));
        let (used_bytes, quota_bytes) = shard.replica.as_ref().map(|it| (it.used_bytes, it.quota_bytes)).unzip();
        let leader = shard.replica.as_ref().map(|it| it.leader.as_str()).filter(|leader| !leader.is_empty());
        for voter in voters {
            let share = shares.entry(voter).or_default();
            *share = (share.0 + 1, share.1 + usize::from(leader == Some(voter)), share.2 + used_bytes.unwrap_or(0));
        }
        records.push(json!({
            "name": name, "state": state, "leader": leader, "voters": voters, "used_bytes": used_bytes, "quota_bytes": quota_bytes,
            "problems": Vec::from_iter(shard.problems.iter().map(problem_json)),
        }));
        let [used, quota] = [used_bytes, quota_bytes].map(|bytes| bytes.map(|bytes| format_size(bytes as f64)).unwrap_or_default());
        let cells = [name, &prefix_text(&route.prefix), state, leader.unwrap_or_default(), &voters.join(","), &used, &quota].map(or_dash);
        rows.push((needs_attention(state), cells));
    }
    let mut value = keyspace_json(keyspace);
    value["shards"] = records.into();
    output.print(&value, |is_wide| {
        let mut tables = vec![routes_table(directory, std::slice::from_ref(keyspace), state_of)];
        let mut table = Table::new(&["NODE", "REGION", "STATE", "SHARDS", "LEADS", "USED"]);
        for (node, (count, led_count, bytes)) in directory.nodes.iter().filter_map(|node| Some((node, shares.get(node.name.as_str())?))) {
            let (state, used) = (if node.is_reachable { node.state.as_str() } else { "unreachable" }, format_size(*bytes as f64));
            table.add_row([&node.name, &node.region, state, &count.to_string(), &led_count.to_string(), &used].map(or_dash));
        }
        tables.extend((!shares.is_empty()).then(|| table.render()));
        let (mut table, mut is_listed) = (Table::new(&["SHARD", "PREFIX", "STATE", "LEADER", "VOTERS", "USED", "QUOTA"]), shard_filter());
        rows.retain(|(needs_attention, _)| lists_all || is_wide || is_listed(Some(&keyspace.name), *needs_attention));
        rows.iter().for_each(|(_, cells)| table.add_row(cells.clone()));
        tables.extend((!rows.is_empty()).then(|| table.render()));
        for route in &keyspace.routes {
            let prefix = prefix_text(&route.prefix);
            if let Some(growth) = route.growth.as_ref().filter(|growth| growth.has_opened()) {
                let parents = join_namespaces(growth.parents.iter().map(String::as_str));
                tables.push(format!("The old shards of {prefix} are erased ten minutes after its growth: {parents}.\n"));
            }
            tables.extend(
                route.cancellation.as_ref().map(|reason| format!("The last growth of {prefix} was cancelled, because {reason}.\n")),
            );
        }
        status.warnings().iter().fold(tables.join("\n"), |text, warning| format!("{text}warning: {warning}\n"))
    })
}
