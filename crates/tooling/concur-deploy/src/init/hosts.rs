//! Turns the entries of `--hosts` into members: either new ones, or those of a file with new addresses and names.

use crate::Error;
use crate::protected_system::host_of;
use concur::{Member, NodeList, System, TlsOptions};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

const PEER_PORT: usize = 2380;
/// The distance between the default ports of nodes that share a host.
const PORT_STEP: usize = 10;

/// One entry of `--hosts`.
struct Entry {
    text: String,
    /// The region or name before `=`.
    key: Option<String>,
    host: String,
    /// The peer address, which has a port only if it needs one.
    peer: String,
}

/// The members for these hosts. If the system has members, each one of the result replaces the one at the same index.
pub(super) fn bind(system: &System, hosts: &[String]) -> Result<Vec<Member>, Error> {
    let mut entries = Vec::new();
    for text in hosts {
        entries.push(parse_entry(text.trim(), &entries)?);
    }
    if system.members.is_empty() { Ok(new_members(system, &entries)) } else { bind_members(&system.members, &entries) }
}

fn parse_entry(text: &str, earlier: &[Entry]) -> Result<Entry, Error> {
    let (key, address) = text.split_once('=').map_or((None, text), |(key, address)| (Some(key.to_owned()), address));
    let mut peer = if address.parse::<Ipv6Addr>().is_ok() { format!("[{address}]") } else { address.to_owned() };

    let tls = TlsOptions { auto: true, ..TlsOptions::default() };
    let url = NodeList::parse_nodes(&[format!("node={peer}")], &tls).ok().and_then(|nodes| nodes.into_values().next());
    let Some(url) = url.filter(|_| !peer.contains('/') && !peer.starts_with('-') && key.as_deref() != Some("")) else {
        return Err(Error::invalid(format!("--hosts: expected HOST, HOST:PEER-PORT, REGION=HOST or MEMBER=HOST, but found {text:?}")));
    };

    if peer.ends_with(&format!(":{}", PEER_PORT - 1)) {
        return Err(Error::invalid(format!("--hosts: {text:?} has the default client port, but needs the peer port. Leave the port out")));
    }

    let host = host_of(&url).to_owned();
    let has_port = peer.trim_matches(['[', ']']) != host;
    let neighbours = earlier.iter().filter(|entry| entry.host.eq_ignore_ascii_case(&host)).count();
    if neighbours > 0 && !has_port {
        // On real machines, this is more likely a typo than a trial, and one failure would take two voters.
        if !crate::protected_system::is_loopback_host(&host) {
            return Err(Error::invalid(format!("--hosts names {host} twice. For two nodes on one machine, give each one HOST:PEER-PORT")));
        }
        peer = format!("{peer}:{}", PEER_PORT + neighbours * PORT_STEP);
    }
    Ok(Entry { text: text.into(), key, host, peer })
}

fn new_members(system: &System, entries: &[Entry]) -> Vec<Member> {
    let is_region = |key: &String| {
        let is_repeated = entries.iter().filter(|entry| entry.key.as_ref() == Some(key)).count() > 1;
        is_repeated || system.regions.contains_key(key) || concur_regions::find(key).is_some()
    };
    // The keys of one list mean the same.
    let keys_are_regions = entries.iter().filter_map(|entry| entry.key.as_ref()).any(is_region);

    let mut members = Vec::new();
    for (index, entry) in entries.iter().enumerate() {
        let name = host_label(entry, entries).unwrap_or_else(|| format!("n{}", index + 1));
        let mut member = Member::new(name, &entry.peer, "");
        match &entry.key {
            Some(key) if keys_are_regions => member.region.clone_from(key),
            Some(key) => member.name.clone_from(key),
            None => {}
        }
        members.push(member);
    }
    members
}

fn bind_members(members: &[Member], entries: &[Entry]) -> Result<Vec<Member>, Error> {
    let is_named = |entry: &Entry| members.iter().any(|member| entry.key.as_ref() == Some(&member.name));
    // A host's position must not decide its region, on which residency rules rely.
    let has_one_region = members.iter().all(|member| member.region == members[0].region);

    // The more specific entries choose first.
    let mut ordered = Vec::from_iter(entries);
    ordered.sort_by_key(|entry| (!is_named(entry), entry.key.is_none()));

    let mut bound: Vec<Option<Member>> = vec![None; members.len()];
    for entry in ordered {
        let matches = |member: &Member| match &entry.key {
            Some(key) if is_named(entry) => member.name == *key,
            Some(key) => member.region.eq_ignore_ascii_case(key),
            None => has_one_region,
        };
        let Some(index) = (0..members.len()).find(|&index| bound[index].is_none() && matches(&members[index])) else {
            let problem = if entry.key.is_none() && !has_one_region { "needs a region or a member" } else { "matches no free member" };
            return Err(mismatch(&format!("{:?} {problem}", entry.text), members));
        };

        let name = host_label(entry, entries).filter(|_| !is_named(entry)).unwrap_or_else(|| members[index].name.clone());
        bound[index] = Some(Member { name, peer: entry.peer.clone(), client: String::new(), ..members[index].clone() });
    }

    match bound.iter().position(Option::is_none) {
        Some(index) => Err(mismatch(&format!("{} has no host", members[index].name), members)),
        None => Ok(bound.into_iter().flatten().collect()),
    }
}

/// The first label of an entry's host, if the labels of all hosts can serve as names.
fn host_label(entry: &Entry, entries: &[Entry]) -> Option<String> {
    let label = |entry: &Entry| entry.host.split('.').next().unwrap_or_default().to_ascii_lowercase();
    let named_hosts = entries.iter().filter(|entry| entry.host.parse::<IpAddr>().is_err());
    (BTreeSet::from_iter(named_hosts.map(label)).len() == entries.len()).then(|| label(entry))
}

pub(super) fn mismatch(problem: &str, members: &[Member]) -> Error {
    let describe = |member: &Member| match member.region.as_str() {
        "" => member.name.clone(),
        region => format!("{} in {region}", member.name),
    };
    let list = Vec::from_iter(members.iter().map(describe)).join(", ");
    Error::invalid(format!("--hosts: {problem}. The file's members are {list}. Give each one a host, as REGION=HOST or MEMBER=HOST"))
}
