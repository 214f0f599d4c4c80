//! Shortens the `Debug` text of a protocol's message, so that it fits on a line of a diagram.

/// The longest byte string that is kept as a name.
const NAME_CHARS_MAX: usize = 16;

/// Removes payloads and the names of wrappers. `Accept { ballot: Ballot { round: 2, owner: ReplicaId(1) }, value: Batch(Batch { id:
/// b1/1/4, … }) }` becomes `Accept{ballot=2/r1 value=b1/1/4}`.
pub(crate) fn abbreviate(text: &str) -> String {
    let text = remove_byte_strings(text);
    let mut rest = text.as_str();
    let mut result = String::new();
    while !rest.is_empty() {
        result += &abbreviate_list(&mut rest, false).join(", ");
        // A closing bracket without an opening one is kept.
        result.extend(take_char(&mut rest));
    }
    result
}

fn take_char(rest: &mut &str) -> Option<char> {
    let mut chars = rest.chars();
    let first = chars.next();
    *rest = chars.as_str();
    first
}

/// Replaces each byte string with an ellipsis, unless it is a short name, such as a key.
fn remove_byte_strings(text: &str) -> String {
    let mut result = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("b\"") {
        result += before;
        rest = after;
        // An ordinary string may end with the letter.
        if result.ends_with(|last: char| is_name_char(last) || last == '"') {
            result += "b\"";
            continue;
        }

        let mut content = String::new();
        while let Some(character) = take_char(&mut rest).filter(|&character| character != '"') {
            content.push(character);
            if character == '\\' {
                take_char(&mut rest);
            }
        }
        let is_name = (2..=NAME_CHARS_MAX).contains(&content.len()) && content.chars().all(is_name_char);
        result += if is_name { &content } else { "…" };
    }
    result + rest
}

fn is_name_char(character: char) -> bool {
    character.is_ascii_alphanumeric() || "/._-".contains(character)
}

/// Abbreviates the items up to the next closing bracket, which it leaves in `rest`.
fn abbreviate_list(rest: &mut &str, is_nested: bool) -> Vec<String> {
    let mut items = vec![String::new()];
    while !rest.starts_with([')', ']', '}'])
        && let Some(character) = take_char(rest)
    {
        let item = items.last_mut().expect("a list has an item");
        match character {
            ',' => items.push(String::new()),
            '(' | '[' | '{' => {
                let fields = abbreviate_list(rest, true);
                take_char(rest);
                let head = item.trim_end();
                let name_start = head.trim_end_matches(char::is_alphanumeric).len();
                *item = match &head[name_start..] {
                    name if name.starts_with(char::is_uppercase) && character != '[' => {
                        head[..name_start].to_owned() + &abbreviate_struct(name, character, &fields, is_nested)
                    }
                    _ => item.clone() + &enclose(character, &fields),
                };
            }
            _ => item.push(character),
        }
    }
    items.iter().map(|item| item.trim().to_owned()).collect()
}

fn abbreviate_struct(name: &str, bracket: char, fields: &[String], is_nested: bool) -> String {
    let value = |field: &String| field.split_once(": ").map_or(field.clone(), |(_, value)| value.to_owned());
    match (name, fields) {
        ("ReplicaId", [number]) => format!("r{number}"),
        ("Ballot", [round, owner]) => format!("{}/{}", value(round), value(owner)),
        ("ReadId", [_, number]) => format!("#{}", value(number)),
        ("Batch" | "ReconfigEntry", [id, _, ..]) if id.starts_with("id: ") => value(id),
        // A wrapper of a number or of another named value, such as `Term(3)`, adds nothing.
        (_, [only]) if bracket == '(' && (is_nested || only.starts_with(char::is_uppercase)) => only.clone(),
        _ => name.to_owned() + &enclose(bracket, fields),
    }
}

fn enclose(bracket: char, fields: &[String]) -> String {
    let closing = match bracket {
        '(' => ')',
        '[' => ']',
        _ => '}',
    };
    format!("{bracket}{}{closing}", fields.join(" ").replace(": ", "="))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abbreviation_keeps_names_and_drops_payloads() {
        let batch = r#"Batch(Batch { id: b1/1/4, logged_ms: 0, footprint: Everything, commands: b"\x01\"}(" })"#;
        let message = format!("Accept {{ ballot: Ballot {{ round: 2, owner: ReplicaId(1) }}, values: [{batch}, Noop] }}");
        assert_eq!(abbreviate(&message), "Accept{ballot=2/r1 values=[b1/1/4 Noop]}");
        assert_eq!(abbreviate("r1 decided 0.3 (twice), and stopped)"), "r1 decided 0.3 (twice), and stopped)");
    }

    #[test]
    fn abbreviation_keeps_keys_and_strings() {
        assert_eq!(abbreviate(r#"key b"k0" has b"a value that is no name""#), "key k0 has …");
        assert_eq!(abbreviate(r#"creates "/app/b" and "b" twice"#), r#"creates "/app/b" and "b" twice"#);
    }
}
