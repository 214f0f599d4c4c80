//! Axes, units and human-readable number formatting.

/// The quantity along one axis of a picture.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Axis {
    /// Its name, phrased to follow "the", such as "conflict rate".
    pub name: String,
    /// Its unit.
    pub unit: Unit,
}

impl Axis {
    /// Creates an axis.
    pub fn new(name: impl Into<String>, unit: Unit) -> Self {
        Self { name: name.into(), unit }
    }

    /// Returns its name for a sentence, or the fallback if it has none.
    pub(crate) fn name_or(&self, fallback: &str) -> String {
        if self.name.trim().is_empty() { fallback.into() } else { crate::text::inline_name(&self.name) }
    }
}

/// The unit of a number.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub enum Unit {
    /// A plain count.
    #[default]
    Count,
    /// Milliseconds: "104 ms", "1.2 s".
    Milliseconds,
    /// Events per second: "23k/s".
    PerSecond,
    /// A fraction, shown as a percentage: "2 %" for 0.02.
    Share,
    /// Bytes: "1.5 kB".
    Bytes,
    /// A count of the given plural noun: "5 replicas".
    Of(String),
    /// A position in a list of choices, counted from 1 and shown as that choice: "causal".
    Choice(Vec<String>),
}

/// Each entry is a threshold, and the divisor and suffix for values at or above it.
type UnitPrefixes = &'static [(f64, f64, &'static str)];
const MILLISECONDS: UnitPrefixes =
    &[(0.0, 0.001, " µs"), (0.01, 1.0, " ms"), (1e3, 1e3, " s"), (1.2e5, 6e4, " min"), (7.2e6, 3.6e6, " h"), (1.728e8, 8.64e7, " days")];
const PER_SECOND: UnitPrefixes = &[(0.0, 1.0, "/s"), (1e3, 1e3, "k/s"), (1e6, 1e6, "M/s"), (1e9, 1e9, "G/s")];
const SHARE: UnitPrefixes = &[(0.0, 0.01, " %")];
const BYTES: UnitPrefixes = &[(0.0, 1.0, " B"), (1e3, 1e3, " kB"), (1e6, 1e6, " MB"), (1e9, 1e9, " GB"), (1e12, 1e12, " TB")];
const COUNT: UnitPrefixes = &[(0.0, 1.0, ""), (1e6, 1e6, " million"), (1e9, 1e9, " billion")];

impl Unit {
    /// Formats a value in this unit, with two significant digits or all integer digits.
    ///
    /// ```
    /// # use concur_charts as concur_viz;
    /// use concur_viz::Unit;
    ///
    /// assert_eq!(Unit::Milliseconds.text(103.7), "104 ms");
    /// assert_eq!(Unit::Milliseconds.text(1234.0), "1.2 s");
    /// assert_eq!(Unit::PerSecond.text(23_100.0), "23k/s");
    /// assert_eq!(Unit::Share.text(0.005), "0.5 %");
    /// assert_eq!(Unit::Of("replicas".into()).text(5.0), "5 replicas");
    /// ```
    pub fn text(&self, value: f64) -> String {
        if let Unit::Choice(names) = self {
            let choice = names.iter().zip(1_u32..).find(|(_, position)| f64::from(*position) == value);
            return choice.map(|(name, _)| name.clone()).unwrap_or_default();
        }

        let (divisor, suffix) = self.select_prefix(value);
        let scaled = value / divisor;
        let decimals = match scaled.abs() {
            _ if !value.is_finite() => return if value.is_nan() { "unknown".into() } else { "infinite".into() },
            0.0 => 0,
            magnitude if magnitude < 0.995 => (-magnitude.log10().floor()) as usize + 1,
            magnitude if magnitude < 9.95 => 1,
            _ => 0,
        };
        let number = format_decimal(scaled, decimals.min(9));
        match self {
            Unit::Of(name) if number == "1" && suffix.is_empty() => format!("1 {}", singular(name)).trim_end().into(),
            _ => self.append_suffix(number, suffix),
        }
    }

    /// Formats an axis tick with enough digits to distinguish it from ticks `step` away.
    pub(crate) fn format_tick(&self, value: f64, step: f64) -> String {
        if matches!(self, Unit::Choice(_)) {
            return self.text(value);
        }
        if value == 0.0 {
            return "0".into();
        }
        let (divisor, suffix) = self.select_prefix(value);
        let decimals = (-(step / divisor).log10() + 0.999).floor().clamp(0.0, 9.0) as usize;
        let text = format_decimal(value / divisor, decimals);
        if matches!(self, Unit::Of(_)) { text + suffix } else { self.append_suffix(text, suffix) }
    }

    /// Formats a value without the counted noun, for an axis whose label already has it.
    pub(crate) fn format_bare(&self, value: f64) -> String {
        if matches!(self, Unit::Of(_)) { Unit::Count.text(value) } else { self.text(value) }
    }

    /// Compares two values as a reader sees them: they are equal if they round to the same text.
    pub(crate) fn compare_shown(&self, a: f64, b: f64) -> std::cmp::Ordering {
        if self.text(a) == self.text(b) { std::cmp::Ordering::Equal } else { a.total_cmp(&b) }
    }

    /// Returns whether higher values are better, which holds only for rates.
    pub(crate) fn is_higher_better(&self) -> bool {
        matches!(self, Unit::PerSecond)
    }

    /// Returns "highest" or "lowest", whichever describes the best value.
    pub(crate) fn best_adjective(&self) -> &'static str {
        if self.is_higher_better() { "highest" } else { "lowest" }
    }

    fn select_prefix(&self, value: f64) -> (f64, &'static str) {
        let prefixes = match self {
            Unit::Count | Unit::Of(_) | Unit::Choice(_) => COUNT,
            Unit::Milliseconds => MILLISECONDS,
            Unit::PerSecond => PER_SECOND,
            Unit::Share => SHARE,
            Unit::Bytes => BYTES,
        };
        // A value that would round to 1,000 ms is shown as 1 s.
        let is_at_least = |from: f64| value.abs() * if from >= 1e3 { 1.0005 } else { 1.0 } >= from;
        let (_, divisor, suffix) = prefixes.iter().rev().find(|(from, ..)| is_at_least(*from)).unwrap_or(&prefixes[0]);
        if value == 0.0 && *self == Unit::Milliseconds { (1.0, " ms") } else { (*divisor, suffix) }
    }

    fn append_suffix(&self, number: String, suffix: &str) -> String {
        match self {
            Unit::Of(name) if !name.is_empty() => format!("{number}{suffix} {name}"),
            _ => number + suffix,
        }
    }
}

/// Returns the singular of a regular English plural.
fn singular(plural: &str) -> String {
    let stem = |ending: &str, replacement: &str| plural.strip_suffix(ending).map(|stem| format!("{stem}{replacement}"));
    let es_singular =
        stem("ies", "y").or_else(|| ["ches", "shes", "sses", "xes"].iter().find_map(|ending| stem(ending, &ending[..ending.len() - 2])));
    es_singular.or_else(|| stem("s", "")).unwrap_or_else(|| plural.into())
}

/// Formats a number with thousands separators and at most `decimals` decimal places.
fn format_decimal(value: f64, decimals: usize) -> String {
    let text = format!("{:.decimals$}", value.abs());
    let (integer_digits, fraction) = text.split_once('.').unwrap_or((&text, ""));
    let fraction = fraction.trim_end_matches('0');
    let mut out = concur_base::helpers::format_thousands(integer_digits);
    if !fraction.is_empty() {
        out = out + "." + fraction;
    }
    if value < 0.0 && out != "0" { format!("−{out}") } else { out }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_formatted_compactly() {
        let check = |unit: &Unit, value: f64, text: &str| assert_eq!(unit.text(value), text, "{unit:?} {value}");
        let (ms, rate, share, count) = (&Unit::Milliseconds, &Unit::PerSecond, &Unit::Share, &Unit::Count);
        for (value, text) in [(0.0, "0 ms"), (0.42, "0.42 ms"), (7.25, "7.2 ms"), (9.97, "10 ms"), (999.7, "1 s"), (1234.0, "1.2 s")] {
            check(ms, value, text);
        }
        for (value, text) in [(0.004, "4 µs"), (61_000.0, "61 s"), (180_000.0, "3 min"), (f64::INFINITY, "infinite"), (f64::NAN, "unknown")]
        {
            check(ms, value, text);
        }
        for (value, text) in [(850.0, "850/s"), (1200.0, "1.2k/s"), (23_100.0, "23k/s"), (999_999.0, "1M/s"), (2.5e6, "2.5M/s")] {
            check(rate, value, text);
        }
        for (value, text) in [(0.02, "2 %"), (0.005, "0.5 %"), (1.0, "100 %"), (0.0001, "0.01 %")] {
            check(share, value, text);
        }
        for (value, text) in [(1234.0, "1,234"), (-1234.5, "−1,234"), (-0.0, "0"), (3.0e6, "3 million")] {
            check(count, value, text);
        }
    }

    #[test]
    fn count_of_one_is_singular() {
        let format_one = |name: &str| Unit::Of(name.into()).text(1.0);
        assert_eq!(["replicas", "batches", "retries", "people", ""].map(format_one), ["1 replica", "1 batch", "1 retry", "1 people", "1"]);
        assert_eq!(Unit::Of("replicas".into()).text(1.5), "1.5 replicas");
    }

    #[test]
    fn adjacent_ticks_have_distinct_labels() {
        assert_eq!([10.5, 11.0, 11.5].map(|value| Unit::Milliseconds.format_tick(value, 0.5)), ["10.5 ms", "11 ms", "11.5 ms"]);
        assert_eq!([0.0, 500.0, 1000.0, 1500.0].map(|value| Unit::Milliseconds.format_tick(value, 500.0)), ["0", "500 ms", "1 s", "1.5 s"]);
        assert_eq!([10_000.0, 10_200.0].map(|value| Unit::PerSecond.format_tick(value, 200.0)), ["10k/s", "10.2k/s"]);
    }
}
