//! Finds the fields of a JSON request that a type ignores.
//!
//! A field is suspect if the decoded value, written as JSON again, lacks it. A known field is missing too if it has an alias, or if
//! `skip_serializing_if` has omitted it. So each suspect is *probed*: Serde refuses a repeated field only if the type knows it.

use serde::de::DeserializeOwned;
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

/// The most bytes that all probes of one request parse. A request that needs more is refused.
const PROBED_BYTES_MAX: usize = 16 << 20;

/// The fields of a JSON text whose value is not `null`. Each is keyed by a hash of its name and the names around it, and has the position of
/// its quoted name in each element of the enclosing arrays.
pub(super) struct Fields<'a> {
    json: &'a [u8],
    names: HashMap<u64, Vec<Range<usize>>>,
}

impl<'a> Fields<'a> {
    /// Lists the fields and bounds the depth, in one pass that does not recurse. It is the parser's job to reject a malformed text.
    pub(super) fn scan(json: &'a [u8], depth_max: usize) -> Result<Self, String> {
        let mut names: HashMap<_, Vec<_>> = HashMap::new();
        let mut enclosing_paths = Vec::new();
        let mut path = 0;
        let mut start = 0;

        while let Some(first) = json.get(start) {
            let end = start + if *first == b'"' { string_length(&json[start..]) } else { 1 };
            match first {
                b'[' | b'{' if enclosing_paths.len() == depth_max => {
                    return Err(format!("the request is nested more than {depth_max} levels deep"));
                }
                b'[' | b'{' => enclosing_paths.push(path),
                b']' | b'}' => path = enclosing_paths.pop().unwrap_or_default(),
                b'"' if begins_with_value(&json[end..]) => {
                    path = child_path(enclosing_paths.last().copied().unwrap_or_default(), &unquote(&json[start..end]));
                    names.entry(path).or_default().push(start..end);
                }
                _ => {}
            }
            start = end;
        }
        Ok(Self { json, names })
    }

    /// Fails if `T` ignores one of these fields. `kept` has the fields of the decoded value.
    pub(super) fn check_known<T: DeserializeOwned>(&self, kept: &Fields<'_>) -> Result<(), String> {
        let mut suspects = Vec::new();
        for (path, occurrences) in &self.names {
            if occurrences.len() > kept.names.get(path).map_or(0, Vec::len) {
                suspects.extend(occurrences);
            }
        }
        suspects.sort_by_key(|name| name.start);

        let probes_max = PROBED_BYTES_MAX / self.json.len().max(1);
        for (index, position) in suspects.into_iter().enumerate() {
            let name = unquote(&self.json[position.clone()]);
            if index >= probes_max {
                return Err(format!("the request has too many default values or aliases to check, such as {name:?}: omit or rename them"));
            }
            if serde_json::from_slice::<T>(&self.with_repeated_field(position)).is_ok() {
                return Err(format!("this member's machine would ignore the field {name:?}: correct or omit it, or upgrade the member"));
            }
        }
        Ok(())
    }

    fn with_repeated_field(&self, name: &Range<usize>) -> Vec<u8> {
        [&self.json[..name.end], b":null,", &self.json[name.start..]].concat()
    }
}

fn child_path(parent: u64, name: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    (parent, name).hash(&mut hasher);
    hasher.finish()
}

fn unquote(name: &[u8]) -> String {
    serde_json::from_slice(name).unwrap_or_default()
}

/// The length of the string at the start of `json`, with its quotes.
fn string_length(json: &[u8]) -> usize {
    let mut index = 1;
    while let Some(byte) = json.get(index) {
        match byte {
            b'"' => return index + 1,
            b'\\' => index += 2,
            _ => index += 1,
        }
    }
    json.len()
}

/// Whether `json` begins with a colon, and a value other than `null`.
fn begins_with_value(json: &[u8]) -> bool {
    let value = json.trim_ascii_start().strip_prefix(b":");
    value.is_some_and(|value| !value.trim_ascii_start().starts_with(b"null"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::parse_request;
    use serde::{Deserialize, Serialize};

    #[derive(Debug, Serialize, Deserialize)]
    struct Item {
        id: u64,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        urgent: bool,
    }

    #[derive(Debug, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Command {
        Order {
            #[serde(alias = "lines")]
            items: Vec<Item>,
            #[serde(default, skip_serializing_if = "Vec::is_empty")]
            tags: Vec<String>,
        },
        Cancel {},
    }

    #[test]
    fn known_fields_are_accepted_although_their_encoding_omits_them() {
        for json in [
            r#"{"type":"Order","items":[{"id":1},{"id":2,"urgent":false}],"tags":[],"absent":null}"#,
            r#"{"type":"Order","lines":[{"\u0069d":1}],"tags":["[[\"b\":1"]}"#,
        ] {
            parse_request::<Command>(json.as_bytes()).unwrap();
        }
    }

    #[test]
    fn unknown_field_is_refused_although_another_level_has_its_name() {
        for (json, name) in [
            (r#"{"type":"Order","items":[{"id":1}],"id":7}"#, "id"),
            (r#"{"type":"Order","items":[{"id":1},{"id":2,"tags":["a"]}],"tags":["a"]}"#, "tags"),
            (r#"{"type":"Order","tags":[],"items":[],"gift":false}"#, "gift"),
        ] {
            let error = parse_request::<Command>(json.as_bytes()).unwrap_err();
            assert!(error.contains(&format!("ignore the field {name:?}")), "{json}: {error}");
        }
    }

    #[test]
    fn unknown_field_is_refused_although_another_element_has_it() {
        let json = r#"[{"type":"Order","items":[]},{"type":"Cancel","items":[]}]"#;
        assert!(parse_request::<Vec<Command>>(json.as_bytes()).unwrap_err().contains("ignore the field \"items\""));
    }

    #[test]
    fn probes_are_bounded() {
        let json = format!(r#"[{}{{"id":1}}]"#, r#"{"id":1,"urgent":false},"#.repeat(20_000));
        assert!(parse_request::<Vec<Item>>(json.as_bytes()).unwrap_err().contains("too many default values"));
    }

    #[test]
    fn floats_keep_their_last_digit() {
        for text in ["31.245270191439438", "121.48791951161945", "2.2250738585072011e-308"] {
            assert_eq!(parse_request::<f64>(text.as_bytes()), Ok(text.parse().unwrap()));
        }
    }

    #[test]
    fn depth_is_bounded_and_truncated_text_does_not_panic() {
        let json = br#"]{"a\"":["\\"]}"#;
        assert!(Fields::scan(json, 1).is_err());
        for length in 0..json.len() {
            assert!(Fields::scan(&json[..length], 2).is_ok());
        }
    }
}
