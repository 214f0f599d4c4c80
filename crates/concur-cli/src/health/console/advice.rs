//! The view of advice, as `concur advise` computes it. It also shows what advice that was followed has done for each region.

use super::html::{Html, Selection, command, element, link, prose, table, text};
use super::sources::Reading;
use concur_base::helpers::pluralise;
use concur_charts::Unit;
use concur_lab::advice::{Advice, ClientLatency, ClusterMeasurements, NamespaceAdvice, Verdict};
use std::collections::BTreeMap;

const PAGE_ROWS: usize = 25;
const REGIONS_MAX: usize = 8;
/// A smaller difference in a region's latency is neither a gain nor a loss.
const DIFFERENCE_MIN_MS: f64 = 2.0;

/// The latest advice, and what the console remembers of earlier advice.
#[derive(Debug, Clone, Default)]
pub(super) struct AdviceSummary {
    advice: Option<Advice>,
    /// For each namespace, the last advice that recommended a change.
    recommended: BTreeMap<String, NamespaceAdvice>,
}

impl AdviceSummary {
    pub(super) fn followed_by(&self, advice: Advice) -> Self {
        let mut recommended = BTreeMap::new();
        for namespace in &advice.namespaces {
            let last = if namespace.verdict == Verdict::Change { Some(namespace) } else { self.recommended.get(&namespace.namespace) };
            recommended.extend(last.map(|last| (namespace.namespace.clone(), last.clone())));
        }
        Self { advice: Some(advice), recommended }
    }

    /// The advice from before a namespace got the setup that it recommended.
    fn followed_advice(&self, present: &NamespaceAdvice) -> Option<&NamespaceAdvice> {
        let earlier = self.recommended.get(&present.namespace).filter(|earlier| earlier.epoch < present.epoch)?;
        (present.present.as_ref() == Some(&earlier.recommendation()?.setup)).then_some(earlier)
    }
}

/// `latest` is the newest survey, which withdraws the advice for the namespaces that have changed since.
pub(super) fn render(reading: &Reading<AdviceSummary>, latest: Option<&ClusterMeasurements>, selection: &Selection) -> String {
    let error = reading.error.as_ref().map(|error| element("li", "", format!("Cannot compute advice: {error}"))).unwrap_or_default();
    let Some(summary @ AdviceSummary { advice: Some(advice), .. }) = reading.value.as_deref() else {
        return format!("<h1>Computing advice</h1><ul class=\"problems\">{error}</ul>");
    };
    let advice = &without_outdated(advice, latest);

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
        table(
            &["Namespace", "Advice", "Commands"],
            keyspaces.chain(page.iter().map(|namespace| row(namespace, summary.followed_advice(namespace))))
        )
    )
}

/// Advice is valid only in the epoch for which it was computed.
fn without_outdated(advice: &Advice, latest: Option<&ClusterMeasurements>) -> Advice {
    let views = latest.map(ClusterMeasurements::namespaces).unwrap_or_default();
    let mut advice = advice.clone();
    for namespace in advice.namespaces.iter_mut().filter(|namespace| namespace.verdict == Verdict::Change) {
        let mut epochs = views.get(namespace.namespace.as_str()).into_iter().flatten().map(|(_, view)| view.epoch);
        if epochs.any(|epoch| epoch > namespace.epoch) {
            let name = std::mem::take(&mut namespace.namespace);
            *namespace = NamespaceAdvice::default();
            namespace.namespace = name;
            namespace.summary = "it has just changed, and is being measured again".into();
        }
    }
    advice
}

/// What the recommendation would do for each region, or else what the followed one has done.
fn region_effects(advice: &NamespaceAdvice, followed: Option<&NamespaceAdvice>) -> Vec<Html> {
    let effect = |region: &ClientLatency| {
        let (before_ms, after_ms, [gain, loss, neither]) = match (region.predicted_ms, followed) {
            (Some(predicted_ms), _) => (region.measured_ms, predicted_ms, ["would gain", "would lose", "would stay"]),
            (None, followed) => {
                let before = followed?.regions.iter().find(|before| before.region == region.region)?;
                (before.measured_ms, region.measured_ms, ["has gained", "has lost", "has stayed"])
            }
        };
        let (class, outcome) = match after_ms - before_ms {
            difference_ms if difference_ms <= -DIFFERENCE_MIN_MS => ("good", gain),
            difference_ms if difference_ms >= DIFFERENCE_MIN_MS => ("bad", loss),
            _ => ("", neither),
        };
        let name = if region.region.is_empty() { "no region" } else { &region.region };
        let [before, after] = [before_ms, after_ms].map(|ms| Unit::Milliseconds.text(ms));
        Some(element("small", class, format!("{name} {outcome}: from {before} to {after}")))
    };

    let mut regions = Vec::from_iter(&advice.regions);
    regions.sort_by(|a, b| b.requests_per_second.total_cmp(&a.requests_per_second));
    regions.truncate(REGIONS_MAX);
    regions.sort_by_key(|region| &region.region);
    regions.into_iter().filter_map(effect).collect()
}

fn row(advice: &NamespaceAdvice, followed: Option<&NamespaceAdvice>) -> Vec<Html> {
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
    vec![
        text(&advice.namespace),
        std::iter::once(summary).chain(region_effects(advice, followed)).chain(findings).chain(notes).collect(),
        commands.into_iter().collect(),
    ]
}
