//! The check of a namespace's history against its rules.

use super::{Backup, CopyState, ErasureReceipt, History, HoldingPeriod, NamespaceHistory, Origin, RegionChange};
use crate::RegionRule;
use std::collections::BTreeMap;

/// Something that an auditor should know about a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum AuditFinding<'a> {
    /// A node got a copy against the rule of that time.
    MisplacedCopy(&'a HoldingPeriod),
    /// A backup was saved against the rule of that time.
    MisplacedBackup(&'a Backup),
    /// A node outside the present rule has a copy, or has not scrubbed it.
    CopyOutside(&'a HoldingPeriod),
    /// A disk outside the present rule left the cluster without a scrub.
    LostDisk(&'a HoldingPeriod),
    /// This many backups went to a region that the client did not declare.
    UndeclaredBackups(usize),
    /// This many backups may still exist in this region, outside the present rule.
    BackupsOutside(usize, &'a str),
    /// A region that has held the namespace got other jurisdictions.
    RegionChanged(&'a RegionChange),
    /// An erasure waits for some nodes.
    PendingErasure(&'a ErasureReceipt),
    /// The namespace existed before the log, which does not know its earlier holders.
    Adopted,
    /// It was restored or recovered, and its earlier history is in another log.
    Restored,
    /// It was recovered by force at this time, which may have brought erased keys back.
    Recovered(u64),
    /// The directory was recovered at this time, so the log may lack some of its entries.
    LogGap(u64),
}

impl AuditFinding<'_> {
    /// Whether the namespace's rule was or is broken. Otherwise the log cannot vouch for something.
    pub fn is_violation(&self) -> bool {
        matches!(self, Self::MisplacedCopy(_) | Self::MisplacedBackup(_) | Self::CopyOutside(_))
    }
}

impl History {
    /// Checks a namespace's history against its rules.
    pub fn findings<'a>(&'a self, namespace: &'a NamespaceHistory) -> Vec<AuditFinding<'a>> {
        use AuditFinding::*;
        let NamespaceHistory { stays: copies, backups, erasures, origin, recoveries_ms, .. } = namespace;
        let is_restricted = *namespace.rule() != RegionRule::Anywhere;
        let mut findings: Vec<_> = copies.iter().filter(|copy| copy.breaks_rule).map(MisplacedCopy).collect();
        findings.extend(backups.iter().filter(|backup| backup.breaks_rule).map(MisplacedBackup));
        let outside = self.stays_outside(namespace);
        findings.extend(outside.map(|copy| if copy.state == CopyState::Lost { LostDisk(copy) } else { CopyOutside(copy) }));
        if is_restricted {
            let mut counts = BTreeMap::<&str, usize>::new();
            let existing = backups.iter().filter(|backup| !self.removed_backups.contains_key(&backup.id));
            existing.for_each(|backup| *counts.entry(&backup.region).or_default() += 1);
            findings.extend(counts.remove("").map(UndeclaredBackups));
            counts.retain(|region, _| !self.allows(namespace.rule(), region));
            findings.extend(counts.into_iter().map(|(region, count)| BackupsOutside(count, region)));
            let has_been_in = |change: &&RegionChange| copies.iter().any(|copy| copy.region == change.region);
            findings.extend(self.region_changes.iter().filter(has_been_in).map(RegionChanged));
        }
        findings.extend(erasures.iter().filter(|erasure| !erasure.awaited.is_empty() || erasure.purged_ms.is_none()).map(PendingErasure));
        findings.extend((*origin == Origin::Adopted && is_restricted).then_some(Adopted));
        findings
            .extend((*origin == Origin::Restored && (namespace.predecessors.is_empty() || recoveries_ms.is_empty())).then_some(Restored));
        findings.extend(recoveries_ms.iter().copied().map(Recovered));
        let has_existed = |time_ms: &u64| *origin != Origin::Created || namespace.added_ms <= *time_ms;
        findings.extend(self.gaps_ms.iter().copied().filter(has_existed).map(LogGap));
        findings
    }
}
