//! The verdict in sentences: warnings, the recommended system, its latencies and its costs.
//!
//! A sentence repeats only latencies that a table or a figure shows for the same system. Other systems belong in the ranking.

mod alternatives;
mod answers;
mod headline;
mod reason;
pub(crate) mod table;
mod tradeoffs;

use crate::model::candidate::Candidate;
use crate::model::cluster_kind::is_deployed;
use crate::model::search_space::SearchSpace;
use crate::model::subjects::{SUBJECT, merge_sentences};
use crate::model::text::{capitalise, format_latency, join_list, to_ms};
use crate::model::volume_choice::VolumeChoice;
use crate::output::search_result::SearchResult;
use crate::search::candidate_result::{CandidateResult, choose_result};
use crate::search::choice::tolerance_of_majorities;
use crate::search::comparison::Comparison;
use crate::search::result::{LatencySummary, Recommendation, RecommendedTimeouts};
use concur::{Execution, Fanout, Member, Order, RoundTripSource};
use concur_base::helpers::pluralise;

/// The most regions that a sentence lists as estimated.
const ESTIMATES_LISTED_MAX: usize = 4;

impl<'s> Comparison<'s> {
    /// The owned summary, which implements `Serialize`.
    pub fn result(&self) -> SearchResult {
        SearchResult {
            table: self.table(),
            headline: self.headline(),
            ranking: self.ranking(),
            reason: self.reason(),
            warnings: self.warnings(),
            picks: self.picks(),
            departures: self.departures(),
            answers: self.answers(),
            verdict: self.verdict(),
            recommendations: self.recommendations(),
            keyspaces: self.keyspaces(),
            suggestions: self.suggestions(),
            crossovers: self.crossovers.clone(),
            rows: self.rows(),
            candidates: self.seen,
            close: self.close,
            commands: self.commands(),
            system_toml: self.system_toml(),
            cluster_toml: self.cluster_toml(),
            cluster_notes: self.cluster_notes(),
            objective: self.space.objective().name(),
            baseline: self.baseline(),
            timeouts: self.timeouts(),
            cost: self.cost(),
            monthly_costs: self.standings.iter().map(CandidateResult::monthly_cost).collect(),
            within_named_regions: self.within_named_regions.as_ref().map(Recommendation::of_alternative),
            with_other_regions: self.with_other_regions.as_ref().map(Recommendation::of_alternative),
        }
    }

    /// The verdict, one topic in each string. Today's system comes first, and then the warnings.
    pub fn verdict(&self) -> Vec<String> {
        let mut verdict = Vec::from_iter(self.baseline_sentence());
        verdict.extend(self.warnings());
        verdict.push(self.recommendation_sentence(&self.recommendations()));
        verdict.extend(self.keyspace_note());
        verdict.extend(self.rates_note());
        verdict.extend(self.paragraphs().into_iter().map(|(_, text)| text));
        verdict
    }

    /// The paragraphs of the [verdict](Self::verdict), each with its topic, that add to the [headline](Self::headline), the
    /// [reason](Self::reason), the [warnings](Self::warnings), the [answers](Self::answers) and the figures.
    pub fn notes(&self) -> Vec<(&'static str, String)> {
        let mut notes = Vec::from_iter(self.paragraphs().into_iter().filter_map(|(topic, text)| Some((topic?, text))));
        let recommendations = self.recommendations();
        let settings = self.assignments.iter().zip(&recommendations[1..]).filter_map(|(other, recommendation)| {
            let settings = namespace_settings(&other.space, &other.result, recommendation);
            (!settings.is_empty()).then(|| (other.space.namespace.as_str(), format!("{SUBJECT}:{settings}")))
        });
        notes.extend(merge_sentences(settings, recommendations.len()).into_iter().map(|text| ("Namespace", text)));
        notes
    }

    /// The sentences of all namespaces, [merged](merge_sentences) where they are equal.
    pub(crate) fn merge_for_namespaces<I: IntoIterator<Item = String>>(
        &self,
        sentences_of: impl Fn(&SearchSpace<'s>, &CandidateResult) -> I,
    ) -> Vec<String> {
        let mut sentences = Vec::new();
        for (space, result) in self.namespace_results() {
            sentences.extend(sentences_of(space, result).into_iter().map(|sentence| (space.namespace.as_str(), sentence)));
        }
        merge_sentences(sentences, self.assignments.len() + 1)
    }

    /// Whether the lab chose a region that the scenario does not name: a neighbour, or the host for a city or a country.
    pub(crate) fn is_unnamed(&self, region: usize) -> bool {
        self.space.scenario.region_names().all(|name| self.space.places.find(name) != Some(region))
    }

    /// The verdict after its recommendation. A paragraph has a topic if it is one of the [notes](Self::notes).
    fn paragraphs(&self) -> Vec<(Option<&'static str>, String)> {
        let recommendations = self.recommendations();
        let others = self.assignments.iter().zip(&recommendations[1..]);
        let namespaces = others.map(|(other, recommendation)| namespace_sentence(&other.space, &other.result, recommendation));
        let order = (self.best().ranked.candidate.order == Order::PerKey).then(|| {
            "It orders writes per key: both APIs read and write it, but there are no watches, no locks, no history and no common revision."
                .into()
        });
        let system_notes = self.system().predict().notes.into_iter().map(|note| format!("Note: {}.", note.trim_end_matches('.')));

        let topics: [(Option<&'static str>, Vec<String>); 14] = [
            (None, vec![self.latency_sentences(&recommendations[0])]),
            (Some("Settings"), setting_sentences(&self.space, self.best())),
            (Some("Order"), Vec::from_iter(order)),
            (None, namespaces.collect()),
            (None, self.requirement_sentences().collect()),
            (Some("Settings"), system_notes.collect()),
            (Some("Nodes"), Vec::from_iter(self.nodes_sentence(&recommendations[0]))),
            (Some("Cost"), vec![self.cost_sentence()]),
            (Some("Alternatives"), self.alternative_sentences().collect()),
            (Some("Timeouts"), vec![self.timeouts_sentence()]),
            (Some("etcd API"), Vec::from_iter(self.etcd_api_sentence())),
            (Some("Zones"), Vec::from_iter(self.zone_sentence())),
            (Some("Crossovers"), Vec::from_iter(self.omitted_curves_sentence())),
            (None, Vec::from_iter(self.round_trip_sources())),
        ];
        topics.into_iter().flat_map(|(topic, texts)| texts.into_iter().map(move |text| (topic, text))).collect()
    }

    /// The members of the file that the file to apply removes, and those that it adds.
    pub(crate) fn member_changes_sentence(&self) -> Option<String> {
        let stated = &self.space.scenario.system;
        let applied = if is_deployed(stated) { self.cluster_system() } else { self.system() };
        let (before, after) = (&stated.members, applied.members);
        let names_missing = |from: &[Member], among: &[Member]| {
            join_list(
                from.iter().filter(|member| among.iter().all(|other| other.name != member.name)).map(|member| format!("`{}`", member.name)),
                "and",
            )
        };
        let (removed, added) = (names_missing(before, &after), names_missing(&after, before));
        let (old_observers, new_observers) = (&stated.observers, applied.observers);
        let kept_names = before.iter().map(|member| &member.name).filter(|name| after.iter().any(|member| member.name == **name));
        let reassigned = join_list(
            kept_names.filter(|name| old_observers.contains(name) != new_observers.contains(name)).map(|name| format!("`{name}`")),
            "and",
        );
        let has_weights = |members: &[Member]| members.iter().any(|member| member.weight != 1);
        let changes = [
            (!removed.is_empty()).then(|| format!("removes {removed}")),
            (!added.is_empty()).then(|| format!("adds {added}, at 127.0.0.1 until you set real addresses")),
            (!reassigned.is_empty()).then(|| format!("changes whether {reassigned} may vote in `default`")),
            (has_weights(before) && !has_weights(&after)).then(|| "gives every member the weight 1".into()),
        ];
        let changes = join_list(changes.into_iter().flatten(), "and");
        (!before.is_empty() && !changes.is_empty()).then(|| format!("Compared with the file's members, this {changes}."))
    }

    pub(crate) fn recommendation_sentence(&self, recommendations: &[Recommendation]) -> String {
        let has_same_regions = recommendations.iter().all(|other| other.regions == recommendations[0].regions);
        let subject = if has_same_regions { "It" } else { "The default namespace" };
        let tolerance = tolerance_phrase(&self.space, &self.best().ranked.candidate);
        format!("Run {}. {subject} {tolerance}.", system_phrase(&self.space, self.best()))
    }

    fn latency_sentences(&self, recommendation: &Recommendation) -> String {
        let mut text = capitalise(&latency_phrase(recommendation)) + ".";
        text.extend(slowest_region_phrase(recommendation).map(|phrase| format!(" {}.", capitalise(&phrase))));
        text
    }

    /// The best system if all clients use the etcd API, unless the implicit etcd namespace is as good.
    fn etcd_api_sentence(&self) -> Option<String> {
        let implicit_result = &self.assignments.iter().find(|assignment| assignment.is_implicit)?.result;
        let mut totally_ordered = Vec::from_iter(self.standings.iter().filter(|result| result.ranked.candidate.order == Order::Total));
        totally_ordered.sort_by(|a, b| a.score().total_cmp(&b.score()));
        let best = *totally_ordered.get(choose_result(&self.space, &totally_ordered))?;
        let is_better = best.ranked.candidate != implicit_result.ranked.candidate && !implicit_result.is_as_good_as(best);
        (self.space.workload.api.is_none() && is_better).then(|| {
            let best = system_phrase(&self.space, best);
            format!(
                "Clients of the etcd API can also read and write `default`, with the metadata `concur-namespace`. If all clients use the \
                 etcd API with watches or locks (`api = \"etcd\"` under `[workload]`), the best choice is {best}."
            )
        })
    }

    /// The size of the cluster, if other namespaces add nodes to those of the default one.
    fn nodes_sentence(&self, default: &Recommendation) -> Option<String> {
        let node_count = self.system().members.len();
        let added_count = node_count - default.regions.len() - default.observers.len();
        let effect = match self.space.execution {
            Execution::OnCommit => String::new(),
            Execution::Everywhere => {
                let slowest = self.system().predict().latencies.iter().map(|latency| latency.usual).max().unwrap_or_default();
                let goal = if self.space.goals.write_latency.is_some_and(|goal| slowest > goal) { ", which misses the goal" } else { "" };
                format!(" Its writes then wait for them too{goal}, until you run `concur namespace set default --observers ''`.")
            }
        };
        let subject = if self.sized_keyspaces.is_empty() { "The cluster" } else { "Without its shards, the cluster" };
        (added_count > 0).then(|| format!("{subject} has {node_count} nodes, {added_count} of them for other namespaces. In system.toml those observe `default` without voting.{effect}"))
    }

    fn timeouts(&self) -> RecommendedTimeouts {
        let timeouts = self.system().timeouts;
        RecommendedTimeouts {
            heartbeat_ms: to_ms(timeouts.heartbeat),
            election_ms: to_ms(timeouts.election),
            request_ms: to_ms(timeouts.request),
        }
    }

    fn timeouts_sentence(&self) -> String {
        let RecommendedTimeouts { heartbeat_ms, election_ms, request_ms } = self.timeouts();
        let [heartbeat, election, request, diameter] =
            [heartbeat_ms, election_ms, request_ms, to_ms(self.space.cluster_diameter)].map(format_latency);
        format!(
            "Use a heartbeat interval of {heartbeat}, an election timeout of {election} and a request timeout of {request}; the longest \
             round trip between nodes is {diameter}."
        )
    }

    /// The strategies that the curves leave out. The crossovers themselves are marks in a figure.
    fn omitted_curves_sentence(&self) -> Option<String> {
        let is_varied = |index: &usize| self.curves.iter().flat_map(|curve| &curve.lines).any(|(varied_index, _)| varied_index == index);
        let omitted = self.contenders().into_iter().filter(|index| !is_varied(index));
        let titles = join_list(omitted.map(|index| self.standings[index].ranked.candidate.strategy.0.traits.title), "or");
        let is_worth_saying = !self.curves.is_empty() && !titles.is_empty();
        is_worth_saying.then(|| format!("Crossovers with {titles} were not searched: that would take too long."))
    }

    /// The date of the measured round trips and the error of the estimated ones, unless the file gives them all.
    pub(crate) fn round_trip_sources(&self) -> Option<String> {
        let region_table = &self.space.places;
        let sources = region_table.sources(&self.space.scenario.system.links);
        let mut kinds: Vec<RoundTripSource> = sources.iter().map(|(.., source)| *source).collect();
        kinds.sort_unstable();
        kinds.dedup();
        kinds.iter().find(|kind| **kind != RoundTripSource::Configured)?;
        let describe = |&kind: &RoundTripSource| {
            // The regions all of whose round trips are of this kind.
            let is_affected = |region: &usize| sources.iter().all(|(from, _, source)| from != region || *source == kind);
            let affected_regions: Vec<usize> = (0..region_table.names.len()).filter(is_affected).collect();
            let names_regions = matches!(kind, RoundTripSource::Estimated { .. })
                && kinds.len() > 1
                && sources.iter().all(|(a, b, source)| *source != kind || affected_regions.contains(a) || affected_regions.contains(b))
                && (1..=ESTIMATES_LISTED_MAX).contains(&affected_regions.len());
            if names_regions { format!("{kind} for {}", region_table.join_names(&affected_regions, "and")) } else { kind.to_string() }
        };
        Some(format!("Round trips were {}; `--topology` takes your own.", join_list(kinds.iter().map(describe), "or")))
    }
}

/// A phrase such as "EPaxos in virginia, oregon and ireland".
fn system_phrase(space: &SearchSpace<'_>, result: &CandidateResult) -> String {
    let candidate = &result.ranked.candidate;
    format!("{} {}", candidate.strategy.0.traits.title, space.describe_placement(candidate))
}

/// A predicate such as "survives the loss of any one region".
fn tolerance_phrase(space: &SearchSpace<'_>, candidate: &Candidate) -> String {
    match candidate.quorum_system().tolerated_failures() {
        _ if space.survives_either_region => {
            "survives the loss of either region, after a pause for the tie-break that the lab derives from the timeouts and does not simulate".into()
        },
        0 => "tolerates no failed replica".into(),
        _ if space.depends_on_a_region(candidate) && (space.needs_only_zones() || space.critical_places(candidate).is_empty()) => {
            "survives the loss of any one availability zone, but not that of a whole region".into()
        }
        count if !space.critical_places(candidate).is_empty() => format!("tolerates {}", pluralise(count, "failed replica")),
        count if space.goals.regions_lost > 1 => {
            format!("survives the loss of any {} regions, or of any {count} replicas", space.goals.regions_lost)
        }
        1 => "survives the loss of any one region".into(),
        count => format!("survives the loss of any one region, or of any {count} replicas"),
    }
}

/// Advice for the voters that share a region, unless the scenario names their zones.
fn crowded_regions_sentence(space: &SearchSpace<'_>, candidate: &Candidate) -> Option<String> {
    let crowded = candidate.replicas.chunk_by(PartialEq::eq).filter(|group| group.len() > 1 && !space.is_zone(group[0]));
    let names = space.places.join_names(&Vec::from_iter(crowded.map(|group| group[0])), "and");
    (!names.is_empty()).then(|| format!("Spread the replicas in {names} over separate availability zones."))
}

/// A phrase such as "writes take 75 ms (median) and 188 ms (p99)".
fn latency_phrase(recommendation: &Recommendation) -> String {
    let phrase = |(kind, summary): (&str, Option<LatencySummary>)| {
        summary.map(|summary| {
            format!("{kind} take {} (median) and {} (p99)", format_latency(summary.median_ms), format_latency(summary.p99_ms))
        })
    };
    let phrases: Vec<String> =
        [("writes", recommendation.writes), ("reads", recommendation.reads)].into_iter().filter_map(phrase).collect();
    if phrases.is_empty() { "no operation completed in the simulation".into() } else { phrases.join("; ") }
}

/// The region with the highest median, if there are clients in several.
fn slowest_region_phrase(recommendation: &Recommendation) -> Option<String> {
    let medians = recommendation.by_region.iter().filter_map(|region| Some((region.writes.or(region.reads)?.median_ms, &region.region)));
    let (median_ms, region) = medians.max_by(|a, b| a.0.total_cmp(&b.0)).filter(|_| recommendation.by_region.len() > 1)?;
    let kind = if recommendation.writes.is_some() { "writes" } else { "reads" };
    Some(format!("the slowest region is {region}, with a median of {} for {kind}", format_latency(median_ms)))
}

/// The effects of a namespace's zones, observers, execution, volume and quorums, where they are not the defaults.
fn setting_sentences(space: &SearchSpace<'_>, result: &CandidateResult) -> Vec<String> {
    let candidate = &result.ranked.candidate;
    let mut sentences = Vec::from_iter(crowded_regions_sentence(space, candidate));
    let level = space.workload.read_level();
    if !space.observers(candidate).is_empty() && space.workload.reads > 0.0 && level != concur::Level::Strong {
        sentences.push(format!("An observer answers the reads for which its clients request the level `{}`.", level.name()));
    }
    if space.execution == Execution::Everywhere {
        sentences.push("A write waits until every connected member has applied it (`everywhere`).".into());
    }
    let thrifty = "Proposals go to the nearest quorum first (`thrifty`)";
    sentences.extend(match space.volume {
        VolumeChoice::Default | VolumeChoice::Stated(Fanout::Broadcast) => None,
        VolumeChoice::Stated(Fanout::Thrifty) => Some("The volume is `thrifty`, as the file states.".into()),
        VolumeChoice::Measured { is_needed: true } => Some(format!("{thrifty}: with `broadcast`, no candidate sustains the workload.")),
        VolumeChoice::Measured { is_needed: false } => Some(format!("{thrifty}, because `broadcast` had a worse score.")),
    });
    let (tolerated, by_majorities) = (candidate.quorum_system().tolerated_failures(), tolerance_of_majorities(candidate));
    if tolerated < by_majorities {
        sentences
            .push(format!("These quorums tolerate {}; majorities would tolerate {by_majorities}.", pluralise(tolerated, "failed replica")));
    }
    sentences
}

fn namespace_sentence(space: &SearchSpace<'_>, result: &CandidateResult, recommendation: &Recommendation) -> String {
    let (name, system, latencies) = (&recommendation.namespace, system_phrase(space, result), latency_phrase(recommendation));
    let text = match recommendation.serves_etcd_api {
        true => format!("With system.toml, etcd's clients and `concur put` get the namespace `{name}`, with {system}: {latencies}."),
        false => format!("For `{name}`, run {system}: {latencies}."),
    };
    text + &namespace_settings(space, result, recommendation)
}

/// The sentences on a namespace's order, settings and jurisdiction, each after a space.
fn namespace_settings(space: &SearchSpace<'_>, result: &CandidateResult, recommendation: &Recommendation) -> String {
    let mut text = String::new();
    if result.ranked.candidate.order == Order::PerKey {
        text += " It orders writes per key, without watches, history or a common revision.";
    }
    if space.survives_either_region {
        text += " It survives the loss of either region, after a pause for the tie-break that the lab does not simulate.";
    }
    text.extend(setting_sentences(space, result).into_iter().map(|sentence| format!(" {sentence}")));
    if let Some(jurisdiction) = &recommendation.jurisdiction {
        text += &format!(" Its data stays in the jurisdiction {jurisdiction}.");
    }
    text
}
