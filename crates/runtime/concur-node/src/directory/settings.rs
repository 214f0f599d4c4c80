//! The query with which a node learns whether a namespace's members run it, and have applied its settings.

use super::{DirectoryHandle, directory_id};
use crate::queries::catalog::SettingsQuery;
use concur_base::GroupId;
use concur_directory::AdminReply;
use concur_peers::{Member, Role};
use futures_util::future::join_all;
use std::task::Poll;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long a member waits for the settings to take effect, and how long the querying node waits for its reply.
const APPLY_TIMEOUT: Duration = Duration::from_secs(3);
const PEER_TIMEOUT: Duration = Duration::from_secs(4);
/// How long the querying node waits for a node that is not a member. It must not delay the members' result by much.
const NON_MEMBER_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl DirectoryHandle {
    /// Waits until the reachable members have applied a namespace's settings. The reply marks it as blocked only if some have not.
    /// Meanwhile the other reachable nodes get a moment to learn of the namespace, so that they can refer its clients to the members.
    pub(crate) async fn check_settings(&self, name: &str, reply: &mut AdminReply) {
        reply.plan.blocked.retain(|(blocked, _)| blocked != name);
        let Some((id, namespace)) = reply.directory.namespace(name) else { return };
        let (version, unreachable) = (reply.directory.version, &reply.availability.unreachable);
        let members = namespace.configuration.members.iter();
        let members = members.filter(|member| !matches!(member.role, Role::Promised { .. }) && !unreachable.contains(&member.name));
        let queries: Vec<_> = members.map(|member| self.query_settings(member, id, version)).collect();

        let mut catch_ups = Vec::new();
        for (node_name, node) in &reply.directory.nodes {
            let is_member = namespace.configuration.member_by_name(node_name).is_some();
            if !is_member && node.has_disk() && !unreachable.contains(node_name) {
                catch_ups.push(self.await_directory_version(node_name, &node.peer, version));
            }
        }

        let (failures, _) = tokio::join!(join_all(queries), join_all(catch_ups));
        let failures: Vec<String> = failures.into_iter().flatten().collect();
        reply.plan.blocked.extend((!failures.is_empty()).then(|| (name.to_owned(), failures.join("; "))));
    }

    pub(crate) async fn handle_settings_query(self, query: SettingsQuery) -> Option<Option<String>> {
        Some(self.await_settings(query.id, query.version).await)
    }

    /// Why a member has not applied the settings.
    async fn query_settings(&self, member: &Member, id: GroupId, version: u64) -> Option<String> {
        let failure = if member.name == self.0.node.local_identity.name {
            self.await_settings(id, version).await
        } else {
            let address = concur_directory::peer_address(&member.name, &member.peer);
            match timeout(PEER_TIMEOUT, self.0.peer_client.query(&address, &SettingsQuery { id, version })).await {
                Ok(Some(failure)) => failure,
                _ => Some("it did not answer, and may run an earlier release".into()),
            }
        };
        Some(format!("{}: {}", member.name, failure?))
    }

    /// Waits briefly until a node's copy of the directory has reached a version.
    async fn await_directory_version(&self, name: &str, peer: &str, version: u64) {
        // No namespace has the directory's id, so every release answers as soon as it has that version.
        let query = SettingsQuery { id: directory_id(), version };
        if name == self.0.node.local_identity.name {
            let _ = timeout(NON_MEMBER_TIMEOUT, self.await_settings(query.id, version)).await;
        } else {
            let address = concur_directory::peer_address(name, peer);
            let _ = timeout(NON_MEMBER_TIMEOUT, self.0.peer_client.query(&address, &query)).await;
        }
    }

    /// Waits until this node has applied the settings of this version of the directory, or of a later one. Returns why it has not.
    async fn await_settings(&self, id: GroupId, version: u64) -> Option<String> {
        let wait = async {
            loop {
                if let Poll::Ready(failure) = self.settings_progress(id, version).await {
                    return failure;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(APPLY_TIMEOUT, wait).await.unwrap_or_else(|_| Some("it has not applied them yet".into()))
    }

    async fn settings_progress(&self, id: GroupId, version: u64) -> Poll<Option<String>> {
        let Some(directory) = self.local_copy().filter(|directory| directory.version >= version) else { return Poll::Pending };
        let Some(namespace) = directory.namespaces.get(&id) else { return Poll::Ready(Some("the namespace has been removed".into())) };
        let Some(entry) = self.0.groups.get(&namespace.name).filter(|entry| entry.id == id) else { return Poll::Pending };
        let Ok(status) = entry.any_handle().status().await else { return Poll::Pending };
        let mut wanted = namespace.spec.settings.clone();
        wanted.lead = wanted.lead.map(|preferences| directory.resolve_leaders(&preferences, &status.configuration));
        let (applied, ports) = (entry.settings(), entry.ports());
        let has_quota = status.quota_bytes == 0 || wanted.quota_bytes.is_none_or(|quota_bytes| quota_bytes == status.quota_bytes);
        match wanted.or(&applied) == applied && has_quota && ports.keys().copied().eq(applied.own_port()) {
            true => Poll::Ready(ports.into_values().find_map(Result::err)),
            false => Poll::Pending,
        }
    }
}
