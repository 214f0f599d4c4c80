//! `concur put --from`, and the keys in the JSON of `concur get`, which it loads.

use crate::connection::{ConnectArgs, block_on};
use crate::data::history::NativeTarget;
use crate::data::listing_file::{ListingCounts, ListingFile};
use crate::data::store::{DataArgs, key_value_json};
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::OutputArgs;
use bytes::Bytes;
use concur_base::Level;
use concur_base::helpers::pluralise;
use concur_client::ExistingKeys;
use concur_client::kv::{KeyValue, LeaseId};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IsTerminal};
use std::path::Path;
use std::time::Duration;

/// The flags that name the keys' store.
#[derive(Clone, Copy)]
pub(crate) struct StoreArgs<'a> {
    pub(crate) data_args: &'a DataArgs,
    pub(crate) connect_args: &'a ConnectArgs,
}

impl StoreArgs<'_> {
    /// Loads the keys of a file, or of standard input for `-`.
    pub(crate) fn load(self, path: &Path, existing: ExistingKeys, output: &OutputArgs) -> CliResult {
        let file = read_file(path)?;
        let ListingCounts { leased, expired, has_more, .. } = file.counts;

        block_on(async {
            let target = NativeTarget::open(self.data_args, self.connect_args).await?;
            let result = match &target {
                NativeTarget::Store(store) => store.load(|| file.entries(), existing).await,
                NativeTarget::Keyspace(keyspace) => keyspace.load(|| file.entries(), existing).await,
            };
            let loaded = match result {
                Ok(loaded) => loaded,
                Err(error) => {
                    let advice =
                        if error.uncertain_count > 0 && error.cause.is_transient() { ". Repeat the command to load the rest" } else { "" };
                    let progress = error.progress();
                    let to_failure = |failure: Failure| {
                        let message = format!("{progress}: {}{advice}", failure.message());
                        failure.with_message(message)
                    };
                    return target.diagnose(Err(error.cause)).await.map_err(to_failure);
                }
            };

            if has_more {
                print_message(MessageKind::Warning, "--limit has cut the listing, so its source has more keys than were loaded");
            }
            let value = json!({ "written": loaded.written, "unchanged": loaded.unchanged, "leased": leased, "expired": expired });
            output.print(&value, |_| {
                let leased = leased.min(loaded.written);
                let details =
                    [(loaded.unchanged, "already there"), (leased, "with a TTL in place of a lease"), (expired, "left out as expired")];
                let details = details.into_iter().filter(|(count, _)| *count > 0).map(|(count, text)| format!(", {count} {text}"));
                format!("wrote {}{}\n", pluralise(loaded.written as usize, "key"), String::from_iter(details))
            })
        })
    }

    /// The keys of a listing in JSON. They get their remaining TTLs, or lose their empty values if only the keys were read.
    pub(crate) async fn listed_keys_json(self, kvs: &[KeyValue], level: Level, is_keys_only: bool) -> Vec<Value> {
        let ttls = self.read_ttls(kvs, level).await.unwrap_or_else(|failure| {
            print_message(MessageKind::Warning, &format!("the keys are printed without their TTLs: {}", failure.message()));
            BTreeMap::new()
        });

        let to_json = |kv: &KeyValue| {
            let mut fields = key_value_json(kv);
            fields["ttl"] = ttls.get(&kv.key).map(Duration::as_secs).into();
            if is_keys_only && let Some(fields) = fields.as_object_mut() {
                fields.shift_remove("value");
            }
            fields
        };
        kvs.iter().map(to_json).collect()
    }

    async fn read_ttls(self, kvs: &[KeyValue], level: Level) -> CliResult<BTreeMap<Bytes, Duration>> {
        if kvs.iter().all(|kv| kv.lease == LeaseId::NONE) {
            return Ok(BTreeMap::new());
        }
        match self.data_args.keyspace(self.connect_args)? {
            Some(keyspace) => Ok(keyspace.remaining_ttls(level, kvs).await?),
            None => Ok(self.data_args.namespace_args.store(self.connect_args).await?.remaining_ttls(level, kvs).await?),
        }
    }
}

fn read_file(path: &Path) -> CliResult<ListingFile> {
    let (name, result) = if path.as_os_str() != "-" {
        (path.display().to_string(), File::open(path).and_then(ListingFile::read))
    } else if io::stdin().is_terminal() {
        return Err(Failure::new(ExitStatus::UsageError, "`--from -` needs a file or a pipe on standard input"));
    } else {
        ("standard input".into(), ListingFile::read(io::stdin().lock()))
    };
    result.map_err(|error| Failure::new(ExitStatus::InvalidInput, format!("nothing was changed: cannot load {name}: {error}")))
}
