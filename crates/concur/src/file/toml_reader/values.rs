//! Parses the value of one key according to its [`Kind`], and reports invalid values.

use super::{Section, TomlReader, format_choices};
use crate::Finding;
use crate::file::schema::{Field, Key, Kind, Presence, Value};
use concur_base::{Level, parse_duration, parse_size};
use concur_decision::DecisionMaking;
use concur_regions::closest_match;
use toml::de::DeValue;

const LOCAL_READS_EXAMPLE: &str = "`local_reads = \"300 ms\"`";

impl<'t> TomlReader<'t> {
    /// Reads the keys of a schema table into `owner`.
    pub(super) fn read_keys<T>(&mut self, section: &mut Section<'t>, keys: &[Key<T>], owner: &mut T) {
        for key in keys {
            self.parse_and_set(section, key.name, key.kind, |value| (key.set)(owner, value));
            if key.presence == Presence::Required && !section.has_key(key.name) {
                self.report_missing_key(section, key.name);
            }
        }
    }

    /// Reads a key that is not in the schema. Returns whether it is present and valid.
    pub(super) fn read_key<F: Field>(&mut self, section: &mut Section<'t>, key: &'static str, kind: Kind, output: &mut F) -> bool {
        self.parse_and_set(section, key, kind, |value| F::from_value(value).map(|value| *output = value))
    }

    fn parse_and_set(&mut self, section: &mut Section<'t>, key: &'static str, kind: Kind, set: impl FnOnce(Value) -> Option<()>) -> bool {
        let Some((field, value)) = self.take_value(section, key) else { return false };
        let Some(value) = self.parse_value(&field, value, kind) else { return false };
        self.report_if_none(&field, kind, set(value)).is_some()
    }

    fn parse_value(&mut self, field: &str, value: &DeValue<'_>, kind: Kind) -> Option<Value> {
        match kind {
            Kind::Boolean => self.report_if_none(field, kind, value.as_bool()).map(Value::Boolean),
            Kind::Count => {
                let number = value.as_integer().and_then(|i| u64::from_str_radix(i.as_str(), i.radix()).ok());
                self.report_if_none(field, kind, number).map(Value::Integer)
            }
            Kind::Size => {
                let text = value.as_str().or_else(|| value.as_integer().filter(|i| i.radix() == 10).map(|i| i.as_str()));
                self.report_if_none(field, kind, text.and_then(parse_size)).map(Value::Integer)
            }
            Kind::Duration => self.parse_duration_value(field, value),
            Kind::Text => self.report_if_none(field, kind, value.as_str()).map(|text| Value::Text(text.into())),
            Kind::Texts => self.parse_strings(field, value).map(Value::Texts),
            Kind::Names => value.as_str().map(|name| vec![name.into()]).or_else(|| self.parse_strings(field, value)).map(Value::Texts),
            Kind::RegionPair => Some(Value::Texts(self.parse_strings(field, value).unwrap_or_default())),
            Kind::Keyword(keywords) => {
                let text = self.report_if_none(field, kind, value.as_str())?;
                let keywords: Vec<_> = keywords.iter().map(|word| (*word, *word)).collect();
                self.parse_keyword(field.into(), text, &keywords).map(|word| Value::Text(word.into()))
            }
            Kind::Strategy => {
                let name = self.report_if_none(field, kind, value.as_str())?;
                self.find_strategy(field.into(), name).to_value()
            }
            Kind::ReadLevel => {
                let text = self.report_if_none(field, kind, value.as_str())?;
                if eq_normalized(text, "local") {
                    let why = "local reads are `strong` reads that a namespace's members serve from their own copies";
                    let fix = format!(
                        "remove this key, and write {LOCAL_READS_EXAMPLE} in the namespace's table; or use a weaker level, such as `eventual`"
                    );
                    self.findings.push(Finding::error("C004", field, format!("`{text}` is not a read level"), why, fix));
                    return None;
                }
                let names = Level::ALL.map(|level| (level.to_string(), level));
                let keywords = names.each_ref().map(|(name, level)| (name.as_str(), *level));
                text.parse().ok().or_else(|| self.parse_keyword(field.into(), text, &keywords)).to_value()
            }
        }
    }

    /// Reports an invalid value if `parsed` is `None`.
    fn report_if_none<V>(&mut self, field: &str, kind: Kind, parsed: Option<V>) -> Option<V> {
        if parsed.is_none() {
            self.report_invalid_value(field.into(), kind.expected_syntax());
        }
        parsed
    }

    /// Parses a list of strings. Other elements are reported and skipped.
    fn parse_strings(&mut self, field: &str, value: &DeValue<'_>) -> Option<Vec<String>> {
        let array = self.report_if_none(field, Kind::Texts, value.as_array())?;
        let mut texts = Vec::new();
        for (i, value) in array.iter().enumerate() {
            let field = format!("{field}[{i}]");
            texts.extend(self.report_if_none(&field, Kind::Text, value.get_ref().as_str()).map(String::from));
            self.spans.insert(field, value.span());
        }
        Some(texts)
    }

    fn parse_duration_value(&mut self, field: &str, value: &DeValue<'_>) -> Option<Value> {
        let is_history = field.ends_with(".history");
        if let Some(text) = value.as_str().filter(|text| is_history && text.trim().ends_with('M')) {
            let why = "a minute in place of a month would discard the history";
            let fix = "write minutes as \"15min\", and months in days, as \"30d\"";
            self.findings.push(Finding::error("C003", field, format!("\"{text}\" may mean minutes or months"), why, fix));
            return None;
        }
        if let Some(duration) = value.as_str().and_then(parse_duration) {
            return Some(Value::Duration(duration));
        }
        let source_text = match value {
            DeValue::Integer(i) => i.as_str().to_string(),
            DeValue::Float(f) => f.as_str().to_string(),
            DeValue::String(text) => format!("\"{text}\""),
            other => format!("a {}", other.type_str()),
        };
        let number = source_text.trim_matches('"');
        let fix = match number.parse::<f64>() {
            // The usual examples exceed the longest lease.
            _ if field.ends_with(".local_reads") => {
                format!("write a lease, such as {LOCAL_READS_EXAMPLE}, or remove the key to turn them off")
            }
            _ if is_history => "write a period, such as \"26h\" or \"7d\"".into(),
            Ok(_) => format!("use \"{number} ms\" or \"{number} s\""),
            Err(_) => format!("use {}", Kind::Duration.expected_syntax()),
        };
        let why = "a bare number is ambiguous: some programs read it as seconds, others as milliseconds";
        self.findings.push(Finding::error("C003", field, format!("{source_text} is not a duration with a unit"), why, fix));
        None
    }

    pub(super) fn parse_keyword<T: Copy>(&mut self, field: String, text: &str, keywords: &[(&str, T)]) -> Option<T> {
        match keywords.iter().find(|(word, _)| eq_normalized(word, text)) {
            Some((_, value)) => Some(*value),
            None => {
                let suggestion =
                    closest_match(text, keywords.iter().map(|w| w.0)).map(|w| format!("; did you mean `{w}`?")).unwrap_or_default();
                let what = format!("invalid value `{text}`{suggestion}");
                let fix = format!("choose one of {}", format_choices(keywords.iter().map(|w| w.0).collect()));
                self.findings.push(Finding::error("C004", field, what, "falling back to the default would hide a mistake", fix));
                None
            }
        }
    }

    pub(super) fn find_strategy(&mut self, field: String, name: &str) -> Option<DecisionMaking> {
        let has_name =
            |strategy: &&concur_base::Strategy| eq_normalized(name, strategy.traits.name) || eq_normalized(name, strategy.traits.title);
        let matching_strategy = crate::all_strategies().iter().find(has_name).copied().map(DecisionMaking::from);
        let is_its_variant = |strategy: &&concur_base::Strategy| eq_normalized(name, &format!("{}-direct", strategy.traits.name));
        if let (None, Some(protocol)) = (matching_strategy, concur_decision::registry().iter().find(is_its_variant)) {
            let what = format!("{} has no variant with direct votes", protocol.traits.title);
            let why = "it has no leader, so every member already counts the votes for its own writes";
            self.findings.push(Finding::error("C005", field, what, why, format!("use `{}`", protocol.traits.name)));
        } else if matching_strategy.is_none() {
            let names: Vec<&str> = crate::all_strategies().iter().map(|s| s.traits.name).collect();
            let suggestion = closest_match(name, names.iter().copied()).map(|n| format!("; did you mean `{n}`?")).unwrap_or_default();
            let what = format!("unknown strategy `{name}`{suggestion}");
            let fix = format!("choose one of {}; `concur strategy list` describes them", format_choices(names));
            let why = "the strategy selects the consensus protocol, so there is no fallback to the default";
            self.findings.push(Finding::error("C005", field, what, why, fix));
        }
        matching_strategy
    }
}

/// Compares two words, ignoring case, spaces, hyphens and underscores.
fn eq_normalized(a: &str, b: &str) -> bool {
    let normalize = |word: &str| word.chars().filter(|c| !" -_".contains(*c)).flat_map(char::to_lowercase).collect::<String>();
    normalize(a) == normalize(b)
}
