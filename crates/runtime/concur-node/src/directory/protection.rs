//! The peer queries with which a node learns whether the namespaces that it does not host are protected.
//!
//! A namespace is *protected* while its auth is enabled, and a cluster while its primary namespace is. Only a namespace's members have this
//! state, so other nodes ask them, at their peer addresses and for each request. A replicated copy would admit requests until it had caught
//! up. The directory has such a copy only as a fallback, so that a namespace does not become open when its members are down.

use super::DirectoryHandle;
use crate::groups::group_table::GroupEntry;
use crate::handle::{Level, MemberState};
use crate::queries::catalog::{ProtectionQuery, ProtectionReply, ProtectionReport, ProtectionSurveyQuery};
use concur_base::GroupId;
use concur_directory::{Command, Directory, Lifecycle, peer_address};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How long a member tries to catch up before it responds from its applied state.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(750);
/// How long a query waits for silent members if it has an unconfirmed answer. Clients give a node two seconds to report its status.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(1250);
/// How long a member tries to catch up for a survey.
const SURVEY_CATCH_UP_TIMEOUT: Duration = Duration::from_millis(1500);
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// What a member of the primary namespace says about the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReportedProtection {
    /// It is protected.
    Protected,
    /// It is open.
    Open,
    /// It is open in the member's applied state, which no quorum has confirmed.
    Unconfirmed,
}

/// The namespaces, besides the primary one, that are not known to be open.
#[derive(Debug, Default)]
pub struct ProtectionSurvey {
    /// Those that have auth enabled, or had it when their members last responded.
    pub protected: BTreeSet<String>,
    /// Those for which no member has responded.
    pub unverified: BTreeMap<GroupId, String>,
}

impl ProtectionSurvey {
    fn record(&mut self, reports: Vec<ProtectionReport>, directory: Option<&Directory>) {
        for ProtectionReport { id, name, is_protected } in reports {
            // Without a directory, a node may not know all namespaces. With one, a namespace that is not awaited may have been removed.
            if (self.unverified.remove(&id).is_some() || directory.is_none()) && is_protected {
                self.protected.insert(name);
            }
        }
    }
}

impl DirectoryHandle {
    /// Asks the members of the primary namespace whether the cluster is protected. Returns `None` if none responds within `timeout`.
    pub async fn query_protection(&self, timeout: Duration) -> Option<ReportedProtection> {
        let addresses = self.primary_peer_addresses().await;
        let member_has_directory = AtomicBool::new(false);
        let replies = addresses.iter().map(|address| self.fetch_protection(address, &member_has_directory)).collect();
        match best_answer(replies, timeout).await? {
            // Either node may have an empty disk, and so not know that the cluster has a directory.
            ReportedProtection::Unconfirmed if !member_has_directory.load(Ordering::Relaxed) && !self.exists().await => {
                Some(ReportedProtection::Open)
            }
            answer => Some(answer),
        }
    }

    /// Finds the protected namespaces besides the primary one, and waits up to `timeout` for other nodes. At [`Level::Strong`], a namespace
    /// counts as open only if it has a quorum. At a weaker level, one member's applied state is enough, and unreachable nodes are skipped.
    pub async fn survey_protection(&self, level: Level, timeout: Duration) -> ProtectionSurvey {
        let directory = if level == Level::Strong { self.newest_copy().await } else { self.local_copy() };
        let (directory, mut survey) = (directory.as_deref(), ProtectionSurvey::default());
        for (id, namespace) in directory.iter().flat_map(|directory| directory.live_namespaces()) {
            match &namespace.lifecycle {
                Lifecycle::Creating(commands) => {
                    survey.protected.extend((namespace.is_protected || !commands.is_empty()).then(|| namespace.name.clone()))
                }
                _ => drop(survey.unverified.insert(id, namespace.name.clone())),
            }
        }
        if directory.is_none() {
            survey.unverified.extend(self.0.node.config.groups.iter().map(|group| (group.id, group.name.clone())));
            survey.unverified.extend(self.0.groups.all().iter().map(|group| (group.id, group.name.clone())));
        }
        survey.unverified.remove(&self.primary_group());
        survey.record(self.local_reports(level).await, directory);
        let asks_all_nodes = level == Level::Strong && directory.is_none();
        if survey.unverified.is_empty() && !asks_all_nodes {
            return survey;
        }
        let addresses = match directory {
            Some(directory) => self.holder_addresses(directory, &survey, level),
            None => self.known_peer_addresses().await,
        };
        let mut replies: FuturesUnordered<_> = addresses.iter().map(|address| self.fetch_reports(address, level)).collect();
        let collect_replies = async {
            while (asks_all_nodes || !survey.unverified.is_empty())
                && let Some(reports) = replies.next().await
            {
                survey.record(reports.unwrap_or_default(), directory);
            }
        };
        let _ = tokio::time::timeout(timeout, collect_replies).await;
        if level != Level::Strong {
            let unverified = survey.unverified.keys().filter_map(|id| directory?.namespaces.get(id));
            survey.protected.extend(unverified.filter(|namespace| namespace.is_protected).map(|namespace| namespace.name.clone()));
        }
        survey
    }

    /// Keeps the directory's record of protection current for the namespaces that this node leads. Runs until the node stops.
    pub(crate) async fn report_protection(self) {
        if self.subscribe().wait_for(Option::is_some).await.is_err() {
            return;
        }
        // For each group, the last record that matched its state, and its stored position at that time.
        let mut matches = BTreeMap::new();
        while let Some((snapshot, directory)) = self.0.control.snapshot().await.ok().zip(self.local_copy()) {
            matches.retain(|id, _| snapshot.groups.contains_key(id));
            for (id, namespace) in directory.live_namespaces() {
                let Some(group) = snapshot.groups.get(&id).filter(|group| group.is_leader) else { continue };
                // A change of access is stored at once, so a sleeping group at the same position need not be asked again.
                let record = (namespace.is_protected, group.stored_position);
                if group.entry.sleeps_with_quorum() && matches.get(&id) == Some(&record) {
                    continue;
                }
                let applied = applied_protection(&group.entry).await;
                if applied == Some(namespace.is_protected) {
                    matches.insert(id, record);
                }

                // A deposed leader may have old state, so a difference is confirmed by a quorum.
                if applied == Some(!namespace.is_protected)
                    && let Some(ProtectionReport { is_protected, .. }) = report(&group.entry, Level::Strong).await
                    && self.0.execute(Command::ReportProtection { id, is_protected }, None).await.is_err()
                {
                    break;
                }
            }
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
    }

    /// The peer addresses of the other nodes that hold an unverified namespace.
    fn holder_addresses(&self, directory: &Directory, survey: &ProtectionSurvey, level: Level) -> BTreeSet<String> {
        let (availability, own_name) = (self.0.availability.borrow(), &self.0.node.local_identity.name);
        let holders = survey.unverified.keys().flat_map(|id| directory.namespaces[id].holders.keys());
        let holders = holders.filter(|name| *name != own_name && (level == Level::Strong || !availability.unreachable.contains(*name)));
        holders.filter_map(|name| Some(peer_address(name, &directory.nodes.get(name)?.peer))).collect()
    }

    /// The peer addresses of the primary namespace's members. Without a directory, those of all nodes that this one knows.
    async fn primary_peer_addresses(&self) -> BTreeSet<String> {
        match self.local_copy().as_deref().and_then(|directory| directory.primary_namespace()) {
            Some((_, primary)) => self.other_addresses(primary.configuration.members.iter().map(|member| (&member.name, &member.peer))),
            None => self.known_peer_addresses().await,
        }
    }

    /// The peer addresses in this node's configuration and in those of its groups.
    pub(crate) async fn known_peer_addresses(&self) -> BTreeSet<String> {
        let snapshot = self.0.control.snapshot().await;
        let members = snapshot.iter().flat_map(|snapshot| snapshot.groups.values()).flat_map(|group| &group.configuration.members);
        self.other_addresses(
            self.0
                .node
                .config
                .members
                .iter()
                .map(|member| (&member.name, &member.peer))
                .chain(members.map(|member| (&member.name, &member.peer))),
        )
    }

    fn other_addresses<'a>(&self, members: impl Iterator<Item = (&'a String, &'a String)>) -> BTreeSet<String> {
        let own_address = peer_address(self.node_name(), &self.0.node.local_identity.peer_address);
        members.map(|(name, peer)| peer_address(name, peer)).filter(|address| *address != own_address).collect()
    }

    async fn fetch_protection(&self, address: &str, has_directory: &AtomicBool) -> Option<ReportedProtection> {
        let reply = self.0.peer_client.query(address, &ProtectionQuery).await?;
        has_directory.fetch_or(reply.has_directory, Ordering::Relaxed);
        Some(match reply {
            ProtectionReply { is_protected: true, .. } => ReportedProtection::Protected,
            ProtectionReply { is_unconfirmed: true, .. } => ReportedProtection::Unconfirmed,
            _ => ReportedProtection::Open,
        })
    }

    async fn fetch_reports(&self, address: &str, level: Level) -> Option<Vec<ProtectionReport>> {
        self.0.peer_client.query(address, &ProtectionSurveyQuery { level }).await
    }

    pub(crate) async fn handle_protection_query(self, _: ProtectionQuery) -> Option<ProtectionReply> {
        let protection = self.local_protection().await?;
        Some(ProtectionReply {
            is_protected: protection == ReportedProtection::Protected,
            is_unconfirmed: protection == ReportedProtection::Unconfirmed,
            has_directory: self.exists().await,
        })
    }

    pub(crate) async fn handle_protection_survey_query(self, query: ProtectionSurveyQuery) -> Option<Vec<ProtectionReport>> {
        Some(self.local_reports(query.level).await)
    }

    /// Whether the cluster is protected, if this node is a member of the primary namespace.
    async fn local_protection(&self) -> Option<ReportedProtection> {
        let primary = self.primary_entry()?;
        let has_quorum = primary.any_handle().probe_quorum(CATCH_UP_TIMEOUT).await.is_ok();
        let can_have_users = primary.any_handle().status().await.ok()?.can_have_users;
        Some(match applied_protection(&primary).await? {
            true => ReportedProtection::Protected,
            false if has_quorum || !can_have_users => ReportedProtection::Open,
            false if self.local_copy().is_some_and(|copy| copy.operators.primary.is_enabled) => ReportedProtection::Protected,
            false => ReportedProtection::Unconfirmed,
        })
    }

    /// The reports for this node's namespaces, except the primary one.
    async fn local_reports(&self, level: Level) -> Vec<ProtectionReport> {
        let (primary, groups) = (self.primary_group(), self.0.groups.all());
        let reports = join_all(groups.iter().filter(|group| group.id != primary).map(|group| report(group, level))).await;
        reports.into_iter().flatten().collect()
    }
}

/// The first confirmed answer, or else an unconfirmed one. Its sender may be on the minority's side of a partition.
async fn best_answer(
    mut replies: FuturesUnordered<impl Future<Output = Option<ReportedProtection>>>,
    mut timeout: Duration,
) -> Option<ReportedProtection> {
    let (started_at, mut answer) = (tokio::time::Instant::now(), None);
    while let Ok(Some(reply)) = tokio::time::timeout_at(started_at + timeout, replies.next()).await {
        match reply {
            Some(ReportedProtection::Unconfirmed) => (answer, timeout) = (reply, timeout.min(CONFIRMATION_TIMEOUT)),
            Some(_) => return reply,
            None => {}
        }
    }
    answer
}

async fn report(group: &GroupEntry, level: Level) -> Option<ProtectionReport> {
    let mut is_protected = applied_protection(group).await?;
    if is_protected || level == Level::Strong {
        let is_current = group.any_handle().probe_quorum(SURVEY_CATCH_UP_TIMEOUT).await.is_ok();
        is_protected = applied_protection(group).await.filter(|is_protected| *is_protected || is_current)?;
    }
    Some(ProtectionReport { id: group.id, name: group.name.clone(), is_protected })
}

/// Whether a group has auth enabled in this node's applied state; `None` unless this node is a member.
async fn applied_protection(group: &GroupEntry) -> Option<bool> {
    let status = group.any_handle().status().await.ok()?;
    let is_member = matches!(status.state, MemberState::Voter | MemberState::Observer | MemberState::ChangingEpoch);
    is_member.then_some(status.is_auth_enabled)
}

#[cfg(test)]
mod tests {
    use super::ReportedProtection::{Protected, Unconfirmed};
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn unconfirmed_answer_waits_briefly_for_a_better_one() {
        let reply = async |(delay_ms, answer)| {
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
            Some(answer)
        };
        for (delay_ms, expected) in [(10, Protected), (30_000, Unconfirmed)] {
            let replies = [(0, Unconfirmed), (delay_ms, Protected)].into_iter().map(reply).collect();
            assert_eq!(best_answer(replies, Duration::from_secs(60)).await, Some(expected));
        }
    }
}
