//! A table of latency by strategy and client region.

use crate::scale::is_drawable;
use crate::table::{Cell, Table};
use crate::text::inline_name;
use crate::{Palette, Picture, Row, Unit};

/// A table that shows the mean latency of each region's clients under each strategy.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RegionLatencies {
    /// The client regions.
    pub regions: Vec<String>,
    /// For each strategy, the latency from each region in ms.
    pub rows: Vec<Row>,
}

impl Picture for RegionLatencies {
    fn question(&self) -> String {
        "What latency does each region see?".into()
    }

    fn answer(&self) -> String {
        let Some(recommended) = self.rows.first() else { return "No latencies were given.".into() };
        let Some((region, ms)) = self.slowest_region(recommended) else {
            return format!("No latencies are known for {}.", inline_name(&recommended.name));
        };
        let (name, region, latency) = (inline_name(&recommended.name), inline_name(region), Unit::Milliseconds.text(ms));
        let is_as_slow = |other_ms: &&f64| Unit::Milliseconds.text(**other_ms) == latency;
        match recommended.values.iter().filter(is_as_slow).count() {
            _ if ms == f64::INFINITY => format!("With {name}, clients in {region} get no reply."),
            _ if self.regions.len() == 1 => format!("With {name}, clients in {region} wait {latency}."),
            count if count == self.regions.len() => format!("With {name}, clients in every region wait {latency}."),
            _ => format!("With {name}, clients in {region} wait longest: {latency}."),
        }
    }

    fn names(&self) -> Vec<String> {
        self.rows.iter().map(|row| row.name.clone()).collect()
    }

    fn draw(&self, width: u32, _palette: &Palette) -> String {
        self.table().draw(width, self)
    }

    fn fragment(&self, palette: &Palette) -> String {
        self.table().html(palette, self)
    }
}

impl RegionLatencies {
    /// Returns the region with the highest latency, and that latency. It is infinite if the region gets no reply.
    fn slowest_region(&self, row: &Row) -> Option<(&str, f64)> {
        let values = self.regions.iter().zip(&row.values).filter(|(_, ms)| is_drawable(**ms) || **ms == f64::INFINITY);
        values.max_by(|a, b| a.1.total_cmp(b.1)).map(|(region, ms)| (region.as_str(), *ms))
    }

    fn table(&self) -> Table {
        let lowest_ms = self.rows.iter().filter_map(|row| self.slowest_region(row)).map(|(_, ms)| ms).min_by(f64::total_cmp);
        let rows = self.rows.iter().map(|row| {
            let mut cells: Vec<Cell> = (0..self.regions.len()).map(|region| self.cell(row, region)).collect();
            let worst_ms = self.slowest_region(row).map(|(_, ms)| ms);
            let shade = if worst_ms.is_some() && worst_ms == lowest_ms { "sum best" } else { "sum" };
            cells.push(Cell { text: worst_ms.map(format_ms).unwrap_or_default(), shade, tooltip: String::new() });
            (row.name.clone(), cells)
        });
        let rows: Vec<_> = rows.collect();
        if self.regions.is_empty() {
            return Table::default();
        }
        let columns = self.regions.iter().cloned().chain(["worst".into()]).collect();
        let caption = "Mean latency in ms. Green is within 2 % of a region's lowest.";
        Table { corner_header: String::new(), columns, rows, caption: caption.into() }
    }

    fn cell(&self, row: &Row, region: usize) -> Cell {
        let Some(ms) = row.values.get(region).copied().filter(|ms| !ms.is_nan()) else {
            return Cell { text: "?".into(), shade: "h1", tooltip: "unknown".into() };
        };
        if !is_drawable(ms) {
            return Cell { text: "never".into(), shade: "h5", tooltip: "unavailable in this region".into() };
        }
        let lowest_ms =
            self.rows.iter().filter_map(|row| row.values.get(region)).copied().filter(|ms| is_drawable(*ms)).fold(f64::MAX, f64::min);
        let ratio = if lowest_ms > 0.0 { ms / lowest_ms } else { 1.0 };
        let shade = match ratio {
            _ if ratio < 1.02 => "h0",
            _ if ratio < 1.35 => "h1",
            _ if ratio < 1.8 => "h2",
            _ if ratio < 2.5 => "h3",
            _ if ratio < 4.0 => "h4",
            _ => "h5",
        };
        let tooltip = format!("{} in {}: {}, {ratio:.1} times the lowest", row.name, self.regions[region], Unit::Milliseconds.text(ms));
        Cell { text: format_ms(ms), shade, tooltip }
    }
}

/// Formats milliseconds without the unit.
fn format_ms(ms: f64) -> String {
    Unit::Count.text(ms)
}
