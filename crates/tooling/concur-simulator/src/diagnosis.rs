//! `Diagnosis` explains a failed run: the violated rule, why it matters, and a diagram. The whole report fits on a screen.

use crate::checkers::ledger::Violation;
use crate::cluster::START_TIME;
use crate::cluster::trace::{LINE_CHARS_MAX, Trace, abbreviate, clip};
use crate::observation::{Observation, ObservationKind};
use crate::schedule::Schedule;
use crate::shrink::ShrinkBudget;
use crate::simulator::Simulator;
use concur_base::{ReplicaId, TraceEvent, TraceEventKind};

/// The most lines of a diagram, including the replicas' final states.
const DIAGRAM_LINES_MAX: usize = 30;
/// The most faults or operations that are listed below a diagram.
const LISTED_ITEMS_MAX: usize = 6;
/// The most lines of a violation's message.
const MESSAGE_LINES_MAX: usize = 4;
/// The longest word of a message. Of a longer one, such as a path, the end is kept.
const WORD_CHARS_MAX: usize = LINE_CHARS_MAX - 10;
const STOPPED_REPLICA_HINT: &str = "  hint: if the protocol needs every replica, pass `tolerates_failures = false` to check_strategy!\n";
/// The runs of whole replicas that may be spent on shrinking a failure. They take about as long as the test itself.
const SHRINK_BUDGET: ShrinkBudget = ShrinkBudget::Runs(200);

/// A violation with the few events that explain it.
#[derive(Debug, Clone)]
pub struct Diagnosis {
    pub(crate) violation: Violation,
    /// The events that explain the violation, and the replicas' final states.
    pub(crate) diagram: String,
    /// Whether the run ended while a replica was down.
    pub(crate) has_stopped_replica: bool,
    trace: Box<Trace>,
    replica_count: usize,
}

impl Diagnosis {
    /// A failure with the events of a trace that explain it, followed by the replicas' final states.
    pub fn with_trace(violation: Violation, trace: &Trace, replica_count: usize, states: &[String]) -> Self {
        let pairs: Vec<String> = states.chunks(2).map(|pair| pair.join("; ")).collect();
        let fits_in_pairs = pairs.iter().all(|pair| pair.chars().count() + 2 <= LINE_CHARS_MAX);
        let state_lines: Vec<String> = if fits_in_pairs { &pairs[..] } else { states }.iter().map(|line| format!("  {line}\n")).collect();
        let excerpt = trace.render_excerpt(replica_count, &violation, DIAGRAM_LINES_MAX - state_lines.len());
        Self {
            violation,
            diagram: excerpt + &state_lines.concat(),
            has_stopped_replica: false,
            trace: Box::new(trace.clone()),
            replica_count,
        }
    }

    /// Like [`Self::with_trace`], followed by the first few of the run's faults or operations.
    pub(crate) fn with_items(violation: Violation, trace: &Trace, replica_count: usize, items: impl Iterator<Item = String>) -> Self {
        let items: Vec<String> = items.take(LISTED_ITEMS_MAX).map(|item| clip(&item, LINE_CHARS_MAX - 2)).collect();
        Self::with_trace(violation, trace, replica_count, &items)
    }

    /// A failure with the notes of a recorded run that explain it, followed by the schedule's faults.
    pub fn with_notes(violation: Violation, observations: &[Observation], schedule: &Schedule) -> Self {
        let mut trace = Trace::default();
        for Observation { at, kind, .. } in observations {
            if let ObservationKind::Note { node, text } = kind {
                let what = TraceEventKind::World { text: text.clone() };
                trace.push_detail(TraceEvent { at: START_TIME + *at, replica: ReplicaId(*node as u8), what });
            }
        }
        Self::with_items(violation, &trace, schedule.machine_count(), schedule.episodes.iter().map(ToString::to_string))
    }

    /// The failure of a run of whole replicas, after shrinking it. The original violation remains if the run does not fail again.
    pub(crate) fn of_schedule(schedule: &Schedule, violation: Violation) -> Self {
        let Some(shrunk) = Simulator::STORE.shrink_within(schedule, SHRINK_BUDGET) else {
            return Self::with_trace(violation, &crate::run_traced(schedule).1, schedule.machine_count(), &[]);
        };
        let violation = match shrunk.outcome.verdict {
            crate::Verdict::Violated(violation) => violation,
            _ => violation,
        };
        Self::with_trace(violation, &shrunk.trace, shrunk.schedule.machine_count(), &[])
    }

    /// All recorded events.
    pub(crate) fn full_diagram(&self) -> String {
        self.trace.render_diagram(self.replica_count, usize::MAX)
    }

    /// The report, for the case and the command that replays it.
    pub(crate) fn render(&self, protocol: &str, case_name: &str, command: &str) -> String {
        let Violation { kind, message } = &self.violation;
        // A panic's text is its author's, and is not abbreviated.
        let message = if *kind == "panic" { message.clone() } else { abbreviate(message) };
        let what = wrap("what", &format!("{kind}: {message}"));
        let reason = rationale(kind).map_or_else(String::new, |reason| wrap("why it matters", reason));
        let hint = if *kind == "liveness" && self.has_stopped_replica { STOPPED_REPLICA_HINT } else { "" };
        format!("{protocol} failed: {kind}\n{}{what}{reason}{hint}  replay: {command}\n{}", wrap("case", case_name), self.diagram)
    }
}

/// Breaks a labelled text into lines that fit on the screen, and cuts it short after a few.
pub(crate) fn wrap(label: &str, text: &str) -> String {
    let mut lines = vec![format!("  {label}:")];
    for word in text.split_whitespace() {
        let excess = word.chars().count().saturating_sub(WORD_CHARS_MAX);
        let word: String =
            if excess == 0 { word.to_owned() } else { std::iter::once('…').chain(word.chars().skip(excess + 1)).collect() };
        if lines.last().is_some_and(|line| line.chars().count() + word.chars().count() + 2 >= LINE_CHARS_MAX) {
            lines.push("   ".to_owned());
        }
        *lines.last_mut().expect("the label begins a line") += &format!(" {word}");
    }
    if lines.len() > MESSAGE_LINES_MAX {
        lines.truncate(MESSAGE_LINES_MAX);
        lines[MESSAGE_LINES_MAX - 1] += " …";
    }
    lines.join("\n") + "\n"
}

/// Explains in one line why a rule matters, if it is a rule for protocols.
fn rationale(kind: &str) -> Option<&'static str> {
    Some(match kind {
        "agreement" => "replicas that decide differently diverge, and cannot be repaired",
        "order" | "unordered" | "state" => "replicas that apply conflicting commands in different orders diverge",
        "persistence" => "a promise must be durable before it is sent, or a restart revokes it",
        "liveness" | "convergence" => "a group must make progress after any failure that its quorums tolerate",
        "bounds" => "a queue or log that grows without bound eventually kills the process",
        "two leaders" => "two leaders at one ballot can decide different values",
        "stale read" => "a linearizable read must see every write that completed before it began",
        "acknowledged" | "linearizability" | "serializability" | "exactly once" | "invented" | "lost" | "read" | "replay" | "reply" => {
            "clients rely on the replies that they receive"
        }
        "configuration" | "refused change" | "sealed" => {
            "a replica that disagrees about the membership, or about when it changed, counts invalid votes"
        }
        "damage" => "a replica must be able to read its own records, or it can never vote again",
        "disturbed" => "a partitioned replica that rejoins must not depose a healthy leader",
        "determinism" => "a failure that cannot be replayed cannot be fixed; look for a clock, a hash map's order, a global or an address",
        "panic" => "a panic stops the node: either a step broke its own invariant, or an input was not dropped as invalid",
        "encoding" => "data from a disk or a link may be truncated, stale or from a non-member",
        "inspection" => "the replica and the status output rely on Protocol::inspect",
        "latency" => "the lab and the advisor choose placements by the closed form",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Options;
    use std::time::Duration;

    #[test]
    fn long_run_with_long_notes_fits_on_a_screen() {
        let schedule = Schedule::generate(&Options::new(concur_decision::registry()[0]), 0);
        let note = |number: u64| {
            let text = format!("applies command {number} {}", "with many arguments ".repeat(100));
            Observation { at: Duration::from_millis(number), group: None, kind: ObservationKind::Note { node: 1, text } }
        };
        let notes: Vec<Observation> = (0..5_000).map(note).collect();
        let violation = Violation::new("atomicity", "a key has another value ".repeat(2_000));

        let report = Diagnosis::with_notes(violation, &notes, &schedule).render("raft", "seed 0", "check --seed 0");
        assert!(report.contains("applies command 4999 "), "the last event is shown: {report}");
        assert!(report.contains(&schedule.episodes[0].to_string()), "the faults are listed: {report}");
        assert!(report.lines().count() <= 38, "{report}");
        assert!(report.lines().all(|line| line.chars().count() <= LINE_CHARS_MAX), "{report}");
    }
}
