//! The chart of `cargo xtask bench flood --svg-file`.

use super::report::{FloodReport, PhaseResult, SystemFlood};
use super::schedule::FloodPhase;
use concur_charts::{FaultTimeline, Line, Palette, Picture, Span, Unit};

/// The goodput of each system over time, with the flood shaded.
pub(crate) struct GoodputChart<'a>(pub(crate) &'a FloodReport);

impl Picture for GoodputChart<'_> {
    fn question(&self) -> String {
        "How many writes succeed in time when the load rises 5-fold, then 50-fold?".into()
    }

    fn answer(&self) -> String {
        let limit = self.0.limit.map(|limit| format!("Each member is limited to {limit}."));
        self.0.systems().filter_map(describe_flood).chain(limit).collect::<Vec<_>>().join(" ")
    }

    fn names(&self) -> Vec<String> {
        self.0.systems().map(|system| system.system.name.clone()).collect()
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        let line = |system: &SystemFlood| Line::new(&system.system.name, system.goodput_timeline.iter().copied());
        let span = |flood: &PhaseResult| Span {
            name: "the load is 50 times the plan".into(),
            from_s: flood.start_seconds,
            to_s: flood.start_seconds + flood.seconds,
        };
        FaultTimeline { lines: self.0.systems().map(line).collect(), spans: flood_phase(&self.0.ours).map(span).into_iter().collect() }
            .draw(width, palette)
    }
}

fn flood_phase(system: &SystemFlood) -> Option<&PhaseResult> {
    system.phases.iter().find(|result| result.phase == FloodPhase::Flood)
}

fn describe_flood(system: &SystemFlood) -> Option<String> {
    let flood = flood_phase(system)?;
    let recovery = match system.recovery_seconds {
        Some(seconds) => format!("has normal latency {seconds:.1} s after the flood"),
        None => format!("has not recovered {:.0} s after the flood", system.phases.last()?.seconds),
    };
    Some(format!(
        "Offered {}, {} delivers {} of its capacity of {}, and {recovery}.",
        Unit::PerSecond.text(flood.offered_rate),
        system.system.name,
        Unit::Share.text(flood.goodput / system.capacity),
        Unit::PerSecond.text(system.capacity),
    ))
}
