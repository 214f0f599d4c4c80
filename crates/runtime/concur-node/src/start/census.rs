//! A [`Poller`] takes the [`Census`] on which a starting node decides.

use super::waiting_room::WaitingRoom;
use crate::config::NodeConfig;
use crate::ids::member_id;
use crate::join::query_own_groups;
use crate::queries::enrolment::{ConnectionQuery, query_member, query_presence};
use concur_directory::{Census, DiskState, MemberReport, Presence, StartStep, StartingNode};
use futures_util::future::join_all;
use std::time::Duration;
use tokio::time::sleep;

/// The backoff between two rounds of polls.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);
pub(super) const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// An unreachable host delays an ordinary restart by this long.
const RESTART_POLL_TIMEOUT: Duration = Duration::from_secs(1);

type HostReply = (Result<Presence, String>, Option<MemberReport>);

#[derive(Debug)]
pub(super) struct Poller {
    /// The names and peer addresses. A name may have several.
    hosts: Vec<(String, String)>,
    interval: Duration,
}

impl Poller {
    pub(super) fn new(hosts: impl IntoIterator<Item = (String, String)>) -> Self {
        Self { hosts: hosts.into_iter().filter(|(_, address)| !address.is_empty()).collect(), interval: POLL_INTERVAL_MIN }
    }

    /// Polls until the node has a step other than waiting.
    pub(super) async fn wait_for_step(&mut self, config: &NodeConfig, node: &StartingNode, room: &WaitingRoom) -> (StartStep, Census) {
        loop {
            match self.decide(config, node).await {
                (StartStep::Wait(reason), _) => self.back_off(room, reason).await,
                decision => return decision,
            }
        }
    }

    /// Polls once, unless the step depends on no reply.
    pub(super) async fn decide(&self, config: &NodeConfig, node: &StartingNode) -> (StartStep, Census) {
        let mut census = Census::default();
        if let Some(step) = node.immediate_step() {
            return (step, census);
        }

        let polls = Vec::from_iter(self.hosts.iter().map(|(name, address)| poll_host(config, node, name, address)));
        let replies = join_all(polls).await;
        let mut replies = Vec::from_iter(self.hosts.iter().map(|(name, _)| name).zip(replies));
        // A name's best reply comes last, and replaces the others.
        replies.sort_unstable_by_key(|(name, (presence, report))| {
            let is_other_node = presence.as_ref().is_ok_and(|presence| !presence.has_name(name));
            (!is_other_node, report.is_some(), presence.is_ok())
        });
        for (name, (presence, report)) in replies {
            census.presences.insert(name.clone(), presence);
            census.members.remove(name);
            census.members.extend(report.map(|report| (name.clone(), report)));
        }
        (node.next_step(&census), census)
    }

    /// States why the node waits, and sleeps until the next attempt.
    pub(super) async fn back_off(&mut self, room: &WaitingRoom, reason: String) {
        room.set_reason(reason);
        sleep(self.interval).await;
        self.interval = (self.interval * 5 / 4).min(POLL_INTERVAL_MAX);
    }

    pub(super) fn reset_backoff(&mut self) {
        self.interval = POLL_INTERVAL_MIN;
    }
}

async fn poll_host(config: &NodeConfig, node: &StartingNode, name: &str, address: &str) -> HostReply {
    let reply = async { tokio::join!(query_presence(&config.dialer, address), query_report(config, node, name, address)) };
    match node.disk {
        DiskState::Member(_) => {
            concur_tls::timeout_after_lookup(address, RESTART_POLL_TIMEOUT, reply).await.unwrap_or_else(|_| (Err("timed out".into()), None))
        }
        _ => reply.await,
    }
}

async fn query_report(config: &NodeConfig, node: &StartingNode, name: &str, address: &str) -> Option<MemberReport> {
    let (cluster, groups, lineage) = query_own_groups(&config.dialer, name, address, &config.cluster_token).await?;
    // Early releases have no lineage.
    let lineage = lineage.unwrap_or_default();
    if lineage.is_blank {
        return None;
    }

    let is_connected = match node.disk {
        DiskState::Moved(own_cluster) => {
            query_member(config, address, own_cluster, ConnectionQuery { name: node.name().into() }).await.ok()
        }
        _ => None,
    };
    let founding_disk = lineage.founders.get(&member_id(cluster, node.name())).map(|disk| disk.incarnation);
    let configurations = groups.into_iter().map(|group| group.configuration).collect();
    Some(MemberReport { cluster, configurations, founding_disk, is_connected })
}
