//! `concur compact` and `concur alarm`: reclaim space in a namespace that has reached its quota.

use crate::connection::{ConnectArgs, block_on};
use crate::data::store::NamespaceArgs;
use crate::terminal::exit::CliResult;
use crate::terminal::output::OutputArgs;
use clap::{Args, Subcommand};
use concur_base::helpers::pluralise;
use concur_client::admin::{self, Admin, Alarms, ShardResults, StoreClient};
use concur_client::kv::Revision;
use concur_directory::shard_names::fold_shard_messages;
use serde_json::json;
use std::collections::BTreeMap;

/// Discard old versions and deleted keys, which count towards the quota
#[derive(Debug, Args)]
pub(crate) struct CompactArgs {
    /// Oldest revision to keep [default: the current revision]
    #[arg(value_parser = clap::value_parser!(i64).range(1..), conflicts_with = "keyspace")]
    revision: Option<i64>,
    #[command(flatten)]
    target: MaintenanceArgs,
}

/// List and disarm the alarms of a namespace
#[derive(Debug, Subcommand)]
pub(crate) enum AlarmCommand {
    /// List the active alarms
    List(MaintenanceArgs),
    /// Disarm all alarms, so that writes are accepted again
    Disarm(MaintenanceArgs),
}

#[derive(Debug, Args)]
pub(crate) struct MaintenanceArgs {
    #[command(flatten)]
    namespace_args: NamespaceArgs,
    /// Act on every shard of this keyspace
    #[arg(long, env = "CONCUR_KEYSPACE", conflicts_with = "namespace", value_name = "NAME")]
    keyspace: Option<String>,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl CompactArgs {
    pub(crate) fn run(self) -> CliResult {
        let MaintenanceArgs { namespace_args, keyspace, connect_args, output } = self.target;
        block_on(async {
            if let Some(name) = &keyspace {
                let admin = &connect_args.admin()?;
                let compact_shard = |shard: String| async move {
                    let store = StoreClient::from(admin.store(&shard).await?);
                    store.compact(None).await.map(|revision| revision.map(|revision| revision.0))
                };
                let results = admin.keyspace_admin(name).await?.for_each_shard(compact_shard).await;
                let text = format!("compacted {}\n", pluralise(results.succeeded.len(), "shard"));
                output.print(&json!({ "compacted": results.succeeded }), |_| text)?;
                return Ok(results.check()?);
            }
            let store = namespace_args.store(&connect_args).await?;
            let revision = store.compact(self.revision.map(Revision)).await?.map(|revision| revision.0);
            output.print(&json!({ "compacted": revision }), |_| match revision {
                Some(revision) => format!("compacted to revision {revision}\n"),
                None => "dropped the records of deleted keys\n".into(),
            })
        })
    }
}

impl AlarmCommand {
    pub(crate) fn run(self) -> CliResult {
        let (Self::List(args) | Self::Disarm(args)) = &self;
        block_on(async {
            let admin = &args.connect_args.admin()?;
            let Some(keyspace) = &args.keyspace else {
                let alarms = self.apply(admin, args.namespace_args.namespace.clone()).await?;
                return self.print_namespace(alarms, &args.output);
            };

            let keyspace = admin.keyspace_admin(keyspace).await?;
            let results = keyspace.for_each_shard(|shard| self.apply(admin, Some(shard))).await;
            self.print_shards(&results, &args.output)?;
            Ok(results.check()?)
        })
    }

    async fn apply(&self, admin: &Admin, namespace: Option<String>) -> admin::Result<Alarms> {
        match self {
            Self::List(_) => admin.alarms(namespace.as_deref()).await,
            Self::Disarm(_) => admin.disarm_alarms(namespace.as_deref()).await,
        }
    }

    fn print_namespace(&self, alarms: Alarms, output: &OutputArgs) -> CliResult {
        let (disarmed, armed) = match self {
            Self::List(_) => (Vec::new(), [alarms.divergence, alarms.disarmable].concat()),
            Self::Disarm(_) => (alarms.disarmable, alarms.divergence),
        };
        let value = match self {
            Self::List(_) => json!({ "armed": armed }),
            Self::Disarm(_) => json!({ "disarmed": disarmed, "armed": armed }),
        };

        let disarmed_lines = disarmed.iter().map(|name| format!("{name} is disarmed\n"));
        let armed_lines = armed.iter().map(|name| format!("{name} is armed\n"));
        let text: String = disarmed_lines.chain(armed_lines).collect();
        output.print(&value, |_| if text.is_empty() { "no alarm is armed\n".into() } else { text })
    }

    fn print_shards(&self, results: &ShardResults<Alarms>, output: &OutputArgs) -> CliResult {
        let disarmable_state = match self {
            Self::List(_) => "armed",
            Self::Disarm(_) => "disarmed",
        };

        let mut lines = Vec::new();
        let mut by_state = BTreeMap::from([disarmable_state, "armed"].map(|state| (state, BTreeMap::<_, Vec<_>>::new())));
        for (shard, alarms) in &results.succeeded {
            for (state, names) in [(disarmable_state, &alarms.disarmable), ("armed", &alarms.divergence)] {
                for name in names {
                    by_state.entry(state).or_default().entry(shard).or_default().push(name);
                    lines.push((shard.as_str(), format!("{name} is {state} in {shard}")));
                }
            }
        }

        let text: String = fold_shard_messages(lines).into_iter().map(|line| line + "\n").collect();
        output.print(&json!(by_state), |_| if text.is_empty() && results.failed.is_empty() { "no alarm is armed\n".into() } else { text })
    }
}
