//! Parsing and formatting of human-readable durations and sizes.
//!
//! Durations have no library. The directory validates the text of a [read level](crate::Level) while it applies a logged command, so
//! every release must accept exactly the same bounds, and no library has this grammar.

use std::time::Duration;

/// The largest size. Every smaller integer is exact in JSON and in an `f64`.
const SIZE_MAX: u64 = 9_000_000_000_000_000;

/// Parses a duration such as `100 ms`, `1.5s`, `2 min`, `1h30m` or `7d`. The unit is required. Returns `None` if the text is invalid.
pub fn parse_duration(text: &str) -> Option<Duration> {
    parse_terms(text, Duration::from_hours(24))
}

/// Parses the bound of a read level: a duration without the unit of days, which logged commands have always refused.
pub(crate) fn parse_staleness_bound(text: &str) -> Option<Duration> {
    parse_terms(text, Duration::from_hours(1))
}

/// Adds up a sequence of numbers with units.
fn parse_terms(text: &str, unit_max: Duration) -> Option<Duration> {
    let (mut total, mut rest) = (Duration::ZERO, text.trim());
    loop {
        let (number, suffix) = split_number(rest)?;
        let end = suffix.find(|c: char| c.is_ascii_digit() || c.is_whitespace()).unwrap_or(suffix.len());
        let nanos = match suffix[..end].to_lowercase().as_str() {
            "ns" => 1.0,
            "us" | "µs" | "μs" => 1e3,
            "ms" | "msec" => 1e6,
            "s" | "sec" | "second" | "seconds" => 1e9,
            "m" | "min" | "minute" | "minutes" => 60e9,
            "h" | "hour" | "hours" => 3600e9,
            "d" | "day" | "days" => 86_400e9,
            _ => return None,
        };
        if nanos > unit_max.as_nanos() as f64 {
            return None;
        }

        total = total.checked_add(Duration::try_from_secs_f64(number * nanos / 1e9).ok()?)?;
        rest = suffix[end..].trim_start();
        if rest.is_empty() {
            return Some(total);
        }
    }
}

/// Parses a duration in Go's syntax: a sequence of numbers with units, such as `1h30m`. Returns `None` if the text is invalid.
pub fn parse_go_duration(text: &str) -> Option<Duration> {
    let (mut total, mut rest) = (Duration::ZERO, text);
    while !rest.is_empty() {
        let number_len = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (number, suffix) = rest.split_at(number_len);
        let unit_len = suffix.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(suffix.len());
        let (unit, suffix) = suffix.split_at(unit_len);
        let seconds = match unit {
            "h" => 3600.0,
            "m" => 60.0,
            "s" => 1.0,
            "ms" => 1e-3,
            "us" | "µs" | "μs" => 1e-6,
            "ns" => 1e-9,
            _ => return None,
        };
        let component = Duration::try_from_secs_f64(number.parse::<f64>().ok()? * seconds).ok()?;
        total = total.checked_add(component)?;
        rest = suffix;
    }
    (!text.is_empty()).then_some(total)
}

/// Parses a size in bytes such as `4096`, `512 KiB`, `1.5 MiB` or `2 GB`. Returns `None` unless the text is a whole number of bytes.
pub fn parse_size(text: &str) -> Option<u64> {
    let (number, unit_name) = split_number(text)?;
    let unit_name = if unit_name.is_empty() { "B" } else { unit_name };
    // `8G` is refused, because programs disagree on whether it is a power of 1000 or of 1024.
    let unit = bytesize::ParseOptions::default().reject_short_units().parse_unit(unit_name).ok()?;

    // A fraction of a byte usually means that the unit was forgotten, unless it is a rounding error, as in `4.1 GB`.
    let bytes: f64 = number * unit;
    let is_whole = (bytes - bytes.round()).abs() <= bytes * f64::EPSILON;
    (is_whole && bytes <= SIZE_MAX as f64).then_some(bytes.round() as u64)
}

fn split_number(text: &str) -> Option<(f64, &str)> {
    let text = text.trim();
    let end = text.find(|c: char| !c.is_ascii_digit() && !"._,".contains(c)).unwrap_or(text.len());
    let number = match text[..end].split_once(',') {
        None => text[..end].replace('_', ""),
        // A decimal comma. Before three digits it is ambiguous: it could be a thousands separator.
        Some((integer_part, fraction)) if fraction.len() != 3 && fraction.chars().all(|c| c.is_ascii_digit()) => {
            format!("{integer_part}.{fraction}")
        }
        Some(_) => return None,
    };
    Some((number.parse().ok()?, text[end..].trim_start()))
}

/// Formats a duration in a suitable unit, in a form that [`parse_duration`] accepts.
pub fn duration_to_string(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    let (unit_ns, unit_name) = match nanos {
        0..1_000_000 => (1_000, "µs"),
        1_000_000..10_000_000_000 => (1_000_000, "ms"),
        _ => (1_000_000_000, "s"),
    };
    let integer_part = nanos / unit_ns;
    match nanos % unit_ns * 10 / unit_ns {
        0 => format!("{integer_part} {unit_name}"),
        tenth => format!("{integer_part}.{tenth} {unit_name}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn go_durations_are_parsed() {
        for (text, seconds) in [("2h", 7200.0), ("1h30m", 5400.0), ("1.5s", 1.5), ("1.h", 3600.0), ("100ms", 0.1), ("0s", 0.0)] {
            assert_eq!(parse_go_duration(text), Some(Duration::from_secs_f64(seconds)), "{text}");
        }
        for invalid_text in ["", "5", "5x", "h", ".s", "1h-5m", "-1s", "1e400h", "9999999999999999999h"] {
            assert_eq!(parse_go_duration(invalid_text), None, "{invalid_text}");
        }
    }

    #[test]
    fn every_unit_of_a_duration_keeps_its_value() {
        let units: [(&[&str], Duration); 7] = [
            (&["ns"], Duration::from_nanos(2)),
            (&["us", "\u{b5}s", "\u{3bc}s"], Duration::from_micros(2)),
            (&["ms", "msec", "MS"], Duration::from_millis(2)),
            (&["s", "sec", "second", "seconds"], Duration::from_secs(2)),
            (&["m", "M", "min", "minute", "minutes"], Duration::from_mins(2)),
            (&["h", "hour", "hours"], Duration::from_hours(2)),
            (&["d", "D", "day", "days"], Duration::from_hours(48)),
        ];
        for (names, duration) in units {
            for name in names {
                assert_eq!(parse_duration(&format!("2{name}")), Some(duration), "{name}");
                assert_eq!(parse_duration(&format!("2 {name}")), Some(duration), "{name}");
            }
        }
        assert_eq!(parse_duration("1d12h"), Some(Duration::from_hours(36)));
        assert_eq!(parse_duration("1.5d"), Some(Duration::from_hours(36)));
    }

    #[test]
    fn durations_that_overflow_are_refused() {
        for text in ["18446744073709551615s 1000ms", "999999999999999d", &format!("{}s", "9".repeat(400))] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }

    #[test]
    fn sizes_distinguish_powers_of_1000_and_1024() {
        for (text, bytes) in [
            ("0", 0),
            ("512 B", 512),
            ("2KB", 2_000),
            ("2 MB", 2_000_000),
            ("2 GB", 2_000_000_000),
            ("4.1 GB", 4_100_000_000),
            ("8.2MB", 8_200_000),
            ("512 KiB", 512 << 10),
            ("1.5 MiB", 3 << 19),
            ("1.5 mib", 3 << 19),
            ("8GiB", 8 << 30),
            ("1 TiB", 1 << 40),
            ("1,5 mib", 3 << 19),
            ("1_000_000_000", 1_000_000_000),
        ] {
            assert_eq!(parse_size(text), Some(bytes), "{text}");
        }
    }

    #[test]
    fn fractions_of_a_byte_are_refused() {
        for text in ["1.5", "0.3 B", "0.1 KiB"] {
            assert_eq!(parse_size(text), None, "{text}");
        }
    }

    #[test]
    fn ambiguous_and_excessive_sizes_are_refused() {
        for text in ["", "MiB", "8G", "1m", "-1", "1 5", "1,500", "1.2.3 MB", "1e9", "2 東京", "99 EiB", "18446744073709551616"] {
            assert_eq!(parse_size(text), None, "{text}");
        }
    }

    #[test]
    fn unit_is_required_for_durations_and_optional_for_sizes() {
        for (text, ms) in [("100 ms", 100), ("1.5s", 1500), ("2 min", 120_000), ("1_000ms", 1000), ("1,5 s", 1500), ("1m 30S", 90_000)] {
            assert_eq!(parse_duration(text), Some(Duration::from_millis(ms)), "{text}");
        }
        for text in ["100", "ms", "-1 s", "1 fortnight", "", "1,500 s", "1h30", "1 s,"] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
        assert_eq!(parse_size("4096"), Some(4096));
        for (ms, text) in [(100, "100 ms"), (1500, "1500 ms"), (120_000, "120 s")] {
            assert_eq!(duration_to_string(Duration::from_millis(ms)), text);
        }
    }
}
