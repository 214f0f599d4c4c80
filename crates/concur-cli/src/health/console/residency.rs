//! The view of residency: where each namespace may be and has been, according to the audit log.

use super::html::{Selection, command, element, link, prose, table, text};
use super::sources::Reading;
use crate::audit::evidence::{findings, sorted_namespaces};
use crate::audit::report::residency;
use concur_base::helpers::pluralise;
use concur_charts::{Palette, Picture};
use concur_client::directory::{AuditEntry, RegionRule};
use concur_directory::History;
use concur_directory::shard_names::keyspace_of_shard;
use std::collections::BTreeSet;

const PAGE_ROWS: usize = 25;
const FINDINGS_MAX: usize = 3;
const FACTS_MAX: usize = 50;

/// A replayed audit log.
#[derive(Debug, Default)]
pub(super) struct AuditSummary {
    history: History,
    /// `None` if the cluster has no directory, and so no log.
    entry_count: Option<u64>,
    /// The namespaces' ids, each with whether it has a violation. Those that have one come first, then those with a rule.
    namespaces: Vec<(u64, bool)>,
}

impl AuditSummary {
    pub(super) fn of(entries: Vec<AuditEntry>, has_directory: bool) -> Self {
        let (entry_count, history) = (has_directory.then_some(entries.len() as u64), History::replay(entries));
        let has_violation = |namespace| findings(&history, namespace).iter().any(|finding| finding.is_violation);
        let mut namespaces: Vec<_> = sorted_namespaces(&history).into_iter().map(|(id, it)| (id, has_violation(it))).collect();
        namespaces.sort_by_key(|(id, has_violation)| {
            let namespace = &history.namespaces[id];
            (!has_violation, namespace.removed_ms.is_some(), *namespace.rule() == RegionRule::Anywhere)
        });
        Self { history, entry_count, namespaces }
    }
}

pub(super) fn render(audit: &Reading<AuditSummary>, selection: &Selection) -> String {
    let error = audit.error.as_ref().map(|error| element("li", "", format!("Cannot read the audit log: {error}"))).unwrap_or_default();
    let Some(AuditSummary { history, entry_count, namespaces }) = audit.value.as_deref() else {
        return format!("<h1>Reading the audit log</h1><ul class=\"problems\">{error}</ul>");
    };
    let heading = match namespaces.iter().filter(|(_, has_violation)| *has_violation).count() {
        0 => "No data is stored against its rule".into(),
        violator_count => format!("Data is or was stored against its rule in {}", pluralise(violator_count, "namespace")),
    };
    let scope = match entry_count {
        Some(entry_count) => format!(
            "From an audit log of {entry_count} entries, read {} s ago. `concur audit export` saves it, and `concur audit report` writes a page for auditors.",
            audit.age.unwrap_or_default().as_secs()
        ),
        None => "The cluster has no audit log yet, so these are only the present members. `concur region add NAME` starts the log.".into(),
    };
    let matching = namespaces.iter().map(|(id, _)| &history.namespaces[id]);
    let mut matching: Vec<_> = matching.filter(|namespace| selection.matches([namespace.name.as_str()])).collect();
    // The first shard without a violation stands for the others of its keyspace and rule.
    let mut routes = BTreeSet::new();
    matching.retain(|it| {
        let keyspace = keyspace_of_shard(&it.name).filter(|_| !selection.is_filtered());
        keyspace.is_none()
            || findings(history, it).iter().any(|finding| finding.is_violation)
            || routes.insert((keyspace, it.rule().to_string()))
    });
    // Only the first gets a map, so a name that is part of other names must still lead to its own.
    matching.sort_by_key(|namespace| !selection.is_exactly(&namespace.name));
    let (page, pager) = selection.page(&matching, PAGE_ROWS);
    let rows = page.iter().map(|namespace| {
        let mut findings = findings(history, namespace);
        findings.sort_by_key(|finding| !finding.is_violation);
        let rest = (findings.len() > FINDINGS_MAX).then(|| element("small", "", format!("and {} more", findings.len() - FINDINGS_MAX)));
        let findings = findings.iter().take(FINDINGS_MAX).map(|it| element("small", if it.is_violation { "bad" } else { "" }, &it.text));
        let (name, summary) = (&namespace.name, residency(history, namespace, false).summary);
        let keyspace = keyspace_of_shard(name).filter(|_| !selection.is_filtered());
        let others = keyspace.into_iter().flat_map(|keyspace| [element("span", "muted", " Other shards: "), link("residency", keyspace)]);
        let summary = std::iter::once(text(summary)).chain(others).collect();
        vec![link("residency", name), summary, findings.chain(rest).collect(), command("where --namespace", name)]
    });
    let detail = page.first().map(|namespace| {
        let mut picture = residency(history, namespace, true);
        picture.facts.truncate(FACTS_MAX);
        format!("{}<figure class=\"residency\">{}</figure>", element("h2", "", picture.question()), picture.fragment(&Palette::default()))
    });
    format!(
        "{}<ul class=\"problems\">{error}</ul><p>{}</p><div>{pager}</div>{}{}",
        element("h1", "", heading),
        prose(&scope),
        table(&["Namespace", "Rule and copies", "Findings", "All holders"], rows),
        detail.unwrap_or_default()
    )
}
