//! Checks the shipped alerts and the dashboard with `promtool`. `tests/system/monitoring.rs` checks that nodes export their metrics.

use crate::shell::{CommandExt, command, read_file, repository_root, target_path, write_if_changed};
use crate::tools;
use anyhow::{Result, ensure};
use serde_json::{Value, json};

/// A copy, because a link would break when users copy the chart's folder.
const CHART_ALERTS: &str = "packaging/helm/concur/alerts.yml";

pub(crate) fn check() -> Result<()> {
    let [alerts, tests, dashboard] =
        ["alerts.yml", "alerts.test.yml", "dashboard.json"].map(|name| repository_root().join("packaging/monitoring").join(name));
    let is_copy_current = read_file(&repository_root().join(CHART_ALERTS))? == read_file(&alerts)?;
    ensure!(is_copy_current, "{CHART_ALERTS} differs from {}; run `cargo xtask bless`", alerts.display());

    let (test_text, manual) = (read_file(&tests)?, read_file(&repository_root().join("docs/operate/monitoring.md"))?);
    for name in read_file(&alerts)?.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        ensure!(test_text.contains(&format!("alertname=\"{name}\"")), "no test in {} fires {name}", tests.display());
        ensure!(manual.contains(&format!("`{name}`")), "docs/operate/monitoring.md does not list {name}");
    }
    let (promtool, dashboard_rules) = (tools::promtool()?, target_path("tmp/dashboard-rules.json"));
    write_if_changed(&dashboard_rules, recording_rules(&read_file(&dashboard)?)?.to_string().as_bytes())?;
    command(&promtool).args(["check", "rules"]).args([alerts, dashboard_rules]).run()?;
    command(&promtool).args(["test", "rules"]).arg(tests).run()
}

pub(crate) fn copy_into_chart() -> Result<()> {
    let alerts = read_file(&repository_root().join("packaging/monitoring/alerts.yml"))?;
    write_if_changed(&repository_root().join(CHART_ALERTS), alerts.as_bytes())
}

/// The dashboard's queries as a rule file, which is the form that `promtool` parses.
fn recording_rules(dashboard: &str) -> Result<Value> {
    let dashboard: Value = serde_json::from_str(&dashboard.replace("$__rate_interval", "5m").replace("$namespace", ".*"))?;
    let targets = dashboard["panels"].as_array().into_iter().flatten().filter_map(|panel| panel["targets"].as_array()).flatten();
    let rules: Vec<_> = targets.enumerate().map(|(i, target)| json!({ "record": format!("query_{i}"), "expr": target["expr"] })).collect();
    ensure!(!rules.is_empty(), "the dashboard has no queries");
    Ok(json!({ "groups": [{ "name": "dashboard", "rules": rules }] }))
}
