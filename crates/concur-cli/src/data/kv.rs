//! `concur get`, `put` and `del`.

use crate::connection::{ConnectArgs, block_on};
use crate::data::history::NativeTarget;
use crate::data::lease::parse_ttl;
use crate::data::load::StoreArgs;
use crate::data::point::{PointArg, describe_point, format_point, parse_point};
use crate::data::store::{DataArgs, KeyRangeArgs, LevelParser, Stamp, format_lease_id, key_value_json, parse_lease_id};
use crate::data::undelete::undo_note;
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::{Format, OutputArgs, Table, escape_bytes, write_stdout};
use bytes::Bytes;
use clap::Args;
use concur_base::helpers::pluralise;
use concur_base::{Level, ReadToken};
use concur_client::kv::{DeleteRange, DeleteReply, HistoryPoint, KeyValue, LeaseId, Put, RangeAnswer, RangeQuery, Revision};
use concur_client::{ExistingKeys, WatchCursor, admin};
use concur_kv_api::Listing;
use concur_kv_api::backend::{self, Backend, at_level};
use serde_json::{Value, json};
use std::ffi::OsString;
use std::io::{IsTerminal, Read};
use std::path::PathBuf;
use std::time::Duration;

/// Read a key, or a range of keys
#[derive(Debug, Args)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    keys: KeyRangeArgs,
    /// Read consistency level [default: strong; with --namespace or a keyspace's single key, the `reads` setting]
    #[arg(long, value_parser = LevelParser)]
    level: Option<Level>,
    /// Read token from an earlier read or write, as printed by `-o wide` and `-o json`
    #[arg(long, env = "CONCUR_SEEN", default_value = "", hide_default_value = true, value_name = "TOKEN")]
    token: ReadToken,
    /// Read at this revision
    #[arg(long, default_value = "0", hide_default_value = true, value_parser = clap::value_parser!(i64).range(0..))]
    revision: i64,
    /// Read at a past time: 14:02, 20m (ago), RFC 3339, a revision or a cursor. A time across shards needs `--level eventual`
    #[arg(long, value_parser = parse_point, conflicts_with_all = ["revision", "atomic"], value_name = "TIME")]
    at: Option<PointArg>,
    /// Lock the shards of a keyspace's range at once, which saves two rounds if its keys keep changing
    #[arg(long, requires = "keyspace", conflicts_with_all = ["level", "revision"])]
    atomic: bool,
    /// Maximum number of keys to return
    #[arg(long, default_value = "0", hide_default_value = true, value_parser = clap::value_parser!(i64).range(0..))]
    limit: i64,
    /// Return only the keys
    #[arg(long)]
    keys_only: bool,
    /// Return only the number of keys
    #[arg(long, conflicts_with = "keys_only")]
    count_only: bool,
    /// Print only the raw value
    #[arg(long, env = "CONCUR_VALUE_ONLY", conflicts_with_all = ["keys_only", "count_only"])]
    value_only: bool,
    #[command(flatten)]
    data_args: DataArgs,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The keys that `concur get` has read.
struct Reading {
    response: RangeAnswer,
    stamp: Option<Stamp>,
    cursor: Option<WatchCursor>,
}

impl From<Listing> for Reading {
    fn from(Listing { revision, kvs, more, count, cursor, .. }: Listing) -> Self {
        Self { response: RangeAnswer { revision, kvs, more, count }, stamp: None, cursor: Some(cursor) }
    }
}

impl GetArgs {
    pub(crate) fn run(self) -> CliResult {
        block_on(async {
            let (key, range_end) = self.keys.to_etcd_range();
            let (revision, limit) = (Revision(self.revision), self.limit);
            let (keys_only, count_only) = (self.keys_only, self.count_only);
            let request = RangeQuery { key, range_end, revision, limit, keys_only, count_only, ..Default::default() };
            let at = self.at.as_ref().map(PointArg::point).transpose()?;
            let reading = match &at {
                Some(point) => self.read_at(request, point.clone()).await?,
                None => self.read(request).await?,
            };
            let response = &reading.response;
            if self.keys.is_single_key() && response.count == 0 && !self.count_only {
                let absence = at
                    .as_ref()
                    .map_or("does not exist".into(), |point| format!("did not exist at {}, or is erased", describe_point(point)));
                return Err(Failure::new(ExitStatus::Failure, format!("key {} {absence}", self.keys.display_key())));
            }
            if self.value_only {
                print_values(&response.kvs, !self.keys.is_single_key() && self.limit != 1)?;
            } else {
                self.print(&reading, at.as_ref()).await?;
            }
            if response.more && !self.count_only {
                self.output.note_limit("keys");
            }
            if let Some(point @ HistoryPoint::Time(_)) = &at
                && matches!(self.output.format, Format::Table | Format::Wide)
            {
                print_message(MessageKind::Note, &format!("as of {}", describe_point(point)));
            }
            Ok(())
        })
    }

    async fn read_at(&self, request: RangeQuery, point: HistoryPoint) -> CliResult<Reading> {
        let target = NativeTarget::open(&self.data_args, &self.connect_args).await?;
        let call = backend::read::<Listing>(target.backend(), request).level(self.level.unwrap_or(Level::Strong)).at(point);
        Ok(target.diagnose(call.await).await?.into())
    }

    async fn read(&self, request: RangeQuery) -> CliResult<Reading> {
        if (self.atomic || !self.keys.is_single_key())
            && let Some(keyspace) = self.data_args.keyspace(&self.connect_args)?
        {
            if self.token != ReadToken::default() {
                return Err(Failure::new(ExitStatus::UsageError, "a read token belongs to one shard, so --token needs a single key"));
            }
            let level = self.level.map_or(Level::Strong, Level::without_token);
            let result =
                if self.atomic { keyspace.range_atomic(request).await } else { keyspace.send_range(at_level(level), request).await };
            return Ok(result.map_err(admin::Error::from)?.into());
        }
        let store = self.data_args.store(&self.connect_args, &request.key).await?;
        let (response, metadata) = store.range(self.level, &self.token, request).await?;
        let cursor = metadata.cursor.clone();
        Ok(Reading { response, stamp: Stamp::for_output(&store, &self.output, metadata).await, cursor })
    }

    async fn print(&self, Reading { response, stamp, cursor }: &Reading, at: Option<&HistoryPoint>) -> CliResult {
        // A single store's watch starts at a revision.
        let cursor = cursor.as_ref().filter(|_| self.data_args.keyspace.is_some());
        let stamp = stamp.as_ref();
        let store_args = StoreArgs { data_args: &self.data_args, connect_args: &self.connect_args };
        let kvs = match self.output.format {
            Format::Json | Format::Yaml => {
                store_args.listed_keys_json(&response.kvs, self.level.unwrap_or(Level::Strong), self.keys_only).await
            }
            Format::Table | Format::Wide => Vec::new(),
        };
        let mut value = json!({
            "kvs": kvs,
            "count": response.count,
            "more": response.more,
            "stamp": stamp.map(Stamp::to_json),
        });
        if let Some(point) = at {
            value["at"] = format_point(point).into();
        }
        if let Some(cursor) = cursor {
            value["cursor"] = cursor.to_string().into();
        }
        self.output.print(&value, |is_wide| {
            let text = if self.count_only { format!("{}\n", response.count) } else { key_values_text(&response.kvs, is_wide) };
            let cursor_line = cursor.filter(|_| is_wide).map(|cursor| format!("cursor {cursor}\n"));
            text + &cursor_line.unwrap_or_default() + &stamp.map(Stamp::to_text).unwrap_or_default()
        })
    }
}

/// Prints the raw values. Each ends in a newline if the request allows several, or the output is a terminal.
fn print_values(kvs: &[KeyValue], is_list: bool) -> CliResult {
    let terminator: &[u8] = if std::io::stdout().is_terminal() || is_list { b"\n" } else { b"" };
    write_stdout(kvs.iter().flat_map(|kv| [&kv.value[..], terminator]).collect::<Vec<_>>().concat())
}

fn key_values_text(kvs: &[KeyValue], is_wide: bool) -> String {
    let mut table = Table::new(if is_wide { &["KEY", "VALUE", "REVISION", "CREATED", "VERSION", "LEASE"] } else { &["KEY", "VALUE"] });
    for kv in kvs {
        let (key, value) = (escape_bytes(&kv.key), escape_bytes(&kv.value));
        if is_wide {
            let numbers =
                [kv.mod_revision.0.to_string(), kv.create_revision.0.to_string(), kv.version.to_string(), format_lease_id(kv.lease.0)];
            table.add_row([key, value].into_iter().chain(numbers));
        } else {
            table.add_row([key, value]);
        }
    }
    table.render()
}

/// Write a key, or load the keys that `concur get -o json` has printed
#[derive(Debug, Args)]
pub(crate) struct PutArgs {
    /// Key to write
    #[arg(required_unless_present = "from")]
    key: Option<OsString>,
    /// Value to write; one that looks like a flag follows `--` [default: read from standard input]
    #[arg(allow_negative_numbers = true)]
    value: Option<OsString>,
    /// Delete the key after this time, in seconds or with a unit; a later write replaces or ends the expiry
    #[arg(long, value_parser = parse_ttl, conflicts_with_all = ["lease", "previous"], value_name = "DURATION")]
    ttl: Option<i64>,
    /// Lease to attach the key to
    #[arg(long, value_parser = parse_lease_id, value_name = "ID")]
    lease: Option<i64>,
    /// Also print the previous value
    #[arg(long, env = "CONCUR_PREVIOUS")]
    previous: bool,
    /// Load the keys, values and TTLs in this file from `concur get -o json`, or `-` for standard input
    #[arg(long, conflicts_with_all = ["key", "ttl", "lease"], value_name = "FILE")]
    from: Option<PathBuf>,
    /// Let --from replace the keys that exist with other values
    #[arg(long, requires = "from", conflicts_with = "key")]
    overwrite: bool,
    #[command(flatten)]
    data_args: DataArgs,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl PutArgs {
    pub(crate) fn run(self) -> CliResult {
        if let Some(path) = &self.from {
            let existing = if self.overwrite { ExistingKeys::Overwrite } else { ExistingKeys::Refuse };
            return StoreArgs { data_args: &self.data_args, connect_args: &self.connect_args }.load(path, existing, &self.output);
        }

        let key = self.key.as_deref().unwrap_or_default().as_encoded_bytes();
        let value = match &self.value {
            // Many commands read standard input for `-`, so a pipe's data would be lost.
            Some(value) if value == "-" && !std::env::args_os().any(|argument| argument == "--") => {
                return Err(Failure::new(
                    ExitStatus::UsageError,
                    "to read standard input, omit the value; to store `-`, write `--` before it",
                ));
            }
            Some(value) => value.as_encoded_bytes().to_vec(),
            None => read_value(key)?,
        };

        block_on(async {
            let key = key.to_vec().into();
            if let Some(ttl_s) = self.ttl {
                return self.put_with_ttl(key, value.into(), ttl_s.unsigned_abs()).await;
            }

            let (lease, prev_kv) = (LeaseId(self.lease.unwrap_or(0)), self.previous);
            let request = Put { key, value: value.into(), lease, prev_kv, ..Default::default() };
            let store = self.data_args.store(&self.connect_args, &request.key).await?;
            let (response, metadata) = store.put(request).await?;
            let revision = response.revision.0;
            let stamp = Stamp::for_output(&store, &self.output, metadata).await;
            let value = json!({
                "revision": revision,
                "previous": response.prev_kv.as_ref().map(key_value_json),
                "stamp": stamp.as_ref().map(Stamp::to_json),
            });
            self.output.print(&value, |is_wide| {
                let previous_text = response.prev_kv.as_slice();
                let previous_text = if previous_text.is_empty() { String::new() } else { key_values_text(previous_text, is_wide) };
                format!("revision {revision}\n{previous_text}{}", stamp.as_ref().map(Stamp::to_text).unwrap_or_default())
            })
        })
    }

    /// The write is a transaction, whose revision is not exact.
    async fn put_with_ttl(&self, key: Bytes, value: Bytes, ttl_s: u64) -> CliResult {
        let ttl = Duration::from_secs(ttl_s);
        match self.data_args.keyspace(&self.connect_args)? {
            Some(keyspace) => _ = keyspace.put(key, value).ttl(ttl).await.map_err(admin::Error::from)?,
            None => self.data_args.namespace_args.store(&self.connect_args).await?.put_with_ttl(key, value, ttl).await?,
        }
        self.output.print(&json!({ "seconds": ttl_s }), |_| format!("expires in {}\n", pluralise(ttl_s as usize, "second")))
    }
}

/// Reads the value from standard input. Empty input usually comes from a command that has failed, or from `put KEY=VALUE`.
fn read_value(key: &[u8]) -> CliResult<Vec<u8>> {
    const USAGE: &str = "`concur put KEY VALUE` takes the value as a separate argument";
    if std::io::stdin().is_terminal() {
        print_message(MessageKind::Note, &format!("type the value of `{}`, then Ctrl-D; {USAGE}", escape_bytes(key)));
    }

    let mut value = Vec::new();
    let read_result = std::io::stdin().read_to_end(&mut value);
    read_result.map_err(|error| Failure::new(ExitStatus::InvalidInput, format!("cannot read the value from standard input: {error}")))?;
    if value.is_empty() {
        let message = format!("nothing was changed: standard input is empty. {USAGE}; pass '' for an empty one");
        return Err(Failure::new(ExitStatus::InvalidInput, message));
    }
    Ok(value)
}

/// Delete a key, or a range of keys
#[derive(Debug, Args)]
pub(crate) struct DelArgs {
    #[command(flatten)]
    keys: KeyRangeArgs,
    /// Delete a keyspace's range in each shard separately: not atomically, but without limits
    #[arg(long, requires = "keyspace")]
    per_shard: bool,
    /// Also print the previous values
    #[arg(long, env = "CONCUR_PREVIOUS")]
    previous: bool,
    #[command(flatten)]
    data_args: DataArgs,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl DelArgs {
    pub(crate) fn run(self) -> CliResult {
        block_on(async {
            let (key, range_end) = self.keys.to_explicit_range()?;
            let request = DeleteRange { key, range_end, prev_kv: self.previous };
            let (response, stamp) = self.delete(request).await?;
            if response.deleted > 0 && std::io::stderr().is_terminal() {
                print_message(MessageKind::Note, &undo_note(&self.keys, &self.data_args, &self.connect_args, response.revision));
            }

            let previous: Vec<Value> = response.prev_kvs.iter().map(key_value_json).collect();
            let value = json!({ "deleted": response.deleted, "previous": previous, "stamp": stamp.as_ref().map(Stamp::to_json) });
            self.output.print(&value, |is_wide| {
                let previous_text = if response.prev_kvs.is_empty() { String::new() } else { key_values_text(&response.prev_kvs, is_wide) };
                format!("deleted {}\n{previous_text}{}", response.deleted, stamp.as_ref().map(Stamp::to_text).unwrap_or_default())
            })
        })
    }

    async fn delete(&self, request: DeleteRange) -> CliResult<(DeleteReply, Option<Stamp>)> {
        if !self.keys.is_single_key()
            && let Some(keyspace) = self.data_args.keyspace(&self.connect_args)?
        {
            let result = if self.per_shard { keyspace.delete_range_per_shard(request).await } else { keyspace.send_delete(request).await };
            return Ok((result.map_err(admin::Error::from)?, None));
        }
        let store = self.data_args.store(&self.connect_args, &request.key).await?;
        let (response, metadata) = store.delete_range(request).await?;
        Ok((response, Stamp::for_output(&store, &self.output, metadata).await))
    }
}
