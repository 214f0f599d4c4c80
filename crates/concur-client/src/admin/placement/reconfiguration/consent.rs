//! Checks the consents of a change in all its namespaces, before the first of them gets it.

use super::request::Reconfiguration;
use super::target::NamespaceTarget;
use crate::admin::access::tenant::list_at;
use crate::admin::error::Result;
use crate::directory::AdminError;
use concur::apply::{Consent, Risk};
use concur::membership::Configuration;
use concur_base::Strategy;
use concur_directory::apply::{Approval, reconfiguration_risk};
use concur_directory::{ClusterView, Placement};

impl Reconfiguration {
    /// Fails if the change lowers the fault tolerance of one of these namespaces, and `allow` lacks that consent.
    pub(super) async fn check_consent(&self, targets: &[&NamespaceTarget], allow: &[Consent]) -> Result {
        if matches!(self, Self::AddLearner(_) | Self::Rebuild(_) | Self::SetAddresses { .. } | Self::MoveLeader(_)) {
            return Ok(());
        }
        let mut risks = Vec::new();
        for target in targets {
            risks.extend(Box::pin(self.find_risk(target)).await?);
        }
        Ok(Approval::Consents(allow.to_vec()).check(risks).map_err(AdminError::from)?)
    }

    async fn find_risk(&self, target: &NamespaceTarget) -> Result<Option<Risk>> {
        let (connection, view) = target.connect_to_voter().await?;
        let change = self.to_change(&view)?;

        // Without a listing, the catalog alone knows the zones.
        let cluster = list_at(&connection).await.ok();
        let domains = cluster.as_ref().map(ClusterView::failure_domains).unwrap_or_default();
        let listed = cluster.as_ref().and_then(|cluster| cluster.namespace(&target.namespace));
        let is_planned = listed.is_some_and(|namespace| namespace.spec.placement != Placement::Pinned);
        if is_planned && !self.is_setting() && !matches!(self, Self::Promote(_)) {
            // The namespace rejects the change, and explains why.
            return Ok(None);
        }

        // The configuration that clients get has no feature level.
        let present = Configuration { level: view.group.feature_level, ..view.configuration.clone() };
        let is_absent = |name: &str| view.group.members.iter().any(|status| status.name == name && !status.heard);
        Ok(reconfiguration_risk(&target.namespace, &present, &change, &domains, is_absent, find_or_assume_majorities))
    }
}

/// A strategy that only the nodes' program knows is taken to have majority quorums, as in a plan.
fn find_or_assume_majorities(name: &str) -> Option<Strategy> {
    concur::find(name).or_else(|| concur::find(concur_peers::FIRST_STRATEGIES[0]))
}
