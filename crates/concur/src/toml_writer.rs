//! Serialises a system to TOML. Default values are omitted, and parsing the output gives the same system.

use crate::schema::{self, Key, Presence, Table, Value};
use crate::{FailureScenario, Link, Member, Namespace, Region, Scenario, System, Workload};
use concur_core::{parse_duration, show_duration};
use std::fmt::Write;
use std::time::Duration;

/// The tables that a written file starts with. The others follow in the order of the schema.
const FIRST_TABLES: [&str; 5] = ["system", "network", "quorums", "etcd", "goals"];

/// A TOML document under construction. A table's header is written with its first key, so empty tables are omitted.
#[derive(Default)]
struct TomlWriter {
    string: String,
    pending_header: String,
}

impl TomlWriter {
    fn table(&mut self, header: impl Into<String>) {
        self.pending_header = header.into();
    }

    fn entry(&mut self, key: &str, value: impl std::fmt::Display) {
        if !self.pending_header.is_empty() {
            let space = if self.string.is_empty() { "" } else { "\n" };
            let _ = writeln!(self.string, "{space}{}", std::mem::take(&mut self.pending_header));
        }
        let _ = writeln!(self.string, "{key} = {value}");
    }

    /// Writes an entry, unless its value is the default.
    fn entry_unless_default<T: PartialEq>(&mut self, key: &str, value: &T, default: &T, format: impl FnOnce(&T) -> String) {
        if value != default {
            self.entry(key, format(value));
        }
    }

    /// Writes the keys of a schema table, omitting the optional ones that are the same in `default`.
    fn keys<T>(&mut self, header: &str, keys: &[Key<T>], owner: &T, default: &T) {
        self.table(header);
        for key in keys {
            let Some(value) = (key.get)(owner) else { continue };
            if key.presence != Presence::Optional || (key.get)(default).as_ref() != Some(&value) {
                self.entry(key.name, format_value(&value));
            }
        }
    }

    fn strings(&mut self, key: &str, values: &[String]) {
        self.entry_unless_default(key, &values, &&[][..], |values| format_list(values));
    }

    fn clients(&mut self, header: &str, clients: &[(String, f64)]) {
        self.table(header);
        clients.iter().for_each(|(region, share)| self.entry(&format_key(region), share));
    }

    /// Writes a workload, omitting inherited values.
    fn workload(&mut self, header: &str, workload: &Workload, inherited: &Workload) {
        self.table(header);
        self.entry("clients", workload.clients);
        if let Some(rate) = workload.rate {
            self.entry("rate", rate);
        }
        self.entry_unless_default("reads", &workload.reads, &inherited.reads, f64::to_string);
        self.entry_unless_default("level", &workload.read_level(), &inherited.read_level(), |level| quoted(&level.to_string()));
        self.entry_unless_default("conflicts", &workload.conflicts, &inherited.conflicts, f64::to_string);
        self.entry_unless_default("conflicting_clients", &workload.conflicting_clients, &inherited.conflicting_clients, f64::to_string);
        self.entry_unless_default("value_bytes", &workload.value_bytes, &inherited.value_bytes, usize::to_string);
        if let Some(api) = workload.api.filter(|_| workload.api != inherited.api) {
            self.entry("api", quoted(api.name()));
        }
        self.entry_unless_default("needs", &workload.needs, &inherited.needs, |needs| {
            format_list(&needs.iter().map(|need| need.name().into()).collect::<Vec<_>>())
        });
    }
}

impl System {
    /// Serialises the system to TOML that [`System::from_toml`] can parse.
    pub fn to_toml(&self) -> String {
        self.write(&Scenario::default()).string
    }

    /// Writes the system, with each namespace's scenario tables under that namespace.
    fn write(&self, scenario: &Scenario) -> TomlWriter {
        let (mut defaults, mut writer) = (System::default(), TomlWriter::default());
        if !self.members.is_empty() {
            // The reader counts the members.
            defaults.quorum_size = self.quorum_size;
        }
        let mut tables: Vec<_> = schema::TABLES.iter().flat_map(Table::flatten).collect();
        tables.sort_by_key(|(path, _)| FIRST_TABLES.iter().position(|first| first == path).unwrap_or(usize::MAX));
        for (path, table) in tables {
            writer.keys(&format!("[{path}]"), table.keys, self, &defaults);
        }
        for (name, region) in &self.regions {
            // The header alone declares the region, so it is written even without keys.
            let _ = write!(writer.string, "\n[regions.{}]\n", format_key(name));
            writer.keys("", schema::REGION, region, &Region::default());
        }
        for member in &self.members {
            writer.keys("[[members]]", schema::MEMBER, member, &Member::new("", "", ""));
        }
        for link in &self.links {
            writer.keys("[[link]]", schema::LINK, link, &Link::blank());
        }
        for namespace in &self.namespaces {
            writer.keys("[[namespace]]", schema::NAMESPACE, namespace, &Namespace::new(""));
            if let Some(own) = scenario.namespaces.iter().find(|own| own.name == namespace.name) {
                writer.clients("[namespace.clients]", &own.clients);
                if let Some(workload) = &own.workload {
                    writer.workload("[namespace.workload]", workload, &scenario.workload);
                }
            }
        }
        writer
    }
}

impl Scenario {
    /// Serialises the scenario and its system to TOML that [`Scenario::from_toml`] can parse.
    pub fn to_toml(&self) -> String {
        let mut writer = self.system.write(self);
        for bandwidth in &self.bandwidths {
            writer.table("[[link]]");
            if let Some((a, b)) = &bandwidth.between {
                writer.entry("between", format_list(&[a.clone(), b.clone()]));
            }
            writer.entry("bandwidth", quoted(&format!("{} Mbit/s", bandwidth.bits_per_second as f64 / 1e6)));
        }
        writer.clients("[clients]", &self.clients);
        writer.workload("[workload]", &self.workload, &Workload::default());
        let candidates = &self.candidates;
        writer.table("[candidates]");
        writer.strings("regions", &candidates.regions);
        writer.entry_unless_default("replicas", &candidates.replicas, &Vec::new(), |counts| format!("{counts:?}"));
        writer.strings("strategies", &candidates.strategies.iter().map(|strategy| strategy.0.traits.name.into()).collect::<Vec<_>>());
        for failure in &self.fears {
            writer.table("[[failure]]");
            match failure {
                FailureScenario::Lose(regions) => writer.entry("lose", format_list(regions)),
                FailureScenario::SlowDisk(region) => writer.entry("slow_disk", quoted(region)),
                FailureScenario::Slow(region) => writer.entry("slow", quoted(region)),
                FailureScenario::Cut(a, b) => writer.entry("cut", format_list(&[a.clone(), b.clone()])),
            }
        }
        writer.string
    }
}

pub(crate) fn format_value(value: &Value) -> String {
    match value {
        Value::Boolean(flag) => flag.to_string(),
        Value::Integer(number) => number.to_string(),
        Value::Duration(duration) => format_duration(duration),
        Value::Text(text) => quoted(text),
        Value::Texts(texts) => format_list(texts),
    }
}

/// Formats a duration in a readable unit, or in nanoseconds if that unit would lose precision.
fn format_duration(duration: &Duration) -> String {
    let formatted = show_duration(*duration);
    quoted(&if parse_duration(&formatted) == Some(*duration) { formatted } else { format!("{} ns", duration.as_nanos()) })
}

/// Formats a TOML basic string, which is also valid as a key.
fn quoted(text: &str) -> String {
    let mut quoted = String::from("\"");
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            c if c.is_control() => {
                let _ = write!(quoted, "\\u{:04X}", u32::from(c));
            }
            c => quoted.push(c),
        }
    }
    quoted + "\""
}

fn format_list(texts: &[String]) -> String {
    format!("[{}]", texts.iter().map(|text| quoted(text)).collect::<Vec<_>>().join(", "))
}

/// Formats a name as a key, quoting it if necessary.
fn format_key(name: &str) -> String {
    let is_bare = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    if is_bare { name.into() } else { quoted(name) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Goals, Leadership, Level, Limits, Network, Optimistic, Order, PeerManagement, Security, Timeouts};

    fn assert_round_trip(system: &System) {
        let text = system.to_toml();
        assert_eq!(System::from_toml(&text).as_ref(), Ok(system), "{text}");
    }

    #[test]
    fn system_round_trips_through_toml() {
        assert_round_trip(&System::default());
        assert_round_trip(&System { network: Network::InProcess, quorum_size: 5, data_dir: "d ir".into(), ..System::default() });
        let member = |(n, region): (usize, &str)| {
            let (peer, client) = (format!("127.0.0.1:{}", 2380 + n), format!("127.0.0.1:{}", 2479 + n));
            Member { region: region.into(), ..Member::new(format!("n{n}"), peer, client) }
        };
        let names = ["eu west", "us \"east\"", "ünï.1"];
        let links = [(0, 1), (0, 2), (1, 2)].map(|(a, b)| Link {
            between: (names[a].into(), names[b].into()),
            round_trip: Duration::from_nanos(82_350_001 * (a + b) as u64),
        });
        assert_round_trip(&System {
            members: names.into_iter().enumerate().map(|(n, region)| member((n, region))).collect(),
            regions: names.map(|name| (name.into(), Region { jurisdiction: "EU".into() })).into(),
            links: links.into(),
            decision_making: Optimistic::EPaxos.into(),
            lead: vec![names[1].into(), "n2".into()],
            order: Order::PerKey,
            peer_management: PeerManagement::Static,
            cluster_token: "a\nb".into(),
            namespaces: vec![Namespace {
                decision_making: Some(Leadership::Raft.into()),
                reads: Level::Eventual,
                ..Namespace::new("logs")
            }],
            timeouts: Timeouts { election: Duration::from_millis(4_321), ..Timeouts::default() },
            limits: Limits { checkpoint_bytes: 1 << 20, ..Limits::default() },
            goals: Goals { write_latency: Some(Duration::from_secs(1)), regions_lost: 1 },
            security: Security { self_signed_years: 3, ..Security::default() },
            etcd_namespace: "logs".into(),
            insecure: true,
            ..System::default()
        });
    }
}
