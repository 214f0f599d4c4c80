//! Staleness against latency of reads, by level and by the client's region.

use crate::draw::{Anchor, Area, Drawing, nothing};
use crate::grid::ROWS_MAX;
use crate::scale::real;
use crate::text::{Face, name, wrap};
use crate::{Palette, Picture, Unit};

/// The room for a level's name and for a number, and the height of a row, in pixels.
const NAME: f64 = 56.0;
const NUMBER: f64 = 66.0;
const ROW: f64 = 20.0;

/// What do weaker reads save, and what do they miss?
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Levels {
    /// The reads of each region.
    pub regions: Vec<RegionReads>,
    /// Where the numbers come from.
    pub caption: String,
}

/// The reads of one region's clients.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RegionReads {
    /// The region.
    pub name: String,
    /// The latency of a strong read, which misses nothing.
    pub strong_ms: f64,
    /// The latency of a read that the nearest replica answers by itself.
    pub local_ms: f64,
    /// For how long after a write was acknowledged such a read may miss it.
    pub stale_ms: f64,
}

impl Picture for Levels {
    fn question(&self) -> String {
        "What do weaker reads save, and what do they miss?".into()
    }

    fn answer(&self) -> String {
        let saved = |region: &RegionReads| region.strong_ms - region.local_ms;
        let known = self.regions.iter().filter(|region| region.values().into_iter().all(real));
        let Some(most) = known.max_by(|a, b| saved(a).total_cmp(&saved(b))) else { return "No latencies of reads are known.".into() };
        if saved(most) <= most.strong_ms * 0.05 {
            return "Strong reads are about as quick as weaker ones in every region.".into();
        }
        let [strong, local, stale] = most.values().map(|ms| Unit::Milliseconds.text(ms));
        let misses = if most.stale_ms > 0.0 {
            format!("may miss the writes of the last {stale}")
        } else {
            "misses writes only if its replica lags".into()
        };
        format!("Clients in {} save most: a weaker read takes {local} instead of {strong}, and {misses}.", name(&most.name))
    }

    fn draw(&self, width: u32, _palette: &Palette) -> String {
        if self.regions.is_empty() {
            return nothing(width, self);
        }
        let mut drawing = Drawing::new(width);
        let shown = &self.regions[..self.regions.len().min(ROWS_MAX)];
        let length = |ms: f64| if real(ms) { ms.max(0.0) } else { 0.0 };
        let stalest = shown.iter().map(|region| length(region.stale_ms)).fold(0.0, f64::max);
        let slowest = shown.iter().map(|region| length(region.strong_ms).max(length(region.local_ms))).fold(1e-9, f64::max);
        // Both sides have one scale.
        let scale = (drawing.width - NAME - 2.0 * NUMBER) / (stalest + slowest);
        let zero = NAME + NUMBER + stalest * scale;
        drawing.text(zero - 6.0, 14.0, Anchor::End, Face::Soft, "staleness");
        drawing.text(zero + 6.0, 14.0, Anchor::Start, Face::Soft, "latency");
        let mut y = 16.0;
        for region in shown {
            drawing.text(0.0, y + 18.0, Anchor::Start, Face::Bold, &region.name);
            y += 24.0;
            for (level, stale_ms, took_ms) in [("strong", 0.0, region.strong_ms), ("weaker", region.stale_ms, region.local_ms)] {
                let (left, right) = (zero - length(stale_ms) * scale, zero + length(took_ms) * scale);
                let stale = if stale_ms == 0.0 { "0".into() } else { Unit::Milliseconds.text(stale_ms) };
                drawing.text_within(0.0, y + 14.0, Anchor::Start, Face::Soft, level, NAME);
                drawing.rect("cell h2", Area(left, y + 2.0, zero, y + ROW - 2.0), "staleness");
                drawing.rect("cell h4", Area(zero, y + 2.0, right, y + ROW - 2.0), "latency");
                drawing.line("axis", (zero, y), (zero, y + ROW));
                drawing.text_within(left - 5.0, y + 14.0, Anchor::End, Face::Plain, &stale, NUMBER - 5.0);
                drawing.text_within(right + 5.0, y + 14.0, Anchor::Start, Face::Plain, &Unit::Milliseconds.text(took_ms), NUMBER - 5.0);
                y += ROW;
            }
        }
        let caption = match self.regions.len() - shown.len() {
            0 => self.caption.clone(),
            more => format!("{} {more} more regions are left out.", self.caption),
        };
        y += 8.0;
        for line in wrap(&caption, Face::Soft, drawing.width, 12) {
            y += 17.0;
            drawing.text(0.0, y, Anchor::Start, Face::Soft, &line);
        }
        drawing.end(y + 8.0, self)
    }
}

impl RegionReads {
    fn values(&self) -> [f64; 3] {
        [self.strong_ms, self.local_ms, self.stale_ms]
    }
}
