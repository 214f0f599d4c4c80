//! Serialises a system to TOML. Default values are omitted, and parsing the output gives the same system.

use crate::{FailureScenario, Limits, Network, Order, PeerManagement, Quorums, Scenario, System, Timeouts, TlsOptions, Workload};
use concur_core::{Level, parse_duration, show_duration};
use concur_network::Volume;
use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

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

    fn string(&mut self, key: &str, value: &str) {
        self.entry_unless_default(key, &value, &"", |value| quoted(value));
    }

    fn path(&mut self, key: &str, value: &Path) {
        self.string(key, &value.to_string_lossy());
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

    fn tls(&mut self, header: &str, tls: &TlsOptions) {
        self.table(header);
        self.path("cert_file", &tls.cert_file);
        self.path("key_file", &tls.key_file);
        self.path("client_cert_file", &tls.client_cert_file);
        self.path("client_key_file", &tls.client_key_file);
        self.path("trusted_ca_file", &tls.trusted_ca_file);
        self.path("crl_file", &tls.crl_file);
        self.entry_unless_default("client_cert_auth", &tls.client_cert_auth, &false, bool::to_string);
        self.entry_unless_default("auto", &tls.auto, &false, bool::to_string);
        self.strings("allowed_names", &tls.allowed_names);
        self.strings("allowed_hosts", &tls.allowed_hosts);
    }
}

impl System {
    /// Serialises the system to TOML that [`System::from_toml`] can parse.
    pub fn to_toml(&self) -> String {
        self.write(&Scenario::default()).string
    }

    /// Writes the system, with each namespace's scenario tables under that namespace.
    fn write(&self, scenario: &Scenario) -> TomlWriter {
        let (defaults, mut writer) = (System::default(), TomlWriter::default());
        self.write_system(&defaults, &mut writer);
        self.write_limits(&mut writer);
        self.write_security(&defaults, &mut writer);
        for (name, region) in &self.regions {
            writer.table("");
            let header = format!("[regions.{}]", format_key(name));
            let _ = write!(writer.string, "\n{header}\n");
            writer.string("jurisdiction", &region.jurisdiction);
        }
        for member in &self.members {
            writer.table("[[members]]");
            writer.entry("name", quoted(&member.name));
            writer.string("region", &member.region);
            writer.entry("peer", quoted(&member.peer));
            writer.string("client", &member.client);
            writer.entry_unless_default("weight", &member.weight, &1, u64::to_string);
        }
        for link in &self.links {
            writer.table("[[link]]");
            writer.entry("between", format_list(&[link.between.0.clone(), link.between.1.clone()]));
            writer.entry("round_trip", format_duration(&link.round_trip));
        }
        for namespace in &self.namespaces {
            writer.table("[[namespace]]");
            writer.entry("name", quoted(&namespace.name));
            if let Some(strategy) = namespace.decision_making {
                writer.entry("decision_making", quoted(strategy.0.traits.name));
            }
            writer.entry_unless_default("order", &namespace.order, &Order::Total, format_order);
            writer.strings("members", &namespace.members);
            writer.entry_unless_default("reads", &namespace.read_level(), &Level::Strong.into(), |level| quoted(&level.to_string()));
            writer.string("jurisdiction", &namespace.jurisdiction);
            if let Some(own) = scenario.namespaces.iter().find(|own| own.name == namespace.name) {
                writer.clients("[namespace.clients]", &own.clients);
                if let Some(workload) = &own.workload {
                    writer.workload("[namespace.workload]", workload, &scenario.workload);
                }
            }
        }
        writer
    }

    fn write_system(&self, defaults: &System, writer: &mut TomlWriter) {
        writer.table("[system]");
        if self.members.is_empty() {
            writer.entry_unless_default("quorum_size", &self.quorum_size, &defaults.quorum_size, usize::to_string);
        }
        writer.entry("decision_making", quoted(self.decision_making.0.traits.name));
        writer.strings("lead", &self.lead);
        writer.entry_unless_default("peer_management", &self.peer_management, &PeerManagement::Dynamic, |_| quoted("static"));
        writer.entry_unless_default("order", &self.order, &Order::Total, format_order);
        writer.path("data_dir", &self.data_dir);
        writer.entry_unless_default("cluster_token", &self.cluster_token, &defaults.cluster_token, |token| quoted(token));
        writer.table("[network]");
        match self.network {
            Network::InProcess => writer.entry("protocol", quoted("in-process")),
            Network::Stream { volume: Volume::Thrifty, .. } => writer.entry("volume", quoted("thrifty")),
            Network::Stream { .. } => {}
        }
        if let Quorums::Counts { prepare, accept, fast } = self.quorums {
            writer.table("[quorums]");
            writer.entry("prepare", prepare);
            writer.entry("accept", accept);
            writer.entry("fast", fast);
        }
        writer.table("[etcd]");
        writer.string("namespace", &self.etcd_namespace);
        writer.table("[goals]");
        if let Some(latency) = &self.goals.write_latency {
            writer.entry("write_latency", format_duration(latency));
        }
        writer.entry_unless_default("regions_lost", &self.goals.regions_lost, &0, usize::to_string);
    }

    fn write_limits(&self, writer: &mut TomlWriter) {
        let (actual, defaults) = (&self.timeouts, Timeouts::default());
        writer.table("[timeouts]");
        writer.entry_unless_default("heartbeat", &actual.heartbeat, &defaults.heartbeat, format_duration);
        writer.entry_unless_default("election", &actual.election, &defaults.election, format_duration);
        writer.entry_unless_default("request", &actual.request, &defaults.request, format_duration);
        writer.entry_unless_default("stop", &actual.stop, &defaults.stop, format_duration);
        let (actual, defaults) = (&self.limits, Limits::default());
        writer.table("[limits]");
        writer.entry_unless_default("request_bytes_max", &actual.request_bytes_max, &defaults.request_bytes_max, usize::to_string);
        writer.entry_unless_default("batch_bytes_max", &actual.batch_bytes_max, &defaults.batch_bytes_max, usize::to_string);
        writer.entry_unless_default(
            "batches_in_flight_max",
            &actual.batches_in_flight_max,
            &defaults.batches_in_flight_max,
            usize::to_string,
        );
        writer.entry_unless_default("pending_commands_max", &actual.pending_commands_max, &defaults.pending_commands_max, usize::to_string);
        writer.entry_unless_default("retained_bytes_max", &actual.retained_bytes_max, &defaults.retained_bytes_max, usize::to_string);
        writer.entry_unless_default("value_cache_bytes", &actual.value_cache_bytes, &defaults.value_cache_bytes, usize::to_string);
        writer.entry_unless_default("quota_bytes", &actual.quota_bytes, &defaults.quota_bytes, u64::to_string);
        writer.entry_unless_default("checkpoint_bytes", &actual.checkpoint_bytes, &defaults.checkpoint_bytes, u64::to_string);
    }

    fn write_security(&self, defaults: &System, writer: &mut TomlWriter) {
        let (actual, defaults) = (&self.security, &defaults.security);
        writer.table("[security]");
        writer.entry_unless_default("insecure", &self.insecure, &false, bool::to_string);
        writer.strings("cipher_suites", &actual.rules.cipher_suites);
        writer.entry_unless_default("tls_version_min", &actual.rules.version_min, &defaults.rules.version_min, |version| {
            quoted(version.name())
        });
        writer.entry_unless_default("tls_version_max", &actual.rules.version_max, &defaults.rules.version_max, |version| {
            quoted(version.name())
        });
        writer.entry_unless_default("self_signed_years", &actual.self_signed_years, &defaults.self_signed_years, u32::to_string);
        writer.tls("[security.client]", &actual.client);
        writer.tls("[security.peer]", &actual.peer);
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

fn format_order(order: &Order) -> String {
    quoted(match order {
        Order::Total => "total",
        Order::PerKey => "per-key",
    })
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
    use crate::{Goals, Leadership, Link, Member, Namespace, Optimistic, Region, Security};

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
