//! Compares two groups' choices, under the keys of a configuration file.

use super::spec::{DesiredGroup, DesiredNamespace, Voters, kind_name};
use crate::{NamespaceSettings, QuorumChoice, RegionRule, format_period};
use std::time::Duration;

/// The value of a key that is not set. No name can be spelt like this.
pub(super) const UNSET: &str = "(none)";

/// A key whose value in the file is not the cluster's.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Difference {
    /// The key.
    pub key: &'static str,
    /// The cluster's value; empty if the subject does not exist yet.
    pub from: String,
    /// The file's value.
    pub to: String,
}

type Values = Vec<(&'static str, String)>;

/// The keys that `desired` specifies, and that `present` has otherwise.
pub(super) fn group_differences(present: &DesiredGroup, desired: &DesiredGroup) -> Vec<Difference> {
    let present_values = group_values(present);
    let mut differences = Vec::new();
    for (key, to) in group_values(desired) {
        let from = present_values.iter().find(|(present_key, _)| *present_key == key).map_or(UNSET, |(_, value)| value);
        if from != to {
            differences.push(Difference { key, from: from.into(), to });
        }
    }
    differences
}

/// The keys that a new group sets.
pub(super) fn new_values(group: &DesiredGroup) -> Vec<Difference> {
    let set_values = group_values(group).into_iter().filter(|(_, value)| value != UNSET);
    set_values.map(|(key, to)| Difference { key, from: String::new(), to }).collect()
}

/// The keys of a new namespace that can never change. `default_kind` is the kind of a namespace that names none.
pub(super) fn immutable_values(namespace: &DesiredNamespace, default_kind: &str) -> [Difference; 2] {
    let kind = match kind_name(&namespace.kind) {
        "" => ("kind", default_kind),
        "tree" => ("kind", "tree"),
        machine => ("machine", machine),
    };
    let order = ("order", if namespace.is_per_key { "per-key" } else { "total" });
    [kind, order].map(|(key, to)| Difference { key, from: String::new(), to: to.into() })
}

/// Those of the `desired` settings that differ from the `present` ones.
pub(super) fn changed_settings(present: &NamespaceSettings, desired: &NamespaceSettings) -> NamespaceSettings {
    fn changed<T: Clone + PartialEq>(present: &Option<T>, desired: &Option<T>) -> Option<T> {
        desired.clone().filter(|_| desired != present)
    }
    NamespaceSettings {
        quota_bytes: changed(&present.quota_bytes, &desired.quota_bytes),
        share: changed(&present.share, &desired.share),
        lead: changed(&present.lead, &desired.lead),
        reads: changed(&present.reads, &desired.reads),
        etcd_port: changed(&present.etcd_port, &desired.etcd_port),
        zookeeper_port: changed(&present.zookeeper_port, &desired.zookeeper_port),
        move_interval_ms: changed(&present.move_interval_ms, &desired.move_interval_ms),
        local_reads_ms: changed(&present.local_reads_ms, &desired.local_reads_ms),
        open: changed(&present.open, &desired.open),
        history_ms: changed(&present.history_ms, &desired.history_ms),
    }
}

/// The settings that are not `None`.
pub(super) fn setting_values(settings: &NamespaceSettings) -> Values {
    let describe_port = |port: u16| if port == 0 { UNSET.to_owned() } else { port.to_string() };
    let describe_lease = |lease_ms: u64| if lease_ms == 0 { UNSET.to_owned() } else { describe_interval(lease_ms) };
    let describe_period = |period_ms: u64| if period_ms == 0 { UNSET.to_owned() } else { format_period(period_ms) };
    let values = [
        ("lead", settings.lead.as_ref().map(describe_names)),
        ("reads", settings.reads.clone()),
        ("share", settings.share.map(|share| share.to_string())),
        ("quota_bytes", settings.quota_bytes.map(describe_size)),
        ("history", settings.history_ms.map(describe_period)),
        ("etcd_port", settings.etcd_port.map(describe_port)),
        ("zookeeper_port", settings.zookeeper_port.map(describe_port)),
        ("move_interval", settings.move_interval_ms.map(describe_interval)),
        ("local_reads", settings.local_reads_ms.map(describe_lease)),
        ("open", settings.open.map(|is_open| is_open.to_string())),
    ];
    values.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
}

pub(super) fn describe_names<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let names: Vec<&str> = names.into_iter().map(String::as_str).collect();
    if names.is_empty() { UNSET.into() } else { names.join(", ") }
}

fn group_values(group: &DesiredGroup) -> Values {
    let mut values = vec![("decision_making", group.strategy.clone())];
    match group.quorums {
        Some(QuorumChoice::Sizes { prepare, accept, fast }) => {
            values.push(("quorums", format!("prepare {prepare}, accept {accept}, fast {fast}")));
        }
        Some(quorums) => values.push(("quorums", quorums.to_string())),
        None => {}
    }

    match &group.voters {
        Some(Voters::Planned { replicas, survive }) => {
            values.extend([("replicas", replicas.to_string()), ("survive", survive.name().into()), ("members", UNSET.into())]);
        }
        Some(Voters::Pinned(members)) => values.push(("members", describe_names(members))),
        Some(Voters::Preferred(entries)) => values.push(("voters", describe_names(entries))),
        None => {}
    }

    match &group.regions {
        Some(RegionRule::Anywhere) => values.extend([("regions", UNSET.into()), ("jurisdiction", UNSET.into())]),
        Some(RegionRule::Regions(regions)) => values.extend([("regions", describe_names(regions)), ("jurisdiction", UNSET.into())]),
        Some(RegionRule::Jurisdiction(name)) => values.extend([("regions", UNSET.into()), ("jurisdiction", name.clone())]),
        None => {}
    }

    if let Some(observers) = &group.observers {
        values.push(("observers", describe_names(observers)));
    }
    values.extend(setting_values(&group.settings));
    values
}

/// A size in the largest unit that gives a whole number.
fn describe_size(bytes: u64) -> String {
    for (shift, unit) in [(30, "GiB"), (20, "MiB"), (10, "KiB")] {
        if bytes > 0 && bytes.trailing_zeros() >= shift {
            return format!("{} {unit}", bytes >> shift);
        }
    }
    format!("{bytes} B")
}

fn describe_interval(milliseconds: u64) -> String {
    if milliseconds == 0 { "0s".into() } else { format!("{:?}", Duration::from_millis(milliseconds)) }
}
