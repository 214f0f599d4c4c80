//! The commands' store client. It uses the etcd API, or the native API if a namespace is given.
//!
//! Both paths use etcd's request and response messages. Each response comes with a *stamp*: metadata about how it was served.

mod native;

pub(crate) use native::{NativeStore, warn_if_interrupted};

use crate::connection::{ConnectArgs, Connection, RequestKind, client};
use crate::exit::{CliResult, MessageKind, print_message};
use crate::output::{Format, OutputArgs, insert_bytes};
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
        let parse = |text: &str| {
            text.parse().map_err(|_| "expected strong, bounded=2s, causal, monotonic, read-your-writes or eventual".to_owned())
        };
        TypedValueParser::parse_ref(&parse, command, arg, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        let value = |level: Freshness| {
            let name = if matches!(level, Freshness::Bounded(_)) { "bounded=2s" } else { level.name() };
            PossibleValue::new(name).help(match level {
                Freshness::Strong => "Linearizable: sees every previously acknowledged write",
                Freshness::Bounded(_) => "Bounded staleness: sees every write acknowledged at least this long ago",
                Freshness::Causal => "Sees all reads and writes recorded in the token",
                Freshness::Monotonic => "Sees all reads recorded in the token",
                Freshness::ReadYourWrites => "Sees all writes recorded in the token",
                Freshness::Eventual => "Serializable: one member serves committed state, which may be stale",
            })
        };
        Some(Box::new(Freshness::ALL.into_iter().map(value)))
    }
}

/// The metadata of a response: its read level and revision, and the member that served it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) level: Freshness,
    pub(crate) revision: i64,
    pub(crate) member: String,
    /// Additional fields, which depend on the API.
    pub(crate) extra_fields: Vec<(&'static str, Value)>,
    /// The members that have not confirmed a write, if the namespace's execution is `everywhere`.
    pub(crate) unconfirmed: Option<Vec<String>>,
}

impl Stamp {
    pub(crate) fn to_json(&self) -> Value {
        let mut value = json!({ "level": self.level.to_string(), "revision": self.revision, "node": self.member });
        self.extra_fields.iter().for_each(|(name, field_value)| value[*name] = field_value.clone());
        self.unconfirmed.iter().for_each(|names| value["unconfirmed"] = json!(names));
        value
    }

    pub(crate) fn to_text(&self) -> String {
        let extra_text = self.extra_fields.iter().map(|(name, value)| match value {
            Value::String(text) => format!(", {name} {text}"),
            other => format!(", {name} {other}"),
        });
        let extra_text: String = extra_text.collect();
        let confirmation = if self.unconfirmed.as_ref().is_some_and(Vec::is_empty) { ", confirmed by every member" } else { "" };
        format!("{}, revision {}, served by {}{extra_text}{confirmation}\n", self.level, self.revision, self.member)
    }
}

/// A response with its stamp.
#[derive(Debug, Clone)]
pub(crate) struct StampedResponse<T> {
    pub(crate) response: T,
    pub(crate) stamp: Stamp,
}

/// The `--namespace` flag.
#[derive(Debug, Clone, Args)]
pub(crate) struct NamespaceArgs {
    /// Namespace [default: the etcd API's namespace]
    #[arg(long, short = 'n', env = "CONCUR_NAMESPACE", value_name = "NAME")]
    pub(crate) namespace: Option<String>,
}

/// A key or a range of keys.
#[derive(Debug, Clone, Args)]
pub(crate) struct KeyRangeArgs {
    /// Key, or the start of a range
    key: OsString,
    /// End of the range (exclusive)
    #[arg(conflicts_with_all = ["prefix", "from_key"])]
    range_end: Option<OsString>,
    /// Select all keys with the given prefix
    #[arg(long, env = "CONCUR_PREFIX", conflicts_with = "from_key")]
    prefix: bool,
    /// Select all keys greater than or equal to the given key
    #[arg(long, env = "CONCUR_FROM_KEY")]
    from_key: bool,
}

impl KeyRangeArgs {
    /// Returns `key` and `range_end` in etcd's encoding.
    pub(crate) fn to_etcd_range(&self) -> (bytes::Bytes, bytes::Bytes) {
        let key = self.key.as_encoded_bytes().to_vec();
        let end = match &self.range_end {
            Some(end) => end.as_encoded_bytes().to_vec(),
            None if self.prefix => prefix_end(&key),
            None if self.from_key => vec![0],
            None => Vec::new(),
        };
        // Keys cannot be empty, so the smallest key is a single zero byte.
        let start_key = if key.is_empty() && !end.is_empty() { vec![0] } else { key };
        (start_key.into(), end.into())
    }

    pub(crate) fn is_single_key(&self) -> bool {
        self.range_end.is_none() && !self.prefix && !self.from_key
    }

    pub(crate) fn display_key(&self) -> String {
        crate::output::escape_bytes(self.key.as_encoded_bytes())
    }
}

/// Returns the exclusive end of a prefix's range, or a single zero byte if the range is unbounded.
fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    match prefix.iter().rposition(|&byte| byte != 0xff) {
        Some(last_index) => [&prefix[..last_index], &[prefix[last_index] + 1]].concat(),
        None => vec![0],
    }
}

/// A store client over either API.
#[derive(Debug, Clone)]
pub(crate) enum StoreClient {
    /// The etcd API of one server.
    Etcd(Connection),
    /// The native API of one namespace, through any member.
    Native(NativeStore),
}

impl StoreClient {
    pub(crate) async fn open(connect_args: &ConnectArgs, namespace_args: &NamespaceArgs) -> CliResult<Self> {
        match &namespace_args.namespace {
            None => Ok(Self::Etcd(connect_args.connect_to_primary().await?)),
            Some(namespace) => Ok(Self::Native(NativeStore::open(connect_args, namespace).await?)),
        }
    }

    /// Reads a range. At token-based levels, the result is at least as recent as `token`.
    pub(crate) async fn range(
        &self,
        level: Option<Freshness>,
        token: &ReadToken,
        mut range: pb::RangeRequest,
    ) -> CliResult<StampedResponse<pb::RangeResponse>> {
        let connection = match self {
            Self::Native(native) => return native.range(level, token, range).await,
            Self::Etcd(connection) => connection,
        };
        let level = level.unwrap_or(Freshness::Strong);
        range.serializable = level == Freshness::Eventual;
        let request = with_token(range, Some(level), token);
        let response = connection.call_with_metadata(RequestKind::Read, client!(KvClient, connection).range(request)).await?;
        Ok(stamp_etcd_response(level, response, |value| value.header.as_ref()))
    }

    pub(crate) async fn put(&self, put: pb::PutRequest) -> CliResult<StampedResponse<pb::PutResponse>> {
        let connection = match self {
            Self::Native(native) => return native.put(put).await,
            Self::Etcd(connection) => connection,
        };
        let request = with_token(put, None, &ReadToken::default());
        let response = connection.call_with_metadata(RequestKind::Write, client!(KvClient, connection).put(request)).await?;
        Ok(stamp_etcd_response(Freshness::Strong, response, |value| value.header.as_ref()))
    }

    pub(crate) async fn delete(&self, delete: pb::DeleteRangeRequest) -> CliResult<StampedResponse<pb::DeleteRangeResponse>> {
        let connection = match self {
            Self::Native(native) => return native.delete(delete).await,
            Self::Etcd(connection) => connection,
        };
        let request = with_token(delete, None, &ReadToken::default());
        let response = connection.call_with_metadata(RequestKind::Write, client!(KvClient, connection).delete_range(request)).await?;
        Ok(stamp_etcd_response(Freshness::Strong, response, |value| value.header.as_ref()))
    }

    /// Returns the stamp to print, with the member ID resolved to its name. The `table` format prints no stamp. In every format, a
    /// warning names the members that have not confirmed a write.
    pub(crate) async fn stamp_for_output(&self, output: &OutputArgs, mut stamp: Stamp) -> Option<Stamp> {
        if let Some(names) = stamp.unconfirmed.as_ref().filter(|names| !names.is_empty()) {
            print_message(MessageKind::Warning, &format!("not confirmed by {}: local reads there may miss the write", names.join(", ")));
        }
        if output.format == Format::Table {
            return None;
        }
        if let (Self::Etcd(connection), Ok(id)) = (self, u64::from_str_radix(&stamp.member, 16)) {
            stamp.member = connection.member_name(id).await;
        }
        Some(stamp)
    }
}

/// Attaches the read level and token as metadata, which also requests a token in the response. etcd ignores both and serves such reads
/// linearizably.
pub(crate) fn with_token<T>(message: T, level: Option<Freshness>, token: &ReadToken) -> Request<T> {
    let mut request = Request::new(message);
    let level = level.filter(|level| !matches!(level, Freshness::Strong | Freshness::Eventual)).map(|level| level.to_string());
    for (name, text) in [("concur-level", level), ("concur-token", Some(token.to_string()))] {
        if let Some(value) = text.and_then(|text| text.parse().ok()) {
            request.metadata_mut().insert(name, value);
        }
    }
    request
}

pub(crate) fn stamp_etcd_response<T>(
    level: Freshness,
    response: Response<T>,
    header: impl Fn(&T) -> Option<&pb::ResponseHeader>,
) -> StampedResponse<T> {
    let token = response.metadata().get("concur-token").and_then(|token| token.to_str().ok()).unwrap_or_default().to_owned();
    let unconfirmed = response.metadata().get("concur-unconfirmed").and_then(|names| names.to_str().ok()).map(|names| {
        names.split_terminator(',').map(|name| percent_encoding::percent_decode_str(name).decode_utf8_lossy().into_owned()).collect()
    });
    let value = response.into_inner();
    let mut stamp = Stamp { unconfirmed, ..stamp_from_header(level, header(&value)) };
    if !token.is_empty() {
        stamp.extra_fields.push(("token", token.into()));
    }
    StampedResponse { response: value, stamp }
}

/// Builds a stamp from a response header.
fn stamp_from_header(level: Freshness, header: Option<&pb::ResponseHeader>) -> Stamp {
    let header = header.cloned().unwrap_or_default();
    let extra_fields = vec![("term", header.raft_term.into())];
    Stamp { level, revision: header.revision, member: format!("{:x}", header.member_id), extra_fields, unconfirmed: None }
}

/// Converts a key-value pair to JSON.
pub(crate) fn key_value_json(kv: &KeyValue) -> Value {
    let mut fields = Map::new();
    insert_bytes(&mut fields, "key", &kv.key);
    insert_bytes(&mut fields, "value", &kv.value);
    fields.insert("create_revision".into(), kv.create_revision.into());
    fields.insert("mod_revision".into(), kv.mod_revision.into());
    fields.insert("version".into(), kv.version.into());
    fields.insert("lease".into(), format_lease_id(kv.lease).into());
    Value::Object(fields)
}

/// Formats a lease ID in hexadecimal, or as an empty string if there is no lease.
pub(crate) fn format_lease_id(id: i64) -> String {
    if id == 0 { String::new() } else { format!("{id:016x}") }
}

/// Parses a hexadecimal lease ID.
pub(crate) fn parse_lease_id(text: &str) -> Result<i64, String> {
    let digits = text.strip_prefix("0x").unwrap_or(text);
    i64::from_str_radix(digits, 16).ok().filter(|id| *id > 0).ok_or_else(|| "expected a hexadecimal lease ID".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_end_increments_last_byte_below_0xff() {
        for (prefix, end) in [(&b"a"[..], &b"b"[..]), (b"ab\xff", b"ac"), (b"\xff\xff", b"\0"), (b"", b"\0")] {
            assert_eq!(prefix_end(prefix), end);
        }
    }

    #[test]
    fn lease_ids_are_hexadecimal() {
        assert_eq!(parse_lease_id("0x10"), Ok(16));
        assert_eq!(parse_lease_id(&format_lease_id(0x1234_5678)), Ok(0x1234_5678));
        for text in ["", "0", "-1", "g", "ffffffffffffffff"] {
            assert!(parse_lease_id(text).is_err(), "{text}");
        }
    }
}
