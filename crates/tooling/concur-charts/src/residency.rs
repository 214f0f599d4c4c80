//! A map of the regions in which a namespace is or has been stored, with the facts behind it.

use crate::canvas::{Anchor, Canvas, Rect, draw_placeholder};
use crate::picture::{NARROW_WIDTH_PX, WIDE_WIDTH_PX};
use crate::projection::{Point, Projection, is_valid_position};
use crate::text::{self, TextStyle, escape, inline_name, wrap};
use crate::{Palette, Picture};

/// Where a namespace is or has been stored.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Residency {
    /// The namespace.
    pub namespace: String,
    /// Its rule and its present copies, in one or two sentences.
    pub summary: String,
    /// The regions that have had a copy. Without any, a page shows only the facts.
    pub sites: Vec<ResidencySite>,
    /// Labelled facts, such as dated events, which a page lists below the map. Each line of a fact is a paragraph.
    pub facts: Vec<(String, String)>,
}

/// A region that has had a copy.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct ResidencySite {
    /// Its name.
    pub name: String,
    /// Its latitude and longitude, in degrees. A region without a position appears only in the legend.
    pub position: Option<(f64, f64)>,
    /// Whether it has the data.
    pub presence: Presence,
}

/// Whether a region has a namespace's data. Of two that apply, the greater is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Presence {
    /// Its copies were scrubbed.
    Former,
    /// A former copy may still be readable.
    Unscrubbed,
    /// It has a copy.
    Present,
    /// It may have a copy, and the rule does not allow that.
    Outside,
}

/// Each presence with its style classes and its label in the legend.
const STYLES: [(Presence, &str, &str); 4] = [
    (Presence::Outside, "dot outside", "Outside the rule"),
    (Presence::Present, "dot p0", "Stored now"),
    (Presence::Unscrubbed, "dot ink", "Earlier, not scrubbed"),
    (Presence::Former, "ring ink", "Earlier, scrubbed"),
];

impl Residency {
    /// Creates a picture without sites and facts.
    pub fn new(namespace: impl Into<String>, summary: impl Into<String>) -> Self {
        Self { namespace: namespace.into(), summary: summary.into(), ..Self::default() }
    }

    fn draw_map(&self, canvas: &mut Canvas) -> f64 {
        let located = self.sites.iter().filter_map(|site| Some((site, site.position.filter(is_valid_position)?)));
        let (mut located, height): (Vec<(&ResidencySite, Point)>, _) = (located.collect(), (canvas.width * 0.36).max(200.0).round());
        if located.is_empty() {
            return 0.0;
        }
        let projection = Projection::fit(&located.iter().map(|(_, position)| *position).collect::<Vec<_>>(), (canvas.width, height));
        canvas.rect("chosen", Rect(0.0, 0.0, canvas.width, height), "");
        projection.draw_land(canvas);
        located.iter_mut().for_each(|(_, position)| *position = projection.project_site(*position));
        located.sort_by_key(|(site, _)| site.presence);
        for &(site, (x, y)) in &located {
            draw_marker(canvas, site.presence, (x, y), &site.name);
            canvas.reserve(Rect(x - 6.0, y - 6.0, x + 6.0, y + 6.0));
        }
        // A label that does not fit is omitted; the legend names every region.
        for &(site, point) in located.iter().rev() {
            let style = if site.presence >= Presence::Present { TextStyle::Bold } else { TextStyle::Plain };
            canvas.label_point(point, style, &text::truncate_to_width(&site.name, style, 130.0));
        }
        height
    }
}

impl ResidencySite {
    /// Creates a site.
    pub fn new(name: impl Into<String>, position: Option<(f64, f64)>, presence: Presence) -> Self {
        Self { name: name.into(), position, presence }
    }
}

impl Picture for Residency {
    fn question(&self) -> String {
        format!("Where has {} been stored?", inline_name(&self.namespace))
    }

    fn answer(&self) -> String {
        if self.summary.is_empty() { "Nothing is known about it.".into() } else { self.summary.clone() }
    }

    fn draw(&self, width: u32, _palette: &Palette) -> String {
        if self.sites.is_empty() {
            return draw_placeholder(width, self);
        }
        let mut canvas = Canvas::new(width);
        let mut y = self.draw_map(&mut canvas);
        for (presence, _, label) in STYLES {
            let name = |site: &ResidencySite| inline_name(&site.name) + if site.position.is_none() { " (not on the map)" } else { "" };
            let names: Vec<String> = self.sites.iter().filter(|site| site.presence == presence).map(name).collect();
            if names.is_empty() {
                continue;
            }
            y += 4.0;
            draw_marker(&mut canvas, presence, (9.0, y + 12.5), "");
            for line in wrap(&format!("{label}: {}", names.join(", ")), TextStyle::Plain, canvas.width - 24.0, 8) {
                y += 17.0;
                canvas.text(24.0, y, Anchor::Start, TextStyle::Plain, &line);
            }
        }
        canvas.finish(y + 8.0, self)
    }

    fn fragment(&self, palette: &Palette) -> String {
        let drawing = |(class, width)| format!("<div class=\"{class}\">{}</div>\n", self.draw(width, palette));
        let drawings = [("wide", WIDE_WIDTH_PX), ("narrow", NARROW_WIDTH_PX)].into_iter().filter(|_| !self.sites.is_empty()).map(drawing);
        let fact = |(label, text): &(String, String)| {
            format!("<dt>{}</dt><dd>{}</dd>\n", escape(label), text.lines().map(escape).collect::<Vec<_>>().join("<br>"))
        };
        format!("{}<dl class=\"facts\">\n{}</dl>\n", drawings.collect::<String>(), self.facts.iter().map(fact).collect::<String>())
    }
}

/// Draws a site. A ring around a forbidden one sets it apart without colour.
fn draw_marker(canvas: &mut Canvas, presence: Presence, point: Point, tooltip: &str) {
    if presence == Presence::Outside {
        canvas.circle("ring outside", point, 7.5, "");
    }
    if let Some((_, class, _)) = STYLES.iter().find(|(styled, ..)| *styled == presence) {
        canvas.circle(class, point, if presence == Presence::Present { 6.0 } else { 4.8 }, tooltip);
    }
}
