//! The report page: one namespace's measured latencies beside the predicted ones, and the lab's figures for the advised setup.

use super::model::Model;
use super::profile::Profile;
use super::result::{ClientLatency, NamespaceAdvice};
use super::topology::Topology;
use crate::output::captioned::Captioned;
use crate::{CandidateResult, Conditions, FIGURES, RankedCandidate, Search, SearchSpace, run_trial};
use concur_charts::{Page, RegionLatencies, Row, Section};
use concur_measure::ClusterMeasurements;

/// The lab's figures that depend only on the chosen setup.
const LAB_FIGURES: [&str; 4] = ["map", "round-trips", "losses", "lanes"];

impl NamespaceAdvice {
    /// The report on this advice, from the same `measurements`. `after` is the advice from a window after the change, if it was made.
    pub fn report(&self, measurements: &ClusterMeasurements, after: Option<&Self>) -> Page {
        let row = |name: &str, value: &dyn Fn(&ClientLatency) -> Option<f64>| {
            let values: Vec<f64> = self.regions.iter().map(|region| value(region).unwrap_or(f64::NAN)).collect();
            values.iter().any(|ms| ms.is_finite()).then(|| Row::new(name, values))
        };
        let rows = [
            row("measured", &|region| Some(region.measured_ms)),
            row("modelled", &|region| region.modelled_ms),
            row("predicted after", &|region| region.predicted_ms),
            row("measured after", &|region| Some(after?.regions.iter().find(|after| after.region == region.region)?.measured_ms)),
        ];
        let mut sections: Vec<Section> = Vec::new();
        if let Some(measured_ms) = self.measured_ms {
            let model = self.modelled_ms.map(|ms| format!(", and the model gives {ms:.0} ms")).unwrap_or_default();
            let regions = self.regions.iter().map(|region| region.region.clone()).collect();
            let table = RegionLatencies { regions, rows: rows.into_iter().flatten().collect() };
            let answer = format!("Writes and strong reads take {measured_ms:.0} ms on average{model}.");
            sections.push(Captioned { question: "Does the model match the measurements?".into(), answer, ..Captioned::new(table) }.into());
            sections.extend(lab_sections(measurements, self).unwrap_or_default());
        }
        let sentence =
            |text: &str| text.chars().take(1).flat_map(char::to_uppercase).chain(text.chars().skip(1)).chain(['.']).collect::<String>();
        Page {
            title: format!("Advice for {}", self.namespace),
            verdict: sentence(&self.summary),
            summary: self.findings.iter().map(|finding| &finding.text).chain(&self.notes).map(|text| sentence(text)).collect(),
            run: self.recommendation().map(|alternative| alternative.commands.clone()).unwrap_or_default(),
            sections,
            made: vec![
                ("Epoch".into(), self.epoch.to_string()),
                ("Made by".into(), concat!("concur advise ", env!("CARGO_PKG_VERSION")).into()),
            ],
        }
    }
}

fn lab_sections(measurements: &ClusterMeasurements, advice: &NamespaceAdvice) -> Option<Vec<Section>> {
    let topology = Topology::of(measurements);
    let profile = Profile::of(&topology, measurements.namespaces().get(advice.namespace.as_str())?, None).ok()?;
    let setup = advice.recommendation().map_or(&profile.setup, |alternative| &alternative.setup);
    let mut scenario = profile.scenario(&topology);
    scenario.candidates.regions = setup.voters.iter().filter_map(|node| Some(topology.sites[topology.site_of(node)?].clone())).collect();
    scenario.candidates.strategies = vec![concur::find(&setup.strategy)?.into()];
    scenario.candidates.replicas = vec![setup.voters.len()];
    let mut comparison = Search::new(&scenario).ok()?.seeds(1).crossovers(false).run().ok()?;
    let space = SearchSpace::new(&scenario).ok()?;
    let candidate = Model::new(&topology, &profile, &space).candidate(setup)?;
    let (trial, now_ms) = (run_trial(&space, &candidate, &Conditions::of(&space), 1).ok()?, space.mean_ms(&candidate, &[]));
    let ranked = RankedCandidate { now_ms, after_ms: space.mean_after_loss_ms(&candidate), candidate };
    comparison.standings = vec![CandidateResult { ranked, now: vec![trial], after: Vec::new() }];
    let figures = FIGURES.iter().filter(|(name, _)| LAB_FIGURES.contains(name));
    let mut note = advice.recommendation().map(|_| "This and the following figures show the advised setup.".to_owned());
    Some(
        figures
            .filter_map(|(_, build)| Some(Section { picture: build(&comparison).ok()?, note: note.take().unwrap_or_default() }))
            .collect(),
    )
}
