//! Parses the scenario tables: clients, candidates, workload and failures.

use super::{Section, TomlReader};
use crate::file::schema::{Kind, QUORUMS_TABLE};
use crate::system::need::Need;
use crate::{
    Api, Design, FailureDomain, FailureScenario, Feature, Finding, NamespaceScenario, Objective, Order, Scenario, System, Workload,
};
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

impl<'t> TomlReader<'t> {
    /// Parses the scenario tables. `scenario.system` keeps its default.
    pub(super) fn read_scenario(&mut self, root: &mut Section<'t>, namespaces: Vec<NamespaceTables<'t>>) -> Scenario {
        let mut scenario = Scenario::default();
        if let Some(section) = self.take_table(root, "clients") {
            scenario.clients = self.read_client_shares(&section);
        }
        if let Some(mut section) = self.take_table(root, "candidates") {
            self.read_key(&mut section, "regions", Kind::Texts, &mut scenario.candidates.regions);
            self.read_replica_counts(&mut section, "replicas", &mut scenario.candidates.replicas);
            scenario.candidates.strategies = self.read_strategies(&mut section);
            let objectives: Vec<_> = Objective::ALL.iter().map(|objective| (objective.name(), *objective)).collect();
            scenario.candidates.objective = self.read_keyword(&mut section, "objective", &objectives).unwrap_or_default();
            scenario.candidates.survive = self.read_keyword(&mut section, "survive", &FailureDomain::NAMES);
            self.read_key(&mut section, "observers", Kind::Count, &mut scenario.candidates.observers_max);
            self.read_key(&mut section, "p99_max", Kind::Duration, &mut scenario.candidates.p99_max);
            self.report_unknown_keys(section);
        }
        if let Some(mut section) = self.take_table(root, "prices") {
            for (key, price) in [("node_month", &mut scenario.prices.node_month), ("gigabyte", &mut scenario.prices.gigabyte)] {
                self.read_number(&mut section, key, 1e9, "a number of US dollars", price);
            }
            self.report_unknown_keys(section);
        }
        if let Some(section) = self.take_table(root, "workload") {
            scenario.workload = self.read_workload(section, Workload::default());
        }
        scenario.baseline = self.take_table(root, "baseline").map(|section| self.read_design(section));
        for key in ["failure", "fear"] {
            let sections = self.take_table_array(root, key);
            scenario.failures.extend(sections.into_iter().filter_map(|section| self.read_failure_scenario(section)));
        }
        for NamespaceTables { name, order, clients, workload } in namespaces {
            if clients.is_some() || workload.is_some() {
                let clients = clients.map(|section| self.read_client_shares(&section)).unwrap_or_default();
                let workload = workload.map(|section| self.read_workload(section, scenario.workload.clone()));
                scenario.namespaces.push(NamespaceScenario { name, clients, workload, order });
            }
        }
        scenario
    }

    /// Parses a workload. Missing keys keep their values from `workload`.
    fn read_workload(&mut self, mut section: Section<'t>, mut workload: Workload) -> Workload {
        self.read_key(&mut section, "clients", Kind::Count, &mut workload.clients);
        let mut rate = 0.0;
        if self.read_number(&mut section, "rate", 1e9, "a number of operations per second", &mut rate) || section.has_key("clients") {
            workload.rate = Some(rate).filter(|rate| *rate > 0.0);
        }
        self.read_fraction(&mut section, "reads", &mut workload.reads);
        self.read_fraction(&mut section, "conflicts", &mut workload.conflicts);
        self.read_fraction(&mut section, "conflicting_clients", &mut workload.conflicting_clients);
        self.read_needs(&mut section, &mut workload);
        self.read_workload_level(&mut section, &mut workload);
        self.read_key(&mut section, "value_bytes", Kind::Size, &mut workload.value_bytes);
        self.read_key(&mut section, "keys", Kind::Count, &mut workload.keys);
        self.read_number(&mut section, "skew", 10.0, "a Zipf exponent from 0 to 10, such as 0.99", &mut workload.skew);
        workload.api = self.read_keyword(&mut section, "api", &Api::NAMES).or(workload.api);
        if workload.api == Some(Api::ZooKeeper) && section.has_key("api") && !section.has_key("level") && workload.needs.is_empty() {
            workload.level = Some(crate::Level::Causal);
        }
        if workload.clients == 0 || workload.clients as f64 > CLIENTS_MAX {
            self.report_invalid_value(section.field_path("clients"), "a number of clients from 1 to 1000000");
        }
        self.report_unknown_keys(section);
        workload
    }

    /// Parses `needs`, which lists both features and an application's needs. The latter replace an inherited read level.
    fn read_needs(&mut self, section: &mut Section<'t>, workload: &mut Workload) {
        let mut names = Vec::new();
        self.read_string_or_list(section, "needs", &mut names);
        if !section.has_key("needs") {
            return;
        }

        let mut keywords = Vec::from(Feature::NAMES.map(|(name, feature)| (name, (Some(feature), None))));
        keywords.extend(Need::ALL.iter().map(|&need| (need.name(), (None, Some(need)))));
        (workload.required_features, workload.needs) = Default::default();
        for name in &names {
            let name = Need::ALL.iter().find(|need| need.phrase().eq_ignore_ascii_case(name)).map_or(name.as_str(), |need| need.name());
            let (feature, need) = self.parse_keyword(section.field_path("needs"), name, &keywords).unwrap_or_default();
            workload.required_features.extend(feature);
            workload.needs.extend(need);
        }
        workload.level = workload.level.filter(|_| workload.needs.is_empty());
    }

    fn read_workload_level(&mut self, section: &mut Section<'t>, workload: &mut Workload) {
        let mut level = workload.read_level();
        if !self.read_key(section, "level", Kind::ReadLevel, &mut level) {
            return;
        }
        // A file that states the default equals one that omits it.
        let is_default = level == crate::Level::Strong && workload.needs.is_empty();
        workload.level = (!is_default).then_some(level);

        if let Some(need) = workload.needs.iter().find(|need| !need.allows(level)) {
            let what = format!("`{level}` reads do not meet the need `{}`", need.name());
            let fix = format!("remove `level` to get `{}`, or change `needs`", Need::cheapest_level(&workload.needs));
            self.findings.push(Finding::error("C004", section.field_path("level"), what, "the application would see anomalies", fix));
        }
    }

    fn read_design(&mut self, mut section: Section<'t>) -> Design {
        let mut design = Design::default();
        self.read_key(&mut section, "strategy", Kind::Strategy, &mut design.strategy);
        self.read_key(&mut section, "regions", Kind::Names, &mut design.regions);
        self.read_key(&mut section, "leader", Kind::Text, &mut design.leader);
        self.read_key(&mut section, "observers", Kind::Names, &mut design.observers);
        design.order = self.read_keyword(&mut section, "order", &[("total", Order::Total), ("per-key", Order::PerKey)]);
        if !section.has_key("regions") {
            self.report_missing_key(&section, "regions");
        }
        let mut view = System { decision_making: design.strategy, quorum_size: design.regions.len().max(1), ..System::default() };
        self.read_single_tables(&mut section, &[QUORUMS_TABLE], &mut view);
        self.report_unknown_keys(section);
        Design { quorums: view.quorums, ..design }
    }

    fn read_keyword<T: Copy>(&mut self, section: &mut Section<'t>, key: &'static str, keywords: &[(&str, T)]) -> Option<T> {
        let mut word = String::new();
        self.read_key(section, key, Kind::Text, &mut word).then(|| self.parse_keyword(section.field_path(key), &word, keywords))?
    }

    /// Parses a link's bandwidth, in bits per second.
    pub(super) fn read_bandwidth(&mut self, section: &mut Section<'t>) -> Option<u64> {
        let (field, value) = self.take_value(section, "bandwidth")?;
        let bits = value.as_str().and_then(parse_bandwidth);
        if bits.is_none() {
            self.report_invalid_value(field, "a bandwidth of at least 1 kbit/s with a unit, such as \"100 Mbit/s\" or \"12 MB/s\"");
        }
        bits
    }

    /// Parses the relative number of clients in each region.
    fn read_client_shares(&mut self, section: &Section<'t>) -> Vec<(String, f64)> {
        let (mut shares, mut weights) = (Vec::new(), Vec::new());
        for (name, value) in section.table {
            let field = section.field_path(name.get_ref());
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
        let [percentage_sum, weight_sum] = [&shares, &weights].map(|entries| entries.iter().map(|(_, number)| number).sum::<f64>());
        let scale =
            if percentage_sum > 0.0 && percentage_sum < 1.0 && weight_sum > 0.0 { (1.0 - percentage_sum) / weight_sum } else { 1.0 };
        shares.extend(weights.into_iter().map(|(name, weight)| (name, weight * scale)));
        // TOML forbids duplicate keys, so sorting by name gives a unique order.
        shares.sort_by(|a, b| a.0.cmp(&b.0));
        shares
    }

    fn read_failure_scenario(&mut self, mut section: Section<'t>) -> Option<FailureScenario> {
        let (mut lost_regions, mut partitioned_regions, mut slow_region, mut slow_disk_region) =
            (Vec::new(), Vec::new(), String::new(), String::new());
        self.read_string_or_list(&mut section, "lose", &mut lost_regions);
        self.read_key(&mut section, "slow_disk", Kind::Text, &mut slow_disk_region);
        self.read_key(&mut section, "slow", Kind::Text, &mut slow_region);
        self.read_key(&mut section, "cut", Kind::Texts, &mut partitioned_regions);
        let failure = match (&lost_regions[..], &partitioned_regions[..], slow_region.as_str(), slow_disk_region.as_str()) {
            ([_, ..], [], "", "") => Some(FailureScenario::Lose(lost_regions)),
            ([], [a, b], "", "") => Some(FailureScenario::Cut(a.clone(), b.clone())),
            ([], [], slow_region, "") if !slow_region.is_empty() => Some(FailureScenario::Slow(slow_region.into())),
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
    fn read_string_or_list(&mut self, section: &mut Section<'t>, key: &'static str, output: &mut Vec<String>) {
        match section.get(key).map(|value| value.get_ref()) {
            Some(DeValue::String(single_string)) => output.push(single_string.to_string()),
            _ => _ = self.read_key(section, key, Kind::Texts, output),
        }
    }

    fn read_strategies(&mut self, section: &mut Section<'t>) -> Vec<DecisionMaking> {
        let mut names = Vec::new();
        self.read_string_or_list(section, "strategies", &mut names);
        let field = section.field_path("strategies");
        names.iter().filter_map(|name| self.find_strategy(field.clone(), name)).collect()
    }

    fn read_replica_counts(&mut self, section: &mut Section<'t>, key: &'static str, output: &mut Vec<usize>) {
        let Some((field, value)) = self.take_value(section, key) else { return };
        let parse_count = |value: &DeValue<'_>| number(value).filter(|n| n.fract() == 0.0 && (1.0..=9.0).contains(n)).map(|n| n as usize);
        let counts = value
            .as_array()
            .map_or_else(|| vec![parse_count(value)], |counts| counts.iter().map(|value| parse_count(value.get_ref())).collect());
        if counts.is_empty() || counts.contains(&None) {
            return self.report_invalid_value(field, "a list of replica counts, each from 1 to 9");
        }
        *output = counts.into_iter().flatten().collect();
    }

    fn read_fraction(&mut self, section: &mut Section<'t>, key: &'static str, output: &mut f64) {
        self.read_number(section, key, 1.0, "a fraction from 0 to 1, or a percentage such as \"2 %\"", output);
    }

    fn read_number(&mut self, section: &mut Section<'t>, key: &'static str, max: f64, expected: &str, output: &mut f64) -> bool {
        let Some((field, value)) = self.take_value(section, key) else { return false };
        match number(value).filter(|number| (0.0..=max).contains(number)) {
            Some(number) => *output = number,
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
