//! Tells the directory what a restore has yet to bring back, and what it could not.

use super::plan::RestorePlan;
use super::report::RestoreReport;
use crate::admin::handle::Admin;
use crate::directory::DirectoryRequest;
use concur_core::GroupId;
use concur_directory::{BackupRecord, RECEIPT_LEVEL, RestoreGap, RestoreGapKind, UndoneErasures};

/// The maximum number of receipts in one request, each of which takes up to 21 bytes.
const REQUEST_RECEIPTS_MAX: usize = 16_384;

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

    /// Records the erasures that a namespace is about to lose. This precedes its upload, because the cluster finishes a restore even if
    /// this client is interrupted.
    pub(super) async fn record_undone_erasures(&self, plan: &RestorePlan<'_>, report: &mut RestoreReport) {
        let Some(erasures) = report.undone_erasures.get(plan.name) else { return };
        if plan.cluster.feature_level < RECEIPT_LEVEL {
            return report.gaps.push(RestoreGap::of_erasures(plan.name, erasures.clone()).without_receipts());
        }

        for part in split_erasures(erasures) {
            let gap = RestoreGap::of_erasures(plan.name, part);
            // The directory may accept changes only once its primary namespace is restored.
            if self.send(DirectoryRequest::record_restore_gaps(Vec::new(), vec![gap.clone()])).await.is_err() {
                report.gaps.push(gap);
            }
        }
    }

    /// Lets the receipts of a backup's namespace list the copy that was restored from it. Every restore then names itself as a source,
    /// because receipts list a restore that has no such record.
    pub(super) async fn record_copy(&self, plan: &RestorePlan<'_>, id: GroupId, report: &mut RestoreReport) {
        if plan.cluster.feature_level < RECEIPT_LEVEL {
            return;
        }

        for source in plan.copied_from.into_iter().chain([id]) {
            if let Err(error) = self.send(DirectoryRequest::record_about_backups(BackupRecord::Copy { id, source })).await {
                let warning = format!("receipts may list {} until `concur audit source` records where it comes from: {error}", plan.name);
                return report.warn(self, &warning);
            }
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

fn split_erasures(erasures: &UndoneErasures) -> Vec<UndoneErasures> {
    let mut parts = vec![UndoneErasures::default(); erasures.receipts.len().div_ceil(REQUEST_RECEIPTS_MAX).max(1)];
    parts[0].unknown = erasures.unknown;
    for (index, (&id, &erasure)) in erasures.receipts.iter().enumerate() {
        parts[index / REQUEST_RECEIPTS_MAX].add(id, erasure);
    }
    parts
}
