//! `concur lock list`: the holders and waiters of locks and elections.

use crate::connection::ConnectArgs;
use crate::data::store::{NamespaceArgs, format_lease_id};
use crate::terminal::exit::{CliResult, MessageKind, print_message};
use crate::terminal::output::{OutputArgs, insert_bytes, records_table};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use concur_client::LockContender;
use serde_json::{Map, Value, json};

/// List the holders and waiters of locks and elections, in queue order
///
/// `concur lock list -- COMMAND` instead runs a command while holding the lock named "list".
#[derive(Debug, Args)]
pub(super) struct ListArgs {
    /// Name of the lock or election [default: all that have a queue]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: Option<String>,
    /// Maximum number of holders and waiters to list
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=10_000), value_name = "COUNT")]
    limit: u16,
    #[command(flatten)]
    namespace: NamespaceArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl ListArgs {
    pub(super) async fn run(self) -> CliResult {
        let store = self.connect.admin()?.store(self.namespace.namespace.as_deref().unwrap_or_default()).await?;
        let names = match self.name {
            Some(name) => vec![name.into()],
            None => store.client().diagnose(store.lock_names().await).await?,
        };
        let (limit, mut rows, mut more) = (usize::from(self.limit), Vec::new(), false);
        for name in names {
            if rows.len() == limit {
                more = true;
                break;
            }
            let queue = store.client().diagnose(store.lock_queue(name.clone(), limit - rows.len()).await).await?;
            rows.extend(queue.contenders.iter().zip(1..).map(|(contender, position)| contender_json(&name, position, contender)));
            more |= queue.more;
        }
        let fields = ["lock", "position", "state", "mode", "token_revision", "lease", "ttl_seconds", "value"];
        self.output.print(&json!({ "contenders": rows, "more": more }), |_| records_table(&rows, &fields))?;
        if more {
            let cause =
                if rows.len() == limit { "--limit is reached" } else { "the keys under NAME/ are too many, or not readable by this user" };
            print_message(MessageKind::Warning, &format!("there may be more holders and waiters: {cause}"));
        }
        Ok(())
    }
}

fn contender_json(name: &[u8], position: u32, contender: &LockContender) -> Value {
    let mut row = Map::new();
    insert_bytes(&mut row, "lock", name);
    row.insert("position".into(), position.into());
    row.insert("state".into(), if contender.is_holder { "holder" } else { "waiter" }.into());
    row.insert("mode".into(), contender.mode.to_string().into());
    row.insert("token_revision".into(), contender.token_revision.into());
    row.insert("lease".into(), Some(format_lease_id(contender.lease.0)).filter(|id| !id.is_empty()).into());
    row.insert("ttl_seconds".into(), contender.ttl.map(|ttl| ttl.as_secs()).into());
    insert_bytes(&mut row, "value", &contender.value);
    row.into()
}
