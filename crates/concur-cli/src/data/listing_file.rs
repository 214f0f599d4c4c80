//! `ListingFile` reads the JSON that `concur get` prints, one key at a time.
//!
//! The whole input is checked before a key is loaded, and a pipe can be read only once. So the keys wait in a temporary file without a
//! name, which no interruption leaves behind.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use concur_base::Wire;
use concur_client::LoadEntry;
use encoding_rs_io::DecodeReaderBytesBuilder;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::time::Duration;

const EXPECTED_INPUT: &str = "the output of `concur get -o json`";
/// The fields that `concur get` prints for a key. Any other is refused, because a misspelt `ttl` would keep its key for ever.
const ENTRY_FIELDS: [&str; 9] =
    ["key", "key_base64", "value", "value_base64", "create_revision", "mod_revision", "version", "lease", "ttl"];

/// The checked keys of one or more listings.
pub(crate) struct ListingFile {
    spool: File,
    pub(crate) counts: ListingCounts,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ListingCounts {
    /// The keys to load.
    pub(crate) keys: u64,
    /// Those of them that had an ordinary lease, and get a TTL instead.
    pub(crate) leased: u64,
    /// The keys that are left out, because they had expired.
    pub(crate) expired: u64,
    /// Whether `--limit` has cut the last listing.
    pub(crate) has_more: bool,
    /// The keys that an earlier release has printed with an empty value, as it did for `--keys-only`.
    possibly_valueless: u64,
}

impl ListingFile {
    /// Reads an input to its end. It may have several listings in a row.
    pub(crate) fn read(input: impl Read) -> io::Result<Self> {
        let spool = tempfile::tempfile().map_err(spool_error)?;
        let mut parser = Parser { spool: BufWriter::new(spool), counts: ListingCounts::default() };
        let text = BufReader::new(DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(input));

        let mut json = serde_json::Deserializer::from_reader(text);
        loop {
            json.deserialize_map(&mut parser).map_err(explain)?;
            // This fails without consuming anything if another listing follows.
            match json.end() {
                Ok(()) => break,
                Err(error) if error.is_io() => return Err(error.into()),
                Err(_) => {}
            }
        }

        let Parser { spool, counts } = parser;
        let spool = spool.into_inner().map_err(|error| spool_error(error.into_error()))?;
        if counts.keys > 0 && counts.possibly_valueless == counts.keys {
            return Err(io::Error::other("an earlier release has printed it without any value; print it again, without --keys-only"));
        }
        Ok(Self { spool, counts })
    }

    /// The keys, from the first. Only one such iterator may be in use.
    pub(crate) fn entries(&self) -> impl Iterator<Item = io::Result<LoadEntry>> {
        let mut reader = BufReader::new(&self.spool);
        (0..self.counts.keys).map(move |index| {
            if index == 0 {
                reader.rewind()?;
            }
            read_entry(&mut reader)
        })
    }
}

/// Visits listings.
struct Parser {
    spool: BufWriter<File>,
    counts: ListingCounts,
}

/// Visits the keys of one listing, and returns their number.
struct KeysVisitor<'a>(&'a mut Parser);

impl<'de> Visitor<'de> for &mut Parser {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(EXPECTED_INPUT)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        let mut listed_count = None;
        let mut total_count = 0_u64;
        while let Some(name) = fields.next_key::<String>()? {
            match name.as_str() {
                "kvs" => listed_count = Some(fields.next_value_seed(KeysVisitor(&mut *self))?),
                "count" => total_count = fields.next_value()?,
                "more" => self.counts.has_more = fields.next_value()?,
                // Its keys and values are in Base64 under the same names.
                "header" => return Err(Error::custom("this is etcdctl's JSON; `concur get -o json` can read etcd too")),
                _ => _ = fields.next_value::<IgnoredAny>()?,
            }
        }

        match listed_count {
            None => Err(Error::custom(format!("`kvs` is missing, so this is not {EXPECTED_INPUT}"))),
            Some(0) if total_count > 0 => Err(Error::custom("it counts keys, but lists none; print it again, without --count-only")),
            Some(_) => Ok(()),
        }
    }
}

impl<'de> DeserializeSeed<'de> for KeysVisitor<'_> {
    type Value = u64;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<u64, D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for KeysVisitor<'_> {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of keys")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<u64, A::Error> {
        let mut count = 0;
        while let Some(fields) = items.next_element::<Map<String, Value>>()? {
            count += 1;
            self.0.add(&fields).map_err(|reason| Error::custom(format!("entry {count}: {reason}")))?;
        }
        Ok(count)
    }
}

impl Parser {
    fn add(&mut self, fields: &Map<String, Value>) -> Result<(), String> {
        if let Some(name) = fields.keys().find(|name| !ENTRY_FIELDS.contains(&name.as_str())) {
            return Err(format!("it has the unknown field `{name}`; a key has `key`, `value` and perhaps `ttl`"));
        }

        let key = bytes_field(fields, "key")?.filter(|key| !key.is_empty()).ok_or("it has no key")?;
        let value = bytes_field(fields, "value")?.ok_or("it has no value; print the keys again, without --keys-only")?;
        let lease = fields.get("lease").filter(|lease| !lease.is_null() && *lease != "");
        let ttl_s = match fields.get("ttl").filter(|ttl| !ttl.is_null()) {
            Some(ttl) => Some(ttl.as_u64().ok_or("`ttl` must be a whole number of seconds")?),
            None if lease.is_some() => return Err("it has a lease but no `ttl`, and would never expire; print the keys again".into()),
            None => None,
        };
        if ttl_s == Some(0) {
            self.counts.expired += 1;
            return Ok(());
        }

        let is_ordinary = |lease: &str| super::store::parse_lease_id(lease).is_ok_and(|id| !concur_client::kv::LeaseId(id).is_private());
        let is_from_earlier_release = fields.contains_key("mod_revision") && !fields.contains_key("ttl");
        self.counts.keys += 1;
        self.counts.leased += u64::from(lease.and_then(Value::as_str).is_some_and(is_ordinary));
        self.counts.possibly_valueless += u64::from(is_from_earlier_release && value.is_empty());

        let record = (key, value, ttl_s).to_bytes();
        let written = self.spool.write_all(&(record.len() as u64).to_le_bytes()).and_then(|()| self.spool.write_all(&record));
        written.map_err(|error| spool_error(error).to_string())
    }
}

/// The inverse of [`insert_bytes`](crate::terminal::output::insert_bytes).
fn bytes_field(fields: &Map<String, Value>, name: &str) -> Result<Option<Bytes>, String> {
    match (fields.get(name), fields.get(&format!("{name}_base64"))) {
        (None, None) => Ok(None),
        (Some(Value::String(text)), None) => Ok(Some(Bytes::copy_from_slice(text.as_bytes()))),
        (None, Some(Value::String(encoded))) => match BASE64_STANDARD.decode(encoded) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) => Err(format!("`{name}_base64` is not Base64: {error}")),
        },
        _ => Err(format!("it needs one string, in either `{name}` or `{name}_base64`")),
    }
}

fn read_entry(reader: &mut impl BufRead) -> io::Result<LoadEntry> {
    let mut length = [0; 8];
    reader.read_exact(&mut length)?;
    let mut record = vec![0; u64::from_le_bytes(length) as usize];
    reader.read_exact(&mut record)?;

    let (key, value, ttl_s): (Bytes, Bytes, Option<u64>) = Wire::from_bytes(&record.into()).map_err(io::Error::other)?;
    Ok(LoadEntry { key, value, ttl: ttl_s.map(Duration::from_secs) })
}

fn explain(error: serde_json::Error) -> io::Error {
    match error.classify() {
        serde_json::error::Category::Eof if error.line() == 1 && error.column() == 0 => io::Error::other("it is empty"),
        serde_json::error::Category::Eof => io::Error::other(format!("it is truncated: {error}")),
        serde_json::error::Category::Syntax => io::Error::other(format!("{error}; it must be {EXPECTED_INPUT}, in UTF-8")),
        _ => io::Error::other(error),
    }
}

fn spool_error(error: io::Error) -> io::Error {
    io::Error::other(format!("cannot write a temporary file in {}, which TMPDIR chooses: {error}", std::env::temp_dir().display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(key: &'static [u8], value: &'static [u8], ttl_s: Option<u64>) -> LoadEntry {
        LoadEntry { key: key.into(), value: value.into(), ttl: ttl_s.map(Duration::from_secs) }
    }

    fn entries_of(input: &[u8]) -> Vec<LoadEntry> {
        let file = ListingFile::read(input).unwrap();
        let entries = Vec::from_iter(file.entries().map(Result::unwrap));
        assert_eq!(Vec::from_iter(file.entries().map(Result::unwrap)), entries);
        entries
    }

    const PAGES: &str = r#"{"kvs": [{"key": "é", "value": "", "lease": "", "ttl": null}], "count": 4, "more": true, "cursor": "c"}
        {"kvs": [{"key_base64": "/w==", "value_base64": "/gA=", "lease": "c000000000000000", "ttl": 60},
                 {"key": "lock", "value": "ada", "lease": "7", "ttl": 5}, {"key": "gone", "value": "", "lease": "8", "ttl": 0}], "more": false}
        {"kvs": [], "count": 0}"#;

    #[test]
    fn pages_give_the_same_keys_in_every_encoding() {
        let expected = [entry("é".as_bytes(), b"", None), entry(b"\xff", b"\xfe\0", Some(60)), entry(b"lock", b"ada", Some(5))];
        let marked = format!("\u{feff}{}\r\n", PAGES.replace('\n', "\r\n"));
        let utf16 = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));
        for input in [PAGES.as_bytes(), marked.as_bytes(), &utf16] {
            assert_eq!(entries_of(input), expected);
        }

        let counts = ListingFile::read(PAGES.as_bytes()).unwrap().counts;
        assert_eq!(counts, ListingCounts { keys: 3, leased: 1, expired: 1, ..ListingCounts::default() });
    }

    #[test]
    fn every_truncation_of_a_listing_is_refused() {
        let listing = PAGES.lines().next().unwrap().as_bytes();
        for length in 0..listing.len() {
            assert!(ListingFile::read(&listing[..length]).is_err(), "{length}");
            assert!(length == 0 || ListingFile::read(&[listing, &listing[..length]].concat()[..]).is_err(), "{length}");
        }
    }

    #[test]
    fn input_that_would_load_wrong_keys_is_refused() {
        for (input, reason) in [
            ("", "it is empty"),
            ("KEY  VALUE\n", "-o json"),
            ("[]", "-o json"),
            (r#"{"kind": "put", "key": "a", "value": "b"}"#, "`kvs` is missing"),
            (r#"{"kvs": [{"key": "a", "ttl": null}]}"#, "entry 1: it has no value"),
            (r#"{"kvs": [{"key": "a", "value": "", "mod_revision": 2}]}"#, "without --keys-only"),
            (r#"{"kvs": [], "count": 3}"#, "--count-only"),
            (r#"{"header": {}, "kvs": [{"key": "YQ==", "value": "Yg=="}]}"#, "etcdctl"),
            (r#"{"kvs": [{"key": "a", "value": "b", "lease": "7"}]}"#, "would never expire"),
            (r#"{"kvs": [{"key": "a", "value": "b", "ttl": -1}]}"#, "whole number"),
            (r#"{"kvs": [{"key": "", "value": "b"}]}"#, "no key"),
            (r#"{"kvs": [{"key": "a", "value": 1}]}"#, "one string"),
            (r#"{"kvs": [{"key": "a", "value_base64": "?"}]}"#, "not Base64"),
            (r#"{"kvs": [{"key": "a", "value": "b", "tll": 5}]}"#, "unknown field `tll`"),
        ] {
            let error = ListingFile::read(input.as_bytes()).err().expect(input).to_string();
            assert!(error.contains(reason), "{input}: {error}");
        }
    }
}
