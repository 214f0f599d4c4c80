//! A chart of read staleness against latency, by read level and client region.

use crate::canvas::{Anchor, Canvas, Rect, draw_placeholder};
use crate::scale::is_drawable;
use crate::table::ROWS_MAX;
use crate::text::{TextStyle, inline_name, wrap};
use crate::{Palette, Picture, Unit};

/// The widths of a level's name and of a number, and the height of a row, in pixels.
const NAME_WIDTH: f64 = 56.0;
const NUMBER_WIDTH: f64 = 66.0;
const ROW_HEIGHT: f64 = 20.0;

/// A chart of the latency that weaker reads save in each region, and of their staleness.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ReadLevels {
    /// The reads of each region.
    pub regions: Vec<RegionReads>,
    /// The source of the numbers.
    pub caption: String,
}

/// Read latency and staleness for one region's clients.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RegionReads {
    /// The region.
    pub name: String,
    /// The latency of a strong read, which is never stale.
    pub strong_ms: f64,
    /// The latency of a read that the nearest replica serves locally.
    pub local_ms: f64,
    /// How long after a write is acknowledged a local read may still miss it.
    pub stale_ms: f64,
}

impl Picture for ReadLevels {
    fn question(&self) -> String {
        "How much faster, and how stale, are local reads?".into()
    }

    fn answer(&self) -> String {
        let measured = self.regions.iter().take(ROWS_MAX).filter(|region| is_drawable(region.strong_ms) && is_drawable(region.local_ms));
        let Some(region) = measured.max_by(|a, b| a.strong_ms.total_cmp(&b.strong_ms)) else {
            return "No read latencies are known.".into();
        };
        let [strong, local] = [region.strong_ms, region.local_ms].map(|ms| Unit::Milliseconds.text(ms));
        format!("In {}, a strong read takes {strong} and a weaker read {local}.", inline_name(&region.name))
    }

    fn draw(&self, width: u32, _palette: &Palette) -> String {
        if self.regions.is_empty() {
            return draw_placeholder(width, self);
        }
        let mut canvas = Canvas::new(width);
        let shown_regions = &self.regions[..self.regions.len().min(ROWS_MAX)];
        let length = |ms: f64| if is_drawable(ms) { ms.max(0.0) } else { 0.0 };
        let staleness_ms_max = shown_regions.iter().map(|region| length(region.stale_ms)).fold(0.0, f64::max);
        let latency_ms_max = shown_regions.iter().map(|region| length(region.strong_ms).max(length(region.local_ms))).fold(1e-9, f64::max);
        // Staleness and latency share one scale.
        let scale = (canvas.width - NAME_WIDTH - 2.0 * NUMBER_WIDTH) / (staleness_ms_max + latency_ms_max);
        let origin_x = NAME_WIDTH + NUMBER_WIDTH + staleness_ms_max * scale;
        canvas.text(origin_x - 6.0, 14.0, Anchor::End, TextStyle::Muted, "staleness");
        canvas.text(origin_x + 6.0, 14.0, Anchor::Start, TextStyle::Muted, "latency");
        let mut y = 16.0;
        for region in shown_regions {
            canvas.text(0.0, y + 18.0, Anchor::Start, TextStyle::Bold, &region.name);
            y += 24.0;
            for (level, stale_ms, latency_ms) in [("strong", 0.0, region.strong_ms), ("weaker", region.stale_ms, region.local_ms)] {
                let (left, right) = (origin_x - length(stale_ms) * scale, origin_x + length(latency_ms) * scale);
                let staleness_text = if stale_ms == 0.0 { "0".into() } else { Unit::Milliseconds.text(stale_ms) };
                canvas.text_within(0.0, y + 14.0, Anchor::Start, TextStyle::Muted, level, NAME_WIDTH);
                canvas.rect("cell h2", Rect(left, y + 2.0, origin_x, y + ROW_HEIGHT - 2.0), "staleness");
                canvas.rect("cell h4", Rect(origin_x, y + 2.0, right, y + ROW_HEIGHT - 2.0), "latency");
                canvas.line("axis", (origin_x, y), (origin_x, y + ROW_HEIGHT));
                canvas.text_within(left - 5.0, y + 14.0, Anchor::End, TextStyle::Plain, &staleness_text, NUMBER_WIDTH - 5.0);
                canvas.text_within(
                    right + 5.0,
                    y + 14.0,
                    Anchor::Start,
                    TextStyle::Plain,
                    &Unit::Milliseconds.text(latency_ms),
                    NUMBER_WIDTH - 5.0,
                );
                y += ROW_HEIGHT;
            }
        }
        let caption = match self.regions.len() - shown_regions.len() {
            0 => self.caption.clone(),
            omitted_count => format!("{} {omitted_count} more regions are omitted.", self.caption),
        };
        y += 8.0;
        for line in wrap(&caption, TextStyle::Muted, canvas.width, 12) {
            y += 17.0;
            canvas.text(0.0, y, Anchor::Start, TextStyle::Muted, &line);
        }
        canvas.finish(y + 8.0, self)
    }
}
