//! The query with which a node asks its peers for the recoveries and restores that it has missed. The answers go to its
//! [`ServingGate`](crate::groups::serving_gate::ServingGate).
//!
//! Each query has its own connection, because a paused node's links may look open, and a peer of another history accepts none.

use super::DirectoryHandle;
use crate::groups::control::NodeSnapshot;
use crate::groups::serving_gate::ReplacedGroups;
use crate::ids::member_id;
use crate::queries::catalog::RecoveriesQuery;
use concur_directory::{HistoryRelation, Lineage};
use futures_util::future::{join, join_all};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// A silent peer delays the first requests after a start or a pause by this time.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A node's id, and one of its peer addresses.
type PeerAddress = (u64, String);

impl DirectoryHandle {
    pub(crate) async fn handle_recoveries_query(self, _: RecoveriesQuery) -> Option<(Lineage, ReplacedGroups)> {
        let node = &self.0.node;
        Some((node.lineage.current(), node.gate.replaced_groups()))
    }

    /// Keeps the gate informed until the node stops.
    pub(crate) async fn watch_for_recoveries(self) {
        // A node whose peers are in its process has no lease.
        if self.0.node.gate.has_lease_expired() {
            join(self.renew_gate_lease(), self.poll_absent_peers()).await;
        }
    }

    async fn renew_gate_lease(&self) {
        let gate = &self.0.node.gate;
        loop {
            let started_at = Instant::now();
            if gate.has_lease_expired()
                && let Ok(snapshot) = self.0.control.snapshot().await
            {
                self.ask_for_recoveries(&self.member_addresses(&snapshot), &snapshot).await;
            }

            // Another pause may have outdated the answers.
            gate.renew_lease(Instant::now().min(started_at + QUERY_TIMEOUT));
            sleep(RENEWAL_INTERVAL).await;
        }
    }

    /// Asks the peers that have or just had no link, because they may have recovered behind a partition. Meanwhile it asks the others in
    /// turn, which may reach them.
    async fn poll_absent_peers(&self) {
        let mut previously_absent = BTreeSet::new();
        for round in 0_usize.. {
            sleep(POLL_INTERVAL).await;
            let Ok(snapshot) = self.0.control.snapshot().await else { return };
            let (connected, absent): (BTreeSet<_>, BTreeSet<_>) =
                self.member_addresses(&snapshot).into_iter().partition(|(node, _)| snapshot.connected_nodes.contains(node));

            let mut peers = &absent | &previously_absent;
            previously_absent = absent;
            if !peers.is_empty() {
                peers.extend(connected.iter().nth(round % connected.len().max(1)).cloned());
                self.ask_for_recoveries(&peers, &snapshot).await;
            }
        }
    }

    fn member_addresses(&self, snapshot: &NodeSnapshot) -> BTreeSet<PeerAddress> {
        let identity = &self.0.node.local_identity;
        let members = snapshot.groups.values().flat_map(|group| &group.configuration.members);
        let others = members.filter(|member| member.name != identity.name && !member.peer.is_empty());
        let distinct: BTreeSet<_> = others.map(|member| (&member.name, &member.peer)).collect();
        distinct.into_iter().map(|(name, address)| (member_id(identity.link_cluster_id, name), address.clone())).collect()
    }

    async fn ask_for_recoveries(&self, peers: &BTreeSet<PeerAddress>, snapshot: &NodeSnapshot) {
        let mut queries = Vec::new();
        for (_, address) in peers {
            queries.push(concur_tls::timeout_after_lookup(address, QUERY_TIMEOUT, self.fetch_recoveries(address, snapshot)));
        }
        join_all(queries).await;
    }

    async fn fetch_recoveries(&self, address: &str, snapshot: &NodeSnapshot) {
        let Some((lineage, replaced)) = self.0.peer_client.query(address, &RecoveriesQuery).await else { return };

        let node = &self.0.node;
        let own_lineage = node.lineage.current();
        match own_lineage.relation_to(&lineage) {
            HistoryRelation::Same => node.gate.record_replaced_groups(replaced),
            // The namespaces that the survivor does not have continue here.
            HistoryRelation::Descendant => {
                let missed = lineage.recoveries.iter().filter(|recovery| !own_lineage.recoveries.contains(recovery));
                let recovered = missed.flat_map(|recovery| recovery.groups.intersection(&lineage.groups));
                node.gate.record_offline_recovery(recovered.copied().filter(|id| snapshot.groups.contains_key(id)));
            }
            _ => {}
        }
    }
}
