//! From values to places in a drawing, and the marks along an axis.

use crate::Unit;
use crate::text::{Face, width};

/// How values are spread.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Spread {
    Even,
    /// Each step is a multiple. For positive values only.
    Log,
    /// Small values get more room, and 0 has a place.
    Root,
}

/// One direction of a drawing.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Scale {
    spread: Spread,
    low: f64,
    high: f64,
    from: f64,
    to: f64,
}

/// How far labels may reach beyond the end of a scale that runs right.
pub(crate) const OVERHANG: f64 = 14.0;

/// Beyond this, a number is a mistake of whoever counted.
const MOST: f64 = 1e15;

/// Whether a number can be drawn.
pub(crate) fn real(value: f64) -> bool {
    value.abs() <= MOST
}

impl Scale {
    /// A scale that holds all values and runs from one place to the other.
    pub(crate) fn new(spread: Spread, values: impl IntoIterator<Item = f64>, (from, to): (f64, f64)) -> Self {
        let values = values.into_iter().filter(|value| real(*value) && (spread != Spread::Log || *value > 0.0));
        let (mut low, mut high) = values.fold((f64::MAX, f64::MIN), |(low, high), value| (low.min(value), high.max(value)));
        if low > high {
            (low, high) = (1.0, 1.0);
        }
        // One value stands in the middle.
        if high - low <= high.abs() * 1e-9 {
            let around = if spread == Spread::Log || low > 0.0 { (low / 2.0, high * 1.5) } else { (low - 1.0, high + 1.0) };
            (low, high) = around;
        }
        Self { spread, low, high, from, to }
    }

    /// The spread under which the values stand apart.
    pub(crate) fn spread_of(values: impl IntoIterator<Item = f64>) -> Spread {
        let mut values: Vec<f64> = values.into_iter().filter(|value| real(*value)).collect();
        values.sort_by(f64::total_cmp);
        let (Some(&low), Some(&high)) = (values.first(), values.last()) else { return Spread::Even };
        let middle = values[values.len() / 2];
        match () {
            () if low < 0.0 || values.len() < 4 || (middle - low) > 0.3 * (high - low) => Spread::Even,
            () if low > 0.0 && high / low >= 20.0 => Spread::Log,
            () if low == 0.0 => Spread::Root,
            () => Spread::Even,
        }
    }

    /// Where the value is; one that is outside is at the end.
    pub(crate) fn at(&self, value: f64) -> f64 {
        let share = (self.place(value) - self.place(self.low)) / (self.place(self.high) - self.place(self.low));
        let share = if share.is_nan() { 0.0 } else { share.clamp(0.0, 1.0) };
        self.from + (self.to - self.from) * share
    }

    /// The middle of a value's label: at the value, unless the label would leave the drawing there.
    pub(crate) fn label_at(&self, value: f64, label: &str) -> f64 {
        let half = width(label, Face::Soft) / 2.0;
        self.at(value).min(self.to + OVERHANG - half).max(half)
    }

    /// The name of an axis, with its scale unless that is linear.
    pub(crate) fn label(&self, name: &str) -> String {
        match self.spread {
            Spread::Even => name.into(),
            Spread::Log => format!("{name} (log scale)"),
            Spread::Root => format!("{name} (square-root scale)"),
        }
    }

    pub(crate) fn holds(&self, value: f64) -> bool {
        (self.low..=self.high).contains(&value)
    }

    fn place(&self, value: f64) -> f64 {
        match self.spread {
            Spread::Even => value,
            Spread::Log => value.max(f64::MIN_POSITIVE).ln(),
            Spread::Root => value.max(0.0).sqrt(),
        }
    }

    /// Round values with their labels, none of which comes close to another: beside one another for a scale that runs right, below one another otherwise.
    pub(crate) fn ticks(&self, unit: &Unit, beside: bool) -> Vec<(f64, String)> {
        if self.spread == Spread::Even {
            // As many as there is room for.
            let most = if beside { 8 } else { ((self.to - self.from).abs() / 28.0) as usize };
            let found =
                (1..=most.max(1)).rev().map(|count| self.even(unit, count)).find(|ticks| ticks.len() > 1 && self.apart(ticks, beside));
            return found.unwrap_or_else(|| self.even(unit, 1).into_iter().take(1).collect());
        }
        let powers = |factor: f64| (-16..16).map(move |power| factor * 10f64.powi(power)).filter(|value| self.holds(*value));
        let mut ticks: Vec<(f64, String)> =
            if self.spread == Spread::Root && self.holds(0.0) { vec![(0.0, "0".into())] } else { Vec::new() };
        // The roundest first, since what comes later finds less room.
        for factor in [1.0, 5.0, 2.0, 3.0, 7.0, 1.5, 4.0] {
            let more: Vec<(f64, String)> = powers(factor).map(|value| (value, unit.tick(value, value / 10.0))).collect();
            if self.spread == Spread::Log {
                // Marks of one kind all stand there, or none does.
                let count = ticks.len();
                ticks.extend(more);
                if !self.apart(&ticks, beside) {
                    ticks.truncate(count);
                }
                continue;
            }
            for tick in more.into_iter().rev() {
                ticks.push(tick);
                if !self.apart(&ticks, beside) {
                    ticks.pop();
                }
            }
        }
        if ticks.is_empty() {
            ticks.push((self.low, unit.short(self.low)));
        }
        ticks.sort_by(|a, b| a.0.total_cmp(&b.0));
        ticks
    }

    /// These marks without those that have no room: the first, the last, and what fits between them. None if fewer than half do.
    pub(crate) fn spaced(&self, ticks: Vec<(f64, String)>) -> Option<Vec<(f64, String)>> {
        let whole = ticks.len();
        let mut order: Vec<usize> = (0..whole).collect();
        order.sort_by_key(|index| (*index != 0 && index + 1 != whole, whole - index));
        let mut kept: Vec<(f64, String)> = Vec::new();
        for index in order {
            kept.push(ticks[index].clone());
            if !self.apart(&kept, true) {
                kept.pop();
            }
        }
        kept.sort_by(|a, b| a.0.total_cmp(&b.0));
        (kept.len() * 2 >= whole).then_some(kept)
    }

    /// Multiples of a round step, about so many.
    fn even(&self, unit: &Unit, count: usize) -> Vec<(f64, String)> {
        let raw = (self.high - self.low) / count as f64;
        let ten = 10f64.powf(raw.log10().floor());
        // A count of things has no halves.
        let least = if matches!(unit, Unit::Of(_)) { 1.0 } else { 0.0 };
        let step = [1.0, 2.0, 5.0, 10.0].map(|factor| factor * ten).into_iter().find(|step| *step >= raw * 0.999).unwrap_or(raw).max(least);
        let first = (self.low / step - 1e-6).ceil();
        let ticks = (0..=count + 1).map(|index| (first + index as f64) * step).filter(|value| *value <= self.high + step * 1e-6);
        ticks.map(|value| (value, unit.tick(value, step))).collect()
    }

    /// Whether no label comes close to another.
    fn apart(&self, ticks: &[(f64, String)], beside: bool) -> bool {
        let area = |(value, label): &(f64, String)| {
            if beside { (self.label_at(*value, label), width(label, Face::Soft) / 2.0 + 7.0) } else { (self.at(*value), 10.0) }
        };
        let mut areas: Vec<(f64, f64)> = ticks.iter().map(area).collect();
        areas.sort_by(|a, b| a.0.total_cmp(&b.0));
        areas.windows(2).all(|pair| pair[1].0 - pair[0].0 >= pair[0].1 + pair[1].1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(spread: Spread, values: [f64; 2], unit: &Unit, room: f64) -> Vec<String> {
        Scale::new(spread, values, (0.0, room)).ticks(unit, true).into_iter().map(|(_, label)| label).collect()
    }

    #[test]
    fn marks_are_round_and_have_room() {
        assert_eq!(labels(Spread::Even, [0.0, 1170.0], &Unit::Milliseconds, 600.0), ["0", "200 ms", "400 ms", "600 ms", "800 ms", "1 s"]);
        assert_eq!(labels(Spread::Even, [0.0, 1170.0], &Unit::Milliseconds, 200.0), ["0", "500 ms", "1 s"]);
        assert_eq!(
            labels(Spread::Root, [0.0, 1.0], &Unit::Share, 600.0),
            ["0", "1 %", "5 %", "10 %", "20 %", "30 %", "50 %", "70 %", "100 %"]
        );
        assert_eq!(labels(Spread::Log, [1.0, 256.0], &Unit::Of("clients".into()), 300.0), ["1", "2", "5", "10", "20", "50", "100", "200"]);
        assert_eq!(labels(Spread::Even, [1.0, 4.0], &Unit::Of("batches".into()), 600.0), ["1", "2", "3", "4"]);
    }

    #[test]
    fn any_numbers_give_a_scale() {
        let odd = [0.0, -0.0, 1.0, -3.5, 1e-300, 1e300, f64::NAN, f64::INFINITY, f64::NEG_INFINITY, 1e15, 1e15 + 1.0];
        for spread in [Spread::Even, Spread::Log, Spread::Root] {
            for low in odd {
                for high in odd {
                    let scale = Scale::new(spread, [low, high], (0.0, 300.0));
                    let ticks = scale.ticks(&Unit::Milliseconds, true);
                    assert!(!ticks.is_empty() && ticks.len() < 20, "{spread:?} {low} {high}: {ticks:?}");
                    assert!(odd.iter().all(|value| (0.0..=300.0).contains(&scale.at(*value))), "{spread:?} {low} {high}");
                }
            }
        }
    }
}
