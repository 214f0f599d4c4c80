//! The report: the verdict, and the figures that support it.

mod failures;
mod inputs;
mod labels;
mod latencies;
mod needs;
mod operations;

pub use needs::needs_figure;

use crate::captioned::Captioned;
use crate::comparison::Comparison;
use crate::successive_halving::SearchError;
use concur_viz::{Annotated, Page, Picture, Section};

/// Builds one figure of a comparison.
type FigureBuilder = fn(&Comparison<'_>) -> Result<Box<dyn Picture>, SearchError>;

/// The figures by their names, in the order of the page.
pub const FIGURES: &[(&str, FigureBuilder)] = &{
    let [pareto_front, crossovers, region_latencies, tail_latency, fault, load_curve, sequence_diagram, replicas, losses, levels] =
        PICTURES;
    let map: (&str, FigureBuilder) = ("map", |comparison| Ok(Box::new(comparison.map())));
    let scenario: (&str, FigureBuilder) = ("scenario", |comparison| Ok(Box::new(comparison.inputs())));
    let round_trips: (&str, FigureBuilder) = ("round-trips", |comparison| Ok(Box::new(comparison.round_trips())));
    [
        map,
        scenario,
        round_trips,
        pareto_front,
        crossovers,
        region_latencies,
        tail_latency,
        fault,
        losses,
        load_curve,
        sequence_diagram,
        replicas,
        levels,
        ("needs", |comparison| Ok(needs_figure(comparison.space.scenario))),
    ]
};

/// Ten of the [`FIGURES`], for programs that rely on the length of this array.
#[doc(hidden)]
pub const PICTURES: [(&str, FigureBuilder); 10] = [
    ("front", |comparison| Ok(Box::new(comparison.pareto_front()))),
    ("flip", |comparison| Ok(Box::new(comparison.crossover_figure()))),
    ("who-pays", |comparison| {
        Ok(Box::new(comparison.with_placements(comparison.region_latencies(), "These are means of all operations.")))
    }),
    ("tail", |comparison| Ok(Box::new(comparison.with_placements(comparison.tail_latency(), &comparison.tail_note())))),
    ("fault", |comparison| Ok(Box::new(comparison.with_placements(comparison.fault_timeline()?, failures::PROBE_NOTE)))),
    ("knee", |comparison| Ok(Box::new(comparison.with_placements(comparison.load_curve(), latencies::MACHINE_NOTE)))),
    ("lanes", |comparison| {
        Ok(Box::new(Annotated { picture: comparison.sequence_diagram()?, note: "Only network delay is simulated here.".into() }))
    }),
    ("replicas", |comparison| Ok(Box::new(Annotated { picture: comparison.replica_count_curve(), note: comparison.replicas_note() }))),
    ("losses", |comparison| Ok(Box::new(comparison.with_placements(comparison.loss_matrix(), "")))),
    ("levels", |comparison| {
        Ok(Box::new(Annotated { picture: comparison.read_levels()?, note: comparison.observers_note().unwrap_or_default() }))
    }),
];

impl Comparison<'_> {
    /// The report. Its figures are those of the default namespace.
    ///
    /// # Errors
    ///
    /// Fails if the simulator rejects a run.
    pub fn report(&self, title: &str) -> Result<Page, SearchError> {
        let build_figure = |(_, build_figure): &(&str, FigureBuilder)| Ok(Section { picture: build_figure(self)?, note: String::new() });
        let mut sections: Vec<Section> = FIGURES.iter().map(build_figure).collect::<Result<_, SearchError>>()?;

        // The verdict may begin with a warning or a gain, which then joins the answers.
        let summary = self.verdict();
        let first_sentence = |text: &str| text.split_inclusive(". ").next().unwrap_or_default().trim_end().to_owned();
        let opening = first_sentence(&summary[0]);
        let is_kept = self.baseline.as_ref().is_some_and(|baseline| baseline.is_kept);
        let headline = if is_kept { opening.clone() } else { first_sentence(&self.recommendation_sentence(&self.recommendations())) };
        let mut overview: Vec<(String, String)> =
            self.answers().into_iter().map(|answer| (answer.question.into(), answer.answer)).collect();
        overview.extend((opening != headline).then(|| ("What else?".into(), opening)));
        sections[0] = Captioned { overview, ..Captioned::new(self.map()) }.into();

        let commands = self.commands();
        let file = self.apply_file_name();
        let next_steps = format!(
            "concur serve --config system.toml\n\n\
             # To deploy it, or to change a running cluster, put your nodes into {file}. Then review the plan, and apply it:\n\
             concur diff {file}\nconcur apply {file}\n\n{commands}"
        );
        let run = if commands.is_empty() { String::new() } else { next_steps };
        Ok(Page {
            title: title.into(),
            verdict: headline,
            summary,
            run: run.lines().map(String::from).collect(),
            sections,
            made: vec![
                (
                    "Candidates".into(),
                    format!("{} by closed forms, {} in the simulator with the real protocols", self.seen, self.standings.len()),
                ),
                ("Seeds".into(), format!("{} for the recommended candidate, from {}", self.best().now.len(), self.runner.first_seed)),
                ("Latencies".into(), "weighted by each region's share of the clients, who use the nearest member".into()),
                ("Figures".into(), "of the default namespace".into()),
                ("Made by".into(), concat!("concur lab ", env!("CARGO_PKG_VERSION")).into()),
            ],
        })
    }
}
