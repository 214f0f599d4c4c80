//! Latency by strategy and by the client's region.

use crate::grid::{Cell, Grid};
use crate::scale::real;
use crate::text::name;
use crate::{Palette, Picture, Row, Unit};

/// Who pays?
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WhoPays {
    /// Where the clients are.
    pub regions: Vec<String>,
    /// For each strategy the latency from each region, in ms.
    pub rows: Vec<Row>,
}

impl Picture for WhoPays {
    fn question(&self) -> String {
        "Who pays?".into()
    }

    fn answer(&self) -> String {
        let Some(first) = self.rows.first() else { return "No latencies were given.".into() };
        let Some((region, ms)) = self.worst(first) else { return format!("No latencies are known for {}.", name(&first.name)) };
        let mut out = format!("With {}, clients in {} wait longest: {}.", name(&first.name), name(region), Unit::Milliseconds.text(ms));
        let others = self.rows[1..].iter().filter_map(|row| Some((row, self.worst(row)?)));
        let Some((row, (region, least))) = others.min_by(|a, b| a.1.1.total_cmp(&b.1.1)) else { return out };
        out += &match least {
            _ if least > ms * 1.005 && self.rows.len() == 2 => {
                format!(" With {}, those in {} do: {}.", name(&row.name), name(region), Unit::Milliseconds.text(least))
            }
            _ if least > ms * 1.005 => format!(" With any other, someone waits {} or longer.", Unit::Milliseconds.text(least)),
            _ if least < ms * 0.995 => {
                format!(" With {}, nobody waits longer than {} ({}).", name(&row.name), Unit::Milliseconds.text(least), name(region))
            }
            _ => format!(" With {} it is as long.", name(&row.name)),
        };
        out
    }

    fn names(&self) -> Vec<String> {
        self.rows.iter().map(|row| row.name.clone()).collect()
    }

    fn draw(&self, width: u32, _palette: &Palette) -> String {
        self.grid().draw(width, self)
    }

    fn fragment(&self, palette: &Palette) -> String {
        self.grid().html(palette, self)
    }
}

impl WhoPays {
    /// The region that waits longest, and how long.
    fn worst(&self, row: &Row) -> Option<(&str, f64)> {
        let values = self.regions.iter().zip(&row.values).filter(|(_, ms)| real(**ms));
        values.max_by(|a, b| a.1.total_cmp(b.1)).map(|(region, ms)| (region.as_str(), *ms))
    }

    fn grid(&self) -> Grid {
        let least = self.rows.iter().filter_map(|row| self.worst(row)).map(|(_, ms)| ms).min_by(f64::total_cmp);
        let rows = self.rows.iter().map(|row| {
            let mut cells: Vec<Cell> = (0..self.regions.len()).map(|region| self.cell(row, region)).collect();
            let worst = self.worst(row).map(|(_, ms)| ms);
            let shade = if worst.is_some() && worst == least { "sum best" } else { "sum" };
            cells.push(Cell { text: worst.map(short).unwrap_or_default(), shade, says: String::new() });
            (row.name.clone(), cells)
        });
        let rows: Vec<_> = rows.collect();
        if self.regions.is_empty() {
            return Grid::default();
        }
        let columns = self.regions.iter().cloned().chain(["worst".into()]).collect();
        let caption = "Mean latency in milliseconds, by the client's region. Green is the lowest in a region; the stronger the orange, the higher above it.";
        Grid { corner: String::new(), columns, rows, caption: caption.into() }
    }

    fn cell(&self, row: &Row, region: usize) -> Cell {
        let Some(ms) = row.values.get(region).copied().filter(|ms| !ms.is_nan()) else {
            return Cell { text: "?".into(), shade: "h1", says: "not known".into() };
        };
        if !real(ms) {
            return Cell { text: "never".into(), shade: "h5", says: "no answers here".into() };
        }
        let least = self.rows.iter().filter_map(|row| row.values.get(region)).copied().filter(|ms| real(*ms)).fold(f64::MAX, f64::min);
        let times = if least > 0.0 { ms / least } else { 1.0 };
        let shade = match times {
            _ if times < 1.02 => "h0",
            _ if times < 1.35 => "h1",
            _ if times < 1.8 => "h2",
            _ if times < 2.5 => "h3",
            _ if times < 4.0 => "h4",
            _ => "h5",
        };
        let says = format!("{} in {}: {}, {times:.1} times the least", row.name, self.regions[region], Unit::Milliseconds.text(ms));
        Cell { text: short(ms), shade, says }
    }
}

/// Milliseconds without their unit.
fn short(ms: f64) -> String {
    Unit::Count.text(ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_names_who_waits_longest() {
        let mut picture = WhoPays {
            regions: vec!["virginia".into(), "tokyo".into()],
            rows: vec![Row::new("epaxos", [72.0, 152.0]), Row::new("raft", [72.0, 225.0])],
        };
        let answer = "With epaxos, clients in tokyo wait longest: 152 ms. With raft, those in tokyo do: 225 ms.";
        assert_eq!(picture.answer(), answer);
        picture.rows.swap(0, 1);
        assert!(picture.answer().ends_with("With epaxos, nobody waits longer than 152 ms (tokyo)."), "{}", picture.answer());
    }

    #[test]
    fn one_strategy_or_equal_ones_are_not_worse() {
        let row = |name: &str| Row::new(name, [72.0, 152.0]);
        let answer = |rows: &[Row]| WhoPays { regions: vec!["virginia".into(), "tokyo".into()], rows: rows.to_vec() }.answer();
        let own = "With raft, clients in tokyo wait longest: 152 ms.";
        assert_eq!(answer(&[row("raft")]), own);
        assert_eq!(answer(&[row("raft"), row("paxos")]), format!("{own} With paxos it is as long."));
        assert_eq!(answer(&[Row::new("raft", [f64::NAN])]), "No latencies are known for raft.");
    }
}
