//! Encodes observations as compact JSON for `assets/player.js`, which has the matching decoder.
//!
//! An observation is a row `[code, microseconds since the previous row, panel, fields…]`. The panel is -1 for an event of every panel.
//! Text is an index into a table of strings, and an arrival names its message by the distance back to that message's row.

use crate::explanations::ballot_name;
use crate::format::message_kind;
use concur_base::Frontier;
use concur_simulator::{MachineStatus, Observation, ObservationKind};
use std::collections::HashMap;
use std::fmt::Write;

/// Longer message descriptions are cut, since payloads would dominate the page's size.
const MESSAGE_CHARS_MAX: usize = 96;

/// The JSON arrays of rows and of strings.
pub(crate) fn encode<'a>(observations: impl IntoIterator<Item = &'a Observation>) -> (String, String) {
    let mut encoder = Encoder::default();
    observations.into_iter().for_each(|observation| encoder.push(observation));
    (format!("[{}]", encoder.rows), format!("[{}]", encoder.strings))
}

#[derive(Default)]
struct Encoder {
    rows: String,
    row_count: usize,
    last_row_at_us: u128,
    strings: String,
    string_indexes: HashMap<String, usize>,
    /// The row of each message in flight, by panel and id.
    in_flight_rows: HashMap<(Option<usize>, u64), usize>,
}

impl Encoder {
    fn push(&mut self, Observation { at, group, kind }: &Observation) {
        let (code, fields) = match kind {
            ObservationKind::Sent { id, from, to, message, delay } => {
                self.in_flight_rows.extend(delay.map(|_| ((*group, *id), self.row_count)));
                let kind = message_kind(message);
                let (kind, detail) = (self.intern(kind), self.intern(&abbreviate(&message[kind.len()..])));
                (0, format!("{from},{to},{kind},{detail},{}", delay.map_or(-1, |delay| delay.as_micros() as i64)))
            }
            ObservationKind::Arrived { id, drop_reason } => {
                let sent_row =
                    self.in_flight_rows.remove(&(*group, *id)).expect("a window keeps every message that is in flight at its start");
                (1, format!("{},{}", self.row_count - sent_row, self.intern_optional(*drop_reason)))
            }
            ObservationKind::State { node, view } => {
                let (strategy, role) = (self.intern(view.strategy), self.intern(view.role));
                let leader = view.leader.map_or(-1, |leader| leader as i64);
                let (epoch, lanes) = (view.applied_frontier.epoch.0, encode_lanes(&view.applied_frontier));
                let ballot = self.intern(&format!("{} {}", ballot_name(view.strategy), view.ballot));
                (2, format!("{node},{strategy},{role},{ballot},{leader},{},{epoch},{lanes}", view.undecided_count))
            }
            ObservationKind::Committed { node, epoch, instances, value } => {
                let value = self.intern_optional(value.as_deref());
                (3, format!("{node},{},{},{},{},{value}", epoch.0, instances.first.lane.0, instances.first.number, instances.count))
            }
            ObservationKind::Applied { node, instance, value } => {
                (4, format!("{node},{},{},{}", instance.lane.0, instance.number, self.intern(value)))
            }
            ObservationKind::Transition { node, name } => (5, format!("{node},{}", self.intern(name))),
            ObservationKind::Request { node, operation, action } => {
                (6, format!("{node},{},{}", self.intern(operation), self.intern(action)))
            }
            ObservationKind::Reply { node, operation, result, .. } => {
                let (value, error) = (result.as_ref().ok().and_then(Option::as_deref), result.as_ref().err().map(String::as_str));
                (7, format!("{node},{},{},{}", self.intern(operation), self.intern_optional(value), self.intern_optional(error)))
            }
            ObservationKind::Machine { node, status } => (8, format!("{node},{}", self.intern(status_name(*status)))),
            ObservationKind::Partition { cut_links, unreachable_nodes } => {
                let links: Vec<[usize; 2]> = cut_links.iter().map(|&(from, to)| [from, to]).collect();
                (9, format!("{links:?},{unreachable_nodes:?}").replace(' ', ""))
            }
            ObservationKind::Faults { active_episodes } => (10, self.intern(&active_episodes.join("; ")).to_string()),
            ObservationKind::Note { node, text } => (11, format!("{node},{}", self.intern(text))),
        };
        let separator = if self.row_count == 0 { "" } else { "," };
        let panel = group.map_or(-1, |group| group as i64);
        let _ = write!(self.rows, "{separator}[{code},{},{panel},{fields}]", at.as_micros() - self.last_row_at_us);
        (self.row_count, self.last_row_at_us) = (self.row_count + 1, at.as_micros());
    }

    fn intern(&mut self, text: &str) -> usize {
        if let Some(&index) = self.string_indexes.get(text) {
            return index;
        }
        let index = self.string_indexes.len();
        let _ = write!(self.strings, "{}{}", if index == 0 { "" } else { "," }, serde_json::Value::from(text));
        self.string_indexes.insert(text.to_owned(), index);
        index
    }

    fn intern_optional(&mut self, text: Option<&str>) -> i64 {
        text.map_or(-1, |text| self.intern(text) as i64)
    }
}

fn abbreviate(text: &str) -> String {
    text.char_indices().nth(MESSAGE_CHARS_MAX).map_or_else(|| text.to_owned(), |(end, _)| format!("{}… [shortened]", &text[..end]))
}

/// Encodes each lane of a frontier as `[applied below, start, end, start, end…]`.
fn encode_lanes(frontier: &Frontier) -> String {
    let bounds = |lane: &concur_base::Lane| [lane.below].into_iter().chain(lane.beyond.iter().flat_map(|r| [r.start, r.end])).collect();
    let lanes: Vec<Vec<u64>> = frontier.lanes.iter().map(bounds).collect();
    format!("{lanes:?}").replace(' ', "")
}

fn status_name(status: MachineStatus) -> &'static str {
    match status {
        MachineStatus::Unused => "unused",
        MachineStatus::Up => "up",
        MachineStatus::Paused => "paused",
        MachineStatus::Down => "down",
    }
}
