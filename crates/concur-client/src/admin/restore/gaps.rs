//! Tells the directory what a restore has yet to bring back, and what it could not.

use super::plan::RestorePlan;
use super::report::RestoreReport;
use crate::admin::handle::Admin;
use crate::directory::DirectoryRequest;
use concur_directory::{RestoreGap, RestoreGapKind};

impl Admin {
    /// Lists the namespaces that are about to return. The cluster then refuses transactions between replaced stores and the remaining
    /// ones, and reports an interruption.
    pub(super) async fn announce_restore(&self, plans: &[RestorePlan<'_>], report: &mut RestoreReport) {
        let to_gap = |plan: &RestorePlan<'_>| {
            let kind = plan.replaced.map_or(RestoreGapKind::Missing(None), |replaced| RestoreGapKind::Pending(replaced.id));
            RestoreGap::new(plan.name, kind, &format!("the restore of {} is still running, has failed, or was interrupted", plan.name))
        };
        let result = self.send(DirectoryRequest::record_restore_gaps(Vec::new(), plans.iter().map(to_gap).collect())).await;

        if let Err(error) = result
            && plans.iter().any(|plan| plan.replaced.is_some_and(|replaced| replaced.txn_scope.is_some()))
        {
            report.warn(self, &format!("transactions during the restore may lose parts, so stop their clients: {error}"));
        }
    }

    /// Records the report's gaps, if the restore has changed anything.
    pub(super) async fn record_gaps(&self, report: &mut RestoreReport) {
        let restored = Vec::from_iter(report.restored.iter().map(|namespace| namespace.name.clone()));
        if !restored.is_empty()
            && let Err(error) = self.send(DirectoryRequest::record_restore_gaps(restored, report.gaps.clone())).await
            && !report.gaps.is_empty()
        {
            report.warn(self, &format!("`concur status` will not repeat these warnings: {error}"));
        }
    }
}
