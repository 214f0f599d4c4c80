//! Parses a system from TOML and records the source location of every value.
//!
//! The document is walked by hand rather than deserialised, so that the first error does not hide the others. An invalid value is reported
//! and replaced by its default, and parsing continues. Validation then skips the fields that already have a finding.

mod scenario;

use crate::spelling::nearest;
use crate::validation;
use crate::{Bandwidth, Execution, Security, TlsOptions, Transport, Version, Volume};
use crate::{
    Finding, Level, Link, Location, Member, Namespace, Network, Order, PeerManagement, Prediction, Quorums, Region, Scenario, System,
    ValidationError,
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

/// A parsed system file, with its findings and source locations.
#[derive(Debug, Clone)]
pub struct Document {
    system: System,
    scenario: Scenario,
    findings: Vec<Finding>,
    places: BTreeMap<String, Location>,
}

impl Document {
    /// Parses and validates `text`. Problems are reported by [`findings`](Self::findings).
    pub fn read(text: &str) -> Self {
        Self::read_with_overrides(text, |_| {})
    }

    /// Parses `text`, applies `overrides` to the system, and validates the result.
    pub fn read_with_overrides(text: &str, overrides: impl FnOnce(&mut System)) -> Self {
        let mut reader = Reader { lines: LineIndex::new(text), findings: Vec::new(), spans: BTreeMap::new() };
        let (table, errors) = DeTable::parse_recoverable(text);
        if table.get_ref().is_empty() && errors.is_empty() {
            reader.report_empty_file();
        }
        for error in errors {
            reader.report_syntax_error(&error);
        }
        let (mut system, scenario) = reader.system(table.get_ref());
        overrides(&mut system);
        let Reader { mut findings, spans, lines, .. } = reader;
        let read: BTreeSet<String> = findings.iter().map(|f| f.field.clone()).collect();
        findings.extend(validation::check(&system).into_iter().filter(|f| !read.contains(&f.field)));
        let places = spans.into_iter().map(|(field, span)| (field, lines.location(span.start))).collect();
        let mut document = Self { system, scenario, findings, places };
        document.locate();
        document
    }

    /// Returns all errors and warnings, in file order.
    pub fn findings(&self) -> &[Finding] {
        &self.findings
    }

    /// Returns the location of a field's value, if the file sets the field.
    pub fn place(&self, field: &str) -> Option<Location> {
        self.places.get(field).copied()
    }

    /// Returns every field that the file sets, with its location.
    pub fn places(&self) -> impl Iterator<Item = (&str, Location)> {
        self.places.iter().map(|(field, place)| (field.as_str(), *place))
    }

    /// Returns the system, with defaults in place of invalid values.
    pub(crate) fn system(&self) -> &System {
        &self.system
    }

    /// Returns the scenario tables of the file. The scenario's `system` field is the default system.
    pub fn scenario(&self) -> &Scenario {
        &self.scenario
    }

    /// Returns the system's prediction, or `None` if the file has errors.
    pub fn prediction(&self) -> Option<Prediction> {
        (!self.is_invalid()).then(|| self.system.predict())
    }

    /// Returns whether the file has errors. Warnings are ignored.
    pub fn is_invalid(&self) -> bool {
        self.findings.iter().any(Finding::is_error)
    }

    /// Converts the document into its system.
    ///
    /// # Errors
    ///
    /// Returns all findings if at least one is an error.
    pub fn into_system(self) -> Result<System, ValidationError> {
        if self.is_invalid() { Err(ValidationError { findings: self.findings }) } else { Ok(self.system) }
    }

    /// Gives each finding the location of its field, or of the nearest enclosing field, and sorts the findings.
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

/// A text with the offset of each line start.
struct LineIndex<'t> {
    text: &'t str,
    starts: Vec<usize>,
}

impl<'t> LineIndex<'t> {
    fn new(text: &'t str) -> Self {
        Self { text, starts: std::iter::once(0).chain(text.match_indices('\n').map(|(at, _)| at + 1)).collect() }
    }

    fn location(&self, at: usize) -> Location {
        let line = self.starts.partition_point(|start| *start <= at);
        let before = self.text.get(self.starts[line - 1]..at.min(self.text.len())).unwrap_or_default();
        Location { line, column: before.chars().count() + 1 }
    }
}

struct Reader<'t> {
    lines: LineIndex<'t>,
    findings: Vec<Finding>,
    spans: BTreeMap<String, Range<usize>>,
}

/// A TOML table, with the keys that the parser has looked up so far.
struct Section<'t> {
    path: String,
    table: &'t DeTable<'t>,
    known_keys: Vec<&'static str>,
}

impl<'t> Section<'t> {
    fn new(path: impl Into<String>, table: &'t DeTable<'t>) -> Self {
        Self { path: path.into(), table, known_keys: Vec::new() }
    }

    fn field(&self, key: &str) -> String {
        if self.path.is_empty() { key.into() } else { format!("{}.{key}", self.path) }
    }

    fn has(&self, key: &str) -> bool {
        self.table.keys().any(|k| k.get_ref() == key)
    }

    fn get(&mut self, key: &'static str) -> Option<&'t Spanned<DeValue<'t>>> {
        self.known_keys.push(key);
        self.table.iter().find(|(k, _)| k.get_ref() == key).map(|(_, value)| value)
    }
}

impl<'t> Reader<'t> {
    fn report_syntax_error(&mut self, error: &toml::de::Error) {
        let at = error.span().map_or(0, |span| span.start);
        let why = "the text after a syntax error may be misread";
        let rest = self.lines.text.get(at..).unwrap_or_default();
        let fix = rest.chars().next().and_then(lookalike_hint).unwrap_or_else(|| "correct the line; see toml.io for the syntax".into());
        let mut finding = Finding::error("C001", "file", format!("invalid TOML: {}", error.message()), why, fix);
        finding.place = Some(self.lines.location(at));
        self.findings.push(finding);
    }

    fn report_empty_file(&mut self) {
        let why = "an empty file is often the result of a failed export or copy";
        let fix = "add `[[members]]`, or ignore this warning if you want three members on free local ports";
        self.findings.push(Finding::warning("C007", "file", "the file is empty, so every setting has its default".into(), why, fix));
    }

    fn system(&mut self, table: &'t DeTable<'t>) -> (System, Scenario) {
        let mut system = System::default();
        let mut root = Section::new("", table);
        let members = self.tables(&mut root, "members").into_iter().map(|s| self.member(s)).collect::<Vec<_>>();
        system.quorum_size = if members.is_empty() { system.quorum_size } else { members.len() };
        system.members = members;
        if let Some(section) = self.table(&mut root, "system") {
            self.system_section(section, &mut system);
        }
        if let Some(section) = self.table(&mut root, "network") {
            self.network(section, &mut system);
        }
        if let Some(section) = self.table(&mut root, "quorums") {
            self.quorums(section, &mut system);
        }
        if let Some(section) = self.table(&mut root, "timeouts") {
            self.timeouts(section, &mut system);
        }
        if let Some(section) = self.table(&mut root, "limits") {
            self.limits(section, &mut system);
        }
        if let Some(section) = self.table(&mut root, "goals") {
            self.goals(section, &mut system);
        }
        if let Some(mut section) = self.table(&mut root, "etcd") {
            self.string(&mut section, "namespace", &mut system.etcd_namespace);
            self.report_unknown_keys(section);
        }
        if let Some(mut section) = self.table(&mut root, "security") {
            self.boolean(&mut section, "insecure", &mut system.insecure);
            self.security(section, &mut system.security);
        }
        if let Some(section) = self.table(&mut root, "regions") {
            system.regions = self.regions(section);
        }
        let mut bandwidths = Vec::new();
        system.links = self.links(&mut root, &mut bandwidths);
        let (namespaces, tables): (_, Vec<_>) = self.tables(&mut root, "namespace").into_iter().map(|s| self.namespace(s)).unzip();
        system.namespaces = namespaces;
        let scenario = Scenario { bandwidths, ..self.scenario(&mut root, tables) };
        // A link may name any region of the scenario.
        let linked: BTreeSet<&String> = system.links.iter().flat_map(|link| [&link.between.0, &link.between.1]).collect();
        let missing: Vec<String> =
            scenario.region_names().filter(|name| linked.contains(name) && !system.is_known_region(name)).cloned().collect();
        system.regions.extend(missing.into_iter().map(|name| (name, Region::default())));
        self.report_unknown_keys(root);
        (system, scenario)
    }

    fn system_section(&mut self, mut section: Section<'t>, system: &mut System) {
        self.count(&mut section, "quorum_size", &mut system.quorum_size);
        if let Some(strategy) = self.strategy(&mut section) {
            system.decision_making = strategy;
        }
        self.names(&mut section, "lead", &mut system.lead);
        self.keyword(&mut section, "execution", &[("on-commit", Execution::OnCommit)], &mut system.execution);
        self.keyword(
            &mut section,
            "peer_management",
            &[("static", PeerManagement::Static), ("dynamic", PeerManagement::Dynamic)],
            &mut system.peer_management,
        );
        self.keyword(&mut section, "order", ORDERS, &mut system.order);
        let mut data_dir = system.data_dir.display().to_string();
        self.string(&mut section, "data_dir", &mut data_dir);
        system.data_dir = data_dir.into();
        self.string(&mut section, "cluster_token", &mut system.cluster_token);
        self.report_unknown_keys(section);
    }

    fn network(&mut self, mut section: Section<'t>, system: &mut System) {
        let mut volume = Volume::Broadcast;
        self.keyword(&mut section, "volume", &[("broadcast", Volume::Broadcast), ("thrifty", Volume::Thrifty)], &mut volume);
        let grpc = Network::Stream { protocol: Transport::Grpc, volume };
        system.network = grpc;
        self.keyword(&mut section, "protocol", &[("grpc", grpc), ("in-process", Network::InProcess)], &mut system.network);
        self.report_unknown_keys(section);
    }

    fn quorums(&mut self, mut section: Section<'t>, system: &mut System) {
        let defaults = system.quorum_system();
        let size = |phase| defaults.size(phase);
        use concur_core::Phase;
        let (mut prepare, mut accept, mut fast) = (size(Phase::Prepare), size(Phase::Accept), size(Phase::Fast));
        self.count(&mut section, "prepare", &mut prepare);
        self.count(&mut section, "accept", &mut accept);
        self.count(&mut section, "fast", &mut fast);
        if !section.table.is_empty() {
            system.quorums = Quorums::Counts { prepare, accept, fast };
        }
        self.report_unknown_keys(section);
    }

    fn timeouts(&mut self, mut section: Section<'t>, system: &mut System) {
        let timeouts = &mut system.timeouts;
        self.duration(&mut section, "heartbeat", &mut timeouts.heartbeat);
        self.duration(&mut section, "election", &mut timeouts.election);
        self.duration(&mut section, "request", &mut timeouts.request);
        self.duration(&mut section, "stop", &mut timeouts.stop);
        self.report_unknown_keys(section);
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
        self.report_unknown_keys(section);
    }

    fn goals(&mut self, mut section: Section<'t>, system: &mut System) {
        let mut latency = Duration::ZERO;
        if self.duration(&mut section, "write_latency", &mut latency) {
            system.goals.write_latency = Some(latency);
        }
        self.count(&mut section, "regions_lost", &mut system.goals.regions_lost);
        self.report_unknown_keys(section);
    }

    fn security(&mut self, mut section: Section<'t>, security: &mut Security) {
        const VERSIONS: &[(&str, Version)] = &[("TLS1.2", Version::V12), ("TLS1.3", Version::V13)];
        self.strings(&mut section, "cipher_suites", &mut security.rules.cipher_suites);
        self.keyword(&mut section, "tls_version_min", VERSIONS, &mut security.rules.version_min);
        self.keyword(&mut section, "tls_version_max", VERSIONS, &mut security.rules.version_max);
        self.count(&mut section, "self_signed_years", &mut security.self_signed_years);
        if let Some(inner) = self.table(&mut section, "client") {
            self.tls(inner, &mut security.client);
        }
        if let Some(inner) = self.table(&mut section, "peer") {
            self.tls(inner, &mut security.peer);
        }
        self.report_unknown_keys(section);
    }

    fn tls(&mut self, mut section: Section<'t>, tls: &mut TlsOptions) {
        self.path(&mut section, "cert_file", &mut tls.cert_file);
        self.path(&mut section, "key_file", &mut tls.key_file);
        self.path(&mut section, "client_cert_file", &mut tls.client_cert_file);
        self.path(&mut section, "client_key_file", &mut tls.client_key_file);
        self.path(&mut section, "trusted_ca_file", &mut tls.trusted_ca_file);
        self.path(&mut section, "crl_file", &mut tls.crl_file);
        self.boolean(&mut section, "client_cert_auth", &mut tls.client_cert_auth);
        self.boolean(&mut section, "auto", &mut tls.auto);
        self.strings(&mut section, "allowed_names", &mut tls.allowed_names);
        self.strings(&mut section, "allowed_hosts", &mut tls.allowed_hosts);
        self.report_unknown_keys(section);
    }

    fn regions(&mut self, section: Section<'t>) -> BTreeMap<String, Region> {
        let mut regions = BTreeMap::new();
        for (name, value) in section.table {
            let field = section.field(name.get_ref());
            let mut region = Region::default();
            if let Some(mut inner) = self.as_table(field, value) {
                self.string(&mut inner, "jurisdiction", &mut region.jurisdiction);
                self.report_unknown_keys(inner);
            }
            regions.insert(name.get_ref().to_string(), region);
        }
        regions
    }

    fn member(&mut self, mut section: Section<'t>) -> Member {
        let mut member = Member::new("", "", "");
        self.required_string(&mut section, "name", &mut member.name);
        self.string(&mut section, "region", &mut member.region);
        self.required_string(&mut section, "peer", &mut member.peer);
        self.string(&mut section, "client", &mut member.client);
        self.count(&mut section, "weight", &mut member.weight);
        self.report_unknown_keys(section);
        member
    }

    /// Parses `[[link]]` tables. Returns the links that have a round trip, and appends every bandwidth to `bandwidths`.
    fn links(&mut self, root: &mut Section<'t>, bandwidths: &mut Vec<Bandwidth>) -> Vec<Link> {
        let is_bandwidth_only = |section: &Section<'t>| section.has("bandwidth") && !section.has("round_trip");
        let mut sections: Vec<_> =
            self.tables(root, "link").into_iter().map(|section| (self.spans.remove(&section.path), section)).collect();
        // Findings name a link by its index in `System::links`.
        sections.sort_by_key(|(_, section)| is_bandwidth_only(section));
        let mut links = Vec::new();
        for (index, (span, mut section)) in sections.into_iter().enumerate() {
            section.path = format!("link[{index}]");
            self.spans.extend(span.map(|span| (section.path.clone(), span)));
            let mut names = Vec::new();
            self.strings(&mut section, "between", &mut names);
            let between = <[String; 2]>::try_from(names).ok().map(|[a, b]| (a, b));
            if between.is_none() && (section.has("between") || !is_bandwidth_only(&section)) {
                self.report_invalid_value(section.field("between"), "a list of two region names");
            }
            let mut round_trip = Duration::ZERO;
            self.duration(&mut section, "round_trip", &mut round_trip);
            if !section.has("round_trip") && !section.has("bandwidth") {
                self.report_missing_key(&section, "round_trip");
            }
            bandwidths.extend(self.bandwidth(&mut section).map(|bits_per_second| Bandwidth { between: between.clone(), bits_per_second }));
            if !is_bandwidth_only(&section) {
                links.push(Link { between: between.unwrap_or_default(), round_trip });
            }
            self.report_unknown_keys(section);
        }
        links
    }

    fn namespace(&mut self, mut section: Section<'t>) -> (Namespace, NamespaceTables<'t>) {
        let mut namespace = Namespace::new("");
        self.required_string(&mut section, "name", &mut namespace.name);
        namespace.decision_making = self.strategy(&mut section);
        self.keyword(&mut section, "order", ORDERS, &mut namespace.order);
        self.strings(&mut section, "members", &mut namespace.members);
        self.read_level(&mut section, "reads", &mut namespace.reads, &mut namespace.freshness);
        self.string(&mut section, "jurisdiction", &mut namespace.jurisdiction);
        let tables = NamespaceTables {
            name: namespace.name.clone(),
            order: section.has("order").then_some(namespace.order),
            clients: self.table(&mut section, "clients"),
            workload: self.table(&mut section, "workload"),
        };
        self.report_unknown_keys(section);
        (namespace, tables)
    }

    fn strategy(&mut self, section: &mut Section<'t>) -> Option<DecisionMaking> {
        let mut name = String::new();
        if !self.string(section, "decision_making", &mut name) {
            return None;
        }
        self.find_strategy(section.field("decision_making"), &name)
    }

    fn find_strategy(&mut self, field: String, name: &str) -> Option<DecisionMaking> {
        let has_name =
            |strategy: &&concur_core::Strategy| eq_normalized(name, strategy.traits.name) || eq_normalized(name, strategy.traits.title);
        let found = concur_decision::registry().iter().find(has_name).copied().map(DecisionMaking::from);
        if found.is_none() {
            let names: Vec<&str> = concur_decision::registry().iter().map(|s| s.traits.name).collect();
            let suggestion = nearest(name, names.iter().copied()).map(|n| format!("; did you mean `{n}`?")).unwrap_or_default();
            let what = format!("unknown strategy `{name}`{suggestion}");
            let fix = format!("choose one of {}; `concur strategies` describes them", format_choices(names));
            let why = "the strategy selects the consensus protocol, so there is no fallback to the default";
            self.findings.push(Finding::error("C005", field, what, why, fix));
        }
        found
    }
}

const ORDERS: &[(&str, Order)] = &[("total", Order::Total), ("per-key", Order::PerKey)];

/// Parsers for each value type.
impl<'t> Reader<'t> {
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
                self.report_invalid_value(field, "a table");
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
            self.report_invalid_value(field, "a list of tables, each under `[[ ]]`");
            return Vec::new();
        };
        array.iter().enumerate().filter_map(|(i, value)| self.as_table(format!("{field}[{i}]"), value)).collect()
    }

    fn string(&mut self, section: &mut Section<'t>, key: &'static str, into: &mut String) -> bool {
        let Some((field, value)) = self.value(section, key) else { return false };
        match value.as_str() {
            Some(text) => *into = text.to_string(),
            None => self.report_invalid_value(field, "a quoted string"),
        }
        value.is_str()
    }

    fn required_string(&mut self, section: &mut Section<'t>, key: &'static str, into: &mut String) {
        if !self.string(section, key, into) && !section.has(key) {
            self.report_missing_key(section, key);
        }
    }

    fn path(&mut self, section: &mut Section<'t>, key: &'static str, into: &mut PathBuf) {
        let mut text = String::new();
        if self.string(section, key, &mut text) {
            *into = text.into();
        }
    }

    fn strings(&mut self, section: &mut Section<'t>, key: &'static str, into: &mut Vec<String>) {
        let Some((field, value)) = self.value(section, key) else { return };
        let Some(array) = value.as_array() else { return self.report_invalid_value(field, "a list of strings") };
        for (i, value) in array.iter().enumerate() {
            let field = format!("{field}[{i}]");
            self.spans.insert(field.clone(), value.span());
            match value.get_ref().as_str() {
                Some(text) => into.push(text.to_string()),
                None => self.report_invalid_value(field, "a quoted string"),
            }
        }
    }

    /// Parses a list of names or a single name.
    fn names(&mut self, section: &mut Section<'t>, key: &'static str, into: &mut Vec<String>) {
        let mut name = String::new();
        if section.get(key).is_some_and(|value| value.get_ref().is_str()) {
            self.string(section, key, &mut name);
            into.push(name);
        } else {
            self.strings(section, key, into);
        }
    }

    fn boolean(&mut self, section: &mut Section<'t>, key: &'static str, into: &mut bool) {
        let Some((field, value)) = self.value(section, key) else { return };
        match value.as_bool() {
            Some(flag) => *into = flag,
            None => self.report_invalid_value(field, "`true` or `false`, without quotation marks"),
        }
    }

    fn count<N: TryFrom<u64>>(&mut self, section: &mut Section<'t>, key: &'static str, into: &mut N) {
        let Some((field, value)) = self.value(section, key) else { return };
        let number = value.as_integer().and_then(|i| u64::from_str_radix(i.as_str(), i.radix()).ok());
        match number.and_then(|n| N::try_from(n).ok()) {
            Some(number) => *into = number,
            None => self.report_invalid_value(field, "a non-negative integer, without quotation marks"),
        }
    }

    fn size<N: TryFrom<u64>>(&mut self, section: &mut Section<'t>, key: &'static str, into: &mut N) {
        let Some((field, value)) = self.value(section, key) else { return };
        let text = value.as_str().or_else(|| value.as_integer().filter(|i| i.radix() == 10).map(|i| i.as_str()));
        match text.and_then(parse_size).and_then(|n| N::try_from(n).ok()) {
            Some(bytes) => *into = bytes,
            None => self.report_invalid_value(field, "a size such as \"16 MiB\", or a number of bytes"),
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
            Ok(_) => format!("use \"{number} ms\" or \"{number} s\""),
            Err(_) => "use a number with a unit, such as \"100 ms\" or \"2 s\"".into(),
        };
        let why = "a bare number is ambiguous: some programs read it as seconds, others as milliseconds";
        self.findings.push(Finding::error("C003", field, format!("{given} is not a duration with a unit"), why, fix));
        false
    }

    fn keyword<T: Copy>(&mut self, section: &mut Section<'t>, key: &'static str, words: &[(&str, T)], into: &mut T) {
        let Some((field, value)) = self.value(section, key) else { return };
        let Some(text) = value.as_str() else { return self.report_invalid_value(field, "a quoted string") };
        *into = self.one_of(field, text, words).unwrap_or(*into);
    }

    fn one_of<T: Copy>(&mut self, field: String, text: &str, words: &[(&str, T)]) -> Option<T> {
        match words.iter().find(|(word, _)| eq_normalized(word, text)) {
            Some((_, value)) => Some(*value),
            None => {
                let suggestion = nearest(text, words.iter().map(|w| w.0)).map(|w| format!("; did you mean `{w}`?")).unwrap_or_default();
                let what = format!("invalid value `{text}`{suggestion}");
                let fix = format!("choose one of {}", format_choices(words.iter().map(|w| w.0).collect()));
                self.findings.push(Finding::error("C004", field, what, "falling back to the default would hide a mistake", fix));
                None
            }
        }
    }

    fn read_level(&mut self, section: &mut Section<'t>, key: &'static str, level: &mut Level, freshness: &mut Option<Freshness>) {
        let Some((field, value)) = self.value(section, key) else { return };
        let Some(text) = value.as_str() else { return self.report_invalid_value(field, "a quoted string") };
        let names = Freshness::ALL.map(|level| (level.to_string(), level));
        let words = names.each_ref().map(|(name, level)| (name.as_str(), *level));
        match text.parse().ok().or_else(|| self.one_of(field, text, &words)) {
            Some(Freshness::Strong) => (*level, *freshness) = (Level::Strong, None),
            Some(Freshness::Eventual) => (*level, *freshness) = (Level::Eventual, None),
            other => *freshness = other,
        }
    }

    fn report_invalid_value(&mut self, field: String, expected: &str) {
        let why = "values are not converted between types, because a conversion could change their meaning";
        self.findings.push(Finding::error("C004", field, format!("expected {expected}"), why, format!("use {expected}")));
    }

    fn report_missing_key(&mut self, section: &Section<'t>, key: &str) {
        let what = format!("missing key `{key}`");
        let why = "this key has no default";
        self.findings.push(Finding::error("C006", section.field(key), what, why, format!("add `{key} = …`")));
    }

    fn report_unknown_keys(&mut self, section: Section<'t>) {
        let unknown = section.table.keys().filter(|key| !section.known_keys.contains(&key.get_ref().as_ref()));
        for key in unknown.take(UNKNOWN_KEYS_MAX) {
            let name: &str = key.get_ref();
            let field = section.field(name);
            self.spans.insert(field.clone(), key.span());
            let synonym =
                KEY_SYNONYMS.iter().filter(|(other, _)| *other == name).map(|(_, key)| *key).find(|key| section.known_keys.contains(key));
            let suggestion = synonym.or_else(|| nearest(name, section.known_keys.iter().copied()));
            let suggestion = suggestion.map(|n| format!("; did you mean `{n}`?")).unwrap_or_default();
            let what = format!("unknown key `{name}`{suggestion}");
            let fix = format!("remove it, or use one of {}", format_choices(section.known_keys.clone()));
            self.findings.push(Finding::error("C002", field, what, "ignoring the key would hide a mistake", fix));
        }
    }
}

/// The maximum number of unknown keys reported per table. A file with more is probably not a system file.
const UNKNOWN_KEYS_MAX: usize = 50;

/// Names that other software and Concur's own flags use for a key, paired with the key. Used for suggestions.
const KEY_SYNONYMS: &[(&str, &str)] = &[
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

/// Compares two words, ignoring case, spaces, hyphens and underscores.
fn eq_normalized(a: &str, b: &str) -> bool {
    let normalize = |word: &str| word.chars().filter(|c| !" -_".contains(*c)).flat_map(char::to_lowercase).collect::<String>();
    normalize(a) == normalize(b)
}

/// Returns a fix for a lookalike character that word processors and web pages substitute for ASCII.
fn lookalike_hint(character: char) -> Option<String> {
    let (name, replacement) = match character {
        '“' | '”' | '„' | '«' | '»' | '‘' | '’' | '‚' | '＂' => ("a typographic quotation mark", "`\"`"),
        '\u{a0}' | '\u{202f}' | '\u{2000}'..='\u{200b}' | '\u{3000}' | '\u{feff}' => ("a special space", "a plain space"),
        '＝' => ("a full-width equals sign", "`=`"),
        '–' | '—' | '−' => ("a dash", "`-`"),
        '`' => ("a backtick, perhaps from a Markdown fence", "nothing, or `\"`"),
        _ => return None,
    };
    Some(format!("this is {name} (U+{:04X}): replace it with {replacement}", u32::from(character)))
}

fn format_choices(mut words: Vec<&str>) -> String {
    words.dedup();
    words.iter().map(|w| format!("`{w}`")).collect::<Vec<_>>().join(", ")
}

impl System {
    /// Parses and validates a system.
    ///
    /// # Errors
    ///
    /// Returns all findings if the text cannot be parsed or [`System::validate`] rejects the system.
    pub fn from_toml(text: &str) -> Result<Self, ValidationError> {
        Document::read(text).into_system()
    }
}
