//! Edits a system file for a deployment, and keeps its comments and its other settings.

use super::hosts;
use crate::Error;
use crate::protected_system::{SERVICE_BUNDLE_DIR, SERVICE_DATA_DIR, TLS_KEYS, host_of, is_loopback_host};
use concur::{Document, Member, RoundTrips, System, Timeouts};
use std::collections::BTreeMap;
use std::time::Duration;
use toml_edit::{Array, ArrayOfTables, DocumentMut, Item, Table, TableLike, Value, value};

const HEADER: &str = "\
# The cluster's system file, which holds no secret. After an edit, `concur rollout` brings the machines and the
# running cluster in line with it.

";

/// The start of the lab's opening comment, whose steps are done once the file is deployed.
const LAB_HEADER_START: &str = "# Written by `concur lab`";

/// The history of a new deployment. It spans the time between two daily backups.
const HISTORY: &str = "26h";

/// The keys whose values may name members.
const MEMBER_REFERENCES: [&str; 4] = ["lead", "voters", "members", "observers"];

/// The text of the deployed file. The caller validates it.
pub(super) fn build(original: Option<&str>, hosts: &[String]) -> Result<String, Error> {
    let text = original.unwrap_or("[system]\n").trim_start_matches('\u{feff}').replace("\r\n", "\n");
    let system = read_original(&text)?;
    let members = if hosts.is_empty() { stated_members(&system)? } else { hosts::bind(&system, hosts)? };

    let mut document: DocumentMut =
        without_lab_header(&text).parse().map_err(|error| Error::invalid(format!("the file is not valid TOML: {error}")))?;
    edit(&mut document, &system, &members).ok_or_else(|| Error::invalid("the file has a value where it needs a table"))?;

    let text = document.to_string();
    Ok(HEADER.to_owned() + text.trim_start_matches(HEADER).trim_start())
}

fn read_original(text: &str) -> Result<System, Error> {
    // The file need not have its certificates yet.
    let document = Document::read_with_overrides(text, |system| {
        system.security.peer.auto |= !system.security.peer.has_certificate();
        system.security.client.auto |= !system.security.client.has_certificate();
        system.insecure = true;
    });
    let system = document.into_system().map_err(|error| Error::invalid(format!("the file is not a valid system\n{}", error.message())))?;

    // In a node list, these would be placed differently.
    let has_placements = !system.observers.is_empty() || !system.namespaces.is_empty();
    if !system.node_list && !system.members.is_empty() && has_placements {
        return Err(Error::invalid(
            "the file has fixed members, but init needs a node list. Use the lab's cluster.toml, or set `node_list = true` under [system]",
        ));
    }
    Ok(system)
}

/// The file's own members, if they are on real machines.
fn stated_members(system: &System) -> Result<Vec<Member>, Error> {
    if system.members.is_empty() {
        return Err(Error::invalid("init needs the nodes' machines, as in --hosts db1.internal,db2.internal,db3.internal"));
    }
    match system.addressed_members().iter().find(|member| is_loopback_host(host_of(&member.peer))) {
        Some(member) => Err(hosts::mismatch(&format!("{} has no host", member.name), &system.members)),
        None => Ok(system.members.clone()),
    }
}

fn without_lab_header(text: &str) -> &str {
    match text.split_once("\n\n") {
        Some((header, rest)) if header.starts_with(LAB_HEADER_START) && header.lines().all(|line| line.starts_with('#')) => rest,
        _ => text,
    }
}

fn edit(document: &mut DocumentMut, system: &System, members: &[Member]) -> Option<()> {
    let new_names = BTreeMap::from_iter(system.members.iter().zip(members).map(|(old, new)| (old.name.as_str(), new.name.as_str())));
    rename_references(document.as_table_mut(), &new_names);

    let settings = sub_table(document.as_table_mut(), "system")?;
    set(settings, "node_list", true);
    settings.remove("quorum_size");
    if !system.data_dir.is_absolute() {
        set(settings, "data_dir", SERVICE_DATA_DIR);
    }
    if system.history.is_none() {
        set(settings, "history", HISTORY);
    }
    if !system.node_list && !system.members.is_empty() {
        set(settings, "voters", Array::from_iter(members.iter().map(|member| &member.name)));
    }

    write_members(document, members)?;
    for Member { region, .. } in members {
        if !region.is_empty() && !system.regions.contains_key(region) && concur_regions::find(region).is_none() {
            sub_table(document.as_table_mut(), "regions")?.insert(region, Item::Table(Table::new()));
        }
    }

    if !document.contains_key("timeouts") {
        write_timeouts(document, longest_round_trip(system, members))?;
    }

    let security = sub_table(document.as_table_mut(), "security")?;
    security.remove("insecure");
    for (table, key, file) in TLS_KEYS {
        let tls = sub_table(security, table)?;
        tls.remove("auto");
        set(tls, key, format!("{SERVICE_BUNDLE_DIR}/{file}"));
    }
    set(sub_table(security, "peer")?, "client_cert_auth", true);
    Some(())
}

/// The longest known round trip between the members' regions.
fn longest_round_trip(system: &System, members: &[Member]) -> Duration {
    let round_trips = RoundTrips::new(&system.links);
    let pairs = members.iter().flat_map(|from| members.iter().map(move |to| (&from.region, &to.region)));
    pairs.filter_map(|(from, to)| round_trips.between(from, to)).map(|round_trip| round_trip.time).max().unwrap_or_default()
}

/// Raises the timeouts if the default election timeout is shorter than the ten round trips that the manual recommends.
fn write_timeouts(document: &mut DocumentMut, round_trip: Duration) -> Option<()> {
    let defaults = Timeouts::default();
    let election_ms = (round_trip.as_millis() * 10).next_multiple_of(100);
    if election_ms <= defaults.election.as_millis() {
        return Some(());
    }

    let timeouts = sub_table(document.as_table_mut(), "timeouts")?;
    set(timeouts, "heartbeat", format!("{} ms", election_ms / 10));
    set(timeouts, "election", format!("{election_ms} ms"));

    // A request must outlast an election, which begins after up to two election timeouts.
    let request_ms = election_ms * 3;
    if request_ms > defaults.request.as_millis() {
        set(timeouts, "request", format!("{request_ms} ms"));
    }
    Some(())
}

fn write_members(document: &mut DocumentMut, members: &[Member]) -> Option<()> {
    let item = document.entry("members").or_insert(Item::None);
    if item.is_none() || item.as_array().is_some_and(Array::is_empty) {
        *item = Item::ArrayOfTables(ArrayOfTables::from_iter(members.iter().map(|_| Table::new())));
    }

    for (index, member) in members.iter().enumerate() {
        let table = item.get_mut(index)?.as_table_like_mut()?;
        for (key, text) in [("name", &member.name), ("region", &member.region), ("peer", &member.peer), ("client", &member.client)] {
            if text.is_empty() {
                table.remove(key);
            } else {
                set(table, key, text);
            }
        }
    }
    Some(())
}

fn rename_references(table: &mut dyn TableLike, new_names: &BTreeMap<&str, &str>) {
    for (key, item) in table.iter_mut() {
        let is_reference = MEMBER_REFERENCES.contains(&key.get());
        match item {
            Item::Table(table) => rename_references(table, new_names),
            Item::ArrayOfTables(tables) => {
                for table in tables.iter_mut() {
                    rename_references(table, new_names);
                }
            }
            Item::Value(value) => rename_in_value(value, is_reference, new_names),
            Item::None => {}
        }
    }
}

fn rename_in_value(value: &mut Value, is_reference: bool, new_names: &BTreeMap<&str, &str>) {
    match value {
        Value::InlineTable(table) => rename_references(table, new_names),
        Value::Array(items) => {
            for item in items.iter_mut() {
                rename_in_value(item, is_reference, new_names);
            }
        }
        _ => {
            if let Some(name) = value.as_str().filter(|_| is_reference).and_then(|name| new_names.get(name)) {
                replace_value(value, Value::from(*name));
            }
        }
    }
}

/// The table under a key, which is added if it is missing.
fn sub_table<'t>(parent: &'t mut dyn TableLike, key: &str) -> Option<&'t mut dyn TableLike> {
    if !parent.contains_key(key) {
        let mut table = Table::new();
        table.set_implicit(true);
        parent.insert(key, Item::Table(table));
    }
    parent.get_mut(key)?.as_table_like_mut()
}

fn set(table: &mut dyn TableLike, key: &str, new: impl Into<Value>) {
    match table.get_mut(key).and_then(Item::as_value_mut) {
        Some(old) => replace_value(old, new.into()),
        None => drop(table.insert(key, value(new))),
    }
}

/// Replaces a value, and keeps the comments around it.
fn replace_value(old: &mut Value, mut new: Value) {
    *new.decor_mut() = old.decor().clone();
    *old = new;
}
