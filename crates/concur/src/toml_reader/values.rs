//! Parses the value of one key according to its [`Kind`], and reports invalid values.

use super::{Reader, Section, format_choices};
use crate::Finding;
use crate::schema::{Field, Key, Kind, Presence, Value};
use crate::spelling::nearest;
use concur_core::{Freshness, parse_duration, parse_size};
use concur_decision::DecisionMaking;
use toml::de::DeValue;

impl<'t> Reader<'t> {
    /// Reads the keys of a schema table into `owner`.
    pub(super) fn keys<T>(&mut self, section: &mut Section<'t>, keys: &[Key<T>], owner: &mut T) {
        for key in keys {
            self.assign(section, key.name, key.kind, |value| (key.set)(owner, value));
            if key.presence == Presence::Required && !section.has(key.name) {
                self.report_missing_key(section, key.name);
            }
        }
    }

    /// Reads a key that is not in the schema. Returns whether it is present and valid.
    pub(super) fn read<F: Field>(&mut self, section: &mut Section<'t>, key: &'static str, kind: Kind, into: &mut F) -> bool {
        self.assign(section, key, kind, |value| F::from_value(value).map(|value| *into = value))
    }

    fn assign(&mut self, section: &mut Section<'t>, key: &'static str, kind: Kind, set: impl FnOnce(Value) -> Option<()>) -> bool {
        let Some((field, value)) = self.value(section, key) else { return false };
        let Some(value) = self.parse(&field, value, kind) else { return false };
        self.expect(&field, kind, set(value)).is_some()
    }

    fn parse(&mut self, field: &str, value: &DeValue<'_>, kind: Kind) -> Option<Value> {
        match kind {
            Kind::Boolean => self.expect(field, kind, value.as_bool()).map(Value::Boolean),
            Kind::Count => {
                let number = value.as_integer().and_then(|i| u64::from_str_radix(i.as_str(), i.radix()).ok());
                self.expect(field, kind, number).map(Value::Integer)
            }
            Kind::Size => {
                let text = value.as_str().or_else(|| value.as_integer().filter(|i| i.radix() == 10).map(|i| i.as_str()));
                self.expect(field, kind, text.and_then(parse_size)).map(Value::Integer)
            }
            Kind::Duration => self.duration(field, value),
            Kind::Text => self.expect(field, kind, value.as_str()).map(|text| Value::Text(text.into())),
            Kind::Texts => self.strings(field, value).map(Value::Texts),
            Kind::Names => value.as_str().map(|name| vec![name.into()]).or_else(|| self.strings(field, value)).map(Value::Texts),
            Kind::RegionPair => Some(Value::Texts(self.strings(field, value).unwrap_or_default())),
            Kind::Keyword(words) => {
                let text = self.expect(field, kind, value.as_str())?;
                let words: Vec<_> = words.iter().map(|word| (*word, *word)).collect();
                self.one_of(field.into(), text, &words).map(|word| Value::Text(word.into()))
            }
            Kind::Strategy => {
                let name = self.expect(field, kind, value.as_str())?;
                self.find_strategy(field.into(), name).to_value()
            }
            Kind::ReadLevel => {
                let text = self.expect(field, kind, value.as_str())?;
                let names = Freshness::ALL.map(|level| (level.to_string(), level));
                let words = names.each_ref().map(|(name, level)| (name.as_str(), *level));
                text.parse().ok().or_else(|| self.one_of(field.into(), text, &words)).to_value()
            }
        }
    }

    /// Reports an invalid value if `parsed` is `None`.
    fn expect<V>(&mut self, field: &str, kind: Kind, parsed: Option<V>) -> Option<V> {
        if parsed.is_none() {
            self.report_invalid_value(field.into(), kind.expected());
        }
        parsed
    }

    /// Parses a list of strings. Other elements are reported and skipped.
    fn strings(&mut self, field: &str, value: &DeValue<'_>) -> Option<Vec<String>> {
        let array = self.expect(field, Kind::Texts, value.as_array())?;
        let mut texts = Vec::new();
        for (i, value) in array.iter().enumerate() {
            let field = format!("{field}[{i}]");
            texts.extend(self.expect(&field, Kind::Text, value.get_ref().as_str()).map(String::from));
            self.spans.insert(field, value.span());
        }
        Some(texts)
    }

    fn duration(&mut self, field: &str, value: &DeValue<'_>) -> Option<Value> {
        if let Some(duration) = value.as_str().and_then(parse_duration) {
            return Some(Value::Duration(duration));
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
            Err(_) => format!("use {}", Kind::Duration.expected()),
        };
        let why = "a bare number is ambiguous: some programs read it as seconds, others as milliseconds";
        self.findings.push(Finding::error("C003", field, format!("{given} is not a duration with a unit"), why, fix));
        None
    }

    pub(super) fn one_of<T: Copy>(&mut self, field: String, text: &str, words: &[(&str, T)]) -> Option<T> {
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

    pub(super) fn find_strategy(&mut self, field: String, name: &str) -> Option<DecisionMaking> {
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

/// Compares two words, ignoring case, spaces, hyphens and underscores.
fn eq_normalized(a: &str, b: &str) -> bool {
    let normalize = |word: &str| word.chars().filter(|c| !" -_".contains(*c)).flat_map(char::to_lowercase).collect::<String>();
    normalize(a) == normalize(b)
}
