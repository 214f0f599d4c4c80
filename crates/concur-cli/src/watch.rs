//! `concur watch`: prints the changes to a key or a range of keys.
//!
//! The watch resumes after any outage, from the revision after the last one received.

mod etcd;

use crate::connection::{ConnectArgs, block_on};
use crate::exit::CliResult;
use crate::output::{OutputArgs, escape_bytes, insert_bytes};
use crate::store::{KeyRangeArgs, NamespaceArgs, NativeStore};
use clap::Args;
use concur_proto::etcdserverpb as pb;
use concur_proto::mvccpb::event::EventType;
use concur_proto::mvccpb::{Event, KeyValue};
use etcd::EtcdWatch;
use serde_json::{Map, Value};

/// Watch a key or a range of keys, and print each change
#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    #[command(flatten)]
    keys: KeyRangeArgs,
    /// Start at this revision [default: the next one]
    #[arg(long, env = "CONCUR_REVISION", default_value = "0", hide_default_value = true, value_parser = clap::value_parser!(i64).range(0..))]
    revision: i64,
    /// Also print the previous value
    #[arg(long, env = "CONCUR_PREVIOUS")]
    previous: bool,
    /// Exit after this many changes
    #[arg(long, env = "CONCUR_COUNT", value_parser = clap::value_parser!(u64).range(1..), value_name = "N")]
    count: Option<u64>,
    #[command(flatten)]
    namespace_args: NamespaceArgs,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl WatchArgs {
    pub(crate) fn run(self) -> CliResult {
        block_on(async {
            let (key, range_end) = self.keys.to_etcd_range();
            if let Some(namespace) = &self.namespace_args.namespace {
                let store = NativeStore::open(&self.connect_args, namespace).await?;
                let mut watch = store.watch(key, range_end, self.revision.unsigned_abs(), self.previous).await?;
                return self.print_events(async || watch.next().await).await;
            }
            let request =
                pb::WatchCreateRequest { key, range_end, start_revision: self.revision, prev_kv: self.previous, ..Default::default() };
            let mut watch = EtcdWatch::new(&self.connect_args, request);
            self.print_events(async || watch.next().await).await
        })
    }

    async fn print_events(&self, mut next_events: impl AsyncFnMut() -> CliResult<Vec<Event>>) -> CliResult {
        let mut remaining_count = self.count;
        loop {
            for event in next_events().await? {
                self.output.print_stream_item(&event_json(&event), |is_wide| event_text(&event, is_wide))?;
                remaining_count = remaining_count.map(|remaining_count| remaining_count - 1);
                if remaining_count == Some(0) {
                    return Ok(());
                }
            }
        }
    }
}

fn split_event(event: &Event) -> (&'static str, KeyValue) {
    let kind = if event.r#type == EventType::Delete as i32 { "delete" } else { "put" };
    (kind, event.kv.clone().unwrap_or_default())
}

fn event_json(event: &Event) -> Value {
    let (kind, kv) = split_event(event);
    let mut fields = Map::new();
    fields.insert("kind".into(), kind.into());
    insert_bytes(&mut fields, "key", &kv.key);
    if kind == "put" {
        insert_bytes(&mut fields, "value", &kv.value);
    }
    fields.insert("revision".into(), kv.mod_revision.into());
    if let Some(previous) = &event.prev_kv {
        insert_bytes(&mut fields, "previous", &previous.value);
    }
    Value::Object(fields)
}

fn event_text(event: &Event, is_wide: bool) -> String {
    let (kind, kv) = split_event(event);
    let mut text = format!("{:<8}  {kind:<6}  {}", kv.mod_revision, escape_bytes(&kv.key));
    if kind == "put" {
        text += &format!("  {}", escape_bytes(&kv.value));
    }
    if let Some(previous) = &event.prev_kv {
        text += &format!("  was {}", escape_bytes(&previous.value));
    }
    if is_wide && kv.version > 0 {
        text += &format!("  version {}", kv.version);
    }
    text + "\n"
}
