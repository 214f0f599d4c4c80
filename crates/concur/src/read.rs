//! A system from TOML, with the place of every value kept.
//!
//! The file is walked by hand rather than deserialised, because the first error must not hide the others: whatever cannot be read
//! is noted and replaced by its default, and the walk goes on. What was noted once is not found again by the checks that follow.

mod scenario;

use crate::check;
use crate::spelling::nearest;
use crate::{Bandwidth, Execution, Security, TlsOptions, Transport, Version, Volume};
use crate::{
    Finding, Invalid, Level, Link, Member, Namespace, Network, Order, PeerManagement, Place, Prediction, Quorums, Region, Scenario, System,
};
use concur_core::{Freshness, parse_duration, parse_size};
use concur_decision::DecisionMaking;
use scenario::NamespaceTables;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// A file that describes a system, read as far as it can be, with everything that is wrong with it.
#[derive(Debug, Clone)]
pub struct Document {
    system: System,
    scenario: Scenario,
    findings: Vec<Finding>,
    places: BTreeMap<String, Place>,
}

impl Document {
    /// Reads and checks.
    pub fn read(text: &str) -> Self {
        Self::read_under(text, |_| {})
    }

    /// Reads a file over which something else was said, and checks what comes of both.
    pub fn read_under(text: &str, said: impl FnOnce(&mut System)) -> Self {
        let mut reading = Reading { lines: Lines::of(text), findings: Vec::new(), spans: BTreeMap::new() };
        let (table, errors) = DeTable::parse_recoverable(text);
        if table.get_ref().is_empty() && errors.is_empty() {
            reading.empty();
        }
        for error in errors {
            reading.syntax(&error);
        }
        let (mut system, scenario) = reading.system(table.get_ref());
        said(&mut system);
        let Reading { mut findings, spans, lines, .. } = reading;
        let read: BTreeSet<String> = findings.iter().map(|f| f.field.clone()).collect();
        findings.extend(check::check(&system).into_iter().filter(|f| !read.contains(&f.field)));
        let places = spans.into_iter().map(|(field, span)| (field, lines.place(span.start))).collect();
        let mut document = Self { system, scenario, findings, places };
        document.locate();
        document
    }

    /// Everything that is wrong, in the order of the file.
    pub fn findings(&self) -> &[Finding] {
        &self.findings
    }

    /// Where the value of a field stands, if the file gives it.
    pub fn place(&self, field: &str) -> Option<Place> {
        self.places.get(field).copied()
    }

    /// Every field that the file gives, with its place.
    pub fn places(&self) -> impl Iterator<Item = (&str, Place)> {
        self.places.iter().map(|(field, place)| (field.as_str(), *place))
    }

    /// The system as far as it could be read.
    pub(crate) fn system(&self) -> &System {
        &self.system
    }

    /// What the system is for. The system in it is the default one.
    pub fn scenario(&self) -> &Scenario {
        &self.scenario
    }

    /// What to expect of the system, unless the file has errors.
    pub fn prediction(&self) -> Option<Prediction> {
        (!self.is_invalid()).then(|| self.system.predict())
    }

    /// Whether there are errors; warnings do not count.
    pub fn is_invalid(&self) -> bool {
        self.findings.iter().any(Finding::is_error)
    }

    /// The system, if the file has no errors.
    pub fn into_system(self) -> Result<System, Invalid> {
        if self.is_invalid() { Err(Invalid { findings: self.findings }) } else { Ok(self.system) }
    }

    /// Gives each finding the place of its field, or of what the field is part of.
    fn locate(&mut self) {
        for finding in &mut self.findings {
            let mut field = finding.field.as_str();
            while finding.place.is_none() && !field.is_empty() {
                finding.place = self.places.get(field).copied();
                field = &field[..field.rfind(['.', '[']).unwrap_or(0)];
            }
        }
        self.findings.sort_by_key(|f| (f.place.map_or((usize::MAX, 0), |p| (p.line, p.column)), f.severity));
    }
}

/// A text, and where its lines begin.
struct Lines<'t> {
    text: &'t str,
    starts: Vec<usize>,
}

impl<'t> Lines<'t> {
    fn of(text: &'t str) -> Self {
        Self { text, starts: std::iter::once(0).chain(text.match_indices('\n').map(|(at, _)| at + 1)).collect() }
    }

    fn place(&self, at: usize) -> Place {
        let line = self.starts.partition_point(|start| *start <= at);
        let before = self.text.get(self.starts[line - 1]..at.min(self.text.len())).unwrap_or_default();
        Place { line, column: before.chars().count() + 1 }
    }
}

struct Reading<'t> {
    lines: Lines<'t>,
    findings: Vec<Finding>,
    spans: BTreeMap<String, Range<usize>>,
}

/// One table of the file, and which of its keys were asked for.
struct Section<'t> {
    path: String,
    table: &'t DeTable<'t>,
    known: Vec<&'static str>,
}

impl<'t> Section<'t> {
    fn new(path: impl Into<String>, table: &'t DeTable<'t>) -> Self {
        Self { path: path.into(), table, known: Vec::new() }
    }

    fn field(&self, key: &str) -> String {
        if self.path.is_empty() { key.into() } else { format!("{}.{key}", self.path) }
    }

    fn has(&self, key: &str) -> bool {
        self.table.keys().any(|k| k.get_ref() == key)
    }

    fn get(&mut self, key: &'static str) -> Option<&'t Spanned<DeValue<'t>>> {
        self.known.push(key);
        self.table.iter().find(|(k, _)| k.get_ref() == key).map(|(_, value)| value)
    }
}

impl<'t> Reading<'t> {
    fn syntax(&mut self, error: &toml::de::Error) {
        let at = error.span().map_or(0, |span| span.start);
        let why = "what follows a syntax error may be read as something that was not meant";
        let rest = self.lines.text.get(at..).unwrap_or_default();
        let fix = rest.chars().next().and_then(plain).unwrap_or_else(|| "correct the line; toml.io shows how values are written".into());
        let mut finding = Finding::error("C001", "file", format!("this is not TOML: {}", error.message()), why, fix);
        finding.place = Some(self.lines.place(at));
        self.findings.push(finding);
    }

    fn empty(&mut self) {
        let why = "an export or a copy that failed leaves such a file";
        let fix = "add `[[members]]`, or keep it if three members on free ports of this machine are meant";
        self.findings.push(Finding::warning("C007", "file", "the file is empty: every value is its default".into(), why, fix));
    }

    fn system(&mut self, table: &'t DeTable<'t>) -> (System, Scenario) {
        let mut system = System::default();
        let mut top = Section::new("", table);
        let members = self.tables(&mut top, "members").into_iter().map(|s| self.member(s)).collect::<Vec<_>>();
        system.quorum_size = if members.is_empty() { system.quorum_size } else { members.len() };
        system.members = members;
        if let Some(section) = self.table(&mut top, "system") {
            self.system_section(section, &mut system);
        }
        if let Some(section) = self.table(&mut top, "network") {
            self.network(section, &mut system);
        }
        if let Some(section) = self.table(&mut top, "quorums") {
            self.quorums(section, &mut system);
        }
        if let Some(section) = self.table(&mut top, "timeouts") {
            self.timeouts(section, &mut system);
        }
        if let Some(section) = self.table(&mut top, "limits") {
            self.limits(section, &mut system);
        }
        if let Some(section) = self.table(&mut top, "goals") {
            self.goals(section, &mut system);
        }
        if let Some(mut section) = self.table(&mut top, "etcd") {
            self.text(&mut section, "namespace", &mut system.etcd_namespace);
            self.finish(section);
        }
        if let Some(mut section) = self.table(&mut top, "security") {
            self.flag(&mut section, "insecure", &mut system.insecure);
            self.security(section, &mut system.security);
        }
        if let Some(section) = self.table(&mut top, "regions") {
            system.regions = self.regions(section);
        }
        let mut bandwidths = Vec::new();
        system.links = self.links(&mut top, &mut bandwidths);
        let (namespaces, tables): (_, Vec<_>) = self.tables(&mut top, "namespace").into_iter().map(|s| self.namespace(s)).unzip();
        system.namespaces = namespaces;
        let scenario = Scenario { bandwidths, ..self.scenario(&mut top, tables) };
        // A link may name any region of the scenario.
        let linked: BTreeSet<&String> = system.links.iter().flat_map(|link| [&link.between.0, &link.between.1]).collect();
        let missing: Vec<String> =
            scenario.region_names().filter(|name| linked.contains(name) && !system.knows_region(name)).cloned().collect();
        system.regions.extend(missing.into_iter().map(|name| (name, Region::default())));
        self.finish(top);
        (system, scenario)
    }

    fn system_section(&mut self, mut section: Section<'t>, system: &mut System) {
        self.count(&mut section, "quorum_size", &mut system.quorum_size);
        if let Some(strategy) = self.strategy(&mut section) {
            system.decision_making = strategy;
        }
        self.names(&mut section, "lead", &mut system.lead);
        self.word(&mut section, "execution", &[("on-commit", Execution::OnCommit)], &mut system.execution);
        self.word(
            &mut section,
            "peer_management",
            &[("static", PeerManagement::Static), ("dynamic", PeerManagement::Dynamic)],
            &mut system.peer_management,
        );
        self.word(&mut section, "order", ORDERS, &mut system.order);
        let mut data_dir = system.data_dir.display().to_string();
        self.text(&mut section, "data_dir", &mut data_dir);
        system.data_dir = data_dir.into();
        self.text(&mut section, "cluster_token", &mut system.cluster_token);
        self.finish(section);
    }

    fn network(&mut self, mut section: Section<'t>, system: &mut System) {
        let mut volume = Volume::Broadcast;
        self.word(&mut section, "volume", &[("broadcast", Volume::Broadcast), ("thrifty", Volume::Thrifty)], &mut volume);
        let grpc = Network::Stream { protocol: Transport::Grpc, volume };
        system.network = grpc;
        self.word(&mut section, "protocol", &[("grpc", grpc), ("in-process", Network::InProcess)], &mut system.network);
        self.finish(section);
    }

    fn quorums(&mut self, mut section: Section<'t>, system: &mut System) {
        let own = system.quorum_system();
        let size = |phase| own.size(phase);
        use concur_core::Phase;
        let (mut prepare, mut accept, mut fast) = (size(Phase::Prepare), size(Phase::Accept), size(Phase::Fast));
        self.count(&mut section, "prepare", &mut prepare);
        self.count(&mut section, "accept", &mut accept);
        self.count(&mut section, "fast", &mut fast);
        if !section.table.is_empty() {
            system.quorums = Quorums::Counts { prepare, accept, fast };
        }
        self.finish(section);
    }

    fn timeouts(&mut self, mut section: Section<'t>, system: &mut System) {
        let timeouts = &mut system.timeouts;
        self.duration(&mut section, "heartbeat", &mut timeouts.heartbeat);
        self.duration(&mut section, "election", &mut timeouts.election);
        self.duration(&mut section, "request", &mut timeouts.request);
        self.duration(&mut section, "stop", &mut timeouts.stop);
        self.finish(section);
    }

    fn limits(&mut self, mut section: Section<'t>, system: &mut System) {
        let limits = &mut system.limits;
        self.size(&mut section, "request_bytes_max", &mut limits.request_bytes_max);
        self.size(&mut section, "batch_bytes_max", &mut limits.batch_bytes_max);
        self.count(&mut section, "batches_in_flight_max", &mut limits.batches_in_flight_max);
        self.count(&mut section, "pending_commands_max", &mut limits.pending_commands_max);
        self.size(&mut section, "retained_bytes_max", &mut limits.retained_bytes_max);
        self.size(&mut section, "value_cache_bytes", &mut limits.value_cache_bytes);
        self.size(&mut section, "quota_bytes", &mut limits.quota_bytes);
        self.size(&mut section, "checkpoint_bytes", &mut limits.checkpoint_bytes);
        self.finish(section);
    }

    fn goals(&mut self, mut section: Section<'t>, system: &mut System) {
        let mut latency = Duration::ZERO;
        if self.duration(&mut section, "write_latency", &mut latency) {
            system.goals.write_latency = Some(latency);
        }
        self.count(&mut section, "regions_lost", &mut system.goals.regions_lost);
        self.finish(section);
    }

    fn security(&mut self, mut section: Section<'t>, security: &mut Security) {
        const VERSIONS: &[(&str, Version)] = &[("TLS1.2", Version::V12), ("TLS1.3", Version::V13)];
        self.texts(&mut section, "cipher_suites", &mut security.rules.cipher_suites);
        self.word(&mut section, "tls_version_min", VERSIONS, &mut security.rules.version_min);
        self.word(&mut section, "tls_version_max", VERSIONS, &mut security.rules.version_max);
        self.count(&mut section, "self_signed_years", &mut security.self_signed_years);
        if let Some(inner) = self.table(&mut section, "client") {
            self.tls(inner, &mut security.client);
        }
        if let Some(inner) = self.table(&mut section, "peer") {
            self.tls(inner, &mut security.peer);
        }
        self.finish(section);
    }

    fn tls(&mut self, mut section: Section<'t>, tls: &mut TlsOptions) {
        self.path(&mut section, "cert_file", &mut tls.cert_file);
        self.path(&mut section, "key_file", &mut tls.key_file);
        self.path(&mut section, "client_cert_file", &mut tls.client_cert_file);
        self.path(&mut section, "client_key_file", &mut tls.client_key_file);
        self.path(&mut section, "trusted_ca_file", &mut tls.trusted_ca_file);
        self.path(&mut section, "crl_file", &mut tls.crl_file);
        self.flag(&mut section, "client_cert_auth", &mut tls.client_cert_auth);
        self.flag(&mut section, "auto", &mut tls.auto);
        self.texts(&mut section, "allowed_names", &mut tls.allowed_names);
        self.texts(&mut section, "allowed_hosts", &mut tls.allowed_hosts);
        self.finish(section);
    }

    fn regions(&mut self, section: Section<'t>) -> BTreeMap<String, Region> {
        let mut regions = BTreeMap::new();
        for (name, value) in section.table {
            let field = section.field(name.get_ref());
            let mut region = Region::default();
            if let Some(mut inner) = self.as_table(field, value) {
                self.text(&mut inner, "jurisdiction", &mut region.jurisdiction);
                self.finish(inner);
            }
            regions.insert(name.get_ref().to_string(), region);
        }
        regions
    }

    fn member(&mut self, mut section: Section<'t>) -> Member {
        let mut member = Member::new("", "", "");
        self.needed_text(&mut section, "name", &mut member.name);
        self.text(&mut section, "region", &mut member.region);
        self.needed_text(&mut section, "peer", &mut member.peer);
        self.text(&mut section, "client", &mut member.client);
        self.count(&mut section, "weight", &mut member.weight);
        self.finish(section);
        member
    }

    /// Reads the links that give a round trip, and the bandwidths of all.
    fn links(&mut self, top: &mut Section<'t>, bandwidths: &mut Vec<Bandwidth>) -> Vec<Link> {
        let is_bandwidth_only = |section: &Section<'t>| section.has("bandwidth") && !section.has("round_trip");
        let mut sections: Vec<_> =
            self.tables(top, "link").into_iter().map(|section| (self.spans.remove(&section.path), section)).collect();
        // Findings name a link by its index in `System::links`.
        sections.sort_by_key(|(_, section)| is_bandwidth_only(section));
        let mut links = Vec::new();
        for (index, (span, mut section)) in sections.into_iter().enumerate() {
            section.path = format!("link[{index}]");
            self.spans.extend(span.map(|span| (section.path.clone(), span)));
            let mut names = Vec::new();
            self.texts(&mut section, "between", &mut names);
            let between = <[String; 2]>::try_from(names).ok().map(|[a, b]| (a, b));
            if between.is_none() && (section.has("between") || !is_bandwidth_only(&section)) {
                self.mistyped(section.field("between"), "a list of two regions' names");
            }
            let mut round_trip = Duration::ZERO;
            self.duration(&mut section, "round_trip", &mut round_trip);
            if !section.has("round_trip") && !section.has("bandwidth") {
                self.missing(&section, "round_trip");
            }
            bandwidths.extend(self.bandwidth(&mut section).map(|bits_per_second| Bandwidth { between: between.clone(), bits_per_second }));
            if !is_bandwidth_only(&section) {
                links.push(Link { between: between.unwrap_or_default(), round_trip });
            }
            self.finish(section);
        }
        links
    }

    fn namespace(&mut self, mut section: Section<'t>) -> (Namespace, NamespaceTables<'t>) {
        let mut namespace = Namespace::new("");
        self.needed_text(&mut section, "name", &mut namespace.name);
        namespace.decision_making = self.strategy(&mut section);
        self.word(&mut section, "order", ORDERS, &mut namespace.order);
        self.texts(&mut section, "members", &mut namespace.members);
        self.read_level(&mut section, "reads", &mut namespace.reads, &mut namespace.freshness);
        self.text(&mut section, "jurisdiction", &mut namespace.jurisdiction);
        let tables = NamespaceTables {
            name: namespace.name.clone(),
            order: section.has("order").then_some(namespace.order),
            clients: self.table(&mut section, "clients"),
            workload: self.table(&mut section, "workload"),
        };
        self.finish(section);
        (namespace, tables)
    }

    fn strategy(&mut self, section: &mut Section<'t>) -> Option<DecisionMaking> {
        let mut name = String::new();
        if !self.text(section, "decision_making", &mut name) {
            return None;
        }
        self.strategy_named(section.field("decision_making"), &name)
    }

    fn strategy_named(&mut self, field: String, name: &str) -> Option<DecisionMaking> {
        let is_it = |strategy: &&concur_core::Strategy| is_same(name, strategy.traits.name) || is_same(name, strategy.traits.title);
        let found = concur_decision::registry().iter().find(is_it).copied().map(DecisionMaking::from);
        if found.is_none() {
            let names: Vec<&str> = concur_decision::registry().iter().map(|s| s.traits.name).collect();
            let guess = nearest(name, names.iter().copied()).map(|n| format!("; did you mean `{n}`?")).unwrap_or_default();
            let what = format!("no strategy is called `{name}`{guess}");
            let fix = format!("choose one of {}; `concur strategies` describes them", list(names));
            let why = "the strategy is the consensus protocol, so Concur does not replace an unknown one by the default";
            self.findings.push(Finding::error("C005", field, what, why, fix));
        }
        found
    }
}

const ORDERS: &[(&str, Order)] = &[("total", Order::Total), ("per-key", Order::PerKey)];

/// The kinds of values.
impl<'t> Reading<'t> {
    fn value(&mut self, section: &mut Section<'t>, key: &'static str) -> Option<(String, &'t DeValue<'t>)> {
        let value = section.get(key)?;
        let field = section.field(key);
        self.spans.insert(field.clone(), value.span());
        Some((field, value.get_ref()))
    }

    fn as_table(&mut self, field: String, value: &'t Spanned<DeValue<'t>>) -> Option<Section<'t>> {
        self.spans.insert(field.clone(), value.span());
        match value.get_ref().as_table() {
            Some(table) => Some(Section::new(field, table)),
            None => {
                self.mistyped(field, "a table");
                None
            }
        }
    }

    fn table(&mut self, section: &mut Section<'t>, key: &'static str) -> Option<Section<'t>> {
        let value = section.get(key)?;
        self.as_table(section.field(key), value)
    }

    fn tables(&mut self, section: &mut Section<'t>, key: &'static str) -> Vec<Section<'t>> {
        let Some((field, value)) = self.value(section, key) else { return Vec::new() };
        let Some(array) = value.as_array() else {
            self.mistyped(field, "a list of tables, each under `[[ ]]`");
            return Vec::new();
        };
        array.iter().enumerate().filter_map(|(i, value)| self.as_table(format!("{field}[{i}]"), value)).collect()
    }

    fn text(&mut self, section: &mut Section<'t>, key: &'static str, into: &mut String) -> bool {
        let Some((field, value)) = self.value(section, key) else { return false };
        match value.as_str() {
            Some(text) => *into = text.to_string(),
            None => self.mistyped(field, "a string in quotation marks"),
        }
        value.is_str()
    }

    fn needed_text(&mut self, section: &mut Section<'t>, key: &'static str, into: &mut String) {
        if !self.text(section, key, into) && !section.has(key) {
            self.missing(section, key);
        }
    }

    fn path(&mut self, section: &mut Section<'t>, key: &'static str, into: &mut PathBuf) {
        let mut text = String::new();
        if self.text(section, key, &mut text) {
            *into = text.into();
        }
    }

    fn texts(&mut self, section: &mut Section<'t>, key: &'static str, into: &mut Vec<String>) {
        let Some((field, value)) = self.value(section, key) else { return };
        let Some(array) = value.as_array() else { return self.mistyped(field, "a list of strings") };
        for (i, value) in array.iter().enumerate() {
            let field = format!("{field}[{i}]");
            self.spans.insert(field.clone(), value.span());
            match value.get_ref().as_str() {
                Some(text) => into.push(text.to_string()),
                None => self.mistyped(field, "a string in quotation marks"),
            }
        }
    }

    /// A list of names, or a single one.
    fn names(&mut self, section: &mut Section<'t>, key: &'static str, into: &mut Vec<String>) {
        let mut name = String::new();
        if section.get(key).is_some_and(|value| value.get_ref().is_str()) {
            self.text(section, key, &mut name);
            into.push(name);
        } else {
            self.texts(section, key, into);
        }
    }

    fn flag(&mut self, section: &mut Section<'t>, key: &'static str, into: &mut bool) {
        let Some((field, value)) = self.value(section, key) else { return };
        match value.as_bool() {
            Some(flag) => *into = flag,
            None => self.mistyped(field, "`true` or `false`, without quotation marks"),
        }
    }

    fn count<N: TryFrom<u64>>(&mut self, section: &mut Section<'t>, key: &'static str, into: &mut N) {
        let Some((field, value)) = self.value(section, key) else { return };
        let number = value.as_integer().and_then(|i| u64::from_str_radix(i.as_str(), i.radix()).ok());
        match number.and_then(|n| N::try_from(n).ok()) {
            Some(number) => *into = number,
            None => self.mistyped(field, "a whole number, 0 or more, without quotation marks"),
        }
    }

    fn size<N: TryFrom<u64>>(&mut self, section: &mut Section<'t>, key: &'static str, into: &mut N) {
        let Some((field, value)) = self.value(section, key) else { return };
        let text = value.as_str().or_else(|| value.as_integer().filter(|i| i.radix() == 10).map(|i| i.as_str()));
        match text.and_then(parse_size).and_then(|n| N::try_from(n).ok()) {
            Some(bytes) => *into = bytes,
            None => self.mistyped(field, "a size such as \"16 MiB\", or a number of bytes"),
        }
    }

    fn duration(&mut self, section: &mut Section<'t>, key: &'static str, into: &mut Duration) -> bool {
        let Some((field, value)) = self.value(section, key) else { return false };
        if let Some(duration) = value.as_str().and_then(parse_duration) {
            *into = duration;
            return true;
        }
        let given = match value {
            DeValue::Integer(i) => i.as_str().to_string(),
            DeValue::Float(f) => f.as_str().to_string(),
            DeValue::String(text) => format!("\"{text}\""),
            other => format!("a {}", other.type_str()),
        };
        let number = given.trim_matches('"');
        let fix = match number.parse::<f64>() {
            Ok(_) => format!("write \"{number} ms\" or \"{number} s\", whichever is meant"),
            Err(_) => "write a number and its unit, such as \"100 ms\" or \"2 s\"".into(),
        };
        let why = "some programs take a bare number for seconds, others for milliseconds";
        self.findings.push(Finding::error("C003", field, format!("{given} is not a duration with a unit"), why, fix));
        false
    }

    fn word<T: Copy>(&mut self, section: &mut Section<'t>, key: &'static str, words: &[(&str, T)], into: &mut T) {
        let Some((field, value)) = self.value(section, key) else { return };
        let Some(text) = value.as_str() else { return self.mistyped(field, "a string in quotation marks") };
        *into = self.one_of(field, text, words).unwrap_or(*into);
    }

    fn one_of<T: Copy>(&mut self, field: String, text: &str, words: &[(&str, T)]) -> Option<T> {
        match words.iter().find(|(word, _)| is_same(word, text)) {
            Some((_, value)) => Some(*value),
            None => {
                let guess = nearest(text, words.iter().map(|w| w.0)).map(|w| format!("; did you mean `{w}`?")).unwrap_or_default();
                let what = format!("`{text}` is not a value of this key{guess}");
                let fix = format!("choose one of {}", list(words.iter().map(|w| w.0).collect()));
                self.findings.push(Finding::error("C004", field, what, "Concur does not replace an unknown value by the default", fix));
                None
            }
        }
    }

    fn read_level(&mut self, section: &mut Section<'t>, key: &'static str, level: &mut Level, freshness: &mut Option<Freshness>) {
        let Some((field, value)) = self.value(section, key) else { return };
        let Some(text) = value.as_str() else { return self.mistyped(field, "a string in quotation marks") };
        let names = Freshness::ALL.map(|level| (level.to_string(), level));
        let words = names.each_ref().map(|(name, level)| (name.as_str(), *level));
        match text.parse().ok().or_else(|| self.one_of(field, text, &words)) {
            Some(Freshness::Strong) => (*level, *freshness) = (Level::Strong, None),
            Some(Freshness::Eventual) => (*level, *freshness) = (Level::Eventual, None),
            other => *freshness = other,
        }
    }

    fn mistyped(&mut self, field: String, wanted: &str) {
        let why = "Concur does not convert values of another type: it could read something that was not meant";
        self.findings.push(Finding::error("C004", field, format!("the value is not {wanted}"), why, format!("write {wanted}")));
    }

    fn missing(&mut self, section: &Section<'t>, key: &str) {
        let what = format!("`{key}` is missing");
        let why = "no default would be right for it";
        self.findings.push(Finding::error("C006", section.field(key), what, why, format!("add `{key} = …`")));
    }

    fn finish(&mut self, section: Section<'t>) {
        let unknown = section.table.keys().filter(|key| !section.known.contains(&key.get_ref().as_ref()));
        for key in unknown.take(UNKNOWN_KEYS_MAX) {
            let name: &str = key.get_ref();
            let field = section.field(name);
            self.spans.insert(field.clone(), key.span());
            let meant = ALSO_CALLED.iter().filter(|(other, _)| *other == name).map(|(_, key)| *key).find(|key| section.known.contains(key));
            let guess = meant.or_else(|| nearest(name, section.known.iter().copied()));
            let guess = guess.map(|n| format!("; did you mean `{n}`?")).unwrap_or_default();
            let what = format!("there is no key `{name}` here{guess}");
            let fix = format!("remove it, or use one of {}", list(section.known.clone()));
            self.findings.push(Finding::error("C002", field, what, "an ignored key would hide a mistake", fix));
        }
    }
}

/// More unknown keys of one table are not listed: the file is something else.
const UNKNOWN_KEYS_MAX: usize = 50;

/// What other programs and Concur's own flags call a key.
const ALSO_CALLED: &[(&str, &str)] = &[
    ("strategy", "decision_making"),
    ("protocol", "decision_making"),
    ("consensus", "decision_making"),
    ("algorithm", "decision_making"),
    ("leader", "lead"),
    ("leaders", "lead"),
    ("preferred_leader", "lead"),
    ("cluster_size", "quorum_size"),
    ("replicas", "quorum_size"),
    ("token", "cluster_token"),
    ("nodes", "members"),
    ("peers", "members"),
    ("peer_url", "peer"),
    ("peer_urls", "peer"),
    ("client_url", "client"),
    ("client_urls", "client"),
    ("heartbeat_interval", "heartbeat"),
    ("election_timeout", "election"),
    ("rtt", "round_trip"),
    ("latency", "round_trip"),
    ("level", "reads"),
    ("consistency", "level"),
    ("consistency", "reads"),
    ("failures", "failure"),
    ("hot_clients", "conflicting_clients"),
];

/// Whether two words are the same but for capitals, spaces and hyphens.
fn is_same(a: &str, b: &str) -> bool {
    let letters = |word: &str| word.chars().filter(|c| !" -_".contains(*c)).flat_map(char::to_lowercase).collect::<String>();
    letters(a) == letters(b)
}

/// What to write for a character that word processors and web pages put in a plain one's place.
fn plain(character: char) -> Option<String> {
    let (name, instead) = match character {
        '“' | '”' | '„' | '«' | '»' | '‘' | '’' | '‚' | '＂' => ("a typographic quotation mark", "`\"`"),
        '\u{a0}' | '\u{202f}' | '\u{2000}'..='\u{200b}' | '\u{3000}' | '\u{feff}' => ("a special space", "a plain space"),
        '＝' => ("a full-width sign", "`=`"),
        '–' | '—' | '−' => ("a dash", "`-`"),
        '`' => ("a backquote, perhaps of a Markdown fence", "nothing, or `\"`"),
        _ => return None,
    };
    Some(format!("this is {name} (U+{:04X}): write {instead}", u32::from(character)))
}

fn list(mut words: Vec<&str>) -> String {
    words.dedup();
    words.iter().map(|w| format!("`{w}`")).collect::<Vec<_>>().join(", ")
}

impl System {
    /// Reads a system; refuses what [`System::validate`] refuses.
    pub fn from_toml(text: &str) -> Result<Self, Invalid> {
        Document::read(text).into_system()
    }
}
