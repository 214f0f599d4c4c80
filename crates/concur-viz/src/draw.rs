//! Writes SVG, and finds room for labels.

use std::fmt::Write as _;

use crate::Picture;
use crate::text::{Face, escape, fit, isolated, width, wrap};

/// Which point of a text stands at its place.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Anchor {
    Start,
    Middle,
    End,
}

/// A drawing that grows downwards.
#[derive(Debug)]
pub(crate) struct Drawing {
    pub(crate) width: f64,
    body: String,
    /// Where labels stand that others must not cover.
    taken: Vec<Area>,
}

/// Left, top, right and bottom.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Area(pub(crate) f64, pub(crate) f64, pub(crate) f64, pub(crate) f64);

impl Area {
    /// Where a text stands.
    pub(crate) fn of(x: f64, y: f64, anchor: Anchor, face: Face, text: &str) -> Self {
        let wide = width(text, face);
        let left = match anchor {
            Anchor::Start => x,
            Anchor::Middle => x - wide / 2.0,
            Anchor::End => x - wide,
        };
        Area(left, y - face.size() * 0.85, left + wide, y + face.size() * 0.25)
    }

    pub(crate) fn meets(&self, other: &Area) -> bool {
        self.0 < other.2 && other.0 < self.2 && self.1 < other.3 && other.1 < self.3
    }
}

impl Drawing {
    pub(crate) fn new(width: u32) -> Self {
        // Narrower than this, no label has room.
        Self { width: f64::from(width.clamp(200, 10_000)), body: String::new(), taken: Vec::new() }
    }

    /// A text, shortened if the drawing ends before it does; the whole of it shows under the mouse then.
    pub(crate) fn text(&mut self, x: f64, y: f64, anchor: Anchor, face: Face, text: &str) {
        let room = match anchor {
            Anchor::Start => self.width - x,
            Anchor::Middle => 2.0 * x.min(self.width - x),
            Anchor::End => x,
        };
        self.text_within(x, y, anchor, face, text, room);
    }

    /// A text in so much room.
    pub(crate) fn text_within(&mut self, x: f64, y: f64, anchor: Anchor, face: Face, text: &str, room: f64) {
        let short = fit(text, face, room);
        if short.is_empty() {
            return;
        }
        let anchor_class = match anchor {
            Anchor::Start => "",
            Anchor::Middle => " m",
            Anchor::End => " e",
        };
        self.taken.push(Area::of(x, y, anchor, face, &short));
        let whole = if short == text.trim() { String::new() } else { title(text) };
        let (class, short) = (face.class(), escape(&isolated(&short)));
        self.put(format_args!("<text x=\"{}\" y=\"{}\" class=\"{class}{anchor_class}\">{whole}{short}</text>", px(x), px(y)));
    }

    /// A name, and beside it what is said about it, which gets the room that is left.
    pub(crate) fn named(&mut self, x: f64, y: f64, name: &str, about: &str, room: f64) {
        const GAP: f64 = 8.0;
        let short = fit(name, Face::Bold, room);
        let after = width(&short, Face::Bold) + GAP;
        let rest = if room - after > 40.0 { fit(about, Face::Soft, room - after) } else { String::new() };
        let whole = if short == name.trim() && rest == about.trim() { String::new() } else { title(format!("{name} {about}").trim()) };
        self.taken.push(Area(x, y - Face::Bold.size(), x + after + width(&rest, Face::Soft), y + 4.0));
        // The browser knows where the name ends.
        let rest = if rest.is_empty() { rest } else { format!("<tspan class=\"s\" dx=\"{GAP}\">{}</tspan>", escape(&isolated(&rest))) };
        self.put(format_args!("<text x=\"{}\" y=\"{}\" class=\"b\">{whole}{}{rest}</text>", px(x), px(y), escape(&isolated(&short))));
    }

    /// Keeps later labels off an area.
    pub(crate) fn reserve(&mut self, area: Area) {
        self.taken.push(area);
    }

    /// Writes the text only if it covers no other, and says whether it did.
    pub(crate) fn text_if_free(&mut self, x: f64, y: f64, anchor: Anchor, face: Face, text: &str) -> bool {
        let area = Area::of(x, y, anchor, face, text);
        let free = area.0 >= 0.0 && area.2 <= self.width && !self.taken.iter().any(|taken| taken.meets(&area));
        if free {
            self.text(x, y, anchor, face, text);
        }
        free
    }

    pub(crate) fn line(&mut self, class: &str, (x1, y1): (f64, f64), (x2, y2): (f64, f64)) {
        self.put(format_args!("<line class=\"{class}\" x1=\"{}\" y1=\"{}\" x2=\"{}\" y2=\"{}\"/>", px(x1), px(y1), px(x2), px(y2)));
    }

    pub(crate) fn rect(&mut self, class: &str, Area(left, top, right, bottom): Area, says: &str) {
        let (wide, high) = ((right - left).max(0.0), (bottom - top).max(0.0));
        let says = title(says);
        self.put(format_args!(
            "<rect class=\"{class}\" x=\"{}\" y=\"{}\" width=\"{}\" height=\"{}\">{says}</rect>",
            px(left),
            px(top),
            px(wide),
            px(high)
        ));
    }

    pub(crate) fn circle(&mut self, class: &str, (x, y): (f64, f64), radius: f64, says: &str) {
        let says = title(says);
        self.put(format_args!("<circle class=\"{class}\" cx=\"{}\" cy=\"{}\" r=\"{}\">{says}</circle>", px(x), px(y), px(radius)));
    }

    /// A line through all points, or the shape between them if the class fills it.
    pub(crate) fn path(&mut self, class: &str, points: &[(f64, f64)], says: &str) {
        if points.is_empty() {
            return;
        }
        let mut steps = String::new();
        for (index, (x, y)) in points.iter().enumerate() {
            let _ = write!(steps, "{}{} {}", if index == 0 { "M" } else { "L" }, px(*x), px(*y));
        }
        let says = title(says);
        self.put(format_args!("<path class=\"{class}\" d=\"{steps}\">{says}</path>"));
    }

    /// Opens a group, which [`close`](Self::close) ends.
    pub(crate) fn open(&mut self, class: &str, says: &str) {
        let says = title(says);
        self.put(format_args!("<g class=\"{class}\">{says}"));
    }

    pub(crate) fn close(&mut self) {
        self.put(format_args!("</g>"));
    }

    /// The names with their lines, in rows from `top` on; gives back where the rows end.
    pub(crate) fn legend(&mut self, top: f64, items: &[(String, String, String)]) -> f64 {
        const SAMPLE: f64 = 30.0;
        let (mut x, mut y) = (0.0, top + 13.0);
        for (class, name, value) in items {
            let value_room = if value.is_empty() { 0.0 } else { width(value, Face::Soft) + 8.0 };
            let wide = (SAMPLE + width(name, Face::Bold) + value_room + 1.0).min(self.width);
            if x > 0.0 && x + wide > self.width {
                (x, y) = (0.0, y + 20.0);
            }
            self.line(&format!("line {class}"), (x, y - 4.5), (x + SAMPLE - 6.0, y - 4.5));
            self.named(x + SAMPLE, y, name, value, wide - SAMPLE);
            x += wide + 12.0;
        }
        if items.is_empty() { top } else { y + 7.0 }
    }

    /// The element, with what a screen reader says.
    pub(crate) fn end<P: Picture + ?Sized>(self, height: f64, picture: &P) -> String {
        let (wide, high) = (px(self.width), px(height));
        let (question, answer) = (escape(&picture.question()), escape(&picture.answer()));
        format!("<svg viewBox=\"0 0 {wide} {high}\" role=\"img\" aria-label=\"{question}\">\n<desc>{answer}</desc>\n{}</svg>\n", self.body)
    }

    fn put(&mut self, element: std::fmt::Arguments<'_>) {
        let _ = writeln!(self.body, "{element}");
    }
}

/// What stands in place of a drawing that has no data.
pub(crate) fn nothing<P: Picture + ?Sized>(width: u32, picture: &P) -> String {
    let mut drawing = Drawing::new(width);
    let lines = wrap("There is nothing to draw.", Face::Soft, drawing.width - 24.0, 2);
    drawing.rect("empty", Area(0.5, 0.5, drawing.width - 0.5, 59.5), "");
    for (index, line) in lines.iter().enumerate() {
        drawing.text(drawing.width / 2.0, 34.0 + 16.0 * index as f64, Anchor::Middle, Face::Soft, line);
    }
    drawing.end(60.0, picture)
}

/// What shows under the mouse.
fn title(says: &str) -> String {
    if says.is_empty() { String::new() } else { format!("<title>{}</title>", escape(says)) }
}

/// A length with a tenth of a pixel at most.
fn px(value: f64) -> f64 {
    let rounded = (value * 10.0).round() / 10.0;
    if rounded == 0.0 { 0.0 } else { rounded }
}
