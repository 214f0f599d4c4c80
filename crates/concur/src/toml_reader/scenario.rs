//! Parses the scenario tables: clients, candidates, workload and failures.

use super::{Reader, Section};
use crate::schema::{Kind, set_read_level};
use crate::{Api, FailureScenario, Feature, Finding, NamespaceScenario, Order, Scenario, Workload};
use concur_decision::DecisionMaking;
use toml::de::DeValue;

/// The maximum number of clients in a workload.
const CLIENTS_MAX: f64 = 1e6;

/// The parts of a `[[namespace]]` that belong to the scenario. They are read last, since they inherit from `[workload]`.
pub(super) struct NamespaceTables<'t> {
    pub(super) name: String,
    pub(super) order: Option<Order>,
    pub(super) clients: Option<Section<'t>>,
    pub(super) workload: Option<Section<'t>>,
}

impl<'t> Reader<'t> {
    /// Parses the scenario tables. `scenario.system` keeps its default.
    pub(super) fn scenario(&mut self, top: &mut Section<'t>, namespaces: Vec<NamespaceTables<'t>>) -> Scenario {
        let mut scenario = Scenario::default();
        if let Some(section) = self.table(top, "clients") {
            scenario.clients = self.client_shares(&section);
        }
        if let Some(mut section) = self.table(top, "candidates") {
            self.read(&mut section, "regions", Kind::Texts, &mut scenario.candidates.regions);
            self.replica_counts(&mut section, "replicas", &mut scenario.candidates.replicas);
            scenario.candidates.strategies = self.strategies(&mut section);
            self.report_unknown_keys(section);
        }
        if let Some(section) = self.table(top, "workload") {
            scenario.workload = self.workload(section, Workload::default());
        }
        for key in ["failure", "fear"] {
            let sections = self.tables(top, key);
            scenario.fears.extend(sections.into_iter().filter_map(|section| self.failure(section)));
        }
        for NamespaceTables { name, order, clients, workload } in namespaces {
            if clients.is_some() || workload.is_some() {
                let clients = clients.map(|section| self.client_shares(&section)).unwrap_or_default();
                let workload = workload.map(|section| self.workload(section, scenario.workload.clone()));
                scenario.namespaces.push(NamespaceScenario { name, clients, workload, order });
            }
        }
        scenario
    }

    /// Parses a workload. Missing keys keep their values from `workload`.
    fn workload(&mut self, mut section: Section<'t>, mut workload: Workload) -> Workload {
        self.read(&mut section, "clients", Kind::Count, &mut workload.clients);
        let mut rate = 0.0;
        if self.number(&mut section, "rate", 1e9, "a number of operations per second", &mut rate) || section.has("clients") {
            workload.rate = Some(rate).filter(|rate| *rate > 0.0);
        }
        self.fraction(&mut section, "reads", &mut workload.reads);
        self.fraction(&mut section, "conflicts", &mut workload.conflicts);
        self.fraction(&mut section, "conflicting_clients", &mut workload.conflicting_clients);
        let mut level = workload.read_level();
        if self.read(&mut section, "level", Kind::ReadLevel, &mut level) {
            set_read_level(&mut workload.level, &mut workload.freshness, level);
        }
        self.read(&mut section, "value_bytes", Kind::Size, &mut workload.value_bytes);
        let mut api = String::new();
        if self.read(&mut section, "api", Kind::Text, &mut api) {
            workload.api = self.one_of(section.field("api"), &api, &Api::NAMES).or(workload.api);
        }
        let mut needs = Vec::new();
        self.strings_or_one(&mut section, "needs", &mut needs);
        if section.has("needs") {
            workload.needs = needs.iter().filter_map(|name| self.one_of(section.field("needs"), name, &Feature::NAMES)).collect();
        }
        if workload.clients == 0 || workload.clients as f64 > CLIENTS_MAX {
            self.report_invalid_value(section.field("clients"), "a number of clients from 1 to 1000000");
        }
        self.report_unknown_keys(section);
        workload
    }

    /// Parses a link's bandwidth, in bits per second.
    pub(super) fn bandwidth(&mut self, section: &mut Section<'t>) -> Option<u64> {
        let (field, value) = self.value(section, "bandwidth")?;
        let bits = value.as_str().and_then(parse_bandwidth);
        if bits.is_none() {
            self.report_invalid_value(field, "a bandwidth of at least 1 kbit/s with a unit, such as \"100 Mbit/s\" or \"12 MB/s\"");
        }
        bits
    }

    /// Parses the relative number of clients in each region.
    fn client_shares(&mut self, section: &Section<'t>) -> Vec<(String, f64)> {
        let (mut shares, mut weights) = (Vec::new(), Vec::new());
        for (name, value) in section.table {
            let field = section.field(name.get_ref());
            self.spans.insert(field.clone(), value.span());
            match number(value.get_ref()).filter(|share| (0.0..=CLIENTS_MAX).contains(share)) {
                Some(share) if value.get_ref().as_str().is_some_and(|text| text.contains('%')) => {
                    shares.push((name.get_ref().to_string(), share))
                }
                Some(weight) => weights.push((name.get_ref().to_string(), weight)),
                None => self.report_invalid_value(field, "a number of clients, or a percentage such as \"30 %\""),
            }
        }
        // When mixed with percentages, plain weights divide the remainder.
        let [stated, total] = [&shares, &weights].map(|entries| entries.iter().map(|(_, number)| number).sum::<f64>());
        let scale = if stated > 0.0 && stated < 1.0 && total > 0.0 { (1.0 - stated) / total } else { 1.0 };
        shares.extend(weights.into_iter().map(|(name, weight)| (name, weight * scale)));
        // TOML forbids duplicate keys, so sorting by name gives a unique order.
        shares.sort_by(|a, b| a.0.cmp(&b.0));
        shares
    }

    fn failure(&mut self, mut section: Section<'t>) -> Option<FailureScenario> {
        let (mut lost, mut cut, mut slow, mut slow_disk) = (Vec::new(), Vec::new(), String::new(), String::new());
        self.strings_or_one(&mut section, "lose", &mut lost);
        self.read(&mut section, "slow_disk", Kind::Text, &mut slow_disk);
        self.read(&mut section, "slow", Kind::Text, &mut slow);
        self.read(&mut section, "cut", Kind::Texts, &mut cut);
        let failure = match (&lost[..], &cut[..], slow.as_str(), slow_disk.as_str()) {
            ([_, ..], [], "", "") => Some(FailureScenario::Lose(lost)),
            ([], [a, b], "", "") => Some(FailureScenario::Cut(a.clone(), b.clone())),
            ([], [], slow, "") if !slow.is_empty() => Some(FailureScenario::Slow(slow.into())),
            ([], [], "", disk) if !disk.is_empty() => Some(FailureScenario::SlowDisk(disk.into())),
            _ => None,
        };
        if failure.is_none() {
            let what = "a failure scenario must name exactly one fault";
            let fix =
                "use one of `lose = [\"region\", …]`, `cut = [\"region\", \"region\"]`, `slow = \"region\"`, `slow_disk = \"region\"`";
            let why = "the lab simulates each failure separately";
            self.findings.push(Finding::error("C080", section.path.clone(), what.into(), why, fix));
        }
        self.report_unknown_keys(section);
        failure
    }

    /// Parses a list of strings or a single string.
    fn strings_or_one(&mut self, section: &mut Section<'t>, key: &'static str, into: &mut Vec<String>) {
        match section.get(key).map(|value| value.get_ref()) {
            Some(DeValue::String(one)) => into.push(one.to_string()),
            _ => _ = self.read(section, key, Kind::Texts, into),
        }
    }

    fn strategies(&mut self, section: &mut Section<'t>) -> Vec<DecisionMaking> {
        let mut names = Vec::new();
        self.strings_or_one(section, "strategies", &mut names);
        let field = section.field("strategies");
        names.iter().filter_map(|name| self.find_strategy(field.clone(), name)).collect()
    }

    fn replica_counts(&mut self, section: &mut Section<'t>, key: &'static str, into: &mut Vec<usize>) {
        let Some((field, value)) = self.value(section, key) else { return };
        let one = |value: &DeValue<'_>| number(value).filter(|n| n.fract() == 0.0 && (1.0..=9.0).contains(n)).map(|n| n as usize);
        let all = value.as_array().map_or_else(|| vec![one(value)], |all| all.iter().map(|value| one(value.get_ref())).collect());
        if all.is_empty() || all.contains(&None) {
            return self.report_invalid_value(field, "a list of replica counts, each from 1 to 9");
        }
        *into = all.into_iter().flatten().collect();
    }

    fn fraction(&mut self, section: &mut Section<'t>, key: &'static str, into: &mut f64) {
        self.number(section, key, 1.0, "a fraction from 0 to 1, or a percentage such as \"2 %\"", into);
    }

    fn number(&mut self, section: &mut Section<'t>, key: &'static str, max: f64, expected: &str, into: &mut f64) -> bool {
        let Some((field, value)) = self.value(section, key) else { return false };
        match number(value).filter(|number| (0.0..=max).contains(number)) {
            Some(number) => *into = number,
            None => self.report_invalid_value(field, expected),
        }
        true
    }
}

/// Parses a number, or a string with a number and an optional `%`.
fn number(value: &DeValue<'_>) -> Option<f64> {
    let text = match value {
        DeValue::Integer(number) => number.as_str(),
        DeValue::Float(number) => number.as_str(),
        DeValue::String(text) => match text.trim().strip_suffix('%') {
            Some(share) => return share.trim().replace(',', ".").parse().ok().map(|share: f64| share / 100.0),
            None => text.trim(),
        },
        _ => return None,
    };
    text.replace('_', "").parse().ok().filter(|number: &f64| number.is_finite())
}

/// Parses `100 Mbit/s`, `1 Gbps` or `12 MB/s` into bits per second. `b` is a bit and `B` a byte.
fn parse_bandwidth(text: &str) -> Option<u64> {
    let text = text.trim();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic)?);
    let unit = unit.strip_suffix("/s").or_else(|| unit.strip_suffix("ps")).unwrap_or(unit);
    let (prefix, bits) = [("bits", 1.0), ("bit", 1.0), ("Bit", 1.0), ("b", 1.0), ("B", 8.0)]
        .into_iter()
        .find_map(|(suffix, bits)| Some((unit.strip_suffix(suffix)?.to_lowercase(), bits)))?;
    let factors =
        [("", 1.0), ("k", 1e3), ("m", 1e6), ("g", 1e9), ("t", 1e12), ("ki", 1024.0), ("mi", 1_048_576.0), ("gi", 1_073_741_824.0)];
    let (_, factor) = factors.into_iter().find(|(name, _)| *name == prefix)?;
    let bits = number.trim().replace('_', "").parse::<f64>().ok()? * factor * bits;
    (1e3..=1e15).contains(&bits).then_some(bits.round() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bandwidth_distinguishes_bits_from_bytes() {
        for text in ["100 Mbit/s", "100Mbps", "0.1 Gb/s", "12.5 MB/s", "100000000 bit/s"] {
            assert_eq!(parse_bandwidth(text), Some(100_000_000), "{text}");
        }
        for text in ["100", "fast", "0 Mbit/s", "-1 Gbps", "1 Xbit/s", "1,000 Mbit/s"] {
            assert_eq!(parse_bandwidth(text), None, "{text}");
        }
    }
}
