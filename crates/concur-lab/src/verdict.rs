//! The verdict in sentences: warnings, the recommended system, its latencies and costs, the runner-up, and the crossovers.

use crate::comparison::Comparison;
use crate::curve::{Axis, Crossover};
use crate::placements::ranked;
use crate::result::{LatencySummary, Recommendation, SearchResult};
use crate::setting::Setting;
use crate::standing::Standing;
use crate::text::{approximate, capitalized, counted, list, percent, time};
use concur::{Member, Order, RoundTripSource};

/// The most regions that a sentence lists as estimated.
const ESTIMATES_LISTED_MAX: usize = 4;

impl Comparison<'_> {
    /// The owned summary, which implements `Serialize`.
    pub fn result(&self) -> SearchResult {
        let recommendations = self.recommendations();
        SearchResult {
            verdict: self.sentences(&recommendations),
            recommendations,
            crossovers: self.flips.clone(),
            rows: self.rows(),
            candidates: self.seen,
            close: self.close,
            system_toml: self.system_toml(),
        }
    }

    /// The answer, one topic in each string. Anything that defeats the scenario's purpose comes first.
    pub fn verdict(&self) -> Vec<String> {
        self.sentences(&self.recommendations())
    }

    fn sentences(&self, recommendations: &[Recommendation]) -> Vec<String> {
        let mut verdict = self.warnings(recommendations);
        verdict.push(self.recommendation_sentence(recommendations));
        verdict.extend(self.changed_members());
        verdict.push(self.latency_sentences(&recommendations[0]));
        if self.best().ranked.candidate.order == Order::PerKey {
            verdict.push(
                "It orders writes per key: there are no watches, no history and no common revision, and only the native API serves it."
                    .into(),
            );
        }
        for (assignment, recommendation) in self.assignments.iter().zip(&recommendations[1..]) {
            verdict.push(namespace_sentence(&assignment.setting, &assignment.standing, recommendation));
        }
        verdict.extend(self.cost_of_reserved_regions());
        verdict.extend(self.runner_up());
        verdict.extend(self.best_for_etcd_api());
        verdict.extend(self.crossover_sentence());
        verdict.extend(self.round_trip_sources());
        verdict
    }

    /// The members of the file that the recommendation removes, and those that it adds.
    fn changed_members(&self) -> Option<String> {
        let (before, after) = (&self.setting.scenario.system.members, self.system().members);
        let missing = |from: &[Member], among: &[Member]| {
            list(
                from.iter().filter(|member| among.iter().all(|other| other.name != member.name)).map(|member| format!("`{}`", member.name)),
                "and",
            )
        };
        let (removed, added) = (missing(before, &after), missing(&after, before));
        let changes = [
            (!removed.is_empty()).then(|| format!("removes {removed}")),
            (!added.is_empty()).then(|| format!("adds {added}, at 127.0.0.1 until you set real addresses")),
            before.iter().any(|member| member.weight != 1).then(|| "gives every member the weight 1".into()),
        ];
        let changes = list(changes.into_iter().flatten(), "and");
        (!before.is_empty() && !changes.is_empty()).then(|| format!("Compared with the file's members, this {changes}."))
    }

    fn recommendation_sentence(&self, recommendations: &[Recommendation]) -> String {
        let is_alike = recommendations.iter().all(|other| other.regions == recommendations[0].regions);
        let subject = if is_alike { "It" } else { "The default namespace" };
        let candidate = &self.best().ranked.candidate;
        let tolerated = match candidate.quorum_system().tolerates() {
            0 => "tolerates no failed replica".into(),
            count if !candidate.critical_regions().is_empty() => format!("tolerates {}", counted(count, "failed replicas")),
            1 => "survives the loss of any one region".into(),
            count => format!("survives the loss of any one region, or of any {count} replicas"),
        };
        format!("Run {}. {subject} {tolerated}.", system_phrase(&self.setting, self.best()))
    }

    fn latency_sentences(&self, recommendation: &Recommendation) -> String {
        let mut text = capitalized(&latency_phrase(recommendation)) + ".";
        let medians =
            recommendation.by_region.iter().filter_map(|region| Some((region.writes.or(region.reads)?.median_ms, &region.region)));
        if let Some((median_ms, region)) = medians.max_by(|a, b| a.0.total_cmp(&b.0)).filter(|_| recommendation.by_region.len() > 1) {
            text += &format!(" The slowest region is {region}, with a median of {}.", time(median_ms));
        }
        if let Some((fault, _)) = self.best().worst().filter(|(_, trials)| trials.iter().any(|trial| trial.mean_ms > 0.0)) {
            let (before, after) = (time(self.best().mean_ms()), time(self.best().after_ms()));
            text +=
                &format!(" When {}, the mean of the remaining clients is {after} instead of {before}.", fault.says(&self.setting.places));
        }
        text
    }

    /// The best system if all clients use the etcd API, unless the added namespace is as good.
    fn best_for_etcd_api(&self) -> Option<String> {
        let added = &self.assignments.iter().find(|assignment| assignment.is_added)?.standing;
        let best = self.standings.iter().find(|standing| standing.ranked.candidate.order == Order::Total)?;
        let is_better = best.ranked.candidate != added.ranked.candidate && !added.is_as_good_as(best);
        (self.setting.workload.api.is_none() && is_better).then(|| {
            let best = if self.second().is_some_and(|second| std::ptr::eq(second, best)) {
                "the runner-up".into()
            } else {
                self.alternative(best)
            };
            format!("If all clients use the etcd API (`api = \"etcd\"` under `[workload]`), the best choice is {best}.")
        })
    }

    fn cost_of_reserved_regions(&self) -> Option<String> {
        self.setting.required.iter().any(|count| *count > 0).then_some(())?;
        let cost_ms = self.candidates.first()?.now_ms - ranked(&self.unconstrained).0.first()?.now_ms;
        (cost_ms >= 0.5).then(|| {
            format!(
                "Every member votes in the default namespace, so the members that other namespaces need add {} to its mean.",
                time(cost_ms.round())
            )
        })
    }

    fn runner_up(&self) -> Option<String> {
        let second = self.second()?;
        let tie = if second.is_as_good_as(self.best()) { " It is about as fast, and more complex to operate." } else { "" };
        Some(format!("The runner-up is {}.{tie}", self.alternative(second)))
    }

    fn alternative(&self, standing: &Standing) -> String {
        format!("{}: {}", system_phrase(&self.setting, standing), latency_phrase(&Recommendation::new(&self.setting, standing, "")))
    }

    fn crossover_sentence(&self) -> Option<String> {
        let title = |index: usize| self.standings[index].ranked.candidate.strategy.0.traits.title;
        let is_varied = |index: &usize| self.curves.iter().flat_map(|curve| &curve.lines).any(|(varied, _)| varied == index);
        let (others, left_out): (Vec<usize>, Vec<usize>) = self.contenders().into_iter().skip(1).partition(is_varied);
        if others.is_empty() {
            return None;
        }
        let advantage = |crossover: &Crossover| format!("the lower {} {}", crossover.measure.name(), self.condition(crossover));
        let sentence = |&other: &usize| {
            let advantages = list(self.flips.iter().filter(|crossover| crossover.place == other).map(advantage), "and");
            (!advantages.is_empty()).then(|| format!("{} has {advantages}.", title(other)))
        };
        let mut sentences: Vec<String> = others.iter().filter_map(sentence).collect();
        if sentences.is_empty() {
            let others = list(others.into_iter().map(title), "or");
            sentences.push(format!("No crossover with {others} was confirmed at other conflict rates, shares of reads or loads."));
        }
        if !left_out.is_empty() {
            sentences.push(format!(
                "Crossovers with {} were not searched: that would take too long.",
                list(left_out.into_iter().map(title), "or")
            ));
        }
        Some(sentences.join(" "))
    }

    fn condition(&self, crossover: &Crossover) -> String {
        let (workload, side) = (&self.setting.workload, if crossover.above { "above" } else { "below" });
        match (crossover.axis, workload.rate) {
            (Axis::Conflicts, _) => format!("{side} a conflict rate of {}", percent(crossover.at)),
            (Axis::Reads, _) => format!("{side} {} reads", percent(crossover.at)),
            (Axis::Load, None) => format!("{side} {} clients", approximate((crossover.at * workload.clients as f64).round())),
            (Axis::Load, Some(rate)) => format!("{side} {} operations a second", approximate(crossover.at * rate)),
        }
    }

    /// The date of the measured round trips and the error of the estimated ones, unless the file gives them all.
    pub(crate) fn round_trip_sources(&self) -> Option<String> {
        let places = &self.setting.places;
        let sources = places.sources(&self.setting.scenario.system.links);
        let mut kinds: Vec<RoundTripSource> = sources.iter().map(|(.., source)| *source).collect();
        kinds.sort_unstable();
        kinds.dedup();
        kinds.iter().find(|kind| **kind != RoundTripSource::Given)?;
        let describe = |&kind: &RoundTripSource| {
            // The regions all of whose round trips are of this kind.
            let is_affected = |place: &usize| sources.iter().all(|(from, _, source)| from != place || *source == kind);
            let affected: Vec<usize> = (0..places.names.len()).filter(is_affected).collect();
            let names_regions = matches!(kind, RoundTripSource::Estimated { .. })
                && kinds.len() > 1
                && sources.iter().all(|(a, b, source)| *source != kind || affected.contains(a) || affected.contains(b))
                && (1..=ESTIMATES_LISTED_MAX).contains(&affected.len());
            if names_regions { format!("{kind} for {}", places.list(&affected, "and")) } else { kind.to_string() }
        };
        Some(format!("Round trips were {}; `--topology` takes your own.", list(kinds.iter().map(describe), "or")))
    }
}

/// "EPaxos in virginia, oregon and ireland".
fn system_phrase(setting: &Setting<'_>, standing: &Standing) -> String {
    let candidate = &standing.ranked.candidate;
    format!("{} {}", candidate.strategy.0.traits.title, setting.placement(candidate))
}

/// "writes take 75 ms (median) and 188 ms (p99)".
fn latency_phrase(recommendation: &Recommendation) -> String {
    let phrase = |(kind, summary): (&str, Option<LatencySummary>)| {
        summary.map(|summary| format!("{kind} take {} (median) and {} (p99)", time(summary.median_ms), time(summary.p99_ms)))
    };
    let phrases: Vec<String> =
        [("writes", recommendation.writes), ("reads", recommendation.reads)].into_iter().filter_map(phrase).collect();
    if phrases.is_empty() { "no operation was answered in the simulation".into() } else { phrases.join("; ") }
}

fn namespace_sentence(setting: &Setting<'_>, standing: &Standing, recommendation: &Recommendation) -> String {
    let (name, system, latencies) = (&recommendation.namespace, system_phrase(setting, standing), latency_phrase(recommendation));
    let mut text = match recommendation.serves_etcd_api {
        true => format!("Clients of the etcd API, `concur put` among them, get the namespace `{name}`, with {system}: {latencies}."),
        false => format!("For `{name}`, run {system}: {latencies}."),
    };
    if standing.ranked.candidate.order == Order::PerKey {
        text += " It orders writes per key, without watches, history or a common revision.";
    }
    if let Some(jurisdiction) = &recommendation.jurisdiction {
        let cost = recommendation.jurisdiction_cost_ms.map(|cost_ms| format!(", which adds {} to its mean", time(cost_ms.round())));
        text += &format!(" Its data stays in the jurisdiction {jurisdiction}{}.", cost.unwrap_or_default());
    }
    text
}
