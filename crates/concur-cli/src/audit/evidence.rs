//! The sentences and the JSON in which `concur where`, `concur erase` and `concur audit` describe a namespace's history.

use crate::terminal::output::escape_bytes;
use concur_base::helpers::pluralise;
use concur_client::directory::RegionRule;
use concur_directory::{
    AuditFinding, Backup, CopyState, ErasureReceipt, History, HoldingPeriod, NamespaceHistory, UndoneErasures, format_backup_id,
};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use time::OffsetDateTime;

/// An [`AuditFinding`] in words.
pub(crate) struct Finding {
    pub(crate) is_violation: bool,
    /// A sentence without its final stop.
    pub(crate) text: String,
}

/// Whether a namespace meets its rule. The worst comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Compliance {
    /// A node, a lost disk or a backup outside its present rule may have its data.
    Outside,
    /// A copy or a backup was once placed against the rule of its time.
    BrokenEarlier,
    /// A backup is in an undeclared region.
    Unknown,
    Met,
    NoRule,
}

impl Compliance {
    pub(crate) fn of(history: &History, namespace: &NamespaceHistory) -> Self {
        let implied = history.findings(namespace).into_iter().filter_map(|finding| match finding {
            AuditFinding::CopyOutside(_) | AuditFinding::LostDisk(_) | AuditFinding::BackupsOutside(..) => Some(Self::Outside),
            AuditFinding::UndeclaredBackups(_) => Some(Self::Unknown),
            other => other.is_violation().then_some(Self::BrokenEarlier),
        });
        implied.min().unwrap_or(if *namespace.rule() == RegionRule::Anywhere { Self::NoRule } else { Self::Met })
    }
}

/// The namespaces of a history by name, the oldest of one name first.
pub(crate) fn sorted_namespaces(history: &History) -> Vec<(u64, &NamespaceHistory)> {
    let mut namespaces: Vec<_> = history.namespaces.iter().map(|(&id, namespace)| (id, namespace)).collect();
    namespaces.sort_by_key(|(_, namespace)| (&namespace.name, namespace.added_ms));
    namespaces
}

/// Checks a namespace's history against its rules.
pub(crate) fn findings(history: &History, namespace: &NamespaceHistory) -> Vec<Finding> {
    let describe =
        |finding: AuditFinding| Finding { is_violation: finding.is_violation(), text: escape_bytes(sentence(finding).as_bytes()) };
    history.findings(namespace).into_iter().map(describe).collect()
}

fn sentence(finding: AuditFinding) -> String {
    use AuditFinding::*;
    match finding {
        MisplacedCopy(period) => format!("{} got a copy on {}, against the rule of that time", holder_text(period), date(period.added_ms)),
        MisplacedBackup(backup) => format!("a backup went to {} on {}, against the rule of that time", backup.region, date(backup.time_ms)),
        CopyOutside(period) if period.state == CopyState::Deleted => {
            format!("{} is outside the rule, and has not scrubbed its deleted copy yet", holder_text(period))
        }
        CopyOutside(period) => format!("{} is outside the rule, and has a copy", holder_text(period)),
        LostDisk(period) => format!("a disk of {} left the cluster without a scrub, outside the present rule", holder_text(period)),
        UndeclaredBackups(count) => format!("{} went to a region that the client did not declare", pluralise(count, "backup")),
        BackupsOutside(count, region) => format!("{} in {region} may still exist, outside the present rule", pluralise(count, "backup")),
        RegionChanged(change) => {
            let [from, to] = [&change.from, &change.to].map(join);
            format!("the jurisdictions of {} were changed from {from} to {to} on {}", change.region, date(change.time_ms))
        }
        PendingErasure(erasure) if erasure.purged_ms.is_none() => {
            format!("the erasure {:x} waits for its purge, and is due by {}", erasure.id, date(erasure.deadline_ms.unwrap_or(0)))
        }
        PendingErasure(erasure) => format!("the erasure {:x} waits for {}", erasure.id, join(&erasure.awaited)),
        Adopted => "it existed before the audit log, which does not know its earlier holders".into(),
        Restored => "it was restored or recovered, and its data's earlier history may be in another audit log".into(),
        LogGap(time_ms) => format!("the directory was recovered on {}, so the log may lack entries", date(time_ms)),
        Recovered(time_ms) => format!("it was recovered by force on {}, which may have brought erased keys back", date(time_ms)),
        other => format!("{other:?}"),
    }
}

pub(crate) fn backups_by_region(backups: &[Backup]) -> BTreeMap<&str, Vec<&Backup>> {
    let mut by_region = BTreeMap::<_, Vec<_>>::new();
    backups.iter().for_each(|backup| by_region.entry(backup.region.as_str()).or_default().push(backup));
    by_region
}

pub(crate) fn backup_state(history: &History, backup: &Backup) -> &'static str {
    match backup.is_saved {
        _ if history.removed_backups.contains_key(&backup.id) => "removed",
        true => "saved",
        false => "unconfirmed",
    }
}

/// The backups in each region, such as "2 in paris (the last on 2026-01-31 12:00 UTC)".
pub(crate) fn backups_text(backups: &[Backup]) -> String {
    let describe = |(region, backups): (&str, Vec<&Backup>)| {
        let (region, last_ms) =
            (if region.is_empty() { "an undeclared region" } else { region }, backups.last().map_or(0, |last| last.time_ms));
        let unconfirmed_count = backups.iter().filter(|backup| !backup.is_saved).count();
        let note = if unconfirmed_count > 0 { format!("; {unconfirmed_count} unconfirmed") } else { String::new() };
        format!("{} in {region} ({}{}{note})", backups.len(), if backups.len() > 1 { "the last on " } else { "" }, date(last_ms))
    };
    join(&backups_by_region(backups).into_iter().map(describe).collect::<Vec<_>>())
}

/// The backups from before an erasure's purge that have not been removed.
pub(crate) fn unreached_backups<'a>(history: &'a History, namespace: &'a NamespaceHistory, erasure: &ErasureReceipt) -> Vec<&'a Backup> {
    let own = namespace.backups.iter().take(erasure.earlier_backup_count);
    let earlier = history.backups_of_ancestors(&namespace.name).into_iter().chain(own);
    earlier.filter(|backup| !history.removed_backups.contains_key(&backup.id)).collect()
}

/// A rule, as the object of "may be in".
pub(crate) fn rule_text(rule: &RegionRule) -> String {
    match rule {
        RegionRule::Jurisdiction(name) => format!("the jurisdiction {}", name.to_uppercase()),
        RegionRule::Regions(regions) => format!("the region{} {}", if regions.len() == 1 { "" } else { "s" }, regions.join(", ")),
        _ => "any region".into(),
    }
}

pub(crate) fn holder_text(period: &HoldingPeriod) -> String {
    if period.region.is_empty() { format!("{} (no region)", period.node) } else { format!("{} in {}", period.node, period.region) }
}

pub(crate) fn namespace_json(history: &History, id: u64, namespace: &NamespaceHistory) -> Value {
    let jurisdictions = |region: &str| history.regions.get(region).cloned().unwrap_or_default();
    let holder = |period: &HoldingPeriod| {
        json!({
            "node": period.node,
            "region": period.region,
            "jurisdictions": jurisdictions(&period.region),
            "state": period.state.as_str(),
            "allowed": history.allows(namespace.rule(), &period.region),
            "added": timestamp(period.added_ms),
            "changed": timestamp(period.changed_ms),
        })
    };
    let backup = |backup: &Backup| {
        let region = &backup.region;
        json!({
            "time": timestamp(backup.time_ms), "region": region, "jurisdictions": jurisdictions(region), "operator": backup.operator,
            "state": backup_state(history, backup), "id": format_backup_id(backup.id),
            "removed": history.removed_backups.get(&backup.id).and_then(|removal| timestamp(removal.time_ms)),
        })
    };
    let finding = |finding: Finding| json!({ "violation": finding.is_violation, "text": finding.text });
    json!({
        "namespace": namespace.name,
        "id": format!("{id:x}"),
        "rule": namespace.rule().to_string(),
        "removed": namespace.removed_ms.map(timestamp),
        "holders": namespace.stays.iter().map(holder).collect::<Value>(),
        "backups": namespace.backups.iter().map(backup).collect::<Value>(),
        "erasures": namespace.erasures.iter().map(|erasure| erasure_json(history, namespace, erasure)).collect::<Value>(),
        "findings": findings(history, namespace).into_iter().map(finding).collect::<Value>(),
    })
}

pub(crate) fn erasure_json(history: &History, namespace: &NamespaceHistory, erasure: &ErasureReceipt) -> Value {
    json!({
        "id": format!("{:x}", erasure.id),
        "time": timestamp(erasure.time_ms),
        "operator": erasure.operator,
        "deleted": erasure.key_count,
        "revision": erasure.revision,
        "files_scrubbed": erasure.completed_ms.is_some(),
        "undone": erasure.is_undone,
        "scrubbed": Vec::from_iter(erasure.scrubbed.keys()),
        "awaited": erasure.awaited,
        "lost_disks": erasure.lost,
        "earlier_backups": unreached_backups(history, namespace, erasure).len(),
        "deadline": erasure.deadline_ms.and_then(timestamp),
        "purged": erasure.purged_ms.and_then(timestamp),
        "history_only": erasure.is_history_only,
    })
}

/// The receipts of each namespace, and since when its erasures are unknown.
pub(crate) fn undone_erasures_json<'a>(namespaces: impl IntoIterator<Item = (&'a String, &'a UndoneErasures)>) -> Value {
    let describe = |erasures: &UndoneErasures| {
        let receipts = Vec::from_iter(erasures.receipts.keys().map(|id| format!("{id:x}")));
        json!({ "receipts": receipts, "unknown_since": erasures.unknown.and_then(|unknown| timestamp(unknown.since_ms)) })
    };
    Value::Object(namespaces.into_iter().map(|(name, erasures)| (name.clone(), describe(erasures))).collect())
}

/// A time for people, such as "2026-01-31 12:00 UTC". A cluster without a directory has recorded no times.
pub(crate) fn date(time_ms: u64) -> String {
    concur_directory::format_utc(time_ms)
}

/// A time in the form of RFC 3339.
pub(crate) fn timestamp(time_ms: u64) -> Option<String> {
    to_date_time(time_ms).map(|time| format!("{}T{:02}:{:02}:{:02}Z", time.date(), time.hour(), time.minute(), time.second()))
}

fn to_date_time(time_ms: u64) -> Option<OffsetDateTime> {
    OffsetDateTime::from_unix_timestamp((time_ms / 1000).cast_signed()).ok().filter(|_| time_ms > 0)
}

pub(crate) fn join<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    names.into_iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}
