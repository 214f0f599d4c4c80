//! The report: the verdict, and the pictures behind it.

mod failures;
mod inputs;
mod latencies;
mod operations;

use crate::comparison::Comparison;
use crate::successive_halving::SearchError;
use concur_viz::{Annotated, ConfirmedCrossovers, Page, Picture, Section};

/// Draws one picture of a comparison.
type Draw = fn(&Comparison<'_>) -> Result<Box<dyn Picture>, SearchError>;

/// The pictures by their names, in the order of the page.
pub const FIGURES: &[(&str, Draw)] = &{
    let [front, crossovers, who_pays, tail, fault, knee, lanes, replicas, losses, levels] = PICTURES;
    let map: (&str, Draw) = ("map", |comparison| Ok(Box::new(comparison.map())));
    let scenario: (&str, Draw) = ("scenario", |comparison| Ok(Box::new(comparison.inputs())));
    let round_trips: (&str, Draw) = ("round-trips", |comparison| Ok(Box::new(comparison.round_trips())));
    [map, scenario, round_trips, front, crossovers, who_pays, tail, fault, losses, knee, lanes, replicas, levels]
};

/// Ten of the [`FIGURES`], for programs that rely on the length of this array.
#[doc(hidden)]
pub const PICTURES: [(&str, Draw); 10] = [
    ("front", |comparison| Ok(Box::new(comparison.front()))),
    ("flip", |comparison| Ok(Box::new(ConfirmedCrossovers(comparison.flip())))),
    ("who-pays", |comparison| Ok(Box::new(Annotated { picture: comparison.who_pays(), note: "These are mean latencies.".into() }))),
    ("tail", |comparison| Ok(Box::new(Annotated { picture: comparison.tail(), note: comparison.tail_note() }))),
    ("fault", |comparison| Ok(Box::new(Annotated { picture: comparison.fault()?, note: failures::PROBE_NOTE.into() }))),
    ("knee", |comparison| Ok(Box::new(Annotated { picture: comparison.knee(), note: latencies::MACHINE_NOTE.into() }))),
    ("lanes", |comparison| Ok(Box::new(Annotated { picture: comparison.lanes()?, note: "Only distance takes time here.".into() }))),
    ("replicas", |comparison| Ok(Box::new(Annotated { picture: comparison.replicas(), note: comparison.replicas_note() }))),
    ("losses", |comparison| Ok(Box::new(comparison.losses()))),
    ("levels", |comparison| Ok(Box::new(comparison.levels()?))),
];

impl Comparison<'_> {
    /// The report. Its pictures are those of the default namespace.
    ///
    /// # Errors
    ///
    /// Fails if the simulator rejects a run.
    pub fn report(&self, title: &str) -> Result<Page, SearchError> {
        let draw = |(_, draw): &(&str, Draw)| Ok(Section { picture: draw(self)?, note: String::new() });
        let mut summary = self.verdict();
        // The heading is the first sentence.
        let first = summary.remove(0);
        let (heading, rest) = first.split_at(first.find(". ").map_or(first.len(), |end| end + 1));
        summary.splice(0..0, (!rest.is_empty()).then(|| rest.trim_start().to_owned()));
        Ok(Page {
            title: title.into(),
            verdict: heading.into(),
            summary,
            run: vec!["concur serve --config system.toml".into()],
            sections: FIGURES.iter().map(draw).collect::<Result<_, SearchError>>()?,
            made: vec![
                (
                    "Candidates".into(),
                    format!("{} by closed forms, {} in the simulator with the real protocols", self.seen, self.standings.len()),
                ),
                ("Seeds".into(), format!("{} for the recommended candidate, from {}", self.best().now.len(), self.runner.seed)),
                ("Latencies".into(), "weighted by each region's share of the clients, who use the nearest replica".into()),
                ("Pictures".into(), "of the default namespace".into()),
                ("Made by".into(), concat!("concur lab ", env!("CARGO_PKG_VERSION")).into()),
            ],
        })
    }
}
