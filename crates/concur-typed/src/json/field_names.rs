//! Lists the field names of a JSON text and bounds its depth, in one pass that builds no values and does not recurse.

use std::collections::BTreeSet;

/// The names of the fields whose value is not `null`, at any depth. It is the parser's job to reject a malformed text.
pub(super) fn field_names(json: &[u8], depth_max: usize) -> Result<BTreeSet<String>, String> {
    let mut names = BTreeSet::new();
    let mut depth = 0_usize;
    let mut rest = json;

    while let Some(first) = rest.first() {
        let token_length = if *first == b'"' { string_length(rest) } else { 1 };
        let (token, after_token) = rest.split_at(token_length);
        rest = after_token;

        match first {
            b'[' | b'{' if depth == depth_max => return Err(format!("the request is nested more than {depth_max} levels deep")),
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.saturating_sub(1),
            b'"' if begins_with_value(rest) => names.extend(serde_json::from_slice::<String>(token).ok()),
            _ => {}
        }
    }
    Ok(names)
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

    #[test]
    fn names_are_unescaped_and_strings_are_opaque() {
        let json = br#"{"a" : [{"\u00e9":"[[[\"b\":1"}], "absent": null, "c\\":"d"}"#;
        assert_eq!(Vec::from_iter(field_names(json, 3).unwrap()), ["a", "c\\", "é"]);
        assert!(field_names(json, 2).unwrap_err().contains("more than 2 levels"));
    }

    #[test]
    fn truncated_text_does_not_panic() {
        let json = br#"]{"a\"":["\\"]}"#;
        for length in 0..json.len() {
            assert!(field_names(&json[..length], 2).is_ok());
        }
    }
}
