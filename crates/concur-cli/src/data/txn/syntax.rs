//! The parser for the conditions and operations of `concur txn`.

use crate::data::store::parse_lease_id;
use bytes::Bytes;
use concur_proto::etcdserverpb as pb;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request;

/// Splits a text at whitespace. Double quotes group words, and within them `\` begins an escape.
fn tokenize(text: &str) -> Result<Vec<Bytes>, String> {
    let mut words: Vec<Bytes> = Vec::new();
    let mut chars = text.chars().peekable();
    loop {
        while chars.next_if(|c| c.is_whitespace()).is_some() {}
        let Some(&first) = chars.peek() else { return Ok(words) };
        let mut word = Vec::new();
        if first == '"' {
            chars.next();
            loop {
                match chars.next() {
                    Some('"') => break,
                    Some('\\') => word.extend(parse_escape(&mut chars)?),
                    Some(character) => word.extend(to_utf8(character)),
                    None => return Err("unterminated double quote".into()),
                }
            }
        } else {
            while let Some(character) = chars.next_if(|c| !c.is_whitespace()) {
                word.extend(to_utf8(character));
            }
            let is_range_end = word == b"--range-end" && matches!(&words[..], [verb, _] if verb == "del" || verb == "get");
            if looks_like_flag(&word) && !is_range_end {
                return Err("a word looks like a flag; if it is data, put it in double quotes".into());
            }
        }
        words.push(word.into());
    }
}

/// Whether data has the form `-x`, `--name` or `--name=value`.
fn looks_like_flag(word: &[u8]) -> bool {
    let name = word.strip_prefix(b"--").or(word.strip_prefix(b"-")).unwrap_or_default();
    name.first().is_some_and(u8::is_ascii_alphabetic)
}

/// Decodes the text after a backslash as Go, and so `etcdctl`, does. Any punctuation stands for itself.
fn parse_escape(chars: &mut impl Iterator<Item = char>) -> Result<Vec<u8>, String> {
    let first = chars.next().ok_or("unterminated double quote")?;
    let mut read_number = |start: u32, digit_count: usize, radix: u32| {
        (0..digit_count).try_fold(start, |number, _| Some(number * radix + chars.next()?.to_digit(radix)?))
    };
    let to_byte = |number: u32| Some(vec![u8::try_from(number).ok()?]);

    let bytes = match first {
        'x' => read_number(0, 2, 16).and_then(to_byte),
        '0'..='7' => first.to_digit(8).and_then(|digit| read_number(digit, 2, 8)).and_then(to_byte),
        'u' => read_number(0, 4, 16).and_then(char::from_u32).map(to_utf8),
        'U' => read_number(0, 8, 16).and_then(char::from_u32).map(to_utf8),
        _ if first.is_alphanumeric() => "abfnrtv".find(first).map(|index| vec![b"\x07\x08\x0c\n\r\t\x0b"[index]]),
        _ => Some(to_utf8(first)),
    };
    bytes.ok_or_else(|| format!(r"invalid escape at `\{first}`: expected one such as \n, \xff, \377 or \u00e9, or \\ for a backslash"))
}

fn to_utf8(character: char) -> Vec<u8> {
    character.to_string().into_bytes()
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
    let words: Vec<&[u8]> = words.iter().map(Bytes::as_ref).collect();
    let request = match words[..] {
        [b"put", key, value] => Request::RequestPut(pb::PutRequest { key: to_bytes(key), value: to_bytes(value), ..Default::default() }),
        [b"get", key] => Request::RequestRange(pb::RangeRequest { key: to_bytes(key), ..Default::default() }),
        [b"get" | b"del", _, b"--range-end"] | [b"del", _, b"--range-end", b""] => return Err("--range-end needs a key".into()),
        [b"get", key, end] | [b"get", key, b"--range-end", end] => {
            Request::RequestRange(pb::RangeRequest { key: to_bytes(key), range_end: to_bytes(end), ..Default::default() })
        }
        [b"del", key] => Request::RequestDeleteRange(pb::DeleteRangeRequest { key: to_bytes(key), ..Default::default() }),
        [b"del", _, _] => return Err("`del` takes one key, so write one for each. For a range, write `del KEY --range-end END`".into()),
        [b"del", b"", b"--range-end", _] => return Err(r#"the key is empty; the smallest key is "\x00""#.into()),
        [b"del", key, b"--range-end", end] => {
            Request::RequestDeleteRange(pb::DeleteRangeRequest { key: to_bytes(key), range_end: to_bytes(end), ..Default::default() })
        }
        _ => return Err("expected `put KEY VALUE`, `get KEY [END]` or `del KEY [--range-end END]`".into()),
    };
    Ok(pb::RequestOp { request: Some(request) })
}

/// Parses a condition.
pub(super) fn parse_condition(text: &str) -> Result<pb::Compare, String> {
    let words = tokenize(text)?;
    let [target, key, relation, value] = &words[..] else {
        return Err("expected a condition of four words, such as `version KEY = 0`".into());
    };
    let [target, relation, operand] = [target, relation, value].map(|word| String::from_utf8_lossy(word).into_owned());

    let result = match relation.as_str() {
        "=" | "==" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        _ => return Err(format!("`{relation}` is not a comparison: expected =, !=, > or <")),
    };
    let parse_number = || operand.parse::<i64>().map_err(|_| format!("`{operand}` is not a number"));
    let (target, target_union) = match target.as_str() {
        "value" => (CompareTarget::Value, TargetUnion::Value(to_bytes(value))),
        "version" => (CompareTarget::Version, TargetUnion::Version(parse_number()?)),
        "create" => (CompareTarget::Create, TargetUnion::CreateRevision(parse_number()?)),
        "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(parse_number()?)),
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(if operand == "0" { 0 } else { parse_lease_id(&operand)? })),
        _ => return Err(format!("`{target}` cannot be compared: expected value, version, create, mod or lease")),
    };
    let (result, target) = (result as i32, target as i32);
    Ok(pb::Compare { result, target, key: to_bytes(key), target_union: Some(target_union), ..Default::default() })
}

fn to_bytes(word: &[u8]) -> Bytes {
    Bytes::copy_from_slice(word)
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
    fn quoted_strings_take_the_escapes_of_go() {
        let words = tokenize(r#""\a\b\f\n\r\t\v" "\xff\377\000" "\u00e9\U0001F980" "\\\$\ " a\n"#).unwrap();
        assert_eq!(words, [&b"\x07\x08\x0c\n\r\t\x0b"[..], b"\xff\xff\0", "é🦀".as_bytes(), br"\$ ", br"a\n"]);
        for escape in ["d", "é", "8", "0", "400", "xf", "x+1", "ud800", "Uffffffff"] {
            assert!(tokenize(&format!("\"\\{escape}\"")).unwrap_err().contains("invalid escape"), "{escape}");
        }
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

    #[test]
    fn flags_are_data_only_in_quotes() {
        for text in ["put k --ttl=5", "put k --range-end", "del k --prefix", "get -k", "del k --range-end --prefix"] {
            assert!(parse_operation(text).unwrap_err().contains("looks like a flag"), "{text}");
        }
        assert!(parse_condition("value k = --ttl").is_err());
        assert_eq!(tokenize(r#"put k "--ttl=5" -5"#).unwrap(), ["put", "k", "--ttl=5", "-5"]);
    }

    #[test]
    fn deletion_names_the_end_of_its_range() {
        for text in ["del a b", "del a --range-end", r#"del a --range-end """#, r#"del "" --range-end b"#] {
            assert!(parse_operation(text).is_err(), "{text}");
        }
        let expected = pb::DeleteRangeRequest { key: "a".into(), range_end: "b".into(), prev_kv: false };
        assert_eq!(parse_operation("del a --range-end b").unwrap().request, Some(Request::RequestDeleteRange(expected)));
    }
}
