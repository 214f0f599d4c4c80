//! The report: the verdict, and the figures that support it.

mod failures;
mod gains;
mod inputs;
mod labels;
mod latencies;
mod maps;
mod needs;
mod opening;
mod operations;

pub use needs::needs_figure;

use crate::model::text::join_list;
use crate::output::captioned::Captioned;
use crate::output::requirements::Requirements;
use crate::output::search_result::SearchResult;
use crate::search::comparison::Comparison;
use crate::search::curve::Axis;
use crate::search::successive_halving::SearchError;
use concur::Order;
use concur_base::helpers::pluralise;
use concur_charts::{Inputs, Listing, Page, Picture, Section, TextTable};

const MACHINE_NOTE: &str = "Machines have two cores; `concur bench` measures yours.";
const LANES_NOTE: &str = "This is only the delay between replicas.";

/// Builds one figure of a comparison.
type FigureBuilder = fn(&Comparison<'_>) -> Result<Box<dyn Picture>, SearchError>;

/// The figures by their names.
pub const FIGURES: &[(&str, FigureBuilder)] = &[
    ("map", |comparison| Ok(Box::new(comparison.map_figure()))),
    ("scenario", |comparison| Ok(Box::new(comparison.inputs()))),
    ("round-trips", |comparison| Ok(Box::new(comparison.round_trips()))),
    ("front", |comparison| Ok(Box::new(comparison.with_colours(comparison.pareto_front())))),
    ("flip", |comparison| Ok(Box::new(comparison.with_placements(comparison.first_crossover(), "")))),
    ("who-pays", |comparison| Ok(Box::new(comparison.with_placements(comparison.region_latencies(), "")))),
    ("tail", |comparison| Ok(Box::new(comparison.tail_figure()))),
    ("fault", |comparison| Ok(Box::new(comparison.fault_figure()?))),
    ("losses", |comparison| Ok(Box::new(comparison.with_placements(comparison.loss_matrix(), comparison.losses_note())))),
    ("knee", |comparison| Ok(Box::new(comparison.with_placements(comparison.load_curve(), MACHINE_NOTE)))),
    ("lanes", |comparison| Ok(Box::new(comparison.with_placements(comparison.sequence_diagram()?, LANES_NOTE)))),
    ("replicas", |comparison| Ok(Box::new(comparison.replicas_figure()))),
    ("levels", |comparison| Ok(Box::new(comparison.read_levels()?))),
    ("needs", |comparison| Ok(needs_figure(comparison.space.scenario))),
    ("why", |comparison| Ok(Box::new(comparison.gains_figure()))),
];

/// The chapters of the report. Each has the names of its figures, and of those that the reader expands on demand.
const CHAPTERS: [(&str, &[&str], &[&str]); 7] = [
    ("Placement", &["map"], &["replicas"]),
    ("Latency", &["picks", "why", "who-pays", "tail"], &["levels", "lanes"]),
    ("Failures", &["fault", "losses"], &[]),
    ("Load", &["knee", "flip"], &[]),
    ("Alternatives", &[], &["front", "needs"]),
    ("Deployment", &[], &["notes", "commands"]),
    ("Inputs", &[], &["scenario", "round-trips"]),
];

/// What each figure draws. In the report, that replaces its answer.
const CAPTIONS: [(&str, &str); 14] = [
    ("map", "The regions of each namespace's clients and members."),
    ("replicas", "The network delay of each protocol, by its number of replicas."),
    ("why", "The latency of the recommended and the simplest system, while nothing fails."),
    ("who-pays", "The mean latency of each region's clients, while nothing fails."),
    ("tail", "The share of operations that take longer than a given time, while nothing fails."),
    ("levels", "The latency and the staleness of strong and weaker reads in each region."),
    ("lanes", "The messages of one write, from the region with most clients. Time runs downwards."),
    ("fault", "The writes per second of each system, before and during a failure. A loss is the one that pauses that system longest."),
    ("losses", "The effect of each loss on each system."),
    ("knee", "The latency of each system as its load rises."),
    ("flip", "The latency of each system as one parameter of the workload changes. A mark shows where the lowest line changes."),
    ("front", "The mean latency of the simulated candidates, while nothing fails and after their worst failure."),
    ("scenario", "The inputs of the search, with their defaults."),
    ("round-trips", "The round trips between all regions that the search considered."),
];

/// Figures, each with its name.
type NamedFigures = Vec<(&'static str, Box<dyn Picture>)>;

impl Comparison<'_> {
    /// The report. Its table and its maps cover the namespaces; the other figures are those of the default one.
    ///
    /// # Errors
    ///
    /// Fails if the simulator rejects a run.
    pub fn report(&self, title: &str) -> Result<Page, SearchError> {
        Ok(self.report_with(title, self.figures()?))
    }

    /// Builds all [`FIGURES`].
    ///
    /// # Errors
    ///
    /// Fails if the simulator rejects a run.
    pub fn figures(&self) -> Result<NamedFigures, SearchError> {
        FIGURES.iter().map(|(name, build_figure)| Ok((*name, build_figure(self)?))).collect()
    }

    /// The [`report`](Self::report), for a caller that has already built the [`figures`](Self::figures).
    pub fn report_with(&self, title: &str, mut figures: NamedFigures) -> Page {
        figures.retain(|(name, _)| self.is_informative(name));
        if self.picked_results().len() > 1 {
            figures.push(("picks", Box::new(Captioned { answer: String::new(), ..Captioned::new(self.picks_table()) })));
        }
        figures.push(("notes", Box::new(self.notes_figure())));
        figures.extend(self.change_commands().map(|listing| ("commands", Box::new(listing) as Box<dyn Picture>)));

        let names = Vec::from_iter(self.drawn_results().into_iter().map(|result| self.label(result)));
        let result = self.result();
        let table = TextTable::new(result.table.columns.clone(), result.table.rows.clone(), &result.table.total);
        let mut overview = result.explanations();
        let next_step = match result.commands.is_empty() {
            true => "The running cluster needs no change.",
            false => "Try it on one machine with `concur serve --config system.toml`.",
        };
        overview.push(("Next step".into(), next_step.into()));
        // The first name of a page gets the solid line.
        let opening = Captioned {
            question: "What should I run?".into(),
            footnotes: result.table.notes.clone(),
            overview,
            names: names.clone(),
            ..Captioned::new(table)
        };
        let mut sections: Vec<Section> = vec![opening.into()];
        if !result.ranking.is_empty() {
            let question = "Why this system?".into();
            sections.push(Captioned { question, answer: result.reason.clone(), ..Captioned::new(self.ranking_table()) }.into());
        }
        sections.extend(arrange_chapters(figures, &self.placement_footnotes(&names)));

        Page {
            title: title.into(),
            verdict: self.report_heading(&result),
            summary: Vec::new(),
            run: Vec::new(),
            sections,
            made: vec![
                ("Candidates".into(), format!("{} ranked, {} simulated", self.seen, self.standings.len())),
                ("Seeds".into(), format!("{}, from {}", self.best().now.len(), self.runner.first_seed)),
                ("Charts".into(), "of the namespace `default`".into()),
                ("Made by".into(), concat!("concur lab ", env!("CARGO_PKG_VERSION")).into()),
            ],
        }
    }

    /// A sentence such as "Run EPaxos and Raft on 5 nodes."
    fn report_heading(&self, result: &SearchResult) -> String {
        if result.commands.is_empty() {
            return "Keep today's system.".into();
        }
        let mut protocols = Vec::from_iter(self.namespace_results().map(|(_, result)| result.ranked.candidate.strategy.0.traits.title));
        protocols.sort_unstable();
        protocols.dedup();
        format!("Run {} on {}.", join_list(protocols, "and"), pluralise(result.cost.node_count, "node"))
    }

    /// Whether a figure has anything to say about this scenario.
    fn is_informative(&self, figure: &str) -> bool {
        match figure {
            "why" => self.simpler_system().is_some(),
            "knee" => self.curves.iter().any(|curve| curve.axis == Axis::Load),
            "flip" => {
                let has_curve = self.curves.iter().any(|curve| curve.axis == Axis::Conflicts);
                // In a total order all commands conflict anyway, so such a line is flat.
                let has_slope = self.drawn_results().iter().any(|result| result.ranked.candidate.order == Order::PerKey);
                !self.crossovers.is_empty() || (has_curve && has_slope)
            }
            "needs" => Requirements::of(self.space.scenario).iter().any(|namespace| !namespace.needs.is_empty()),
            _ => true,
        }
    }

    /// The parts of the verdict that no figure shows.
    fn notes_figure(&self) -> Captioned {
        let mut entries = Vec::from_iter(self.answers().into_iter().map(|answer| (answer.question.into(), answer.answer)));
        entries.extend(self.notes().into_iter().map(|(topic, note)| (topic.into(), note)));
        entries.extend(self.cluster_notes().into_iter().map(|note| ("cluster.toml".into(), note)));
        let question = "What does it cost, and how is it set up?".into();
        Captioned { question, answer: String::new(), ..Captioned::new(Inputs { entries }) }
    }

    fn change_commands(&self) -> Option<Captioned> {
        let (commands, file) = (self.commands(), self.apply_file_name());
        let text = format!(
            "# Put your nodes into {file}, and review the plan:\nconcur diff {file}\nconcur apply {file}\n\n# Or step by step:\n{commands}"
        );
        (!commands.is_empty())
            .then(|| Captioned { answer: String::new(), ..Captioned::new(Listing::new("How do I change a running cluster?", text)) })
    }
}

/// Sorts figures into the [`CHAPTERS`]. Each of the `placements` stays only below the first expanded figure that has it.
fn arrange_chapters(mut figures: NamedFigures, placements: &[String]) -> Vec<Section> {
    let mut sections = Vec::new();
    let mut stated_placements: Vec<String> = Vec::new();
    for (title, expanded, collapsed) in CHAPTERS {
        let mut chapter = Some(title.to_owned());
        for name in expanded.iter().chain(collapsed) {
            let Some(index) = figures.iter().position(|(other, _)| other == name) else { continue };
            let picture = Captioned::from_box(figures.swap_remove(index).1);
            let mut figure = Captioned { chapter: chapter.take(), is_collapsed: collapsed.contains(name), ..picture };
            if let Some((_, caption)) = CAPTIONS.iter().find(|(other, _)| other == name) {
                figure.answer = (*caption).into();
            }
            // The table of picks describes the systems of `why`.
            figure.footnotes.retain(|footnote| *name != "why" && !stated_placements.contains(footnote));
            if !figure.is_collapsed {
                stated_placements.extend(figure.footnotes.iter().filter(|footnote| placements.contains(footnote)).cloned());
            }
            sections.push(figure.into());
        }
    }
    sections
}
