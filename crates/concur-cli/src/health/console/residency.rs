//! The view of residency: where each namespace may be and has been, according to the audit log.

use super::html::{Html, Selection, command, element, link, prose, table, text};
use super::sources::Reading;
use crate::audit::evidence::{Compliance, findings, sorted_namespaces};
use crate::audit::report::residency;
use concur_base::helpers::pluralise;
use concur_charts::{Palette, Picture};
use concur_client::directory::AuditEntry;
use concur_directory::shard_names::keyspace_of_shard;
use concur_directory::{FailureDomains, History};
use std::collections::BTreeSet;

const PAGE_ROWS: usize = 25;
const FINDINGS_MAX: usize = 3;
const FACTS_MAX: usize = 50;

/// A replayed audit log.
#[derive(Debug, Default)]
pub(super) struct AuditSummary {
    history: History,
    /// `None` if the cluster has no directory, and so no log.
    pub(super) entry_count: Option<u64>,
    /// The namespaces' ids with their verdicts, the worst first.
    namespaces: Vec<(u64, Compliance)>,
    domains: FailureDomains,
}

impl AuditSummary {
    pub(super) fn of(entries: Vec<AuditEntry>, has_directory: bool, domains: FailureDomains) -> Self {
        let entry_count = has_directory.then_some(entries.len() as u64);
        let history = History::replay(entries);

        let mut namespaces = Vec::from_iter(sorted_namespaces(&history).into_iter().map(|(id, it)| (id, Compliance::of(&history, it))));
        namespaces.sort_by_key(|&(id, compliance)| {
            let is_removed = history.namespaces[&id].removed_ms.is_some();
            (compliance.min(Compliance::Met), is_removed, compliance)
        });
        Self { history, entry_count, namespaces, domains }
    }
}

pub(super) fn render(audit: &Reading<AuditSummary>, selection: &Selection) -> String {
    let error = audit.error.as_ref().map(|error| element("li", "", format!("Cannot read the audit log: {error}"))).unwrap_or_default();
    let Some(AuditSummary { history, entry_count, namespaces, domains }) = audit.value.as_deref() else {
        return format!("<h1>Reading the audit log</h1><ul class=\"problems\">{error}</ul>");
    };
    let scope = match entry_count {
        Some(entry_count) => format!(
            "From an audit log of {entry_count} entries, read {} s ago. `concur audit export` saves it, and `concur audit report` writes a page for auditors.",
            audit.age.unwrap_or_default().as_secs()
        ),
        None => "The cluster has no audit log yet, so these are only the present members. `concur region add NAME` starts the log.".into(),
    };
    let matching = namespaces.iter().map(|&(id, compliance)| (&history.namespaces[&id], compliance));
    let mut matching: Vec<_> = matching.filter(|(namespace, _)| selection.matches([namespace.name.as_str()])).collect();
    // The first shard without a problem stands for the others of its keyspace and rule.
    let mut routes = BTreeSet::new();
    matching.retain(|(it, compliance)| {
        let keyspace = keyspace_of_shard(&it.name).filter(|_| !selection.is_filtered());
        keyspace.is_none() || *compliance < Compliance::Met || routes.insert((keyspace, it.rule().to_string()))
    });
    // Only the first gets a map, so a name that is part of other names must still lead to its own.
    matching.sort_by_key(|(namespace, _)| !selection.is_exactly(&namespace.name));
    let (page, pager) = selection.page(&matching, PAGE_ROWS);
    let rows = page.iter().map(|&(namespace, compliance)| {
        let mut findings = findings(history, namespace);
        findings.sort_by_key(|finding| !finding.is_violation);
        let rest = (findings.len() > FINDINGS_MAX).then(|| element("small", "", format!("and {} more", findings.len() - FINDINGS_MAX)));
        let findings = findings.iter().take(FINDINGS_MAX).map(|it| element("small", if it.is_violation { "bad" } else { "" }, &it.text));
        let (name, summary) = (&namespace.name, residency(history, namespace, None).summary);
        let keyspace = keyspace_of_shard(name).filter(|_| !selection.is_filtered());
        let others = keyspace.into_iter().flat_map(|keyspace| [element("span", "muted", " Other shards: "), link("residency", keyspace)]);
        let summary = std::iter::once(text(summary)).chain(others).collect();
        vec![link("residency", name), verdict(compliance), summary, findings.chain(rest).collect(), command("where --namespace", name)]
    });
    let detail = page.first().map(|&(namespace, _)| {
        let mut picture = residency(history, namespace, Some(domains));
        picture.facts.truncate(FACTS_MAX);
        format!("{}<figure class=\"residency\">{}</figure>", element("h2", "", picture.question()), picture.fragment(&Palette::default()))
    });
    format!(
        "{}<ul class=\"problems\">{error}</ul><p>{}</p><div>{pager}</div>{}{}",
        element("h1", "", heading(namespaces)),
        prose(&scope),
        table(&["Namespace", "Verdict", "Rule and copies", "Findings", "All holders"], rows),
        detail.unwrap_or_default()
    )
}

/// The worst verdict, and how many namespaces have it.
fn heading(namespaces: &[(u64, Compliance)]) -> String {
    let worst = namespaces.first().map_or(Compliance::NoRule, |(_, compliance)| *compliance);
    let subjects = pluralise(namespaces.iter().filter(|(_, compliance)| *compliance == worst).count(), "namespace");
    match worst {
        Compliance::Outside => format!("Data may be stored against its rule in {subjects}"),
        Compliance::BrokenEarlier => format!("Data was stored against its rule in {subjects}"),
        Compliance::Unknown => format!("Backups of {subjects} are in undeclared regions"),
        Compliance::Met | Compliance::NoRule => "No data is stored against its rule".into(),
    }
}

fn verdict(compliance: Compliance) -> Html {
    match compliance {
        Compliance::Outside => element("b", "bad", "does not meet its rule"),
        Compliance::BrokenEarlier => element("b", "warn", "broke its rule earlier"),
        Compliance::Unknown => element("b", "warn", "not known to meet its rule"),
        Compliance::Met => element("span", "good", "meets its rule"),
        Compliance::NoRule => element("span", "muted", "has no rule"),
    }
}
