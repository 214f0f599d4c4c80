//! The view of advice, as `concur advise` computes it.

use super::html::{Html, Selection, command, element, link, prose, table, text};
use super::sources::Reading;
use concur_base::helpers::pluralise;
use concur_lab::advice::{Advice, NamespaceAdvice, Verdict};

const PAGE_ROWS: usize = 25;

pub(super) fn render(reading: &Reading<Advice>, selection: &Selection) -> String {
    let error = reading.error.as_ref().map(|error| element("li", "", format!("Cannot compute advice: {error}"))).unwrap_or_default();
    let Some(advice) = reading.value.as_deref() else { return format!("<h1>Computing advice</h1><ul class=\"problems\">{error}</ul>") };
    let saturated = advice.capacity.iter().take(PAGE_ROWS).map(|finding| {
        let command = finding.command.as_ref().map(|line| element("code", "command", line)).unwrap_or_default();
        format!("<li>{} {command}</li>", text(&finding.text))
    });
    let heading = match advice.namespaces.iter().filter(|namespace| namespace.verdict == Verdict::Change).count() {
        0 if advice.namespaces.iter().any(|namespace| namespace.verdict == Verdict::NothingToGain) => "No change is advised".into(),
        0 => "No advice is possible now".into(),
        changed_count => format!("{} could be faster", pluralise(changed_count, "namespace")),
    };
    let (mut namespaces, keyspaces) = crate::lab::advise::fold_shards(advice, selection.is_filtered());
    namespaces.retain(|it| selection.matches([it.namespace.as_str()]));
    let keyspaces = keyspaces
        .iter()
        .map(|(name, summary)| vec![link("advice", name), text(format!("shards: {summary}")), command("advise --keyspace", name)]);
    namespaces.sort_by_key(|namespace| (namespace.verdict != Verdict::Change, namespace.findings.is_empty()));
    let (page, pager) = selection.page(&namespaces, PAGE_ROWS);
    let scope = format!(
        "Computed {} s ago, from the minute before. `concur advise --apply` carries advice out, and measures the result.",
        reading.age.unwrap_or_default().as_secs()
    );
    format!(
        "{}<ul class=\"problems\">{error}{}</ul><p>{}</p><div>{pager}</div>{}",
        element("h1", "", heading),
        saturated.collect::<String>(),
        prose(&scope),
        table(&["Namespace", "Advice", "Commands"], keyspaces.chain(page.iter().map(|namespace| row(namespace))))
    )
}

fn row(advice: &NamespaceAdvice) -> Vec<Html> {
    let summary = element(if advice.verdict == Verdict::Change { "b" } else { "span" }, "", &advice.summary);
    let findings = advice.findings.iter().map(|finding| element("small", "warn", &finding.text));
    let manual_reason = advice.recommendation().and_then(|alternative| alternative.manual_reason.as_ref());
    let notes = manual_reason.map(|reason| format!("--apply leaves this to you: {reason}")).into_iter().chain(advice.notes.iter().cloned());
    let notes = notes.map(|note| element("small", "", note));
    let lines = advice.recommendation().into_iter().flat_map(|alternative| &alternative.commands);
    let lines = lines.chain(advice.findings.iter().filter_map(|finding| finding.command.as_ref()));
    let mut commands: Vec<Html> = lines.map(|line| element("code", "command", line)).collect();
    if commands.is_empty() {
        commands.push(command("advise --namespace", &advice.namespace));
    }
    vec![text(&advice.namespace), std::iter::once(summary).chain(findings).chain(notes).collect(), commands.into_iter().collect()]
}
