//! The figure that shows the anomaly behind each need.

use crate::model::demonstration::{Demonstration, demonstrate};
use crate::output::captioned::Captioned;
use crate::output::requirements::Requirements;
use concur::{Need, Scenario};
use concur_charts::{Inputs, Picture};

/// The simulated runs of a scenario's needs, or of two common needs if it states none.
pub fn needs_figure(scenario: &Scenario) -> Box<dyn Picture> {
    let stated: Vec<Need> = Requirements::of(scenario).into_iter().flat_map(|namespace| namespace.needs).collect();
    let (needs, subject) = match &stated[..] {
        [] => (&[Need::NeverSellTwice, Need::SeeOwnEdits][..], "The scenario states no `needs`, so two examples"),
        stated => (stated, "Your needs"),
    };

    let mut entries = Vec::new();
    for &need in Need::ALL.iter().filter(|need| needs.contains(need)) {
        let paragraphs = match demonstrate(need) {
            Ok(demonstrations) if demonstrations.is_empty() => vec!["It requires no safeguard.".into()],
            Ok(demonstrations) => demonstrations.iter().flat_map(describe_runs).collect(),
            Err(violation) => vec![format!("The simulation failed: {violation}")],
        };
        let topics = std::iter::once(need.name().to_owned()).chain(std::iter::repeat(String::new()));
        entries.extend(topics.zip(paragraphs));
    }
    Box::new(Captioned {
        question: "What goes wrong with less consistency?".into(),
        answer: format!("{subject} were simulated on three Raft replicas, without and with each safeguard."),
        ..Captioned::new(Inputs { entries })
    })
}

fn describe_runs(Demonstration { dropped, with, without, .. }: &Demonstration) -> [String; 2] {
    [("Without", without), ("With", with)]
        .map(|(label, run)| format!("{label} {dropped}: {} → {}", run.steps.join(" "), run.anomaly.unwrap_or("No anomaly.")))
}
