//! The messages of one write, between replicas side by side, with time running down.

use crate::draw::{Anchor, Area, Drawing, nothing};
use crate::scale::real;
use crate::text::{self, Face, list, name};
use crate::{Palette, Picture, Unit};

/// What does a write wait for?
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Lanes {
    /// The strategy.
    pub strategy: String,
    /// The replicas' names, from left to right.
    pub replicas: Vec<String>,
    /// Where in [`replicas`](Self::replicas) the client's write arrives, and where it is answered.
    pub client_at: usize,
    /// When the write arrives, in ms.
    pub begins_ms: f64,
    /// When the client is answered, in ms.
    pub answered_ms: Option<f64>,
    /// What the replicas sent for it, in any order.
    pub messages: Vec<Message>,
}

/// A message between two replicas.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Message {
    /// What it is, such as "Accept".
    pub kind: String,
    /// What it says; shown when the mouse is over it.
    pub text: String,
    /// Who sends it, an index into [`Lanes::replicas`].
    pub from: usize,
    /// Who gets it.
    pub to: usize,
    /// When it is sent, in ms.
    pub sent_ms: f64,
    /// When it arrives, in ms; infinite if it is lost.
    pub received_ms: f64,
}

/// So many messages are drawn.
const SHOWN_MAX: usize = 300;

impl Picture for Lanes {
    fn question(&self) -> String {
        "What does a write wait for?".into()
    }

    fn answer(&self) -> String {
        if self.replicas.is_empty() {
            return "No write was followed.".into();
        }
        let at = name(self.replica(self.client_at));
        let with = if self.strategy.is_empty() { "A".into() } else { format!("With {}, a", name(&self.strategy)) };
        let Some(answered) = self.answered_ms.filter(|ms| real(*ms)) else { return format!("{with} write in {at} was not answered.") };
        let took = Unit::Milliseconds.text(answered - self.begins_ms);
        let waited = self.waited();
        if waited.is_empty() {
            return format!("{with} write in {at} takes {took} and waits for no message.");
        }
        let hop = |message: &&Message| {
            let took = Unit::Milliseconds.text(message.received_ms - message.sent_ms);
            format!("{} to {} ({took})", name(&message.kind), name(self.replica(message.to)))
        };
        let mut hops: Vec<String> = waited.iter().take(5).map(hop).collect();
        if waited.len() > hops.len() {
            hops.push(format!("{} more", waited.len() - hops.len()));
        }
        let count = if waited.len() == 1 { "1 message".into() } else { format!("{} messages in a row", waited.len()) };
        format!("{with} write in {at} takes {took}. It waits for {count}: {}.", list(&hops))
    }

    fn names(&self) -> Vec<String> {
        if self.strategy.is_empty() { Vec::new() } else { vec![self.strategy.clone()] }
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        if self.replicas.is_empty() {
            return nothing(width, self);
        }
        const LEFT: f64 = 52.0;
        let mut drawing = Drawing::new(width);
        let slot = (drawing.width - LEFT) / self.replicas.len() as f64;
        let lane = |replica: usize| LEFT + slot * (replica as f64 + 0.5);
        let heads: Vec<Vec<String>> = self.replicas.iter().map(|name| text::wrap(name, Face::Bold, slot - 4.0, 3)).collect();
        let top = 15.0 * heads.iter().map(Vec::len).max().unwrap_or(0) as f64 + 16.0;
        let time = Squeezed::new(self.times(), self.answered_ms, top);
        for (replica, lines) in heads.iter().enumerate() {
            for (index, line) in lines.iter().rev().enumerate() {
                drawing.text_within(lane(replica), top - 16.0 - 15.0 * index as f64, Anchor::Middle, Face::Bold, line, slot - 2.0);
            }
            drawing.line("lane", (lane(replica), top - 8.0), (lane(replica), time.bottom() + 10.0));
        }
        let waited = self.waited();
        self.clock(&mut drawing, &time, &waited);

        let class = palette.class(&self.strategy);
        let known = self.messages.iter().take(SHOWN_MAX).filter(|message| message.is_known(self.replicas.len()));
        let (awaited, others): (Vec<&Message>, Vec<&Message>) =
            known.partition(|message| waited.iter().any(|it| std::ptr::eq(*it, *message)));
        for message in others {
            self.arrow(&mut drawing, message, &time, &lane, "other");
        }
        for message in &awaited {
            self.arrow(&mut drawing, message, &time, &lane, &format!("awaited {class}"));
        }
        for message in &awaited {
            beside(
                &mut drawing,
                (lane(message.from), time.at(message.sent_ms)),
                (lane(message.to), time.at(message.received_ms)),
                &message.kind,
            );
        }
        if self.client_at < self.replicas.len() {
            drawing.circle(&format!("dot {class}"), (lane(self.client_at), time.at(self.begins_ms)), 5.0, "the client's write arrives");
            if let Some(answered) = self.answered_ms.filter(|ms| real(*ms)) {
                drawing.circle(&format!("ring {class}"), (lane(self.client_at), time.at(answered)), 5.0, "the client is answered");
            }
        }
        drawing.end(time.bottom() + 16.0, self)
    }
}

impl Lanes {
    fn replica(&self, index: usize) -> &str {
        self.replicas.get(index).map_or("an unknown replica", String::as_str)
    }

    /// The messages that the answer waited for, one after the other: from the answer back, what arrived last before the next was sent.
    fn waited(&self) -> Vec<&Message> {
        let Some(mut until) = self.answered_ms else { return Vec::new() };
        let mut waited: Vec<&Message> = Vec::new();
        let mut at = self.client_at;
        while until > self.begins_ms {
            let came =
                self.messages.iter().filter(|message| message.is_known(self.replicas.len()) && message.to == at && message.from != at);
            let came = came.filter(|message| {
                message.received_ms <= until && message.sent_ms >= self.begins_ms && message.sent_ms < message.received_ms
            });
            let Some(last) = came.max_by(|a, b| a.received_ms.total_cmp(&b.received_ms)) else { break };
            waited.push(last);
            (at, until) = (last.from, last.sent_ms);
        }
        waited.reverse();
        waited
    }

    /// When anything happens.
    fn times(&self) -> Vec<f64> {
        let known = self.messages.iter().take(SHOWN_MAX).filter(|message| message.is_known(self.replicas.len()));
        let times = known.flat_map(|message| [message.sent_ms, message.received_ms]).chain([self.begins_ms]).chain(self.answered_ms);
        times.filter(|ms| real(*ms)).collect()
    }

    /// Writes the time beside what happens then: first where the write begins, is answered, and what it waited for.
    fn clock(&self, drawing: &mut Drawing, time: &Squeezed, waited: &[&Message]) {
        let first = [Some(self.begins_ms), self.answered_ms].into_iter().flatten();
        let others = time.knots.iter().map(|knot| knot.0);
        for ms in first.chain(waited.iter().map(|message| message.received_ms)).chain(others).filter(|ms| real(*ms)) {
            let label = Unit::Milliseconds.text(ms - self.begins_ms);
            let y = time.at(ms);
            let area = Area::of(0.0, y + 4.0, Anchor::Start, Face::Soft, &label);
            drawing.text_if_free(area.0, y + 4.0, Anchor::Start, Face::Soft, &label);
        }
    }

    fn arrow(&self, drawing: &mut Drawing, message: &Message, time: &Squeezed, lane: &dyn Fn(usize) -> f64, class: &str) {
        let lost = !real(message.received_ms);
        let from = (lane(message.from), time.at(message.sent_ms));
        let answers = message.to == self.client_at && Some(message.received_ms) == self.answered_ms;
        let to = if lost { ((from.0 + lane(message.to)) / 2.0, from.1 + 16.0) } else { (lane(message.to), time.at(message.received_ms)) };
        let when =
            if lost { "is lost".into() } else { format!("takes {}", Unit::Milliseconds.text(message.received_ms - message.sent_ms)) };
        let text: String = message.text.chars().take(300).collect();
        let says = format!("{} from {} to {} {when}. {text}", message.kind, self.replica(message.from), self.replica(message.to));
        drawing.open(&format!("message {class}"), says.trim_end());
        let (x, y) = (to.0 - from.0, to.1 - from.1);
        let long = x.hypot(y);
        // Beside the ring that marks the answer.
        let to = if answers && long > 16.0 { (to.0 - 6.0 * x / long, to.1 - 6.0 * y / long) } else { to };
        drawing.line("reach", from, to);
        drawing.line(if lost { "way lost" } else { "way" }, from, to);
        if long > 8.0 {
            let (x, y) = (x / long, y / long);
            let side = |sign: f64| (to.0 - 8.0 * x - sign * 3.2 * y, to.1 - 8.0 * y + sign * 3.2 * x);
            drawing.path("head", &[to, side(1.0), side(-1.0)], "");
        }
        drawing.close();
    }
}

impl Message {
    /// Whether both replicas exist and the time when it was sent does.
    fn is_known(&self, replicas: usize) -> bool {
        self.from < replicas && self.to < replicas && real(self.sent_ms) && self.received_ms >= self.sent_ms
    }
}

/// Writes the text beside the middle of a line, where it covers no other.
fn beside(drawing: &mut Drawing, from: (f64, f64), to: (f64, f64), text: &str) {
    let (x, y) = ((from.0 + to.0) / 2.0, (from.1 + to.1) / 2.0);
    let slope = (to.1 - from.1).abs() / (to.0 - from.0).abs().max(1.0);
    // Above a flat line, and to the side of a steep one.
    let (above, side) = (slope * text::width(text, Face::Plain) / 2.0 + 5.0, 5.0 / slope.max(0.1) + 7.0);
    let places = [(x, y - above, Anchor::Middle), (x, y + above + 8.0, Anchor::Middle)];
    let sides = [(x + side, y + 4.0, Anchor::Start), (x - side, y + 4.0, Anchor::End)];
    let order = if above < 26.0 { [places, sides] } else { [sides, places] };
    let _ = order.concat().into_iter().any(|(x, y, anchor)| drawing.text_if_free(x, y, anchor, Face::Plain, text));
}

/// A scale for time that runs down, on which long spans without an event are short.
struct Squeezed {
    /// Times and their places.
    knots: Vec<(f64, f64)>,
}

impl Squeezed {
    fn new(mut times: Vec<f64>, answered: Option<f64>, top: f64) -> Self {
        const HEIGHT: f64 = 420.0;
        const SPAN_MAX: f64 = 72.0;
        times.sort_by(f64::total_cmp);
        times.dedup();
        let whole = (times.last().copied().unwrap_or(0.0) - times.first().copied().unwrap_or(0.0)).max(1e-9);
        // What comes after the answer matters less.
        let weight = |at: f64| if answered.is_some_and(|answered| at >= answered) { 0.4 } else { 1.0 };
        let spans: Vec<f64> = times.windows(2).map(|pair| ((pair[1] - pair[0]) / whole * HEIGHT).min(SPAN_MAX) * weight(pair[0])).collect();
        let mut y = top;
        let mut knots = vec![(times.first().copied().unwrap_or(0.0), y)];
        for (at, span) in times.iter().skip(1).zip(spans) {
            y += span;
            knots.push((*at, y));
        }
        Self { knots }
    }

    fn at(&self, ms: f64) -> f64 {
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
    fn the_answer_follows_what_the_write_waited_for() {
        let message = |kind: &str, from, to, sent_ms, received_ms| Message {
            kind: kind.into(),
            from,
            to,
            sent_ms,
            received_ms,
            ..Message::default()
        };
        let picture = Lanes {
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
        let answer = "With raft, a write in virginia takes 72 ms. It waits for 2 messages in a row: Append to oregon (36 ms) and Appended to virginia (36 ms).";
        assert_eq!(picture.answer(), answer);
    }

    #[test]
    fn a_write_may_wait_for_nobody_or_stay_unanswered() {
        let alone = Lanes { replicas: vec!["oregon".into()], answered_ms: Some(0.2), ..Lanes::default() };
        assert_eq!(alone.answer(), "A write in oregon takes 0.2 ms and waits for no message.");
        assert_eq!(Lanes { answered_ms: None, ..alone }.answer(), "A write in oregon was not answered.");
    }
}
