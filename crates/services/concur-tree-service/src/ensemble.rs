//! `Ensemble` describes a tree's members in the format of `/zookeeper/config`.
//!
//! A member's entry comes from this node's options, or else from the published text, which keeps what a `reconfig` request has said. The
//! rest is derived from the member's addresses and the namespace's `zookeeper_port`.

use crate::options::{EnsembleServer, TreeOptions};
use concur_node::LocalReplica;
use concur_peers::{Configuration, Member, Role};
use concur_tree::{CONFIG_PATH, Identity, Outcome, Read, Tree};
use concur_zookeeper::ServerSpec;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The entry of each member, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Ensemble {
    pub(crate) servers: BTreeMap<String, EnsembleServer>,
    /// Whether every id comes from the options or from the member's name, and so survives changes of membership.
    pub(crate) has_stable_ids: bool,
}

impl Ensemble {
    pub(crate) fn of(local: &LocalReplica<Tree>, options: &TreeOptions) -> Self {
        let members = &local.replica().settings().configuration.members;
        let stable_id = |member: &Member| options.ensemble.get(&member.name).map(|server| server.id).or(member.name.parse().ok());
        let has_stable_ids = members.iter().all(|member| stable_id(member).is_some());
        let published: Vec<_> = published_text(local.replica().machine()).lines().filter_map(ServerSpec::parse).collect();
        let port = local.settings().zookeeper_port().filter(|_| options.listen.is_empty());
        let server = |member: &Member| {
            let id = stable_id(member).filter(|_| has_stable_ids).unwrap_or(u64::from(member.id.0) + 1);
            let peer = concur_tls::host_port(&member.peer);
            let is_at_peer = |server: &EnsembleServer| server.quorum_address.rsplit_once(':').is_some_and(|(address, _)| address == peer);
            let known = options.ensemble.get(&member.name).cloned().or_else(|| {
                let was_requested = |spec: &&ServerSpec| spec.id == id && spec.election_port != spec.peer_port;
                published.iter().find(was_requested).map(server_of).filter(is_at_peer)
            });
            // Concur has no port for elections.
            let quorum_address = format!("{peer}:{}", peer.rsplit_once(':').map_or("", |(_, port)| port));
            let mut server = EnsembleServer { id, ..known.unwrap_or(EnsembleServer { id, quorum_address, client_address: None }) };
            if let Some(port) = port {
                server.client_address = host_of(local.client_address(member)).or(host_of(peer)).map(|host| format!("{host}:{port}"));
            }
            (member.name.clone(), server)
        };
        Self { servers: members.iter().map(server).collect(), has_stable_ids }
    }

    /// Records a server's addresses from a `reconfig` request, if the server is new or only its peer address is known.
    pub(crate) fn learn_addresses(&mut self, spec: &ServerSpec) {
        match self.servers.values_mut().find(|server| server.id == spec.id) {
            None => drop(self.servers.insert(spec.id.to_string(), server_of(spec))),
            Some(server) if is_derived(server, spec) => {
                let requested = server_of(spec);
                server.quorum_address = requested.quorum_address;
                server.client_address = server.client_address.take().or(requested.client_address);
            }
            Some(_) => {}
        }
    }

    /// The `server.N=…` lines. They are empty if a member has no peer address.
    pub(crate) fn text(&self, configuration: &Configuration) -> String {
        let entry = |member: &Member| Some((self.servers.get(&member.name).filter(|_| !member.peer.is_empty())?, member.role));
        let mut entries: Vec<_> = configuration.members.iter().map(entry).collect::<Option<_>>().unwrap_or_default();
        entries.sort_by_key(|(server, _)| server.id);
        let lists_clients = entries.iter().all(|(server, _)| server.client_address.is_some());
        let line = |(EnsembleServer { id, quorum_address, client_address }, role): &(&EnsembleServer, Role)| {
            let role = if *role == Role::Observer { "observer" } else { "participant" };
            let client = client_address.as_ref().filter(|_| lists_clients).map(|address| format!(";{address}")).unwrap_or_default();
            format!("server.{id}={quorum_address}:{role}{client}")
        };
        entries.iter().map(line).collect::<Vec<_>>().join("\n")
    }
}

/// Adds the version by which a `reconfig` request can name these lines.
pub(crate) fn with_version(lines: String, epoch: u64) -> String {
    if lines.is_empty() { lines } else { format!("{lines}\nversion={epoch:x}") }
}

/// Whether `spec` agrees with the server's host, peer port and, if it is known, election port.
pub(crate) fn has_quorum_address(server: &EnsembleServer, spec: &ServerSpec) -> bool {
    server.quorum_address == server_of(spec).quorum_address || is_derived(server, spec)
}

/// Whether the server's entry was derived from the peer address in `spec`. Such an entry repeats the peer port as its election port.
fn is_derived(server: &EnsembleServer, spec: &ServerSpec) -> bool {
    server.quorum_address == format!("{}:{1}:{1}", spec.host, spec.peer_port)
}

fn server_of(spec: &ServerSpec) -> EnsembleServer {
    let ServerSpec { id, host, peer_port, election_port, client_host, client_port, .. } = spec;
    let client_address = client_port.map(|port| format!("{}:{port}", client_host.as_deref().unwrap_or("0.0.0.0")));
    EnsembleServer { id: *id, quorum_address: format!("{host}:{peer_port}:{election_port}"), client_address }
}

/// The `server.N=…` lines of `/zookeeper/config`.
pub(crate) fn published_text(tree: &Tree) -> String {
    let read = Read::GetData { path: CONFIG_PATH.into() };
    let Outcome::Data { data: Some(data), .. } = tree.read(&read, &[Identity::superuser()], None) else { return String::new() };
    String::from_utf8_lossy(&data).lines().filter(|line| line.starts_with("server.")).collect::<Vec<_>>().join("\n")
}

/// The host of an address that clients can dial.
fn host_of(address: &str) -> Option<&str> {
    let (host, _) = concur_tls::host_port(address).rsplit_once(':').filter(|_| concur_tls::unix_path(address).is_none())?;
    (!host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())).then_some(host)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use concur_base::ReplicaId;

    /// The members of these lines, named by their ids.
    pub(crate) fn ensemble_of(lines: &[&str]) -> (Ensemble, Configuration) {
        let specs: Vec<_> = lines.iter().map(|line| ServerSpec::parse(line).unwrap()).collect();
        let member = |(id, spec): (u8, &ServerSpec)| Member {
            id: ReplicaId(id),
            name: spec.id.to_string(),
            role: if spec.is_observer { Role::Observer } else { Role::Voter },
            peer: format!("{}:{}", spec.host, spec.peer_port),
            ..Member::default()
        };
        let servers = specs.iter().map(|spec| (spec.id.to_string(), server_of(spec))).collect();
        (Ensemble { servers, has_stable_ids: true }, Configuration::initial("any", (0..).zip(&specs).map(member).collect()))
    }

    #[test]
    fn client_addresses_are_listed_for_all_members_or_for_none() {
        let text = |lines: &[&str]| {
            let (ensemble, configuration) = ensemble_of(lines);
            ensemble.text(&configuration)
        };
        let both = "server.1=a:1:2:participant;a:3\nserver.2=b:1:2:observer;0.0.0.0:3";
        assert_eq!(text(&["server.2=b:1:2:observer;3", "server.1=a:1:2;a:3"]), both);
        assert_eq!(text(&["server.1=a:1:2;a:3", "server.2=b:1:2"]), "server.1=a:1:2:participant\nserver.2=b:1:2:participant");
    }

    #[test]
    fn wildcards_and_unix_sockets_have_no_host() {
        assert_eq!(["https://a:1", "[::1]:1", "0.0.0.0:1", "unix:/a:1", ""].map(host_of), [Some("a"), Some("[::1]"), None, None, None]);
    }
}
