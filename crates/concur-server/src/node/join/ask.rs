//! Asks the members of a cluster for its membership.

use super::{Joined, JoinedGroup};
use crate::node::error::{NodeError, io};
use crate::node::ids::group_id;
use crate::node::peers::{Told, connect};
use concur_core::{GroupId, Wire};
use concur_peers::{Configuration, FEATURE_LEVEL};
use concur_proto::concur::peer::v1::peer_client::PeerClient;
use concur_proto::concur::peer::v1::{ClusterReply, ClusterRequest, Group};
use concur_tls::Dialer;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// For how long members are asked, and how long one of them may take.
const ASKED_FOR: Duration = Duration::from_secs(30);
const ANSWER_TIME_MAX: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(300);
/// `concur member add` changes one namespace after the other, and `default` last. A node that only some namespaces list waits for the
/// rest: until the list has not changed for this long, with and without `default` in it.
const SETTLE_WITH_DEFAULT: Duration = Duration::from_secs(1);
const SETTLE_WITHOUT_DEFAULT: Duration = Duration::from_secs(10);
/// How long a member that restarts waits for answers.
const RESTART_ANSWER_TIME_MAX: Duration = Duration::from_secs(1);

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
    /// Asks the members until one accepts this node, so the operator may still run `concur member add` meanwhile. Must be called
    /// where no runtime runs.
    pub(crate) fn ask(asking: &Asking<'_>) -> Result<Self, NodeError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(io("cannot start a runtime"))?;
        runtime.block_on(asking.ask())
    }

    /// The members' answers, if they let this node join.
    fn told(asking: &Asking<'_>, cluster: u64, replies: &[ClusterReply]) -> Result<Self, Refusal> {
        let malformed = || Refusal::Final("a member's answer could not be read: upgrade one of the two".into());
        let groups = newest_groups(replies).ok_or_else(malformed)?;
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
        Ok(Self { cluster, asked: asking.name.to_owned(), name, groups })
    }

    /// How long to wait for further namespaces to list this node.
    fn settling_time(&self, replies: &[ClusterReply]) -> Duration {
        let has = |id: &u64| self.groups.iter().any(|group| group.id.0 == *id);
        match (has(&group_id("default").0), replies.iter().flat_map(|reply| &reply.other_groups).all(has)) {
            (true, true) => Duration::ZERO,
            (true, false) => SETTLE_WITH_DEFAULT,
            (false, _) => SETTLE_WITHOUT_DEFAULT,
        }
    }
}

impl Asking<'_> {
    async fn ask(&self) -> Result<Joined, NodeError> {
        let until = Instant::now() + ASKED_FOR;
        let mut why = "no other member is named: list them (--initial-cluster)".to_owned();
        let mut logged = BTreeSet::new();
        let (mut namespaces, mut since) = (Vec::new(), Instant::now());
        loop {
            let (mut replies, mut refusals) = self.ask_all(ANSWER_TIME_MAX).await;
            if let Some(cluster) = replies.first().map(|reply| reply.cluster) {
                replies.retain(|reply| reply.cluster == cluster);
                match Joined::told(self, cluster, &replies) {
                    Ok(joined) => {
                        let listed: Vec<String> = joined.groups.iter().map(|group| group.namespace.clone()).collect();
                        if listed != namespaces {
                            tracing::info!(namespaces = listed.join(", "), "the cluster lists this node");
                            (namespaces, since) = (listed, Instant::now());
                        }
                        if since.elapsed() >= joined.settling_time(&replies) {
                            return Ok(joined);
                        }
                        tokio::time::sleep(PAUSE).await;
                        continue;
                    }
                    Err(refusal) => refusals.push(refusal),
                }
            }
            for refusal in refusals {
                why = match refusal {
                    Refusal::Final(why) => return Err(NodeError::Join { why }),
                    Refusal::Later(why) => why,
                };
                if logged.insert(why.clone()) {
                    tracing::warn!("not joined yet: {why}");
                }
            }
            if Instant::now() >= until {
                return Err(NodeError::Join { why });
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Asks all members at once: a namespace may be on some of them only.
    async fn ask_all(&self, time_max: Duration) -> (Vec<ClusterReply>, Vec<Refusal>) {
        let others = self.members.iter().filter(|address| **address != self.own && !address.is_empty());
        let answers = others.map(|address| async move {
            let answer = tokio::time::timeout(time_max, ask(self.dialer, address, self.name, self.token, own_addresses(self.own))).await;
            answer.unwrap_or_else(|_| Err(Refusal::Later(format!("{address} did not answer"))))
        });
        let (mut replies, mut refusals) = (Vec::new(), Vec::new());
        for answer in join_all(answers).await {
            match answer {
                Ok(reply) => replies.push(reply),
                Err(refusal) => refusals.push(refusal),
            }
        }
        (replies, refusals)
    }

    /// Asks once for the groups that list this member of `cluster`. `is_ours` tells a group of a cluster with the same names apart.
    pub(crate) fn listing_groups(&self, cluster: u64, is_ours: impl Fn(&JoinedGroup) -> bool) -> Result<Vec<JoinedGroup>, NodeError> {
        let ask = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let (replies, _) = runtime.block_on(self.ask_all(RESTART_ANSWER_TIME_MAX));
            // A name lookup may still hang.
            runtime.shutdown_background();
            Ok(replies)
        };
        // The caller's thread may have a runtime already.
        let replies = std::thread::scope(|scope| std::thread::Builder::new().spawn_scoped(scope, ask)?.join().unwrap_or(Ok(Vec::new())));
        let mut replies = replies.map_err(io("cannot ask the other members"))?;
        replies.retain(|reply| {
            reply.cluster == cluster && newest_groups(std::slice::from_ref(reply)).is_some_and(|groups| groups.iter().all(&is_ours))
        });
        Ok(newest_groups(&replies).unwrap_or_default())
    }
}

/// Every group in the replies, with its latest configuration; `None` if one cannot be read.
fn newest_groups(replies: &[ClusterReply]) -> Option<Vec<JoinedGroup>> {
    let mut groups: Vec<JoinedGroup> = Vec::new();
    for group in replies.iter().flat_map(|reply| &reply.groups) {
        let (id, configuration) = (GroupId(group.id), Configuration::from_bytes(&group.configuration).ok()?);
        match groups.iter_mut().find(|known| known.id == id) {
            Some(known) if known.configuration.epoch < configuration.epoch => known.configuration = configuration,
            Some(_) => {}
            None => groups.push(JoinedGroup { id, namespace: group.namespace.clone(), per_key: group.per_key, configuration }),
        }
    }
    Some(groups)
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
