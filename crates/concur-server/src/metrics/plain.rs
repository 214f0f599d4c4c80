//! The page in Prometheus' own text format, for scrapers that do not ask for OpenMetrics.
//!
//! The two differ in how they describe a metric: here the description of a counter has the name that its samples have, `_total` included; a metric that only
//! says something by its labels is a gauge; and units and the mark of the end are not there.

/// A page of OpenMetrics in the older format.
pub(super) fn plain(page: &str) -> String {
    let mut plain = String::with_capacity(page.len() + 1024);
    // The kind of a metric follows its help, and says how both are named.
    let mut help = None;
    for line in page.lines() {
        if let Some(told) = line.strip_prefix("# HELP ") {
            help = told.split_once(' ');
            continue;
        }
        if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|told| told.split_once(' ')) {
            let (suffix, kind) = match kind {
                "counter" => ("_total", kind),
                "info" => ("_info", "gauge"),
                "unknown" => ("", "untyped"),
                _ => ("", kind),
            };
            if let Some((_, text)) = help.take() {
                plain.extend(["# HELP ", name, suffix, " ", text, "\n"]);
            }
            plain.extend(["# TYPE ", name, suffix, " ", kind, "\n"]);
        } else if !line.starts_with('#') {
            plain.extend([line, "\n"]);
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    #[test]
    fn descriptions_have_the_names_of_their_samples() {
        let open = "# HELP a_b Calls.\n# TYPE a_b counter\na_b_total{x=\"# y\"} 1\n# HELP c The program.\n# TYPE c info\nc_info{v=\"1\"} 1\n\
                    # HELP d_seconds Time.\n# TYPE d_seconds gauge\n# UNIT d_seconds seconds\nd_seconds 2\n# EOF\n";
        let plain = "# HELP a_b_total Calls.\n# TYPE a_b_total counter\na_b_total{x=\"# y\"} 1\n# HELP c_info The program.\n# TYPE c_info gauge\n\
                     c_info{v=\"1\"} 1\n# HELP d_seconds Time.\n# TYPE d_seconds gauge\nd_seconds 2\n";
        assert_eq!(super::plain(open), plain);
    }
}
