//! The part of `concur status` that says how much history the stores have.

use crate::terminal::output::{Table, format_size};
use concur_base::helpers::pluralise;
use concur_directory::format_period;
use concur_proto::concur::admin::v1::{RetainedHistory, StatusResponse};
use serde_json::{Value, json};
use std::collections::BTreeMap;

const FLAG: &str = "--auto-compaction-retention";
/// The most stores that get a line of their own for having yielded.
const YIELDED_LINES_MAX: usize = 3;

/// The history of each store, by name.
pub(super) struct StoreHistories<'a>(BTreeMap<&'a str, RetainedHistory>);

impl<'a> StoreHistories<'a> {
    /// Takes the figures of each store from its most advanced replica. Any replica may be the one that knows of yielding, or has the flag.
    pub(super) fn of(status: &'a StatusResponse) -> Self {
        let mut replicas = Vec::from_iter(status.nodes.iter().flat_map(|node| &node.replicas));
        replicas.sort_by_key(|replica| std::cmp::Reverse((replica.epoch, replica.applied)));

        let mut stores = BTreeMap::new();
        for replica in replicas {
            let Some(history) = replica.history else { continue };
            let store = stores.entry(replica.namespace.as_str()).or_insert(history);
            store.has_yielded |= history.has_yielded;
            store.overrides_flag |= history.overrides_flag;
        }
        Self(stores)
    }

    pub(super) fn json(&self, store: &str) -> Option<Value> {
        let history = self.0.get(store)?;
        Some(json!({
            "retained_ms": history.retained_ms,
            "period_ms": period_of(history),
            "old_versions": history.old_versions,
            "old_bytes": history.old_bytes,
            "has_yielded": history.has_yielded,
            "overridden_flag": history.overrides_flag.then_some(FLAG),
        }))
    }

    /// One line for all stores, and one for each that has yielded; `None` if no store has a timeline.
    pub(super) fn summary(&self) -> Option<String> {
        let retained = describe_range(self.0.values().map(|history| history.retained_ms), format_age)?;
        let mut text = format!("history: {retained}");
        if self.0.len() > 1 {
            text += &format!(" in {}", pluralise(self.0.len(), "store"));
        }

        let periods = Vec::from_iter(self.0.values().filter_map(period_of));
        if let Some(period) = describe_range(periods.iter().copied(), format_period) {
            text += &format!("; the setting is {period}");
        }
        if (1..self.0.len()).contains(&periods.len()) {
            text += &format!(" in {} of them", periods.len());
        }
        if self.0.values().any(|history| history.overrides_flag) {
            text += &format!(", and overrides {FLAG}");
        }
        Some(text + "\n" + &self.yielded_lines())
    }

    pub(super) fn table(&self) -> String {
        let mut table = Table::new(&["NAMESPACE", "HISTORY", "SETTING", "OLD VERSIONS", "SIZE"]);
        for (name, history) in &self.0 {
            table.add_row([
                (*name).to_owned(),
                format_age(history.retained_ms) + if history.has_yielded { " (space is short)" } else { "" },
                period_of(history).map_or("-".into(), format_period),
                history.old_versions.to_string(),
                format_size(history.old_bytes as f64),
            ]);
        }
        table.render()
    }

    fn yielded_lines(&self) -> String {
        let yielded = Vec::from_iter(self.0.iter().filter(|(_, history)| history.has_yielded));
        let mut text = String::new();
        for (name, history) in yielded.iter().take(YIELDED_LINES_MAX) {
            let (retained, period) = (format_age(history.retained_ms), format_period(history.period_ms));
            text += &format!(
                "  {name} has only {retained} of its {period}, because its history has yielded to writes; give it more quota or disk space\n"
            );
        }
        if yielded.len() > YIELDED_LINES_MAX {
            text += &format!("  and {} more, which `-o wide` lists\n", yielded.len() - YIELDED_LINES_MAX);
        }
        text
    }
}

fn period_of(history: &RetainedHistory) -> Option<u64> {
    Some(history.period_ms).filter(|period_ms| *period_ms != 0)
}

/// The least and the greatest value, or one of them if they read alike.
fn describe_range(values_ms: impl Iterator<Item = u64> + Clone, format: fn(u64) -> String) -> Option<String> {
    let least = format(values_ms.clone().min()?);
    let greatest = format(values_ms.max()?);
    Some(if least == greatest { least } else { format!("{least} to {greatest}") })
}

/// Rounds down to a unit of which it has at least three.
fn format_age(age_ms: u64) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m")];
    let (unit_ms, unit) = units.into_iter().find(|(unit_ms, _)| age_ms >= 3 * unit_ms).unwrap_or((1000, "s"));
    format!("{}{unit}", age_ms / unit_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_proto::concur::admin::v1::{NodeStatus, ReplicaStatus};

    const HOUR_MS: u64 = 3_600_000;

    fn summary(replicas: &[(&str, RetainedHistory)]) -> Option<String> {
        let replica = |&(name, history): &(&str, _)| ReplicaStatus { namespace: name.into(), history: Some(history), ..Default::default() };
        let node = NodeStatus { replicas: replicas.iter().map(replica).collect(), ..Default::default() };
        StoreHistories::of(&StatusResponse { nodes: vec![node], ..Default::default() }).summary()
    }

    #[test]
    fn summary_names_the_extent_the_setting_the_flag_and_what_has_yielded() {
        let plain = RetainedHistory { retained_ms: 5 * HOUR_MS + 1, ..Default::default() };
        let full = RetainedHistory { retained_ms: 26 * HOUR_MS, period_ms: 26 * HOUR_MS, ..plain };
        assert_eq!(summary(&[]), None);
        assert_eq!(summary(&[("a", plain)]).unwrap(), "history: 5h\n");
        assert_eq!(summary(&[("a", plain), ("b", full)]).unwrap(), "history: 5h to 26h in 2 stores; the setting is 26h in 1 of them\n");

        let with_flag = summary(&[("a", full), ("a", RetainedHistory { overrides_flag: true, ..full })]);
        assert_eq!(with_flag.unwrap(), "history: 26h; the setting is 26h, and overrides --auto-compaction-retention\n");

        let yielded = summary(&[("a", RetainedHistory { retained_ms: HOUR_MS, has_yielded: true, ..full })]);
        assert!(yielded.unwrap().contains("\n  a has only 60m of its 26h, because"));
    }
}
