//! `Reconfiguration` is a client's reconfig request, parsed.

use crate::codec::{ReconfigRequest, code};
use std::collections::BTreeSet;

/// A change of membership: the servers in `joining` are added or updated, and those in `leaving` are removed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reconfiguration {
    /// The servers to add or update.
    pub joining: Vec<ServerSpec>,
    /// The ids of the servers to remove.
    pub leaving: Vec<u64>,
    /// Whether `joining` is the whole new membership, so that all other servers leave.
    pub replaces_all: bool,
    /// Whether the client named the version of this member's `/zookeeper/config`. The driver must then refuse to change any other.
    pub is_conditional: bool,
}

/// A server in ZooKeeper's notation: `server.ID=HOST:PEER_PORT:ELECTION_PORT[:ROLE][;[CLIENT_HOST:]CLIENT_PORT]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerSpec {
    /// Its number.
    pub id: u64,
    /// Its host. An IPv6 address keeps its brackets.
    pub host: String,
    /// The port for other members.
    pub peer_port: u16,
    /// ZooKeeper's port for elections.
    pub election_port: u16,
    /// Whether its role is `observer` rather than `participant`.
    pub is_observer: bool,
    /// The host for clients, if one is given.
    pub client_host: Option<String>,
    /// The port for clients, if one is given.
    pub client_port: Option<u16>,
}

/// The reason why the driver could not change the membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ReconfigError {
    #[error("the new membership is invalid")]
    BadArguments,
    #[error("no quorum of the new membership is reachable and caught up")]
    NoQuorum,
    #[error("another change of membership is in progress")]
    InProgress,
    #[error("the membership is no longer that of the requested version")]
    BadVersion,
    /// It has no error code: the connection is closed.
    #[error("the outcome of the change is unknown")]
    Unknown,
}

impl ReconfigError {
    pub(crate) fn code(self) -> Option<i32> {
        match self {
            Self::BadArguments => Some(code::BAD_ARGUMENTS),
            Self::NoQuorum => Some(code::NEW_CONFIG_NO_QUORUM),
            Self::InProgress => Some(code::RECONFIG_IN_PROGRESS),
            Self::BadVersion => Some(code::BAD_VERSION),
            Self::Unknown => None,
        }
    }
}

impl Reconfiguration {
    /// Returns `None` if an entry is malformed, a server is listed twice, or nothing is listed. As in ZooKeeper, a whole membership takes
    /// precedence over joining and leaving servers.
    pub(crate) fn parse(request: &ReconfigRequest) -> Option<Self> {
        fn entries(list: &Option<String>) -> impl Iterator<Item = &str> {
            list.iter().flat_map(|list| list.split(',')).map(str::trim).filter(|entry| !entry.is_empty())
        }
        let replaces_all = entries(&request.members).next().is_some();
        let (joining, leaving) = if replaces_all { (&request.members, &None) } else { (&request.joining, &request.leaving) };
        let joining = entries(joining).filter(|entry| !entry.starts_with("version=")).map(ServerSpec::parse).collect::<Option<Vec<_>>>()?;
        let leaving = entries(leaving).map(|id| id.parse().ok()).collect::<Option<Vec<_>>>()?;
        let is_distinct = joining.iter().map(|server| server.id).collect::<BTreeSet<_>>().len() == joining.len();
        let is_conditional = request.from_version != -1;
        (is_distinct && joining.len() + leaving.len() > 0).then_some(Self { joining, leaving, replaces_all, is_conditional })
    }
}

impl ServerSpec {
    /// Parses one `server.ID=…` line, or returns `None` if it is malformed.
    pub fn parse(line: &str) -> Option<Self> {
        let (key, value) = line.split_once('=')?;
        let id = key.trim().strip_prefix("server.")?.parse().ok()?;
        let (peer, client) = value.split_once(';').map_or((value.trim(), None), |(peer, client)| (peer.trim(), Some(client.trim())));
        let (peer, is_observer) = match peer.rsplit_once(':')? {
            (peer, role) if role.eq_ignore_ascii_case("observer") => (peer, true),
            (peer, role) if role.eq_ignore_ascii_case("participant") => (peer, false),
            _ => (peer, false),
        };
        let (peer, election_port) = peer.rsplit_once(':')?;
        let (host, peer_port) = peer.rsplit_once(':')?;
        let (client_host, client_port) = match client.map(|client| client.rsplit_once(':').ok_or(client)) {
            None => (None, None),
            Some(Ok((host, port))) => (Some(parse_host(host)?), Some(port.parse().ok()?)),
            Some(Err(port)) => (None, Some(port.parse().ok()?)),
        };
        let (peer_port, election_port) = (peer_port.parse().ok()?, election_port.parse().ok()?);
        Some(Self { id, host: parse_host(host)?, peer_port, election_port, is_observer, client_host, client_port })
    }
}

fn parse_host(host: &str) -> Option<String> {
    let is_valid = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte)),
    };
    is_valid.then(|| host.to_owned())
}
