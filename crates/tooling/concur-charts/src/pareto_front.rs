//! A comparison of candidates by healthy latency, latency after a failure, and cost.

use crate::canvas::{Anchor, Canvas, Rect, draw_placeholder};
use crate::scale::{Scale, ScaleKind, is_drawable};
use crate::text::{self, TextStyle, inline_name};
use crate::{Axis, Palette, Picture, Unit};

/// A chart that compares candidates and greys out those that another candidate dominates.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ParetoFront {
    /// The failure, such as "virginia is lost".
    pub failure: String,
    /// The cost metric, such as cross-region bytes per operation.
    pub cost: Axis,
    /// The candidates, with the recommended one first.
    pub candidates: Vec<Candidate>,
}

/// A candidate deployment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Candidate {
    /// Its name, such as "epaxos". A name has the same colour throughout a page.
    pub name: String,
    /// Further details, such as "5 replicas" or "led from virginia".
    pub detail: String,
    /// The mean latency when healthy, in ms.
    pub now_ms: f64,
    /// The mean latency after the failure, in ms; infinite if the system is then unavailable.
    pub after_ms: f64,
    /// Its cost, in the unit of [`ParetoFront::cost`].
    pub cost: f64,
}

/// The line height of small text.
const LINE_HEIGHT: f64 = 15.0;

/// The maximum number of candidates drawn.
const CANDIDATES_MAX: usize = 12;

impl Picture for ParetoFront {
    fn question(&self) -> String {
        "Which systems are worth considering?".into()
    }

    fn answer(&self) -> String {
        let Some(recommended) = self.candidates.first() else { return "No system was compared.".into() };
        let ms = |value: f64| Unit::Milliseconds.text(value);
        match (recommended.now_ms.is_finite(), recommended.after_ms.is_finite()) {
            (true, true) if !self.has_failure() => {
                format!("With {}, the mean latency is {} when healthy.", self.display_name(recommended), ms(recommended.now_ms))
            }
            (true, true) => {
                format!(
                    "With {}, the mean latency is {} when healthy and {} {}.",
                    self.display_name(recommended),
                    ms(recommended.now_ms),
                    ms(recommended.after_ms),
                    self.failure_clause()
                )
            }
            (true, false) => {
                format!(
                    "With {}, the mean latency is {} when healthy; the system is unavailable {}.",
                    self.display_name(recommended),
                    ms(recommended.now_ms),
                    self.failure_clause()
                )
            }
            (false, _) => format!("The latency of {} is unknown.", self.display_name(recommended)),
        }
    }

    fn names(&self) -> Vec<String> {
        self.candidates.iter().take(CANDIDATES_MAX).map(|candidate| candidate.name.clone()).collect()
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        if self.candidates.is_empty() {
            return draw_placeholder(width, self);
        }
        let mut canvas = Canvas::new(width);
        let shown_candidates = self.shown_candidates();
        let top = self.draw_legend(&mut canvas);
        let values = shown_candidates.iter().flat_map(|candidate| [candidate.now_ms, candidate.after_ms]);
        // Leave a margin for the value labels next to the dots.
        let x = Scale::new(ScaleKind::Linear, values.chain([0.0]), (4.0, canvas.width - 84.0));
        let mut bottom = top;
        for (index, candidate) in shown_candidates.iter().enumerate() {
            let y = bottom;
            let details = self.wrap_details(candidate, canvas.width);
            bottom += 50.0 + LINE_HEIGHT * details.len() as f64;
            if index == 0 {
                canvas.rect("chosen", Rect(0.0, y + 1.0, canvas.width, bottom - 3.0), "");
            }
            let is_dominated = self.is_dominated(candidate);
            let class = if index == 0 {
                "first"
            } else if is_dominated {
                "beaten"
            } else {
                "worth"
            };
            canvas.open_group(class, "");
            self.draw_row(&mut canvas, candidate, (y, &details), &x, &palette.class(&candidate.name));
            canvas.close_group();
        }
        if shown_candidates[1..].iter().any(|candidate| self.is_dominated(candidate)) {
            for line in text::wrap("Grey: another candidate is as good in every metric.", TextStyle::Muted, canvas.width - 8.0, 3) {
                bottom += 17.0;
                canvas.text(8.0, bottom - 4.0, Anchor::Start, TextStyle::Muted, &line);
            }
        }
        if self.candidates.len() > shown_candidates.len() {
            bottom += 18.0;
            canvas.text(
                8.0,
                bottom - 4.0,
                Anchor::Start,
                TextStyle::Muted,
                &format!("and {} more", self.candidates.len() - shown_candidates.len()),
            );
        }
        canvas.finish(bottom, self)
    }
}

impl ParetoFront {
    fn shown_candidates(&self) -> &[Candidate] {
        &self.candidates[..self.candidates.len().min(CANDIDATES_MAX)]
    }

    /// Returns whether another candidate is at least as good in every metric and better in at least one.
    fn is_dominated(&self, candidate: &Candidate) -> bool {
        let is_better_in_one = |a: &Candidate, b: &Candidate| {
            is_lower(&Unit::Milliseconds, a.now_ms, b.now_ms)
                || is_lower(&Unit::Milliseconds, a.after_ms, b.after_ms)
                || is_lower(&self.cost.unit, a.cost, b.cost)
        };
        self.shown_candidates().iter().any(|other| is_better_in_one(other, candidate) && !is_better_in_one(candidate, other))
    }

    /// Returns the candidate's name, with its details if other candidates share the name.
    fn display_name(&self, candidate: &Candidate) -> String {
        let is_unique = self.candidates.iter().filter(|other| other.name == candidate.name).count() == 1;
        if is_unique || candidate.detail.is_empty() {
            inline_name(&candidate.name)
        } else {
            format!("{} ({})", inline_name(&candidate.name), inline_name(&candidate.detail))
        }
    }

    /// Whether any candidate has a latency after a failure that is not just its healthy one.
    fn has_failure(&self) -> bool {
        self.candidates.iter().any(|candidate| candidate.after_ms != candidate.now_ms)
    }

    /// Returns a clause such as "when virginia is lost".
    fn failure_clause(&self) -> String {
        if self.failure.is_empty() { "after the failure".into() } else { format!("when {}", inline_name(&self.failure)) }
    }

    /// Draws the legend and returns its bottom edge.
    fn draw_legend(&self, canvas: &mut Canvas) -> f64 {
        let (healthy_label, failure_label) = ("mean, healthy", self.failure_clause());
        canvas.circle("dot ink", (12.0, 9.0), 5.0, "");
        canvas.text(22.0, 13.0, Anchor::Start, TextStyle::Muted, healthy_label);
        let x = 22.0 + text::width(healthy_label, TextStyle::Muted) + 22.0;
        if self.has_failure() {
            canvas.circle("ring ink", (x, 9.0), 4.5, "");
            canvas.text(x + 10.0, 13.0, Anchor::Start, TextStyle::Muted, &failure_label);
        }
        let right = canvas.width - 8.0;
        // A cost such as "5 replicas" needs no column header.
        let is_self_describing = matches!(self.cost.unit, Unit::Of(_)) || self.cost.name.trim().is_empty();
        if is_self_describing || canvas.text_if_free(right, 13.0, Anchor::End, TextStyle::Muted, &self.cost.name) {
            return 26.0;
        }
        canvas.text(right, 33.0, Anchor::End, TextStyle::Muted, &self.cost.name);
        44.0
    }

    /// Formats a candidate's cost for its row.
    fn format_cost(&self, candidate: &Candidate) -> String {
        if candidate.cost.is_finite() { self.cost.unit.text(candidate.cost) } else { String::new() }
    }

    /// Wraps the details into lines of their own if they do not fit next to the name.
    fn wrap_details(&self, candidate: &Candidate, width: f64) -> Vec<String> {
        let inline_texts = [
            (&*candidate.name, TextStyle::Bold),
            (&*candidate.detail, TextStyle::Muted),
            (&*self.format_cost(candidate), TextStyle::Muted),
        ];
        if inline_texts.iter().map(|(text, style)| text::width(text, *style)).sum::<f64>() + 44.0 <= width {
            return Vec::new();
        }
        text::wrap(&candidate.detail, TextStyle::Muted, width - 16.0, 3)
    }

    fn draw_row(&self, canvas: &mut Canvas, candidate: &Candidate, (y, details): (f64, &[String]), x: &Scale, class: &str) {
        let cost = self.format_cost(candidate);
        let right = canvas.width - 8.0 - text::width(&cost, TextStyle::Muted).min(canvas.width / 2.0);
        canvas.text_within(canvas.width - 8.0, y + 17.0, Anchor::End, TextStyle::Muted, &cost, canvas.width / 2.0);
        canvas.name_with_detail(8.0, y + 17.0, &candidate.name, if details.is_empty() { &candidate.detail } else { "" }, right - 20.0);
        for (index, line) in details.iter().enumerate() {
            canvas.text(8.0, y + 17.0 + LINE_HEIGHT * (index + 1) as f64, Anchor::Start, TextStyle::Muted, line);
        }

        let middle = y + 33.0 + LINE_HEIGHT * details.len() as f64;
        let tooltip = |condition: &str, value: f64| format!("{} {condition}: {}", candidate.name, Unit::Milliseconds.text(value));
        if !is_drawable(candidate.now_ms) {
            canvas.text(8.0, middle + 4.0, Anchor::Start, TextStyle::Muted, "unknown");
            return;
        }
        let (healthy_x, after_failure_x) = (x.position(candidate.now_ms), x.position(candidate.after_ms));
        let label = Unit::Milliseconds.text(candidate.now_ms);
        if !is_drawable(candidate.after_ms) {
            canvas.line(&format!("line lost {class}"), (healthy_x, middle), (canvas.width - 84.0, middle));
            canvas.text(canvas.width - 78.0, middle + 4.0, Anchor::Start, TextStyle::Plain, "stops");
            canvas.circle(&format!("dot {class}"), (healthy_x, middle), 5.5, &tooltip("healthy", candidate.now_ms));
            if healthy_x - 12.0 > text::width(&label, TextStyle::Plain) {
                canvas.text(healthy_x - 10.0, middle + 4.0, Anchor::End, TextStyle::Plain, &label);
            }
            return;
        }
        canvas.line(&format!("bar {class}"), (healthy_x, middle), (after_failure_x, middle));
        canvas.circle(&format!("ring {class}"), (after_failure_x, middle), 5.0, &tooltip(&self.failure_clause(), candidate.after_ms));
        canvas.circle(&format!("dot {class}"), (healthy_x, middle), 5.5, &tooltip("healthy", candidate.now_ms));
        let (left_x, right_x) = (healthy_x.min(after_failure_x), healthy_x.max(after_failure_x));
        let (left_label, right_label) = (label, Unit::Milliseconds.text(candidate.after_ms));
        let (left_label, right_label) = if healthy_x <= after_failure_x { (left_label, right_label) } else { (right_label, left_label) };
        canvas.text(right_x + 10.0, middle + 4.0, Anchor::Start, TextStyle::Plain, &right_label);
        if left_label != right_label && left_x - 12.0 > text::width(&left_label, TextStyle::Plain) {
            canvas.text(left_x - 10.0, middle + 4.0, Anchor::End, TextStyle::Plain, &left_label);
        }
    }
}

fn is_lower(unit: &Unit, a: f64, b: f64) -> bool {
    a < b && unit.compare_shown(a, b).is_lt()
}
