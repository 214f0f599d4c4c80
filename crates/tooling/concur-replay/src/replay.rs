//! `Replay` records a schedule of the simulator as one page.

use crate::format::{escape_html, format_millis};
use crate::page::{Page, Panel, paragraph};
use crate::window::Window;
use concur_base::helpers::format_thousands;
use concur_simulator::{Observation, ObservationKind, Options, Outcome, RecordedRun, Schedule, Verdict};
use std::collections::BTreeMap;
use std::ops::Range;

/// How much of a violation's message is shown. Some checkers print whole histories.
const VIOLATION_CHARS_MAX: usize = 2_000;

/// A recorded run as a self-contained page.
#[derive(Debug, Clone)]
pub struct Replay {
    /// The page.
    pub html: String,
    /// How the run ended.
    pub outcome: Outcome,
    /// How many steps the run has. A step is one observation, such as a message that is sent.
    pub step_count: u64,
    /// The steps that the page contains, numbered from 1.
    pub shown_steps: Range<u64>,
    /// The step at which the page opens.
    pub opening_step: u64,
}

/// Bounds on a replay. A longer run is cut to a window around its violation, or to its end.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The most steps that are kept in memory while recording.
    pub steps_max: usize,
    /// The page stays below this size, provided that the player and the window's initial state fit.
    pub bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { steps_max: 300_000, bytes_max: 10_000_000 }
    }
}

impl Replay {
    /// Runs a schedule and renders it within the default [`Limits`].
    pub fn record(schedule: &Schedule) -> Self {
        Self::record_within(schedule, Limits::default())
    }

    /// Runs a schedule and renders it within `limits`.
    pub fn record_within(schedule: &Schedule, limits: Limits) -> Self {
        let title = format!("{}, seed {}", schedule.strategy.traits.title, schedule.seed);
        Self::render(&title, &|observe| RecordedRun::new(schedule, concur_simulator::record(schedule, observe)), limits)
    }

    /// Runs a seed and renders it within the default [`Limits`].
    pub fn of_seed(options: &Options, seed: u64) -> Self {
        let title = format!("{}, seed {seed}", options.strategy.traits.title);
        let schedule = Schedule::generate(options, seed);
        Self::render(&title, &|observe| RecordedRun::new(&schedule, concur_simulator::record(&schedule, observe)), Limits::default())
    }

    /// Renders any run within `limits`. `runner` performs it and passes on each observation; it may be called several times.
    pub fn render(title: &str, runner: Runner<'_>, limits: Limits) -> Self {
        let mut steps_max = limits.steps_max.max(1);
        let mut recording = Recording::record(runner, steps_max, u64::MAX);
        let violation_step = recording.violation_step();
        loop {
            // A quarter of the window may follow the violation. Runs are deterministic, so a second one can stop recording there.
            let last_step =
                violation_step.as_ref().map_or(u64::MAX, |violation_step| violation_step.step + steps_max as u64 / 4).max(steps_max as u64);
            if last_step < recording.last_step() {
                recording = Recording::record(runner, steps_max, last_step);
            }
            recording.window.keep_last(steps_max);
            let page = recording.page(title, violation_step.as_ref());
            let html = page.render(&recording.window);
            if html.len() < limits.bytes_max || steps_max == 1 {
                let (shown_steps, opening_step) = (recording.window.skipped_count() + 1..recording.last_step() + 1, page.opening_step);
                return Self { html, outcome: recording.run.result.outcome, step_count: recording.step_count, shown_steps, opening_step };
            }
            let fitting_share = 0.95 * limits.bytes_max as f64 / html.len() as f64;
            steps_max = ((recording.window.events().len() as f64 * fitting_share) as usize).max(1);
        }
    }
}

/// Performs the run, and passes each observation to its argument.
type Runner<'a> = &'a dyn Fn(&mut dyn FnMut(Observation)) -> RecordedRun;

struct Recording {
    run: RecordedRun,
    window: Window,
    step_count: u64,
    /// The step of each client operation's last request or reply.
    last_step_by_operation: BTreeMap<String, u64>,
}

/// The step that shows a violation, and why it was chosen.
struct ViolationStep {
    step: u64,
    explanation: String,
}

impl Recording {
    fn record(runner: Runner<'_>, steps_max: usize, last_step: u64) -> Self {
        let (mut window, mut step_count, mut last_step_by_operation) = (Window::default(), 0, BTreeMap::new());
        let run = runner(&mut |observation| {
            step_count += 1;
            if let ObservationKind::Request { operation, .. } | ObservationKind::Reply { operation, .. } = &observation.kind {
                last_step_by_operation.insert(operation.clone(), step_count);
            }
            if step_count <= last_step {
                window.push(observation);
                window.keep_last(steps_max);
            }
        });
        Self { run, window, step_count, last_step_by_operation }
    }

    fn last_step(&self) -> u64 {
        self.window.skipped_count() + self.window.events().len() as u64
    }

    fn violation_step(&self) -> Option<ViolationStep> {
        let Verdict::Violated(violation) = &self.run.result.outcome.verdict else { return None };
        if self.run.result.is_interrupted {
            return Some(ViolationStep { step: self.step_count, explanation: "The run stopped at this violation.".to_owned() });
        }
        let introduction = "A checker found this after the run, in the clients' histories.";
        Some(match latest_operation(&violation.message, &self.last_step_by_operation) {
            Some((step, name)) => {
                ViolationStep { step, explanation: format!("{introduction} The page opens at the last event of operation {name}.") }
            }
            None => ViolationStep { step: self.step_count, explanation: format!("{introduction} The page opens at the end.") },
        })
    }

    fn page(&self, title: &str, violation_step: Option<&ViolationStep>) -> Page {
        let Outcome { verdict, events, lasted: duration, completed: completed_count, fingerprint, .. } = &self.run.result.outcome;
        let (events, duration, completed_count) = (format_thousands(*events), format_millis(*duration), format_thousands(*completed_count));
        let summary = format!("{completed_count} operations and {events} simulator events in {duration} of virtual time.");
        let mut header_html = match verdict {
            Verdict::Valid => paragraph("intro", &format!("{summary} No checker found a violation.")),
            Verdict::Unknown(message) => paragraph("intro", &format!("{summary} A checker ran out of budget: {message}")),
            Verdict::Violated(violation) => {
                let mut message: String = violation.message.chars().take(VIOLATION_CHARS_MAX).collect();
                if message.len() < violation.message.len() {
                    message += "… [shortened]";
                }
                let explanation = violation_step.map_or("", |violation_step| &violation_step.explanation);
                paragraph("violation", &format!("Violation ({}): {message}", violation.kind))
                    + &paragraph("intro", &format!("{explanation} {summary}"))
            }
        };
        if (self.window.events().len() as u64) < self.step_count {
            let [first, last, total] = [self.window.skipped_count() + 1, self.last_step(), self.step_count].map(format_thousands);
            let position = if violation_step.is_some() { "around the violation" } else { "at the end of the run" };
            let notice = format!("The run is too long for one page. This page has steps {first} to {last} of {total}, {position}.");
            header_html += &paragraph("notice", &notice);
        }
        let description = escape_html(&format!("{}fingerprint {fingerprint:016x}", self.run.description));
        let panel = |title: &String| Panel { title: title.clone(), machines: self.run.machine_count, ..Panel::default() };
        Page {
            title: title.to_owned(),
            header_html,
            footer_html: format!("<details><summary>Schedule</summary><pre>{description}</pre></details>"),
            panels: self.run.group_titles.iter().map(panel).collect(),
            skipped_steps: self.window.skipped_count(),
            opening_step: violation_step.map_or(self.window.skipped_count(), |violation_step| violation_step.step),
            is_violation: violation_step.is_some(),
            ..Page::default()
        }
    }
}

/// The last step and the name of the latest operation that a checker's message mentions.
fn latest_operation<'a>(message: &'a str, operations: &BTreeMap<String, u64>) -> Option<(u64, &'a str)> {
    let words = message.split(|c: char| !c.is_alphanumeric() && c != '.').map(|word| word.trim_end_matches('.'));
    words.filter_map(|word| Some((*operations.get(word)?, word))).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_violation_points_at_the_latest_operation_that_it_names() {
        let operations = BTreeMap::from([("c0.1".to_owned(), 900), ("c0.12".to_owned(), 40), ("c1.3".to_owned(), 70)]);
        assert_eq!(latest_operation("c0.12 returned before (c1.3), and is ordered after c1.3.", &operations), Some((70, "c1.3")));
        assert_eq!(latest_operation("the states differ", &operations), None);
    }
}
