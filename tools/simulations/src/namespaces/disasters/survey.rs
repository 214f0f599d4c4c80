//! What `concur recover` would observe: the reports of the running nodes that are not away.

use crate::namespaces::agent::AgentExt;
use crate::namespaces::directories::DirectoriesExt;
use crate::namespaces::operator::OperatorExt;
use crate::namespaces::world::World;
use crate::namespaces::world::WorldExt;
use concur_base::MemberState;
use concur_directory::AdminReply;
use concur_directory::finding::Cause;
use concur_directory::recovery::{NodeReport, RecoverySurvey, ReplicaReport};
use concur_simulator::node_name;
use easy_ext::ext;
use std::collections::BTreeMap;

#[ext(SurveyExt)]
pub(super) impl World<'_> {
    /// The survey, and the node whose listing it has.
    fn survey(&self) -> Option<(RecoverySurvey, usize)> {
        let present = (0..self.nodes.len()).filter(|&node| !self.run.hosts[node].is_away);
        let running = Vec::from_iter(present.clone().filter(|&node| self.nodes[node].process.is_some()));
        let (mut reports, mut configurations) = (BTreeMap::new(), BTreeMap::new());
        for &node in &running {
            let erased_votes = self.namespaces_with_finding(node, Cause::ReplicaMissing).collect();
            let mut report = NodeReport { is_complete: true, erased_votes, ..NodeReport::default() };
            let local = self.view(node);
            for (&id, group) in &local.groups {
                let (replica, configuration) = (self.replica(node, id)?, &group.configuration);
                let voters = || configuration.members.iter().filter(|member| member.role.votes());
                let connected = voters().filter(|voter| !local.unreachable.contains(&voter.name)).map(|voter| voter.id);
                let has_quorum = configuration.quorum_error(&self.strategy_of(id), connected.collect()).is_none();
                let voters = Vec::from_iter(voters().map(|voter| voter.name.clone()));
                let is_voter =
                    matches!(replica.role(), MemberState::Voter | MemberState::ChangingEpoch) && voters.contains(&node_name(node));
                let replica = ReplicaReport {
                    id,
                    epoch: configuration.epoch.0,
                    voters,
                    is_voter,
                    is_serving: is_voter && has_quorum && group.is_leader,
                    is_diverged: replica.is_diverged(),
                    revision: 0,
                    applied: replica.has_state().into(),
                };
                configurations.insert((group.name.clone(), replica.epoch), (**configuration).clone());
                let replicas = if group.is_removed { &mut report.removed_replicas } else { &mut report.replicas };
                replicas.insert(group.name.clone(), replica);
            }
            reports.insert(node_name(node), report);
        }

        let copies = running.iter().filter_map(|&node| Some((node, self.directory_copy(node)?)));
        let (entry, directory) = copies.max_by_key(|(_, directory)| directory.position())?;
        let members = self.directory_report(entry).configuration?;
        let mut reply = AdminReply::new(directory.clone(), members, self.environment(entry).availability);
        reply.diagnose(self.schedule.strategies);
        // No read has confirmed this copy.
        reply.is_stale = true;

        let survey = RecoverySurvey {
            view: reply.into_view(),
            is_directory_paused: directory.is_paused(),
            reports,
            listening_nodes: present.filter(|&node| self.run.hosts[node].hosting.is_none()).map(node_name).collect(),
            configurations,
            find_strategy: self.schedule.strategies,
        };
        Some((survey, entry))
    }

    fn namespaces_with_finding(&self, node: usize, cause: Cause) -> impl Iterator<Item = String> {
        let state = self.directory_copy(node).zip(self.run.hosts[node].hosting.as_ref());
        let findings = state.into_iter().flat_map(move |(copy, hosting)| copy.missed_order_findings(&node_name(node), hosting));
        findings.filter(move |finding| finding.cause == cause).map(|finding| finding.namespace)
    }
}
