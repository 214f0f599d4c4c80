//! A system as the TOML file that describes it. What has its default is left out, and reading the file gives the same system again.

use crate::{FailureScenario, Limits, Network, Order, PeerManagement, Quorums, Scenario, System, Timeouts, TlsOptions, Workload};
use concur_core::{Level, parse_duration, show_duration};
use concur_network::Volume;
use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

/// A file that grows. A table's heading is written before its first key, so that a table without keys is left out.
#[derive(Default)]
struct File {
    text: String,
    heading: String,
}

impl File {
    fn table(&mut self, heading: impl Into<String>) {
        self.heading = heading.into();
    }

    fn raw(&mut self, key: &str, value: impl std::fmt::Display) {
        if !self.heading.is_empty() {
            let space = if self.text.is_empty() { "" } else { "\n" };
            let _ = writeln!(self.text, "{space}{}", std::mem::take(&mut self.heading));
        }
        let _ = writeln!(self.text, "{key} = {value}");
    }

    /// A value, unless it is the default.
    fn put<T: PartialEq>(&mut self, key: &str, value: &T, default: &T, show: impl FnOnce(&T) -> String) {
        if value != default {
            self.raw(key, show(value));
        }
    }

    fn text(&mut self, key: &str, value: &str) {
        self.put(key, &value, &"", |value| quoted(value));
    }

    fn path(&mut self, key: &str, value: &Path) {
        self.text(key, &value.to_string_lossy());
    }

    fn texts(&mut self, key: &str, values: &[String]) {
        self.put(key, &values, &&[][..], |values| list(values));
    }

    fn clients(&mut self, heading: &str, clients: &[(String, f64)]) {
        self.table(heading);
        clients.iter().for_each(|(region, share)| self.raw(&key(region), share));
    }

    /// A workload, without the values that it inherits.
    fn workload(&mut self, heading: &str, workload: &Workload, inherited: &Workload) {
        self.table(heading);
        self.raw("clients", workload.clients);
        if let Some(rate) = workload.rate {
            self.raw("rate", rate);
        }
        self.put("reads", &workload.reads, &inherited.reads, f64::to_string);
        self.put("level", &workload.read_level(), &inherited.read_level(), |level| quoted(&level.to_string()));
        self.put("conflicts", &workload.conflicts, &inherited.conflicts, f64::to_string);
        self.put("conflicting_clients", &workload.conflicting_clients, &inherited.conflicting_clients, f64::to_string);
        self.put("value_bytes", &workload.value_bytes, &inherited.value_bytes, usize::to_string);
        if let Some(api) = workload.api.filter(|_| workload.api != inherited.api) {
            self.raw("api", quoted(api.name()));
        }
        self.put("needs", &workload.needs, &inherited.needs, |needs| {
            list(&needs.iter().map(|need| need.name().into()).collect::<Vec<_>>())
        });
    }

    fn tls(&mut self, heading: &str, tls: &TlsOptions) {
        self.table(heading);
        self.path("cert_file", &tls.cert_file);
        self.path("key_file", &tls.key_file);
        self.path("client_cert_file", &tls.client_cert_file);
        self.path("client_key_file", &tls.client_key_file);
        self.path("trusted_ca_file", &tls.trusted_ca_file);
        self.path("crl_file", &tls.crl_file);
        self.put("client_cert_auth", &tls.client_cert_auth, &false, bool::to_string);
        self.put("auto", &tls.auto, &false, bool::to_string);
        self.texts("allowed_names", &tls.allowed_names);
        self.texts("allowed_hosts", &tls.allowed_hosts);
    }
}

impl System {
    /// The file that describes this system: [`System::from_toml`] reads it back.
    pub fn to_toml(&self) -> String {
        self.write(&Scenario::default()).text
    }

    /// Writes the system, and under each namespace its tables of the scenario.
    fn write(&self, scenario: &Scenario) -> File {
        let (plain, mut file) = (System::default(), File::default());
        self.write_system(&plain, &mut file);
        self.write_limits(&mut file);
        self.write_security(&plain, &mut file);
        for (name, region) in &self.regions {
            file.table("");
            let heading = format!("[regions.{}]", key(name));
            let _ = write!(file.text, "\n{heading}\n");
            file.text("jurisdiction", &region.jurisdiction);
        }
        for member in &self.members {
            file.table("[[members]]");
            file.raw("name", quoted(&member.name));
            file.text("region", &member.region);
            file.raw("peer", quoted(&member.peer));
            file.text("client", &member.client);
            file.put("weight", &member.weight, &1, u64::to_string);
        }
        for link in &self.links {
            file.table("[[link]]");
            file.raw("between", list(&[link.between.0.clone(), link.between.1.clone()]));
            file.raw("round_trip", time(&link.round_trip));
        }
        for namespace in &self.namespaces {
            file.table("[[namespace]]");
            file.raw("name", quoted(&namespace.name));
            if let Some(strategy) = namespace.decision_making {
                file.raw("decision_making", quoted(strategy.0.traits.name));
            }
            file.put("order", &namespace.order, &Order::Total, order);
            file.texts("members", &namespace.members);
            file.put("reads", &namespace.read_level(), &Level::Strong.into(), |level| quoted(&level.to_string()));
            file.text("jurisdiction", &namespace.jurisdiction);
            if let Some(own) = scenario.namespaces.iter().find(|own| own.name == namespace.name) {
                file.clients("[namespace.clients]", &own.clients);
                if let Some(workload) = &own.workload {
                    file.workload("[namespace.workload]", workload, &scenario.workload);
                }
            }
        }
        file
    }

    fn write_system(&self, plain: &System, file: &mut File) {
        file.table("[system]");
        if self.members.is_empty() {
            file.put("quorum_size", &self.quorum_size, &plain.quorum_size, usize::to_string);
        }
        file.raw("decision_making", quoted(self.decision_making.0.traits.name));
        file.texts("lead", &self.lead);
        file.put("peer_management", &self.peer_management, &PeerManagement::Dynamic, |_| quoted("static"));
        file.put("order", &self.order, &Order::Total, order);
        file.path("data_dir", &self.data_dir);
        file.put("cluster_token", &self.cluster_token, &plain.cluster_token, |token| quoted(token));
        file.table("[network]");
        match self.network {
            Network::InProcess => file.raw("protocol", quoted("in-process")),
            Network::Stream { volume: Volume::Thrifty, .. } => file.raw("volume", quoted("thrifty")),
            Network::Stream { .. } => {}
        }
        if let Quorums::Counts { prepare, accept, fast } = self.quorums {
            file.table("[quorums]");
            file.raw("prepare", prepare);
            file.raw("accept", accept);
            file.raw("fast", fast);
        }
        file.table("[etcd]");
        file.text("namespace", &self.etcd_namespace);
        file.table("[goals]");
        if let Some(latency) = &self.goals.write_latency {
            file.raw("write_latency", time(latency));
        }
        file.put("regions_lost", &self.goals.regions_lost, &0, usize::to_string);
    }

    fn write_limits(&self, file: &mut File) {
        let (now, plain) = (&self.timeouts, Timeouts::default());
        file.table("[timeouts]");
        file.put("heartbeat", &now.heartbeat, &plain.heartbeat, time);
        file.put("election", &now.election, &plain.election, time);
        file.put("request", &now.request, &plain.request, time);
        file.put("stop", &now.stop, &plain.stop, time);
        let (now, plain) = (&self.limits, Limits::default());
        file.table("[limits]");
        file.put("request_bytes_max", &now.request_bytes_max, &plain.request_bytes_max, usize::to_string);
        file.put("batch_bytes_max", &now.batch_bytes_max, &plain.batch_bytes_max, usize::to_string);
        file.put("batches_in_flight_max", &now.batches_in_flight_max, &plain.batches_in_flight_max, usize::to_string);
        file.put("pending_commands_max", &now.pending_commands_max, &plain.pending_commands_max, usize::to_string);
        file.put("retained_bytes_max", &now.retained_bytes_max, &plain.retained_bytes_max, usize::to_string);
        file.put("value_cache_bytes", &now.value_cache_bytes, &plain.value_cache_bytes, usize::to_string);
        file.put("quota_bytes", &now.quota_bytes, &plain.quota_bytes, u64::to_string);
        file.put("checkpoint_bytes", &now.checkpoint_bytes, &plain.checkpoint_bytes, u64::to_string);
    }

    fn write_security(&self, plain: &System, file: &mut File) {
        let (now, plain) = (&self.security, &plain.security);
        file.table("[security]");
        file.put("insecure", &self.insecure, &false, bool::to_string);
        file.texts("cipher_suites", &now.rules.cipher_suites);
        file.put("tls_version_min", &now.rules.version_min, &plain.rules.version_min, |version| quoted(version.name()));
        file.put("tls_version_max", &now.rules.version_max, &plain.rules.version_max, |version| quoted(version.name()));
        file.put("self_signed_years", &now.self_signed_years, &plain.self_signed_years, u32::to_string);
        file.tls("[security.client]", &now.client);
        file.tls("[security.peer]", &now.peer);
    }
}

impl Scenario {
    /// The file that describes this scenario and its system: [`Scenario::from_toml`] reads it back.
    pub fn to_toml(&self) -> String {
        let mut file = self.system.write(self);
        for bandwidth in &self.bandwidths {
            file.table("[[link]]");
            if let Some((a, b)) = &bandwidth.between {
                file.raw("between", list(&[a.clone(), b.clone()]));
            }
            file.raw("bandwidth", quoted(&format!("{} Mbit/s", bandwidth.bits_per_second as f64 / 1e6)));
        }
        file.clients("[clients]", &self.clients);
        file.workload("[workload]", &self.workload, &Workload::default());
        let candidates = &self.candidates;
        file.table("[candidates]");
        file.texts("regions", &candidates.regions);
        file.put("replicas", &candidates.replicas, &Vec::new(), |counts| format!("{counts:?}"));
        file.texts("strategies", &candidates.strategies.iter().map(|strategy| strategy.0.traits.name.into()).collect::<Vec<_>>());
        for failure in &self.fears {
            file.table("[[failure]]");
            match failure {
                FailureScenario::Lose(regions) => file.raw("lose", list(regions)),
                FailureScenario::SlowDisk(region) => file.raw("slow_disk", quoted(region)),
                FailureScenario::Slow(region) => file.raw("slow", quoted(region)),
                FailureScenario::Cut(a, b) => file.raw("cut", list(&[a.clone(), b.clone()])),
            }
        }
        file.text
    }
}

fn order(order: &Order) -> String {
    quoted(match order {
        Order::Total => "total",
        Order::PerKey => "per-key",
    })
}

/// A duration in the unit that suits it, unless that would round it.
fn time(duration: &Duration) -> String {
    let shown = show_duration(*duration);
    quoted(&if parse_duration(&shown) == Some(*duration) { shown } else { format!("{} ns", duration.as_nanos()) })
}

/// A basic string, which is a key as well.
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

fn list(texts: &[String]) -> String {
    format!("[{}]", texts.iter().map(|text| quoted(text)).collect::<Vec<_>>().join(", "))
}

/// A name as a key.
fn key(name: &str) -> String {
    let is_bare = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    if is_bare { name.into() } else { quoted(name) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Goals, Leadership, Link, Member, Namespace, Optimistic, Region, Security};

    fn check(system: &System) {
        let text = system.to_toml();
        assert_eq!(System::from_toml(&text).as_ref(), Ok(system), "{text}");
    }

    #[test]
    fn a_written_system_is_read_back_as_it_was() {
        check(&System::default());
        check(&System { network: Network::InProcess, quorum_size: 5, data_dir: "d ir".into(), ..System::default() });
        let member = |(n, region): (usize, &str)| {
            let (peer, client) = (format!("127.0.0.1:{}", 2380 + n), format!("127.0.0.1:{}", 2479 + n));
            Member { region: region.into(), ..Member::new(format!("n{n}"), peer, client) }
        };
        let names = ["eu west", "us \"east\"", "ünï.1"];
        let links = [(0, 1), (0, 2), (1, 2)].map(|(a, b)| Link {
            between: (names[a].into(), names[b].into()),
            round_trip: Duration::from_nanos(82_350_001 * (a + b) as u64),
        });
        check(&System {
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
