//! Asks the members of a cluster for its membership.

use super::{Joined, JoinedGroup};
use crate::node::error::{NodeError, io};
use crate::node::peers::{Told, connect};
use concur_core::{GroupId, Wire};
use concur_peers::{Configuration, FEATURE_LEVEL};
use concur_proto::concur::peer::v1::peer_client::PeerClient;
use concur_proto::concur::peer::v1::{ClusterReply, ClusterRequest, Group};
use concur_tls::Dialer;
use std::collections::BTreeSet;
use std::time::Duration;

/// For how long members are asked in turn, and how long one of them may take.
const ASKED_FOR: Duration = Duration::from_secs(30);
const ANSWER_TIME_MAX: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(300);

/// The joining node, and the members that it asks.
pub(crate) struct Asking<'a> {
    pub(crate) name: &'a str,
    pub(crate) token: &'a str,
    /// Where peers reach this node.
    pub(crate) own: &'a str,
    /// Where the members are reached.
    pub(crate) members: Vec<&'a str>,
    /// How they are connected to.
    pub(crate) dialer: &'a Dialer,
}

impl Joined {
    /// Asks the members in turn until one accepts this node, so the operator may still run `concur member add` meanwhile. Must be called
    /// where no runtime runs.
    pub(crate) fn ask(asking: &Asking<'_>) -> Result<Self, NodeError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(io("cannot start a runtime"))?;
        runtime.block_on(asking.ask())
    }

    /// A member's answer, if it lets this node join.
    fn told(asking: &Asking<'_>, reply: ClusterReply) -> Result<Self, Refusal> {
        let malformed = || Refusal::Final("a member's answer could not be read: upgrade one of the two".into());
        let mut groups = Vec::new();
        for group in reply.groups {
            let configuration = Configuration::from_bytes(&group.configuration).map_err(|_| malformed())?;
            groups.push(JoinedGroup { id: GroupId(group.id), namespace: group.namespace, per_key: group.per_key, configuration });
        }
        let own = own_addresses(asking.own);
        // The address comes first: a member that is being replaced may still have the name.
        let members = || groups.iter().flat_map(|group| &group.configuration.members);
        let listed = members().find(|member| own.contains(&member.peer)).or_else(|| members().find(|member| member.name == asking.name));
        let name = listed.ok_or_else(malformed)?.name.clone();
        let voter = |group: &JoinedGroup| group.configuration.named(&name).is_some_and(|member| member.role.votes());
        if groups.iter().any(voter) {
            return Err(Refusal::Later(format!(
                "{name} votes in this cluster, and this data directory is empty: what it promised would be forgotten. Bring its data directory \
                 back, or run `concur member replace {name}`, so that it is rebuilt from its peers"
            )));
        }
        Ok(Self { cluster: reply.cluster, asked: asking.name.to_owned(), name, groups })
    }
}

impl Asking<'_> {
    async fn ask(&self) -> Result<Joined, NodeError> {
        let until = tokio::time::Instant::now() + ASKED_FOR;
        let mut why = "no other member is named: list them (--initial-cluster)".to_owned();
        let mut told = BTreeSet::new();
        loop {
            for address in self.members.iter().filter(|address| **address != self.own && !address.is_empty()) {
                let said = match tokio::time::timeout(ANSWER_TIME_MAX, self.ask_one(address)).await {
                    Ok(Ok(joined)) => return Ok(joined),
                    Ok(Err(Refusal::Final(why))) => return Err(NodeError::Join { why }),
                    Ok(Err(Refusal::Later(error))) => error,
                    Err(_) => format!("{address} did not answer"),
                };
                if told.insert(said.clone()) {
                    tracing::warn!(member = address, "not joined yet: {said}");
                }
                why = said;
            }
            if tokio::time::Instant::now() >= until {
                return Err(NodeError::Join { why });
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn ask_one(&self, address: &str) -> Result<Joined, Refusal> {
        Joined::told(self, ask(self.dialer, address, self.name, self.token, own_addresses(self.own)).await?)
    }
}

/// Asks one node, of whose cluster the caller is a member.
pub(crate) async fn ask_one(dialer: &Dialer, address: &str, name: &str, token: &str, own: &str) -> Result<Told, String> {
    match tokio::time::timeout(ANSWER_TIME_MAX, ask(dialer, address, name, token, own_addresses(own))).await {
        Ok(Ok(reply)) => {
            let read = |group: &Group| Some((GroupId(group.id), Configuration::from_bytes(&group.configuration).ok()?));
            Ok(Told { cluster: reply.cluster, configurations: reply.groups.iter().filter_map(read).collect() })
        }
        Ok(Err(Refusal::Final(why) | Refusal::Later(why))) => Err(why),
        Err(_) => Err("no answer".into()),
    }
}

async fn ask(dialer: &Dialer, address: &str, name: &str, token: &str, peers: Vec<String>) -> Result<ClusterReply, Refusal> {
    let channel = connect(dialer, address).await.map_err(|error| Refusal::Later(format!("{address}: {error}")))?;
    let request = ClusterRequest { name: name.into(), token: token.into(), peers, level: FEATURE_LEVEL };
    match PeerClient::new(channel).cluster(request).await {
        Ok(reply) => Ok(reply.into_inner()),
        Err(status) if status.code() == tonic::Code::FailedPrecondition => Err(Refusal::Final(status.message().into())),
        Err(status) => Err(Refusal::Later(status.message().into())),
    }
}

/// Where peers reach this node, as the member list may have it: `localhost` is 127.0.0.1.
fn own_addresses(own: &str) -> Vec<String> {
    let (name, number) = ("localhost:", "127.0.0.1:");
    let other = if own.contains(name) { own.replace(name, number) } else { own.replace(number, name) };
    let mut addresses = vec![own.to_owned(), other];
    addresses.dedup();
    addresses
}

enum Refusal {
    Final(String),
    Later(String),
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_node_on_this_machine_is_known_by_both_its_addresses() {
        assert_eq!(super::own_addresses("127.0.0.1:1"), ["127.0.0.1:1", "localhost:1"]);
        assert_eq!(super::own_addresses("https://localhost:1"), ["https://localhost:1", "https://127.0.0.1:1"]);
        assert_eq!(super::own_addresses("10.0.0.1:1"), ["10.0.0.1:1"]);
    }
}
