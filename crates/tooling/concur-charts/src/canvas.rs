//! An SVG canvas with collision avoidance for labels.

use std::fmt::Write as _;

use crate::Picture;
use crate::text::{TextStyle, bidi_isolate, escape, truncate_to_width, width, wrap};

/// The horizontal alignment of a text relative to its position.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Anchor {
    Start,
    Middle,
    End,
}

/// An SVG drawing of fixed width that grows downwards.
#[derive(Debug)]
pub(crate) struct Canvas {
    pub(crate) width: f64,
    body: String,
    /// The rectangles that later labels must not overlap.
    occupied_areas: Vec<Rect>,
}

/// A rectangle: left, top, right and bottom.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Rect(pub(crate) f64, pub(crate) f64, pub(crate) f64, pub(crate) f64);

impl Rect {
    /// Returns the bounding box of a text.
    pub(crate) fn of_text(x: f64, y: f64, anchor: Anchor, style: TextStyle, text: &str) -> Self {
        let width_px = width(text, style);
        let left = match anchor {
            Anchor::Start => x,
            Anchor::Middle => x - width_px / 2.0,
            Anchor::End => x - width_px,
        };
        Rect(left, y - style.size() * 0.85, left + width_px, y + style.size() * 0.25)
    }

    pub(crate) fn overlaps(&self, other: &Rect) -> bool {
        self.0 < other.2 && other.0 < self.2 && self.1 < other.3 && other.1 < self.3
    }
}

impl Canvas {
    pub(crate) fn new(width: u32) -> Self {
        // Labels do not fit below the minimum width.
        Self { width: f64::from(width.clamp(200, 10_000)), body: String::new(), occupied_areas: Vec::new() }
    }

    /// Draws a text, truncated at the edge of the canvas. A truncated text shows in full as a tooltip.
    pub(crate) fn text(&mut self, x: f64, y: f64, anchor: Anchor, style: TextStyle, text: &str) {
        let width_max = match anchor {
            Anchor::Start => self.width - x,
            Anchor::Middle => 2.0 * x.min(self.width - x),
            Anchor::End => x,
        };
        self.text_within(x, y, anchor, style, text, width_max);
    }

    /// Draws a text, truncated to `width_max`.
    pub(crate) fn text_within(&mut self, x: f64, y: f64, anchor: Anchor, style: TextStyle, text: &str, width_max: f64) {
        let truncated = truncate_to_width(text, style, width_max);
        if truncated.is_empty() {
            return;
        }
        let anchor_class = match anchor {
            Anchor::Start => "",
            Anchor::Middle => " m",
            Anchor::End => " e",
        };
        self.occupied_areas.push(Rect::of_text(x, y, anchor, style, &truncated));
        let full_text_tooltip = if truncated == text.trim() { String::new() } else { tooltip_element(text) };
        let (class, truncated) = (style.class(), escape(&bidi_isolate(&truncated)));
        self.write_element(format_args!(
            "<text x=\"{}\" y=\"{}\" class=\"{class}{anchor_class}\">{full_text_tooltip}{truncated}</text>",
            px(x),
            px(y)
        ));
    }

    /// Draws a name in bold, followed by a detail in the remaining width.
    pub(crate) fn name_with_detail(&mut self, x: f64, y: f64, name: &str, detail: &str, width_max: f64) {
        const GAP: f64 = 8.0;
        let truncated = truncate_to_width(name, TextStyle::Bold, width_max);
        let detail_offset = width(&truncated, TextStyle::Bold) + GAP;
        let detail_text = if width_max - detail_offset > 40.0 {
            truncate_to_width(detail, TextStyle::Muted, width_max - detail_offset)
        } else {
            String::new()
        };
        let full_text_tooltip = if truncated == name.trim() && detail_text == detail.trim() {
            String::new()
        } else {
            tooltip_element(format!("{name} {detail}").trim())
        };
        self.occupied_areas.push(Rect(x, y - TextStyle::Bold.size(), x + detail_offset + width(&detail_text, TextStyle::Muted), y + 4.0));
        // Use a relative offset, because only the browser knows the name's exact width.
        let detail_text = if detail_text.is_empty() {
            detail_text
        } else {
            format!("<tspan class=\"s\" dx=\"{GAP}\">{}</tspan>", escape(&bidi_isolate(&detail_text)))
        };
        self.write_element(format_args!(
            "<text x=\"{}\" y=\"{}\" class=\"b\">{full_text_tooltip}{}{detail_text}</text>",
            px(x),
            px(y),
            escape(&bidi_isolate(&truncated))
        ));
    }

    /// Keeps later labels out of a rectangle.
    pub(crate) fn reserve(&mut self, area: Rect) {
        self.occupied_areas.push(area);
    }

    /// Draws a text only if it fits and overlaps no other. Returns whether it was drawn.
    pub(crate) fn text_if_free(&mut self, x: f64, y: f64, anchor: Anchor, style: TextStyle, text: &str) -> bool {
        let area = Rect::of_text(x, y, anchor, style, text);
        let is_free =
            area.0 >= 0.0 && area.2 <= self.width && !self.occupied_areas.iter().any(|occupied_area| occupied_area.overlaps(&area));
        if is_free {
            self.text(x, y, anchor, style, text);
        }
        is_free
    }

    /// Labels a marker on its first free side, if it has one.
    pub(crate) fn label_point(&mut self, (x, y): (f64, f64), style: TextStyle, label: &str) {
        let offsets = [(0.0, -13.0, Anchor::Middle), (0.0, 22.0, Anchor::Middle), (12.0, 4.0, Anchor::Start), (-12.0, 4.0, Anchor::End)];
        let corners = [(4.0, -13.0, Anchor::Start), (-4.0, -13.0, Anchor::End), (4.0, 22.0, Anchor::Start), (-4.0, 22.0, Anchor::End)];
        let _ = offsets.into_iter().chain(corners).any(|(dx, dy, anchor)| self.text_if_free(x + dx, y + dy, anchor, style, label));
    }

    pub(crate) fn line(&mut self, class: &str, (x1, y1): (f64, f64), (x2, y2): (f64, f64)) {
        self.write_element(format_args!(
            "<line class=\"{class}\" x1=\"{}\" y1=\"{}\" x2=\"{}\" y2=\"{}\"/>",
            px(x1),
            px(y1),
            px(x2),
            px(y2)
        ));
    }

    pub(crate) fn rect(&mut self, class: &str, Rect(left, top, right, bottom): Rect, tooltip: &str) {
        let (width_px, height_px) = ((right - left).max(0.0), (bottom - top).max(0.0));
        let tooltip = tooltip_element(tooltip);
        self.write_element(format_args!(
            "<rect class=\"{class}\" x=\"{}\" y=\"{}\" width=\"{}\" height=\"{}\">{tooltip}</rect>",
            px(left),
            px(top),
            px(width_px),
            px(height_px)
        ));
    }

    pub(crate) fn circle(&mut self, class: &str, (x, y): (f64, f64), radius: f64, tooltip: &str) {
        let tooltip = tooltip_element(tooltip);
        self.write_element(format_args!(
            "<circle class=\"{class}\" cx=\"{}\" cy=\"{}\" r=\"{}\">{tooltip}</circle>",
            px(x),
            px(y),
            px(radius)
        ));
    }

    /// Draws a polyline, or a polygon if the class has a fill.
    pub(crate) fn path(&mut self, class: &str, points: &[(f64, f64)], tooltip: &str) {
        if points.is_empty() {
            return;
        }
        let mut path_data = String::new();
        for (index, (x, y)) in points.iter().enumerate() {
            let _ = write!(path_data, "{}{} {}", if index == 0 { "M" } else { "L" }, px(*x), px(*y));
        }
        let tooltip = tooltip_element(tooltip);
        self.write_element(format_args!("<path class=\"{class}\" d=\"{path_data}\">{tooltip}</path>"));
    }

    /// Opens a group, which [`close_group`](Self::close_group) closes.
    pub(crate) fn open_group(&mut self, class: &str, tooltip: &str) {
        let tooltip = tooltip_element(tooltip);
        self.write_element(format_args!("<g class=\"{class}\">{tooltip}"));
    }

    pub(crate) fn close_group(&mut self) {
        self.write_element(format_args!("</g>"));
    }

    /// Draws the legend in rows, starting at `top`. Returns its bottom edge.
    pub(crate) fn legend(&mut self, top: f64, items: &[(String, String, String)]) -> f64 {
        const LINE_SAMPLE_WIDTH: f64 = 30.0;
        let (mut x, mut y) = (0.0, top + 13.0);
        for (class, name, value) in items {
            let value_width = if value.is_empty() { 0.0 } else { width(value, TextStyle::Muted) + 8.0 };
            let width_px = (LINE_SAMPLE_WIDTH + width(name, TextStyle::Bold) + value_width + 1.0).min(self.width);
            if x > 0.0 && x + width_px > self.width {
                (x, y) = (0.0, y + 20.0);
            }
            self.line(&format!("line {class}"), (x, y - 4.5), (x + LINE_SAMPLE_WIDTH - 6.0, y - 4.5));
            self.name_with_detail(x + LINE_SAMPLE_WIDTH, y, name, value, width_px - LINE_SAMPLE_WIDTH);
            x += width_px + 12.0;
        }
        if items.is_empty() { top } else { y + 7.0 }
    }

    /// Returns the `<svg>` element, with a label and a description for screen readers.
    pub(crate) fn finish<P: Picture + ?Sized>(self, height: f64, picture: &P) -> String {
        let (width_px, height_px) = (px(self.width), px(height));
        let (question, answer) = (escape(&picture.question()), escape(&picture.answer()));
        format!(
            "<svg viewBox=\"0 0 {width_px} {height_px}\" role=\"img\" aria-label=\"{question}\">\n<desc>{answer}</desc>\n{}</svg>\n",
            self.body
        )
    }

    fn write_element(&mut self, element: std::fmt::Arguments<'_>) {
        let _ = writeln!(self.body, "{element}");
    }
}

/// Draws the placeholder for a picture without data.
pub(crate) fn draw_placeholder<P: Picture + ?Sized>(width: u32, picture: &P) -> String {
    let mut canvas = Canvas::new(width);
    let lines = wrap("There is nothing to draw.", TextStyle::Muted, canvas.width - 24.0, 2);
    canvas.rect("empty", Rect(0.5, 0.5, canvas.width - 0.5, 59.5), "");
    for (index, line) in lines.iter().enumerate() {
        canvas.text(canvas.width / 2.0, 34.0 + 16.0 * index as f64, Anchor::Middle, TextStyle::Muted, line);
    }
    canvas.finish(60.0, picture)
}

/// Returns a `<title>` element, which browsers show as a tooltip.
fn tooltip_element(tooltip: &str) -> String {
    if tooltip.is_empty() { String::new() } else { format!("<title>{}</title>", escape(tooltip)) }
}

/// Rounds a length to a tenth of a pixel.
fn px(value: f64) -> f64 {
    let rounded = (value * 10.0).round() / 10.0;
    if rounded == 0.0 { 0.0 } else { rounded }
}

/// `f64::hypot` would need glibc 2.35.
pub(crate) fn vector_length(x: f64, y: f64) -> f64 {
    (x * x + y * y).sqrt()
}
