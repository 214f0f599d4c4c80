//! The servers of an ensemble, from the keys `server.N`, `group.N` and `weight.N`.

use super::settings::Settings;
use crate::terminal::exit::CliResult;
use concur::Quorums;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

const SERVER_SYNTAX: &str = "HOST:PORT:PORT[:participant|:observer][;[HOST:]PORT], with an IPv6 address in brackets";

/// The listed servers and their quorums. A standalone server may list none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Ensemble {
    pub(super) servers: BTreeMap<u64, Server>,
    pub(super) quorums: Quorums,
}

/// One `server.N` line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Server {
    pub(super) peer: Address,
    pub(super) election_port: u16,
    pub(super) is_observer: bool,
    /// The address on which it listens for clients, if the line has one.
    pub(super) client: Option<Address>,
    pub(super) weight: u64,
    /// Its group, if groups define the quorums.
    pub(super) group: Option<u64>,
}

/// A host name or an IP address without brackets, and a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Address {
    pub(super) host: String,
    pub(super) port: u16,
}

impl Address {
    pub(super) fn new(host: &str, port: u16) -> Self {
        Self { host: host.trim_matches(['[', ']']).to_owned(), port }
    }

    /// Parses `[HOST:]PORT`.
    pub(super) fn parse(text: &str, default_host: &str) -> Option<Self> {
        let (host, port) = if text.contains(':') { split_host(text)? } else { (default_host, text) };
        Some(Self::new(host, parse_port(port)?))
    }

    /// Whether the host stands for all addresses of a machine.
    pub(super) fn is_wildcard(&self) -> bool {
        self.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
    }

    pub(super) fn is_loopback(&self) -> bool {
        self.host.eq_ignore_ascii_case("localhost") || self.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// Whether a text is a host name or an IP address.
pub(super) fn is_host(text: &str) -> bool {
    let is_name = (1..=253).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    is_name || text.parse::<IpAddr>().is_ok()
}

impl Ensemble {
    pub(super) fn from_settings(settings: &Settings) -> CliResult<Self> {
        let mut servers = BTreeMap::new();
        for (key, value) in settings.with_prefix("server.") {
            if value.contains('|') {
                return Err(settings.error(key, "several addresses for one server (multiAddress) are not supported; keep one"));
            }
            let server = parse_server(value).ok_or_else(|| settings.unexpected(key, SERVER_SYNTAX))?;
            if servers.insert(number_in_key(settings, key)?, server).is_some() {
                return Err(settings.error(key, "another key has the same server id"));
            }
        }
        let mut ensemble = Self { servers, quorums: Quorums::Majority };
        ensemble.read_weights(settings)?;
        ensemble.read_groups(settings)?;
        match ensemble.servers.keys().next() {
            Some(id) if ensemble.voters().next().is_none() => {
                Err(settings.error(&format!("server.{id}"), "no server votes; at least one must be a participant with a weight above 0"))
            }
            _ => Ok(ensemble),
        }
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = (&u64, &Server)> {
        self.servers.iter().filter(|(_, server)| !server.is_observer)
    }

    fn read_weights(&mut self, settings: &Settings) -> CliResult {
        for (key, _) in settings.with_prefix("weight.") {
            let id = number_in_key(settings, key)?;
            let server = self.servers.get_mut(&id).ok_or_else(|| settings.error(key, &format!("there is no `server.{id}`")))?;
            match settings.number(key, 0..=u64::from(u32::MAX))?.unwrap_or(1) {
                0 if !server.is_observer => {
                    settings.note_key(key, "a server of weight 0 runs as an observer");
                    server.is_observer = true;
                }
                _ if server.is_observer => {}
                weight => server.weight = weight,
            }
        }
        Ok(())
    }

    /// A quorum of ZooKeeper has more than half of the weight in more than half of the groups. Concur weighs servers or counts groups.
    fn read_groups(&mut self, settings: &Settings) -> CliResult {
        let mut groups: BTreeMap<u64, u64> = BTreeMap::new();
        for (key, value) in settings.with_prefix("group.") {
            for id in value.split(':') {
                let id = id.trim().parse().map_err(|_| settings.unexpected(key, "server ids separated by colons, such as 1:2:3"))?;
                if !self.servers.contains_key(&id) {
                    return Err(settings.error(key, &format!("there is no `server.{id}`")));
                }
                if let Some(other_group) = groups.insert(id, number_in_key(settings, key)?) {
                    return Err(settings.error(key, &format!("server {id} is already in group {other_group}")));
                }
            }
        }
        let mut weights_by_group: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
        for (id, server) in self.voters().filter(|_| !groups.is_empty()) {
            let group = groups.get(id).ok_or_else(|| settings.error(&format!("server.{id}"), "every participant must be in a group"))?;
            weights_by_group.entry(*group).or_default().insert(server.weight);
        }
        if weights_by_group.len() < 2 {
            return Ok(());
        }
        if let Some((group, _)) = weights_by_group.iter().find(|(_, weights)| weights.len() > 1) {
            let problem = "its servers have different weights, which is supported only with a single group; give them one weight, or 0";
            return Err(settings.error(&format!("group.{group}"), problem));
        }
        self.quorums = Quorums::ByRegion;
        for (id, server) in &mut self.servers {
            (server.group, server.weight) = (groups.get(id).copied(), 1);
        }
        Ok(())
    }
}

fn number_in_key(settings: &Settings, key: &str) -> CliResult<u64> {
    let number = key.split_once('.').and_then(|(_, number)| number.parse::<i64>().ok()).and_then(|number| u64::try_from(number).ok());
    number.ok_or_else(|| settings.error(key, "the key must end in a number, such as `.1`"))
}

fn parse_server(text: &str) -> Option<Server> {
    let (peer_part, client_part) = text.split_once(';').map_or((text, ""), |(peer, client)| (peer.trim(), client.trim()));
    let (host, rest) = split_host(peer_part)?;
    let mut fields = rest.split(':').map(str::trim);
    let (peer_port, election_port) = (parse_port(fields.next()?)?, parse_port(fields.next()?)?);
    let is_observer = match fields.next().map(str::to_lowercase).as_deref() {
        None | Some("participant") => false,
        Some("observer") => true,
        Some(_) => return None,
    };
    let client = if client_part.is_empty() { None } else { Some(Address::parse(client_part, "0.0.0.0")?) };
    let server = Server { peer: Address::new(host, peer_port), election_port, is_observer, client, weight: 1, group: None };
    fields.next().is_none().then_some(server)
}

/// Splits `HOST:REST` or `[HOST]:REST`.
fn split_host(text: &str) -> Option<(&str, &str)> {
    let (host, rest) = text.strip_prefix('[').map_or_else(|| text.split_once(':'), |text| text.split_once("]:"))?;
    is_host(host.trim()).then_some((host.trim(), rest))
}

fn parse_port(text: &str) -> Option<u16> {
    text.trim().parse().ok().filter(|port| *port != 0)
}
