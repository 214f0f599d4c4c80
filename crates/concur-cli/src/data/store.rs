//! The flags and the output that the commands on a store share. They use the etcd API, or the native API if a namespace is given.
//!
//! Each response is printed with a *stamp*: metadata about how it was served.

use crate::connection::ConnectArgs;
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::{Format, OutputArgs, insert_bytes};
use clap::Args;
use clap::builder::{PossibleValue, TypedValueParser};
use concur_base::Level;
use concur_base::helpers::prefix_end;
use concur_client::admin::{ResponseMetadata, StoreClient};
use concur_client::kv::KeyValue;
use concur_client::{ClientError, Keyspace, Store, admin};
use serde_json::{Map, Value, json};
use std::ffi::{OsStr, OsString};

/// The parser of `--level`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LevelParser;

impl TypedValueParser for LevelParser {
    type Value = Level;

    fn parse_ref(&self, command: &clap::Command, arg: Option<&clap::Arg>, value: &OsStr) -> Result<Level, clap::Error> {
        let parse = |text: &str| {
            text.parse().map_err(|_| "expected strong, bounded=2s, causal, monotonic, read-your-writes or eventual".to_owned())
        };
        TypedValueParser::parse_ref(&parse, command, arg, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        let value = |level: Level| {
            let name = if matches!(level, Level::Bounded(_)) { "bounded=2s" } else { level.name() };
            PossibleValue::new(name).help(match level {
                Level::Strong => "Linearizable: sees every previously acknowledged write",
                Level::Bounded(_) => "Bounded staleness: sees every write acknowledged at least this long ago",
                Level::Causal => "Sees all reads and writes recorded in the token",
                Level::Monotonic => "Sees all reads recorded in the token",
                Level::ReadYourWrites => "Sees all writes recorded in the token",
                Level::Eventual => "Serializable: one member serves committed state, which may be stale",
            })
        };
        Some(Box::new(Level::ALL.into_iter().map(value)))
    }
}

/// The metadata of a response: its read level and revision, and the member that served it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stamp {
    level: Level,
    revision: i64,
    member: String,
    /// Additional fields, which depend on the API.
    extra_fields: Vec<(&'static str, Value)>,
    /// The members that have not confirmed a write, if the namespace's execution is `everywhere`.
    unconfirmed: Option<Vec<String>>,
}

impl Stamp {
    /// Returns the stamp to print. The `table` format prints none. In every format, a warning names the members that have not confirmed
    /// a write.
    pub(crate) async fn for_output(store: &StoreClient, output: &OutputArgs, metadata: ResponseMetadata) -> Option<Self> {
        if let Some(names) = metadata.unconfirmed.as_ref().filter(|names| !names.is_empty()) {
            print_message(MessageKind::Warning, &format!("not confirmed by {}: local reads there may miss the write", names.join(", ")));
        }
        if output.format == Format::Table {
            return None;
        }
        let member = store.member_name(&metadata).await;

        let mut extra_fields = Vec::new();
        if let Some(term) = metadata.term {
            extra_fields.push(("term", json!(term)));
        }
        if let Some(stamp) = metadata.stamp {
            extra_fields.push(("namespace", json!(stamp.namespace)));
            extra_fields.push(("epoch", json!(stamp.epoch)));
            extra_fields.push(("position", json!(stamp.position)));
            if !stamp.region.is_empty() {
                extra_fields.push(("region", json!(stamp.region)));
            }
        }
        if !metadata.token.is_empty() {
            extra_fields.push(("token", json!(metadata.token)));
        }
        Some(Self { level: metadata.level, revision: metadata.revision.0, member, extra_fields, unconfirmed: metadata.unconfirmed })
    }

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

/// The `--namespace` flag.
#[derive(Debug, Clone, Args)]
pub(crate) struct NamespaceArgs {
    /// Namespace [default: the primary namespace]
    #[arg(long, short = 'n', env = "CONCUR_NAMESPACE", value_name = "NAME")]
    pub(crate) namespace: Option<String>,
}

impl NamespaceArgs {
    pub(crate) async fn store(&self, connect_args: &ConnectArgs) -> CliResult<StoreClient> {
        match &self.namespace {
            Some(namespace) => Ok(connect_args.admin()?.store(namespace).await?.into()),
            None => Ok(connect_args.connect(None).await?.into()),
        }
    }

    /// The namespace through the native API, for the calls that etcd lacks.
    pub(crate) async fn native_store(&self, connect_args: &ConnectArgs) -> CliResult<Store> {
        let admin = connect_args.admin()?;
        match &self.namespace {
            Some(namespace) => Ok(admin.store(namespace).await?),
            None => Ok(admin.primary_store().await?),
        }
    }
}

/// The flags that select a namespace or a keyspace.
#[derive(Debug, Clone, Args)]
pub(crate) struct DataArgs {
    #[command(flatten)]
    pub(crate) namespace_args: NamespaceArgs,
    /// Keyspace, in place of a namespace
    #[arg(long, env = "CONCUR_KEYSPACE", conflicts_with = "namespace", value_name = "NAME")]
    pub(crate) keyspace: Option<String>,
}

impl DataArgs {
    pub(crate) fn keyspace(&self, connect_args: &ConnectArgs) -> CliResult<Option<Keyspace>> {
        self.keyspace.as_ref().map(|name| Ok(connect_args.admin()?.keyspace(name)?)).transpose()
    }

    /// The namespace, or the keyspace's shard for this key.
    pub(crate) async fn store(&self, connect_args: &ConnectArgs, key: &bytes::Bytes) -> CliResult<StoreClient> {
        match self.keyspace(connect_args)? {
            Some(keyspace) => Ok(keyspace.shard(key.clone()).await.map_err(admin::Error::from)?.into()),
            None => self.namespace_args.store(connect_args).await,
        }
    }
}

/// A key or a range of keys.
#[derive(Debug, Clone, Args)]
pub(crate) struct KeyRangeArgs {
    /// Key, or the start of a range
    #[arg(required = true)]
    key: Option<OsString>,
    /// The same as --range-end, for commands that change nothing
    #[arg(hide = true, conflicts_with_all = ["range_end", "prefix", "from_key", "all_keys"], value_name = "END")]
    second_key: Option<OsString>,
    /// Select the keys from the given key up to this one, which is excluded
    #[arg(long, conflicts_with_all = ["prefix", "from_key"], value_name = "END")]
    range_end: Option<OsString>,
    /// Select all keys with the given prefix
    #[arg(long, conflicts_with = "from_key")]
    prefix: bool,
    /// Select all keys greater than or equal to the given key
    #[arg(long)]
    from_key: bool,
    /// Select all keys, in place of a key
    #[arg(long, conflicts_with_all = ["key", "range_end", "prefix", "from_key"])]
    all_keys: bool,
}

impl KeyRangeArgs {
    /// Returns `key` and `range_end` in etcd's encoding, for a command that changes no key and grants none.
    pub(crate) fn to_etcd_range(&self) -> (bytes::Bytes, bytes::Bytes) {
        let key = self.key_bytes().to_vec();
        let end = match self.range_end.as_ref().or(self.second_key.as_ref()) {
            Some(end) => end.as_encoded_bytes().to_vec(),
            None if self.prefix => prefix_end(&key),
            None if self.from_key || self.all_keys => vec![0],
            None => Vec::new(),
        };
        // Keys cannot be empty, so the smallest key is a single zero byte.
        let start_key = if key.is_empty() && !end.is_empty() { vec![0] } else { key };
        (start_key.into(), end.into())
    }

    /// Like [`to_etcd_range`](Self::to_etcd_range), but fails if an empty shell variable or a list of keys may have made the range.
    pub(crate) fn to_explicit_range(&self) -> CliResult<(bytes::Bytes, bytes::Bytes)> {
        let problem = if self.second_key.is_some() {
            "this command takes one key, so run it once for each. For all keys from one up to another, write `KEY --range-end END`"
        } else if self.key_bytes().is_empty() && !self.all_keys {
            "the key is empty; to select all keys, pass --all-keys in its place"
        } else if self.range_end.as_ref().is_some_and(|end| end.is_empty()) {
            "--range-end is empty; for a range without an end, pass --from-key"
        } else {
            return Ok(self.to_etcd_range());
        };
        Err(Failure::new(ExitStatus::UsageError, format!("nothing was changed: {problem}")))
    }

    /// The last arguments of a command for the same [explicit range](Self::to_explicit_range).
    pub(crate) fn to_arguments(&self) -> Vec<OsString> {
        let switches = [(self.prefix, "--prefix"), (self.from_key, "--from-key"), (self.all_keys, "--all-keys")];
        let mut words = Vec::from_iter(switches.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| OsString::from(flag)));
        if let Some(end) = &self.range_end {
            // Only this form takes an end that begins with a hyphen.
            words.push([OsStr::new("--range-end="), end].into_iter().collect());
        }
        if self.key_bytes().starts_with(b"-") {
            words.push("--".into());
        }
        words.extend(self.key.clone());
        words
    }

    pub(crate) fn is_single_key(&self) -> bool {
        self.to_etcd_range().1.is_empty()
    }

    pub(crate) fn display_key(&self) -> String {
        crate::terminal::output::escape_bytes(self.key_bytes())
    }

    fn key_bytes(&self) -> &[u8] {
        self.key.as_ref().map_or(&[], |key| key.as_encoded_bytes())
    }
}

/// Whether a watch has failed only because of an outage. If so, prints a warning.
pub(crate) fn warn_if_interrupted<T>(result: &Result<T, ClientError>) -> bool {
    let Err(ClientError::NotDone(cause)) = result else { return false };
    print_message(MessageKind::Warning, &format!("the watch is interrupted, and resumes when a member can serve it: {cause}"));
    true
}

/// Converts a key-value pair to JSON.
pub(crate) fn key_value_json(kv: &KeyValue) -> Value {
    let mut fields = Map::new();
    insert_bytes(&mut fields, "key", &kv.key);
    insert_bytes(&mut fields, "value", &kv.value);
    fields.insert("create_revision".into(), kv.create_revision.0.into());
    fields.insert("mod_revision".into(), kv.mod_revision.0.into());
    fields.insert("version".into(), kv.version.into());
    fields.insert("lease".into(), format_lease_id(kv.lease.0).into());
    Value::Object(fields)
}

/// Formats a lease ID in hexadecimal, or as an empty string if there is no lease.
pub(crate) fn format_lease_id(id: i64) -> String {
    if id == 0 { String::new() } else { format!("{id:016x}") }
}

/// Parses a hexadecimal lease ID.
pub(crate) fn parse_lease_id(text: &str) -> Result<i64, String> {
    let digits = text.strip_prefix("0x").unwrap_or(text);
    let id = u64::from_str_radix(digits, 16).ok().map(u64::cast_signed);
    id.filter(|&id| id > 0 || concur_client::kv::LeaseId(id).is_private()).ok_or_else(|| "expected a hexadecimal lease ID".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_ids_are_hexadecimal() {
        assert_eq!(parse_lease_id("0x10"), Ok(16));
        assert_eq!(parse_lease_id(&format_lease_id(0x1234_5678)), Ok(0x1234_5678));
        assert_eq!(parse_lease_id(&format_lease_id(-(1 << 62))), Ok(-(1 << 62)), "a key with a TTL has such a lease");
        for text in ["", "0", "-1", "g", "ffffffffffffffff"] {
            assert!(parse_lease_id(text).is_err(), "{text}");
        }
    }
}
