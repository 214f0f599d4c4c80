//! A sequence diagram of one write, with replicas side by side and time running downwards.

use crate::canvas::{Anchor, Canvas, Rect, draw_placeholder, vector_length};
use crate::palette::Colour;
use crate::scale::is_drawable;
use crate::text::{self, TextStyle, inline_name};
use crate::{Palette, Picture, Unit};

/// A sequence diagram that highlights the critical path of one write.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SequenceDiagram {
    /// The strategy.
    pub strategy: String,
    /// The replicas' names, from left to right.
    pub replicas: Vec<String>,
    /// The index in [`replicas`](Self::replicas) of the replica that receives the write and responds to the client.
    pub client_at: usize,
    /// The time at which the write arrives, in ms.
    pub begins_ms: f64,
    /// The time of the response to the client, in ms.
    pub answered_ms: Option<f64>,
    /// The messages sent for the write, in any order.
    pub messages: Vec<Message>,
}

/// A message between two replicas.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Message {
    /// The message type, such as "Accept".
    pub kind: String,
    /// The message's contents, shown as a tooltip.
    pub text: String,
    /// The sender, as an index into [`SequenceDiagram::replicas`].
    pub from: usize,
    /// The receiver, as an index into [`SequenceDiagram::replicas`].
    pub to: usize,
    /// The send time, in ms.
    pub sent_ms: f64,
    /// The arrival time, in ms; infinite if the message is lost.
    pub received_ms: f64,
}

/// The maximum number of messages drawn.
const MESSAGES_MAX: usize = 300;

impl Picture for SequenceDiagram {
    fn question(&self) -> String {
        "What does a write wait for?".into()
    }

    fn answer(&self) -> String {
        if self.replicas.is_empty() {
            return "No write was traced.".into();
        }
        let client_replica_name = inline_name(self.replica_name(self.client_at));
        let sentence_start = if self.strategy.is_empty() { "A".into() } else { format!("With {}, a", inline_name(&self.strategy)) };
        if !self.answered_ms.is_some_and(is_drawable) {
            return format!("{sentence_start} write in {client_replica_name} did not complete.");
        }

        let path = self.critical_path();
        let Some(last) = path.last() else { return format!("{sentence_start} write in {client_replica_name} waits for no message.") };
        let count = if path.len() == 1 { "1 message".into() } else { format!("{} messages in a row", path.len()) };
        let arrival = Unit::Milliseconds.text(last.received_ms - self.begins_ms);
        format!("{sentence_start} write in {client_replica_name} waits for {count}, until {arrival}.")
    }

    fn names(&self) -> Vec<String> {
        if self.strategy.is_empty() { Vec::new() } else { vec![self.strategy.clone()] }
    }

    fn draw(&self, width: u32, _palette: &Palette) -> String {
        if self.replicas.is_empty() {
            return draw_placeholder(width, self);
        }
        const LEFT_MARGIN: f64 = 52.0;
        let mut canvas = Canvas::new(width);
        let column_width = (canvas.width - LEFT_MARGIN) / self.replicas.len() as f64;
        let lifeline_x = |replica: usize| LEFT_MARGIN + column_width * (replica as f64 + 0.5);
        let headers: Vec<Vec<String>> = self.replicas.iter().map(|name| text::wrap(name, TextStyle::Bold, column_width - 4.0, 3)).collect();
        let top = 15.0 * headers.iter().map(Vec::len).max().unwrap_or(0) as f64 + 16.0;
        let time = CompressedTimeScale::new(self.event_times(), self.answered_ms, top);
        for (replica, lines) in headers.iter().enumerate() {
            for (index, line) in lines.iter().rev().enumerate() {
                canvas.text_within(
                    lifeline_x(replica),
                    top - 16.0 - 15.0 * index as f64,
                    Anchor::Middle,
                    TextStyle::Bold,
                    line,
                    column_width - 2.0,
                );
            }
            canvas.line("lane", (lifeline_x(replica), top - 8.0), (lifeline_x(replica), time.bottom() + 10.0));
        }
        let path = self.critical_path();
        self.draw_time_labels(&mut canvas, &time, &path);

        let valid_messages = self.messages.iter().take(MESSAGES_MAX).filter(|message| message.is_valid(self.replicas.len()));
        let (critical_messages, other_messages): (Vec<&Message>, Vec<&Message>) =
            valid_messages.partition(|message| path.iter().any(|step| std::ptr::eq(*step, *message)));
        for message in other_messages {
            self.draw_arrow(&mut canvas, message, &time, &lifeline_x, "other");
        }
        for message in &critical_messages {
            self.draw_arrow(&mut canvas, message, &time, &lifeline_x, "awaited");
        }
        for message in &critical_messages {
            draw_label_near_line(
                &mut canvas,
                (lifeline_x(message.from), time.position(message.sent_ms)),
                (lifeline_x(message.to), time.position(message.received_ms)),
                &message.kind,
            );
        }
        if self.client_at < self.replicas.len() {
            canvas.circle("dot ink", (lifeline_x(self.client_at), time.position(self.begins_ms)), 5.0, "the client's write arrives");
            if let Some(response_ms) = self.answered_ms.filter(|ms| is_drawable(*ms)) {
                canvas.circle(
                    "ring ink",
                    (lifeline_x(self.client_at), time.position(response_ms)),
                    5.0,
                    "the client receives the response",
                );
            }
        }
        canvas.finish(time.bottom() + 16.0, self)
    }
}

impl SequenceDiagram {
    fn replica_name(&self, index: usize) -> &str {
        self.replicas.get(index).map_or("an unknown replica", String::as_str)
    }

    /// Returns the chain of messages that the response waited for. Working backwards from the response, each is the last to arrive before
    /// the next was sent.
    fn critical_path(&self) -> Vec<&Message> {
        let Some(mut until_ms) = self.answered_ms else { return Vec::new() };
        let mut path: Vec<&Message> = Vec::new();
        let mut replica = self.client_at;
        while until_ms > self.begins_ms {
            let incoming = self
                .messages
                .iter()
                .filter(|message| message.is_valid(self.replicas.len()) && message.to == replica && message.from != replica);
            let incoming = incoming.filter(|message| {
                message.received_ms <= until_ms && message.sent_ms >= self.begins_ms && message.sent_ms < message.received_ms
            });
            let Some(last_arrival) = incoming.max_by(|a, b| a.received_ms.total_cmp(&b.received_ms)) else { break };
            path.push(last_arrival);
            (replica, until_ms) = (last_arrival.from, last_arrival.sent_ms);
        }
        path.reverse();
        path
    }

    /// Returns the times of all drawn events.
    fn event_times(&self) -> Vec<f64> {
        let valid_messages = self.messages.iter().take(MESSAGES_MAX).filter(|message| message.is_valid(self.replicas.len()));
        let times =
            valid_messages.flat_map(|message| [message.sent_ms, message.received_ms]).chain([self.begins_ms]).chain(self.answered_ms);
        times.filter(|ms| is_drawable(*ms)).collect()
    }

    /// Labels the time axis. The write's start, its response and the critical path take priority.
    fn draw_time_labels(&self, canvas: &mut Canvas, time: &CompressedTimeScale, path: &[&Message]) {
        let priority_times = [Some(self.begins_ms), self.answered_ms].into_iter().flatten();
        let other_times = time.knots.iter().map(|knot| knot.0);
        for ms in priority_times.chain(path.iter().map(|message| message.received_ms)).chain(other_times).filter(|ms| is_drawable(*ms)) {
            let label = Unit::Milliseconds.text(ms - self.begins_ms);
            let y = time.position(ms);
            let area = Rect::of_text(0.0, y + 4.0, Anchor::Start, TextStyle::Muted, &label);
            canvas.text_if_free(area.0, y + 4.0, Anchor::Start, TextStyle::Muted, &label);
        }
    }

    fn draw_arrow(
        &self,
        canvas: &mut Canvas,
        message: &Message,
        time: &CompressedTimeScale,
        lifeline_x: &dyn Fn(usize) -> f64,
        class: &str,
    ) {
        let is_lost = !is_drawable(message.received_ms);
        let from = (lifeline_x(message.from), time.position(message.sent_ms));
        let completes_write = message.to == self.client_at && Some(message.received_ms) == self.answered_ms;
        let to = if is_lost {
            ((from.0 + lifeline_x(message.to)) / 2.0, from.1 + 16.0)
        } else {
            (lifeline_x(message.to), time.position(message.received_ms))
        };
        let delay_text =
            if is_lost { "is lost".into() } else { format!("takes {}", Unit::Milliseconds.text(message.received_ms - message.sent_ms)) };
        let text: String = message.text.chars().take(300).collect();
        let tooltip =
            format!("{} from {} to {} {delay_text}. {text}", message.kind, self.replica_name(message.from), self.replica_name(message.to));
        canvas.open_group(&format!("message {class} {}", Colour::of_message(&message.kind).class()), tooltip.trim_end());
        let (x, y) = (to.0 - from.0, to.1 - from.1);
        let length = vector_length(x, y);
        // Stop short of the ring that marks the response.
        let to = if completes_write && length > 16.0 { (to.0 - 6.0 * x / length, to.1 - 6.0 * y / length) } else { to };
        canvas.line("reach", from, to);
        canvas.line(if is_lost { "way lost" } else { "way" }, from, to);
        if length > 8.0 {
            let (x, y) = (x / length, y / length);
            let side = |sign: f64| (to.0 - 8.0 * x - sign * 3.2 * y, to.1 - 8.0 * y + sign * 3.2 * x);
            canvas.path("head", &[to, side(1.0), side(-1.0)], "");
        }
        canvas.close_group();
    }
}

impl Message {
    /// Returns whether both replicas exist and the timestamps are consistent.
    fn is_valid(&self, replica_count: usize) -> bool {
        self.from < replica_count && self.to < replica_count && is_drawable(self.sent_ms) && self.received_ms >= self.sent_ms
    }
}

/// Draws a label near the midpoint of a line, where it overlaps no other.
fn draw_label_near_line(canvas: &mut Canvas, from: (f64, f64), to: (f64, f64), text: &str) {
    let (x, y) = ((from.0 + to.0) / 2.0, (from.1 + to.1) / 2.0);
    let slope = (to.1 - from.1).abs() / (to.0 - from.0).abs().max(1.0);
    // Prefer a position above a flat line and beside a steep one.
    let (above, side) = (slope * text::width(text, TextStyle::Plain) / 2.0 + 5.0, 5.0 / slope.max(0.1) + 7.0);
    let vertical_positions = [(x, y - above, Anchor::Middle), (x, y + above + 8.0, Anchor::Middle)];
    let side_positions = [(x + side, y + 4.0, Anchor::Start), (x - side, y + 4.0, Anchor::End)];
    let order = if above < 26.0 { [vertical_positions, side_positions] } else { [side_positions, vertical_positions] };
    let _ = order.concat().into_iter().any(|(x, y, anchor)| canvas.text_if_free(x, y, anchor, TextStyle::Plain, text));
}

/// A vertical time scale that compresses long intervals without events.
struct CompressedTimeScale {
    /// Event times and their y coordinates.
    knots: Vec<(f64, f64)>,
}

impl CompressedTimeScale {
    fn new(mut times: Vec<f64>, response_ms: Option<f64>, top: f64) -> Self {
        const HEIGHT: f64 = 420.0;
        const SPAN_MAX: f64 = 72.0;
        times.sort_by(f64::total_cmp);
        times.dedup();
        let total_ms = (times.last().copied().unwrap_or(0.0) - times.first().copied().unwrap_or(0.0)).max(1e-9);
        // Events after the response get less space.
        let weight = |at: f64| if response_ms.is_some_and(|response_ms| at >= response_ms) { 0.4 } else { 1.0 };
        let spans: Vec<f64> =
            times.windows(2).map(|pair| ((pair[1] - pair[0]) / total_ms * HEIGHT).min(SPAN_MAX) * weight(pair[0])).collect();
        let mut y = top;
        let mut knots = vec![(times.first().copied().unwrap_or(0.0), y)];
        for (at, span) in times.iter().skip(1).zip(spans) {
            y += span;
            knots.push((*at, y));
        }
        Self { knots }
    }

    fn position(&self, ms: f64) -> f64 {
        let next = self.knots.partition_point(|knot| knot.0 < ms);
        self.knots.get(next).map_or(self.bottom(), |knot| knot.1)
    }

    fn bottom(&self) -> f64 {
        self.knots.last().map_or(0.0, |knot| knot.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_follows_the_critical_path() {
        let message = |kind: &str, from, to, sent_ms, received_ms| Message {
            kind: kind.into(),
            from,
            to,
            sent_ms,
            received_ms,
            ..Message::default()
        };
        let picture = SequenceDiagram {
            strategy: "raft".into(),
            replicas: ["virginia", "oregon", "tokyo"].map(String::from).into(),
            client_at: 0,
            begins_ms: 1000.0,
            answered_ms: Some(1072.0),
            messages: vec![
                message("Append", 0, 1, 1000.0, 1036.0),
                message("Append", 0, 2, 1000.0, 1076.0),
                message("Appended", 1, 0, 1036.0, 1072.0),
                message("Appended", 2, 0, 1076.0, 1152.0),
            ],
        };
        let answer = "With raft, a write in virginia waits for 2 messages in a row, until 72 ms.";
        assert_eq!(picture.answer(), answer);
    }

    #[test]
    fn arrows_have_the_colour_of_their_kind_under_every_protocol() {
        for (strategy, kinds) in [("raft", ["Append", "Commit"]), ("zab", ["Commit", "Proposal"]), ("own", ["Gossip", "Commit"])] {
            let messages = kinds.map(|kind| Message { kind: kind.into(), to: 1, received_ms: 5.0, ..Message::default() }).into();
            let replicas = vec!["ohio".into(), "paris".into()];
            let svg = crate::svg(&SequenceDiagram { strategy: strategy.into(), replicas, messages, ..SequenceDiagram::default() });
            let arrows = svg.split("class=\"message other ").skip(1).map(|rest| rest.split_once('"').unwrap().0);
            assert_eq!(arrows.clone().count(), kinds.len());
            for (class, kind) in arrows.zip(kinds) {
                let (light, dark) = crate::message_colours(kind);
                assert!([light, dark].iter().all(|colour| svg.contains(&format!(".{class}{{color:{colour}}}"))), "{kind}");
            }
        }
    }

    #[test]
    fn answer_covers_local_and_incomplete_writes() {
        let local_write = SequenceDiagram { replicas: vec!["oregon".into()], answered_ms: Some(0.2), ..SequenceDiagram::default() };
        assert_eq!(local_write.answer(), "A write in oregon waits for no message.");
        assert_eq!(SequenceDiagram { answered_ms: None, ..local_write }.answer(), "A write in oregon did not complete.");
    }
}
