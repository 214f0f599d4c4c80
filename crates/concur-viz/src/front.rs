//! Candidates by what they cost today, after the failure, and in resources.

use crate::draw::{Anchor, Area, Drawing, nothing};
use crate::scale::{Scale, Spread, real};
use crate::text::{self, Face, name};
use crate::{Axis, Palette, Picture, Unit};

/// Which candidates are worth considering?
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Front {
    /// The failure, such as "virginia is lost".
    pub fear: String,
    /// What a candidate's cost counts, such as bytes between regions for each operation.
    pub cost: Axis,
    /// The chosen one first.
    pub candidates: Vec<Candidate>,
}

/// A system that could be run.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Candidate {
    /// Its name, which has one colour on the whole page, such as "epaxos".
    pub name: String,
    /// What else there is to know, such as "5 replicas" or "led from virginia".
    pub detail: String,
    /// The mean latency when healthy, in ms.
    pub now_ms: f64,
    /// The mean latency after the failure, in ms; infinite if nothing is answered then.
    pub after_ms: f64,
    /// What it costs, counted as [`Front::cost`] says.
    pub cost: f64,
}

/// From one line of small text to the next.
const LINE: f64 = 15.0;

/// So many candidates are drawn.
const SHOWN_MAX: usize = 12;

impl Picture for Front {
    fn question(&self) -> String {
        "Which systems are worth considering?".into()
    }

    fn answer(&self) -> String {
        let Some((chosen, others)) = self.candidates.split_first() else { return "No system was compared.".into() };
        let ms = |value: f64| Unit::Milliseconds.text(value);
        let mut out = match (chosen.now_ms.is_finite(), chosen.after_ms.is_finite()) {
            (true, true) => {
                format!(
                    "With {}, the mean latency is {} when healthy and {} {}.",
                    self.named(chosen),
                    ms(chosen.now_ms),
                    ms(chosen.after_ms),
                    self.when()
                )
            }
            (true, false) => {
                format!(
                    "With {}, the mean latency is {} when healthy; nothing is answered {}.",
                    self.named(chosen),
                    ms(chosen.now_ms),
                    self.when()
                )
            }
            (false, _) => format!("The latency of {} is unknown.", self.named(chosen)),
        };
        let mut best = true;
        let now: fn(&Candidate) -> f64 = |it| it.now_ms;
        for (what, value, unit) in [
            ("Faster when healthy", now, &Unit::Milliseconds),
            ("Faster after the failure", |it| it.after_ms, &Unit::Milliseconds),
            ("Cheaper", |it| it.cost, &self.cost.unit),
        ] {
            let better = others.iter().filter(|other| value(other) < value(chosen) * 0.995);
            if let Some(other) = better.min_by(|a, b| value(a).total_cmp(&value(b))) {
                out += &format!(" {what}: {} ({}).", self.named(other), unit.text(value(other)));
                best = false;
            }
        }
        match others.len() {
            count if count > 1 && best => out += &format!(" None of the other {count} is better in anything."),
            1 if best => out += " The other one is better in nothing.",
            _ => {}
        }
        out
    }

    fn names(&self) -> Vec<String> {
        self.candidates.iter().take(SHOWN_MAX).map(|candidate| candidate.name.clone()).collect()
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        if self.candidates.is_empty() {
            return nothing(width, self);
        }
        let mut drawing = Drawing::new(width);
        let shown = &self.candidates[..self.candidates.len().min(SHOWN_MAX)];
        let top = self.key(&mut drawing);
        let values = shown.iter().flat_map(|candidate| [candidate.now_ms, candidate.after_ms]);
        // The values stand beside their dots.
        let x = Scale::new(Spread::Even, values.chain([0.0]), (4.0, drawing.width - 84.0));
        let mut bottom = top;
        for (index, candidate) in shown.iter().enumerate() {
            let y = bottom;
            let details = self.details(candidate, drawing.width);
            bottom += 50.0 + LINE * details.len() as f64;
            if index == 0 {
                drawing.rect("chosen", Area(0.0, y + 1.0, drawing.width, bottom - 3.0), "");
            }
            let beaten = shown.iter().any(|other| other.beats(candidate));
            let class = if index == 0 {
                "first"
            } else if beaten {
                "beaten"
            } else {
                "worth"
            };
            drawing.open(class, "");
            self.row(&mut drawing, candidate, (y, &details), &x, &palette.class(&candidate.name));
            drawing.close();
        }
        if shown.iter().any(|candidate| shown.iter().any(|other| other.beats(candidate))) {
            for line in text::wrap("Names in grey: another one is at least as good in everything.", Face::Soft, drawing.width - 8.0, 3) {
                bottom += 17.0;
                drawing.text(8.0, bottom - 4.0, Anchor::Start, Face::Soft, &line);
            }
        }
        if self.candidates.len() > shown.len() {
            bottom += 18.0;
            drawing.text(8.0, bottom - 4.0, Anchor::Start, Face::Soft, &format!("and {} more", self.candidates.len() - shown.len()));
        }
        drawing.end(bottom, self)
    }
}

impl Front {
    /// The name, with what tells it from others of that name.
    fn named(&self, candidate: &Candidate) -> String {
        let alone = self.candidates.iter().filter(|other| other.name == candidate.name).count() == 1;
        if alone || candidate.detail.is_empty() {
            name(&candidate.name)
        } else {
            format!("{} ({})", name(&candidate.name), name(&candidate.detail))
        }
    }

    /// "when virginia is lost".
    fn when(&self) -> String {
        if self.fear.is_empty() { "after the failure".into() } else { format!("when {}", name(&self.fear)) }
    }

    /// Says what the dots mean; gives back where that ends.
    fn key(&self, drawing: &mut Drawing) -> f64 {
        let (now, after) = ("mean, healthy", self.when());
        drawing.circle("dot ink", (12.0, 9.0), 5.0, "");
        drawing.text(22.0, 13.0, Anchor::Start, Face::Soft, now);
        let x = 22.0 + text::width(now, Face::Soft) + 22.0;
        drawing.circle("ring ink", (x, 9.0), 4.5, "");
        drawing.text(x + 10.0, 13.0, Anchor::Start, Face::Soft, &after);
        let right = drawing.width - 8.0;
        // A count of replicas says itself what it counts.
        let says_itself = matches!(self.cost.unit, Unit::Of(_)) || self.cost.name.trim().is_empty();
        if says_itself || drawing.text_if_free(right, 13.0, Anchor::End, Face::Soft, &self.cost.name) {
            return 26.0;
        }
        drawing.text(right, 33.0, Anchor::End, Face::Soft, &self.cost.name);
        44.0
    }

    /// What a candidate costs, as its row says it.
    fn cost_of(&self, candidate: &Candidate) -> String {
        if candidate.cost.is_finite() { self.cost.unit.text(candidate.cost) } else { String::new() }
    }

    /// The lines of what else there is to know, if they find no room beside the name.
    fn details(&self, candidate: &Candidate, width: f64) -> Vec<String> {
        let beside = [(&*candidate.name, Face::Bold), (&*candidate.detail, Face::Soft), (&*self.cost_of(candidate), Face::Soft)];
        if beside.iter().map(|(text, face)| text::width(text, *face)).sum::<f64>() + 44.0 <= width {
            return Vec::new();
        }
        text::wrap(&candidate.detail, Face::Soft, width - 16.0, 3)
    }

    fn row(&self, drawing: &mut Drawing, candidate: &Candidate, (y, details): (f64, &[String]), x: &Scale, class: &str) {
        let cost = self.cost_of(candidate);
        let right = drawing.width - 8.0 - text::width(&cost, Face::Soft).min(drawing.width / 2.0);
        drawing.text_within(drawing.width - 8.0, y + 17.0, Anchor::End, Face::Soft, &cost, drawing.width / 2.0);
        drawing.named(8.0, y + 17.0, &candidate.name, if details.is_empty() { &candidate.detail } else { "" }, right - 20.0);
        for (index, line) in details.iter().enumerate() {
            drawing.text(8.0, y + 17.0 + LINE * (index + 1) as f64, Anchor::Start, Face::Soft, line);
        }

        let middle = y + 33.0 + LINE * details.len() as f64;
        let says = |what: &str, value: f64| format!("{} {what}: {}", candidate.name, Unit::Milliseconds.text(value));
        if !real(candidate.now_ms) {
            drawing.text(8.0, middle + 4.0, Anchor::Start, Face::Soft, "not known");
            return;
        }
        let (now, after) = (x.at(candidate.now_ms), x.at(candidate.after_ms));
        let label = Unit::Milliseconds.text(candidate.now_ms);
        if !real(candidate.after_ms) {
            drawing.line(&format!("line lost {class}"), (now, middle), (drawing.width - 84.0, middle));
            drawing.text(drawing.width - 78.0, middle + 4.0, Anchor::Start, Face::Plain, "stops");
            drawing.circle(&format!("dot {class}"), (now, middle), 5.5, &says("healthy", candidate.now_ms));
            if now - 12.0 > text::width(&label, Face::Plain) {
                drawing.text(now - 10.0, middle + 4.0, Anchor::End, Face::Plain, &label);
            }
            return;
        }
        drawing.line(&format!("bar {class}"), (now, middle), (after, middle));
        drawing.circle(&format!("ring {class}"), (after, middle), 5.0, &says(&self.when(), candidate.after_ms));
        drawing.circle(&format!("dot {class}"), (now, middle), 5.5, &says("healthy", candidate.now_ms));
        let (first, last) = (now.min(after), now.max(after));
        let (first_label, last_label) = (label, Unit::Milliseconds.text(candidate.after_ms));
        let (first_label, last_label) = if now <= after { (first_label, last_label) } else { (last_label, first_label) };
        drawing.text(last + 10.0, middle + 4.0, Anchor::Start, Face::Plain, &last_label);
        if first_label != last_label && first - 12.0 > text::width(&first_label, Face::Plain) {
            drawing.text(first - 10.0, middle + 4.0, Anchor::End, Face::Plain, &first_label);
        }
    }
}

impl Candidate {
    /// Whether it is at least as good in everything and better in something.
    fn beats(&self, other: &Candidate) -> bool {
        let (own, theirs) = ([self.now_ms, self.after_ms, self.cost], [other.now_ms, other.after_ms, other.cost]);
        own.iter().zip(&theirs).all(|(a, b)| a <= b) && own.iter().zip(&theirs).any(|(a, b)| a < b)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_names_what_another_one_does_better() {
        let candidate =
            |name: &str, now_ms, after_ms, cost| Candidate { name: name.into(), now_ms, after_ms, cost, ..Candidate::default() };
        let picture = Front {
            fear: "virginia is lost".into(),
            cost: Axis::new("replicas", Unit::Of("replicas".into())),
            candidates: vec![
                candidate("epaxos", 104.0, 152.0, 5.0),
                candidate("raft", 92.0, f64::INFINITY, 3.0),
                candidate("mencius", 204.0, 268.0, 5.0),
            ],
        };
        let answer = "With epaxos, the mean latency is 104 ms when healthy and 152 ms when virginia is lost. Faster when healthy: raft (92 ms). Cheaper: raft (3 replicas).";
        assert_eq!(picture.answer(), answer);
    }

    #[test]
    fn the_answer_says_when_none_is_better() {
        let candidate =
            |detail: &str, now_ms| Candidate { name: "raft".into(), detail: detail.into(), now_ms, after_ms: f64::INFINITY, cost: 3.0 };
        let answer = |candidates: &[Candidate]| Front { candidates: candidates.to_vec(), ..Front::default() }.answer();
        let (first, second) = (candidate("in oregon", 70.0), candidate("in tokyo", 70.0));
        let alone = "With raft, the mean latency is 70 ms when healthy; nothing is answered after the failure.";
        assert_eq!(answer(std::slice::from_ref(&first)), alone);
        let named = alone.replace("raft", "raft (in oregon)");
        assert_eq!(answer(&[first.clone(), second.clone()]), format!("{named} The other one is better in nothing."));
        assert_eq!(answer(&[first, second.clone(), second]), format!("{named} None of the other 2 is better in anything."));
    }
}
