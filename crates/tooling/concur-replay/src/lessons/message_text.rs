//! Rewrites a message's `Debug` text for a lesson: `Accepted { term: Term(1), is_last: true }` becomes `Accepted (term 1, last yes)`.

use crate::format::message_kind;

pub(super) fn simplify_message(message: &str) -> String {
    let kind = message_kind(message);
    match parse_value(&mut &message[kind.len()..]) {
        fields if fields.is_empty() => kind.to_owned(),
        fields if fields.starts_with('(') => format!("{kind} {fields}"),
        field => format!("{kind} ({field})"),
    }
}

/// Consumes one value, with its field name if it has one.
fn parse_value(rest: &mut &str) -> String {
    let (name, tail) = rest.split_at(rest.find([':', ',', '"', '(', ')', '[', ']', '{', '}']).unwrap_or(rest.len()));
    let name = name.trim();
    *rest = tail;
    let Some(delimiter @ (':' | '"' | '(' | '[' | '{')) = tail.chars().next() else {
        return match name {
            "true" => "yes".into(),
            "false" => "no".into(),
            "None" => "none".into(),
            _ => name.into(),
        };
    };
    *rest = &tail[1..];
    match delimiter {
        ':' => format!("{} {}", name.trim_start_matches("is_").replace('_', " "), parse_value(rest)),
        '"' => {
            skip_string(rest);
            "…".into()
        }
        _ => match (name, &parse_items(rest)[..]) {
            ("Batch", _) => "a batch".into(),
            ("ReplicaId", [id]) => format!("r{id}"),
            (_, []) => "none".into(),
            (_, [item]) => item.clone(),
            (_, items) => format!("({})", items.join(", ")),
        },
    }
}

/// Consumes the items of a list, a tuple or a struct, and its closing bracket.
fn parse_items(rest: &mut &str) -> Vec<String> {
    let mut items = Vec::new();
    while !rest.is_empty() {
        items.extend(Some(parse_value(rest)).filter(|item| !item.is_empty()));
        if let Some(tail) = rest.strip_prefix([')', ']', '}']) {
            *rest = tail;
            break;
        }
        *rest = rest.trim_start_matches(',');
    }
    items
}

fn skip_string(rest: &mut &str) {
    let mut characters = rest.chars();
    while let Some(character) = characters.next().filter(|character| *character != '"') {
        if character == '\\' {
            characters.next();
        }
    }
    *rest = characters.as_str();
}
