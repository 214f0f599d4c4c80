//! Tells the directory what a restore has yet to bring back, and what it could not.

use super::plan::RestorePlan;
use super::report::RestoreReport;
use crate::admin::handle::Admin;
use crate::directory::DirectoryRequest;
use concur_base::GroupId;
use concur_directory::{BackupRecord, RECEIPT_LEVEL, RequestInternals, RestoreGap, RestoreGapKind, UndoneErasures};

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

    /// Records where a restored namespace's keys come from, and that its receipts are reopened. Receipts list it until both are known.
    pub(super) async fn record_copy(&self, plan: &RestorePlan<'_>, id: GroupId, report: &mut RestoreReport) {
        if plan.cluster.feature_level < RECEIPT_LEVEL {
            return;
        }

        let (name, saved_name) = (plan.name, &plan.entry.name);
        if plan.has_unknown_source {
            let question = format!("if {saved_name} here has the same people, `concur audit source {name} {saved_name}`");
            report.warn(
                self,
                &format!("receipts list {name} until you state its source: {question}, or else `concur audit source {name} {name}`"),
            );
        } else {
            self.record_about_restore(name, BackupRecord::Copy { id, source: plan.copied_from.unwrap_or(id) }, report).await;
        }
        if plan.is_backup_listed {
            self.record_about_restore(name, BackupRecord::ListedSource { id }, report).await;
        }
        if !has_unrecorded_erasures(report, name) {
            self.record_about_restore(name, BackupRecord::Comparison { id }, report).await;
        }
    }

    /// Records the report's gaps, if the restore has changed anything.
    pub(super) async fn record_gaps(&self, report: &mut RestoreReport) {
        let restored = Vec::from_iter(report.restored.iter().map(|namespace| (namespace.name.clone(), namespace.id)));
        if restored.is_empty() {
            return;
        }

        let names = restored.iter().map(|(name, _)| name.clone()).collect();
        if let Err(error) = self.send(DirectoryRequest::record_restore_gaps(names, report.gaps.clone())).await {
            if !report.gaps.is_empty() {
                report.warn(self, &format!("`concur status` will not repeat these warnings: {error}"));
            }
            return;
        }

        for (name, id) in restored {
            if has_unrecorded_erasures(report, &name) {
                self.record_about_restore(&name, BackupRecord::Comparison { id }, report).await;
            }
        }
    }

    async fn record_about_restore(&self, name: &str, record: BackupRecord, report: &mut RestoreReport) {
        if let Err(error) = self.send(DirectoryRequest::record_about_backups(record)).await {
            report.warn(self, &format!("receipts may list {name}, because its restore was not recorded: {error}"));
        }
    }
}

/// Whether the directory has refused some of a namespace's undone erasures before its upload.
fn has_unrecorded_erasures(report: &RestoreReport, name: &str) -> bool {
    report.gaps.iter().any(|gap| gap.namespace == name && gap.erasures().is_some())
}

fn split_erasures(erasures: &UndoneErasures) -> Vec<UndoneErasures> {
    let mut parts = vec![UndoneErasures::default(); erasures.receipts.len().div_ceil(REQUEST_RECEIPTS_MAX).max(1)];
    parts[0].unknown = erasures.unknown;
    for (index, (&id, &erasure)) in erasures.receipts.iter().enumerate() {
        parts[index / REQUEST_RECEIPTS_MAX].add(id, erasure);
    }
    parts
}
