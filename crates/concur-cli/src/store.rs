//! The store, as the commands use it: over etcd's API, or over the native one where a namespace is named.
//!
//! Requests and answers are etcd's messages in either case.

mod native;

pub(crate) use native::Native;

use crate::exit::Outcome;
use crate::output::{Format, Output, put_bytes};
use crate::reach::{Asked, Link, Reach, client};
use clap::Args;
use clap::builder::{PossibleValue, TypedValueParser};
use concur_core::{Freshness, ReadToken};
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::mvccpb::KeyValue;
use serde_json::{Map, Value, json};
use std::ffi::{OsStr, OsString};
use tonic::{Request, Response};

/// The parser of `--level`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LevelParser;

impl TypedValueParser for LevelParser {
    type Value = Freshness;

    fn parse_ref(&self, command: &clap::Command, arg: Option<&clap::Arg>, value: &OsStr) -> Result<Freshness, clap::Error> {
        let parse =
            |text: &str| text.parse().map_err(|_| "write strong, bounded=2s, causal, monotonic, read-your-writes or eventual".to_owned());
        TypedValueParser::parse_ref(&parse, command, arg, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        let value = |level: Freshness| {
            let name = if matches!(level, Freshness::Bounded(_)) { "bounded=2s" } else { level.name() };
            PossibleValue::new(name).help(match level {
                Freshness::Strong => "Linearizable: sees every write that was acknowledged before",
                Freshness::Bounded(_) => "Sees every write that was acknowledged longer ago than this",
                Freshness::Causal => "Sees what the token has seen or written",
                Freshness::Monotonic => "Sees what the token has seen",
                Freshness::ReadYourWrites => "Sees what the token has written",
                Freshness::Eventual => "Serializable: committed state that may be old, answered by one member alone",
            })
        };
        Some(Box::new(Freshness::ALL.into_iter().map(value)))
    }
}

/// How fresh an answer is, and who gave it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) level: Freshness,
    pub(crate) revision: i64,
    pub(crate) node: String,
    /// Fields that only the native API has.
    pub(crate) rest: Vec<(&'static str, Value)>,
}

impl Stamp {
    pub(crate) fn value(&self) -> Value {
        let mut value = json!({ "level": self.level.to_string(), "revision": self.revision, "node": self.node });
        self.rest.iter().for_each(|(name, rest)| value[*name] = rest.clone());
        value
    }

    pub(crate) fn text(&self) -> String {
        let rest = self.rest.iter().map(|(name, value)| match value {
            Value::String(text) => format!(", {name} {text}"),
            other => format!(", {name} {other}"),
        });
        let rest: String = rest.collect();
        format!("{}, revision {}, served by {}{rest}\n", self.level, self.revision, self.node)
    }
}

/// An answer, and its freshness.
#[derive(Debug, Clone)]
pub(crate) struct Answered<T> {
    pub(crate) value: T,
    pub(crate) stamp: Stamp,
}

/// Which of a cluster's namespaces.
#[derive(Debug, Clone, Args)]
pub(crate) struct Namespaced {
    /// The namespace [default: the one that the etcd API serves]
    #[arg(long, short = 'n', env = "CONCUR_NAMESPACE", value_name = "NAME")]
    pub(crate) namespace: Option<String>,
}

/// A key or a range of keys.
#[derive(Debug, Clone, Args)]
pub(crate) struct Keys {
    /// The key, or the first key of a range
    key: OsString,
    /// The end of the range, which is not part of it
    #[arg(conflicts_with_all = ["prefix", "from_key"])]
    range_end: Option<OsString>,
    /// All keys with this prefix
    #[arg(long, env = "CONCUR_PREFIX", conflicts_with = "from_key")]
    prefix: bool,
    /// All keys from this one on
    #[arg(long, env = "CONCUR_FROM_KEY")]
    from_key: bool,
}

impl Keys {
    /// The key, and the end of the range as etcd has it.
    pub(crate) fn range(&self) -> (bytes::Bytes, bytes::Bytes) {
        let key = self.key.as_encoded_bytes().to_vec();
        let end = match &self.range_end {
            Some(end) => end.as_encoded_bytes().to_vec(),
            None if self.prefix => after_prefix(&key),
            None if self.from_key => vec![0],
            None => Vec::new(),
        };
        // No key is empty: the smallest is one zero byte.
        let first = if key.is_empty() && !end.is_empty() { vec![0] } else { key };
        (first.into(), end.into())
    }

    pub(crate) fn is_one(&self) -> bool {
        self.range_end.is_none() && !self.prefix && !self.from_key
    }

    pub(crate) fn shown(&self) -> String {
        crate::output::readable(self.key.as_encoded_bytes())
    }
}

/// The end of the range of all keys with this prefix; one zero byte if it has no end.
fn after_prefix(prefix: &[u8]) -> Vec<u8> {
    match prefix.iter().rposition(|&byte| byte != 0xff) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat(),
        None => vec![0],
    }
}

/// The store.
#[derive(Debug, Clone)]
pub(crate) enum Store {
    /// Behind one server of etcd's API.
    Etcd(Link),
    /// A namespace behind all members.
    Native(Native),
}

impl Store {
    pub(crate) async fn open(reach: &Reach, namespaced: &Namespaced) -> Outcome<Self> {
        match &namespaced.namespace {
            None => Ok(Self::Etcd(reach.connect().await?)),
            Some(namespace) => Ok(Self::Native(Native::open(reach, namespace).await?)),
        }
    }

    /// Reads a range, no older than what the token names if the level rests on one.
    pub(crate) async fn range(
        &self,
        level: Option<Freshness>,
        token: &ReadToken,
        mut range: pb::RangeRequest,
    ) -> Outcome<Answered<pb::RangeResponse>> {
        let link = match self {
            Self::Native(native) => return native.range(level, token, range).await,
            Self::Etcd(link) => link,
        };
        let level = level.unwrap_or(Freshness::Strong);
        range.serializable = level == Freshness::Eventual;
        let request = with_token(range, Some(level), token);
        let answer = link.answer_whole(Asked::Read, client!(KvClient, link).range(request)).await?;
        Ok(etcd_answer(level, answer, |value| value.header.as_ref()))
    }

    pub(crate) async fn put(&self, put: pb::PutRequest) -> Outcome<Answered<pb::PutResponse>> {
        let link = match self {
            Self::Native(native) => return native.put(put).await,
            Self::Etcd(link) => link,
        };
        let request = with_token(put, None, &ReadToken::default());
        let answer = link.answer_whole(Asked::Write, client!(KvClient, link).put(request)).await?;
        Ok(etcd_answer(Freshness::Strong, answer, |value| value.header.as_ref()))
    }

    pub(crate) async fn delete(&self, delete: pb::DeleteRangeRequest) -> Outcome<Answered<pb::DeleteRangeResponse>> {
        let link = match self {
            Self::Native(native) => return native.delete(delete).await,
            Self::Etcd(link) => link,
        };
        let request = with_token(delete, None, &ReadToken::default());
        let answer = link.answer_whole(Asked::Write, client!(KvClient, link).delete_range(request)).await?;
        Ok(etcd_answer(Freshness::Strong, answer, |value| value.header.as_ref()))
    }

    /// The stamp as it is shown: the plain table has none, and what is shown names the node.
    pub(crate) async fn shown(&self, output: &Output, mut stamp: Stamp) -> Option<Stamp> {
        if output.format == Format::Table {
            return None;
        }
        if let (Self::Etcd(link), Ok(id)) = (self, u64::from_str_radix(&stamp.node, 16)) {
            stamp.node = link.member_name(id).await;
        }
        Some(stamp)
    }
}

/// A request of etcd's API that says what its client has seen, and gets the token of its answer. etcd itself looks at neither, and serves
/// strongly what it does not know.
fn with_token<T>(message: T, level: Option<Freshness>, token: &ReadToken) -> Request<T> {
    let mut request = Request::new(message);
    let level = level.filter(|level| !matches!(level, Freshness::Strong | Freshness::Eventual)).map(|level| level.to_string());
    for (name, text) in [("concur-level", level), ("concur-token", Some(token.to_string()))] {
        if let Some(value) = text.and_then(|text| text.parse().ok()) {
            request.metadata_mut().insert(name, value);
        }
    }
    request
}

fn etcd_answer<T>(level: Freshness, answer: Response<T>, header: impl Fn(&T) -> Option<&pb::ResponseHeader>) -> Answered<T> {
    let token = answer.metadata().get("concur-token").and_then(|token| token.to_str().ok()).unwrap_or_default().to_owned();
    let value = answer.into_inner();
    let mut stamp = etcd_stamp(level, header(&value));
    if !token.is_empty() {
        stamp.rest.push(("token", token.into()));
    }
    Answered { value, stamp }
}

/// The stamp from the header of an answer.
pub(crate) fn etcd_stamp(level: Freshness, header: Option<&pb::ResponseHeader>) -> Stamp {
    let header = header.cloned().unwrap_or_default();
    let rest = vec![("term", header.raft_term.into())];
    Stamp { level, revision: header.revision, node: format!("{:x}", header.member_id), rest }
}

/// A key and its value, for programs.
pub(crate) fn pair_value(kv: &KeyValue) -> Value {
    let mut fields = Map::new();
    put_bytes(&mut fields, "key", &kv.key);
    put_bytes(&mut fields, "value", &kv.value);
    fields.insert("create_revision".into(), kv.create_revision.into());
    fields.insert("mod_revision".into(), kv.mod_revision.into());
    fields.insert("version".into(), kv.version.into());
    fields.insert("lease".into(), lease_text(kv.lease).into());
    Value::Object(fields)
}

/// A lease's id as people read and write it; nothing for no lease.
pub(crate) fn lease_text(id: i64) -> String {
    if id == 0 { String::new() } else { format!("{id:016x}") }
}

/// Reads a lease's id.
pub(crate) fn lease_id(text: &str) -> Result<i64, String> {
    let digits = text.strip_prefix("0x").unwrap_or(text);
    i64::from_str_radix(digits, 16).ok().filter(|id| *id > 0).ok_or_else(|| "a lease's id is a hexadecimal number".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_where_its_last_byte_that_can_grow_grows() {
        for (prefix, end) in [(&b"a"[..], &b"b"[..]), (b"ab\xff", b"ac"), (b"\xff\xff", b"\0"), (b"", b"\0")] {
            assert_eq!(after_prefix(prefix), end);
        }
    }

    #[test]
    fn ids_of_leases_are_hexadecimal() {
        assert_eq!(lease_id("0x10"), Ok(16));
        assert_eq!(lease_id(&lease_text(0x1234_5678)), Ok(0x1234_5678));
        for text in ["", "0", "-1", "g", "ffffffffffffffff"] {
            assert!(lease_id(text).is_err(), "{text}");
        }
    }
}
