//! Conversion to the Prometheus text format, for scrapers that do not request OpenMetrics.
//!
//! The formats differ in their metadata. In the Prometheus format a counter's metadata uses the name of its samples, including `_total`; an
//! info metric is a gauge; and there are no units and no end marker.

/// Converts an OpenMetrics exposition to the Prometheus text format.
pub(crate) fn from_open_metrics(exposition: &str) -> String {
    let mut output = String::with_capacity(exposition.len() + 1024);
    // A metric's `TYPE` line follows its `HELP` line, and determines the name in both.
    let mut help = None;
    for line in exposition.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            help = rest.split_once(' ');
            continue;
        }
        if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            let (suffix, kind) = match kind {
                "counter" => ("_total", kind),
                "info" => ("_info", "gauge"),
                "unknown" => ("", "untyped"),
                _ => ("", kind),
            };
            if let Some((_, text)) = help.take() {
                output.extend(["# HELP ", name, suffix, " ", text, "\n"]);
            }
            output.extend(["# TYPE ", name, suffix, " ", kind, "\n"]);
        } else if !line.starts_with('#') {
            output.extend([line, "\n"]);
        }
    }
    output
}

#[cfg(test)]
mod tests {
    #[test]
    fn metadata_names_match_sample_names() {
        let open_metrics = "# HELP a_b Calls.\n# TYPE a_b counter\na_b_total{x=\"# y\"} 1\n# HELP c The program.\n# TYPE c info\nc_info{v=\"1\"} 1\n\
                    # HELP d_seconds Time.\n# TYPE d_seconds gauge\n# UNIT d_seconds seconds\nd_seconds 2\n# EOF\n";
        let output = "# HELP a_b_total Calls.\n# TYPE a_b_total counter\na_b_total{x=\"# y\"} 1\n# HELP c_info The program.\n# TYPE c_info gauge\n\
                     c_info{v=\"1\"} 1\n# HELP d_seconds Time.\n# TYPE d_seconds gauge\nd_seconds 2\n";
        assert_eq!(super::from_open_metrics(open_metrics), output);
    }
}
