//! Scales that map values to pixel positions, and their axis ticks.

use crate::Unit;
use crate::text::{TextStyle, width};

/// The transformation that a scale applies.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum ScaleKind {
    Linear,
    /// Logarithmic, for positive values only.
    Log,
    /// Square root, which expands small values and can include 0.
    Sqrt,
}

/// A mapping from a range of values to a range of pixels along one axis.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Scale {
    kind: ScaleKind,
    low: f64,
    high: f64,
    from_px: f64,
    to_px: f64,
}

/// How far labels may extend beyond the right end of a horizontal scale.
pub(crate) const LABEL_OVERHANG: f64 = 14.0;

/// Larger magnitudes are treated as invalid data.
const MAGNITUDE_MAX: f64 = 1e15;

/// Returns whether a number is finite and within [`MAGNITUDE_MAX`].
pub(crate) fn is_drawable(value: f64) -> bool {
    value.abs() <= MAGNITUDE_MAX
}

impl Scale {
    /// Creates a scale that contains all values and maps them to the pixel range `from..=to`.
    pub(crate) fn new(kind: ScaleKind, values: impl IntoIterator<Item = f64>, (from_px, to_px): (f64, f64)) -> Self {
        let values = values.into_iter().filter(|value| is_drawable(*value) && (kind != ScaleKind::Log || *value > 0.0));
        let (mut low, mut high) = values.fold((f64::MAX, f64::MIN), |(low, high), value| (low.min(value), high.max(value)));
        if low > high {
            (low, high) = (1.0, 1.0);
        }
        // Centre a single value.
        if high - low <= high.abs() * 1e-9 {
            let widened_range = if kind == ScaleKind::Log || low > 0.0 { (low / 2.0, high * 1.5) } else { (low - 1.0, high + 1.0) };
            (low, high) = widened_range;
        }
        Self { kind, low, high, from_px, to_px }
    }

    /// Chooses the kind of scale that best separates the values.
    pub(crate) fn choose_kind(values: impl IntoIterator<Item = f64>) -> ScaleKind {
        let mut values: Vec<f64> = values.into_iter().filter(|value| is_drawable(*value)).collect();
        values.sort_by(f64::total_cmp);
        let (Some(&low), Some(&high)) = (values.first(), values.last()) else { return ScaleKind::Linear };
        let median = values[values.len() / 2];
        match () {
            () if low < 0.0 || values.len() < 4 || (median - low) > 0.3 * (high - low) => ScaleKind::Linear,
            () if low > 0.0 && high / low >= 20.0 => ScaleKind::Log,
            () if low == 0.0 => ScaleKind::Sqrt,
            () => ScaleKind::Linear,
        }
    }

    /// Returns a value's pixel position, clamped to the ends of the scale.
    pub(crate) fn position(&self, value: f64) -> f64 {
        let fraction = (self.transform(value) - self.transform(self.low)) / (self.transform(self.high) - self.transform(self.low));
        let fraction = if fraction.is_nan() { 0.0 } else { fraction.clamp(0.0, 1.0) };
        self.from_px + (self.to_px - self.from_px) * fraction
    }

    /// Returns the centre of a value's label, shifted if necessary to stay inside the drawing.
    pub(crate) fn label_position(&self, value: f64, label: &str) -> f64 {
        let half_width = width(label, TextStyle::Muted) / 2.0;
        self.position(value).min(self.to_px + LABEL_OVERHANG - half_width).max(half_width)
    }

    /// Returns the axis name, followed by the kind of scale unless it is linear.
    pub(crate) fn axis_label(&self, name: &str) -> String {
        match self.kind {
            ScaleKind::Linear => name.into(),
            ScaleKind::Log => format!("{name} (log scale)"),
            ScaleKind::Sqrt => format!("{name} (square-root scale)"),
        }
    }

    pub(crate) fn contains(&self, value: f64) -> bool {
        (self.low..=self.high).contains(&value)
    }

    fn transform(&self, value: f64) -> f64 {
        match self.kind {
            ScaleKind::Linear => value,
            ScaleKind::Log => value.max(f64::MIN_POSITIVE).ln(),
            ScaleKind::Sqrt => value.max(0.0).sqrt(),
        }
    }

    /// Returns round tick values whose labels do not overlap, on a horizontal or a vertical axis.
    pub(crate) fn ticks(&self, unit: &Unit, is_horizontal: bool) -> Vec<(f64, String)> {
        if self.kind == ScaleKind::Linear {
            // Use as many ticks as fit.
            let ticks_max = if is_horizontal { 8 } else { ((self.to_px - self.from_px).abs() / 28.0) as usize };
            let fitting_ticks = (1..=ticks_max.max(1))
                .rev()
                .map(|count| self.linear_ticks(unit, count))
                .find(|ticks| ticks.len() > 1 && self.labels_fit(ticks, is_horizontal));
            return fitting_ticks.unwrap_or_else(|| self.linear_ticks(unit, 1).into_iter().take(1).collect());
        }
        let powers = |factor: f64| (-16..16).map(move |power| factor * 10f64.powi(power)).filter(|value| self.contains(*value));
        let mut ticks: Vec<(f64, String)> =
            if self.kind == ScaleKind::Sqrt && self.contains(0.0) { vec![(0.0, "0".into())] } else { Vec::new() };
        // Try the roundest factors first, because later ones compete for the remaining space.
        for factor in [1.0, 5.0, 2.0, 3.0, 7.0, 1.5, 4.0] {
            let candidate_ticks: Vec<(f64, String)> = powers(factor).map(|value| (value, unit.format_tick(value, value / 10.0))).collect();
            if self.kind == ScaleKind::Log {
                // Add either all ticks of a factor or none.
                let count = ticks.len();
                ticks.extend(candidate_ticks);
                if !self.labels_fit(&ticks, is_horizontal) {
                    ticks.truncate(count);
                }
                continue;
            }
            for tick in candidate_ticks.into_iter().rev() {
                ticks.push(tick);
                if !self.labels_fit(&ticks, is_horizontal) {
                    ticks.pop();
                }
            }
        }
        if ticks.is_empty() {
            ticks.push((self.low, unit.format_bare(self.low)));
        }
        ticks.sort_by(|a, b| a.0.total_cmp(&b.0));
        ticks
    }

    /// Drops ticks whose labels overlap, preferring the first and the last. Returns `None` if fewer than half remain.
    pub(crate) fn thin_ticks(&self, ticks: Vec<(f64, String)>) -> Option<Vec<(f64, String)>> {
        let total = ticks.len();
        let mut order: Vec<usize> = (0..total).collect();
        order.sort_by_key(|index| (*index != 0 && index + 1 != total, total - index));
        let mut kept_ticks: Vec<(f64, String)> = Vec::new();
        for index in order {
            kept_ticks.push(ticks[index].clone());
            if !self.labels_fit(&kept_ticks, true) {
                kept_ticks.pop();
            }
        }
        kept_ticks.sort_by(|a, b| a.0.total_cmp(&b.0));
        (kept_ticks.len() * 2 >= total).then_some(kept_ticks)
    }

    /// Returns about `count` multiples of a round step.
    fn linear_ticks(&self, unit: &Unit, count: usize) -> Vec<(f64, String)> {
        let raw_step = (self.high - self.low) / count as f64;
        let magnitude = 10f64.powf(raw_step.log10().floor());
        // Discrete counts have no fractional ticks.
        let step_min = if matches!(unit, Unit::Of(_)) { 1.0 } else { 0.0 };
        let step = [1.0, 2.0, 5.0, 10.0]
            .map(|factor| factor * magnitude)
            .into_iter()
            .find(|step| *step >= raw_step * 0.999)
            .unwrap_or(raw_step)
            .max(step_min);
        let first = (self.low / step - 1e-6).ceil();
        let ticks = (0..=count + 1).map(|index| (first + index as f64) * step).filter(|value| *value <= self.high + step * 1e-6);
        ticks.map(|value| (value, unit.format_tick(value, step))).collect()
    }

    /// Returns whether all labels are far enough apart.
    fn labels_fit(&self, ticks: &[(f64, String)], is_horizontal: bool) -> bool {
        let area = |(value, label): &(f64, String)| {
            if is_horizontal {
                (self.label_position(*value, label), width(label, TextStyle::Muted) / 2.0 + 7.0)
            } else {
                (self.position(*value), 10.0)
            }
        };
        let mut areas: Vec<(f64, f64)> = ticks.iter().map(area).collect();
        areas.sort_by(|a, b| a.0.total_cmp(&b.0));
        areas.windows(2).all(|pair| pair[1].0 - pair[0].0 >= pair[0].1 + pair[1].1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(kind: ScaleKind, values: [f64; 2], unit: &Unit, width_max: f64) -> Vec<String> {
        Scale::new(kind, values, (0.0, width_max)).ticks(unit, true).into_iter().map(|(_, label)| label).collect()
    }

    #[test]
    fn ticks_are_round_and_do_not_overlap() {
        assert_eq!(
            labels(ScaleKind::Linear, [0.0, 1170.0], &Unit::Milliseconds, 600.0),
            ["0", "200 ms", "400 ms", "600 ms", "800 ms", "1 s"]
        );
        assert_eq!(labels(ScaleKind::Linear, [0.0, 1170.0], &Unit::Milliseconds, 200.0), ["0", "500 ms", "1 s"]);
        assert_eq!(
            labels(ScaleKind::Sqrt, [0.0, 1.0], &Unit::Share, 600.0),
            ["0", "1 %", "5 %", "10 %", "20 %", "30 %", "50 %", "70 %", "100 %"]
        );
        assert_eq!(
            labels(ScaleKind::Log, [1.0, 256.0], &Unit::Of("clients".into()), 300.0),
            ["1", "2", "5", "10", "20", "50", "100", "200"]
        );
        assert_eq!(labels(ScaleKind::Linear, [1.0, 4.0], &Unit::Of("batches".into()), 600.0), ["1", "2", "3", "4"]);
    }

    #[test]
    fn scale_accepts_extreme_values() {
        let extremes = [0.0, -0.0, 1.0, -3.5, 1e-300, 1e300, f64::NAN, f64::INFINITY, f64::NEG_INFINITY, 1e15, 1e15 + 1.0];
        for kind in [ScaleKind::Linear, ScaleKind::Log, ScaleKind::Sqrt] {
            for low in extremes {
                for high in extremes {
                    let scale = Scale::new(kind, [low, high], (0.0, 300.0));
                    let ticks = scale.ticks(&Unit::Milliseconds, true);
                    assert!(!ticks.is_empty() && ticks.len() < 20, "{kind:?} {low} {high}: {ticks:?}");
                    assert!(extremes.iter().all(|value| (0.0..=300.0).contains(&scale.position(*value))), "{kind:?} {low} {high}");
                }
            }
        }
    }
}
