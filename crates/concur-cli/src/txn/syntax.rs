//! The parser for the conditions and operations of `concur txn`.

use crate::store::parse_lease_id;
use bytes::Bytes;
use concur_proto::etcdserverpb as pb;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request;

/// Splits a text at whitespace. Double quotes group words, and within them `\` escapes the next character.
fn tokenize(text: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut chars = text.chars().peekable();
    loop {
        while chars.next_if(|c| c.is_whitespace()).is_some() {}
        let Some(&first) = chars.peek() else { return Ok(words) };
        let mut word = String::new();
        if first == '"' {
            chars.next();
            loop {
                match chars.next() {
                    Some('"') => break,
                    Some('\\') => word.extend(chars.next()),
                    Some(character) => word.push(character),
                    None => return Err("unterminated double quote".into()),
                }
            }
        } else {
            while let Some(character) = chars.next_if(|c| !c.is_whitespace()) {
                word.push(character);
            }
        }
        words.push(word);
    }
}

/// A condition or an operation, with the namespace that precedes it.
pub(super) type Prefixed<T> = (Option<String>, T);

/// Parses `[NAMESPACE:] ITEM`.
pub(super) fn parse_prefixed<T>(text: &str, parse: fn(&str) -> Result<T, String>) -> Result<Prefixed<T>, String> {
    match text.trim_start().split_once(':').filter(|(name, _)| !name.is_empty() && !name.contains(|c: char| c.is_whitespace() || c == '"'))
    {
        Some((name, item)) => Ok((Some(name.into()), parse(item)?)),
        None => Ok((None, parse(text)?)),
    }
}

/// Parses an operation.
pub(super) fn parse_operation(text: &str) -> Result<pb::RequestOp, String> {
    let words = tokenize(text)?;
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let request = match words[..] {
        ["put", key, value] => Request::RequestPut(pb::PutRequest { key: to_bytes(key), value: to_bytes(value), ..Default::default() }),
        ["get", key] => Request::RequestRange(pb::RangeRequest { key: to_bytes(key), ..Default::default() }),
        ["get", key, end] => Request::RequestRange(pb::RangeRequest { key: to_bytes(key), range_end: to_bytes(end), ..Default::default() }),
        ["del", key] => Request::RequestDeleteRange(pb::DeleteRangeRequest { key: to_bytes(key), ..Default::default() }),
        ["del", key, end] => {
            Request::RequestDeleteRange(pb::DeleteRangeRequest { key: to_bytes(key), range_end: to_bytes(end), ..Default::default() })
        }
        _ => return Err("expected `put KEY VALUE`, `get KEY [END]` or `del KEY [END]`".into()),
    };
    Ok(pb::RequestOp { request: Some(request) })
}

/// Parses a condition.
pub(super) fn parse_condition(text: &str) -> Result<pb::Compare, String> {
    let words = tokenize(text)?;
    let [target, key, relation, operand] = &words[..] else {
        return Err("expected a condition of four words, such as `version KEY = 0`".into());
    };
    let result = match relation.as_str() {
        "=" | "==" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        _ => return Err(format!("`{relation}` is not a comparison: expected =, !=, > or <")),
    };
    let parse_number = || operand.parse::<i64>().map_err(|_| format!("`{operand}` is not a number"));
    let (target, target_union) = match target.as_str() {
        "value" => (CompareTarget::Value, TargetUnion::Value(to_bytes(operand))),
        "version" => (CompareTarget::Version, TargetUnion::Version(parse_number()?)),
        "create" => (CompareTarget::Create, TargetUnion::CreateRevision(parse_number()?)),
        "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(parse_number()?)),
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(if operand == "0" { 0 } else { parse_lease_id(operand)? })),
        _ => return Err(format!("`{target}` cannot be compared: expected value, version, create, mod or lease")),
    };
    let (result, target) = (result as i32, target as i32);
    Ok(pb::Compare { result, target, key: to_bytes(key), target_union: Some(target_union), ..Default::default() })
}

fn to_bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_split_at_unquoted_spaces() {
        let split = |text| tokenize(text).unwrap();
        assert_eq!(split(r#" put  k "a \"b\" c" "#), ["put", "k", r#"a "b" c"#]);
        assert_eq!(split(r#"put k """#), ["put", "k", ""]);
        assert_eq!(split(""), [""; 0]);
        assert!(tokenize("put k \"a").is_err());
    }

    #[test]
    fn invalid_conditions_and_operations_are_explained() {
        let version = parse_condition("version lock = 0").unwrap();
        assert_eq!(version.target_union, Some(TargetUnion::Version(0)));
        for (text, expected_message) in [
            ("version lock", "four words"),
            ("size k = 1", "cannot be compared"),
            ("mod k ~ 1", "not a comparison"),
            ("mod k = x", "not a number"),
        ] {
            assert!(parse_condition(text).unwrap_err().contains(expected_message), "{text}");
        }
        assert!(parse_operation("put k v").is_ok());
        for text in ["", "put k", "get", "del", "move a b"] {
            assert!(parse_operation(text).is_err(), "{text}");
        }
    }
}
