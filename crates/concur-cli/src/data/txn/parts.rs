//! `concur txn list` and `concur txn resolve`.

use crate::audit::evidence::timestamp;
use crate::connection::{ConnectArgs, OnlyNamespaceArgs};
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::output::{OutputArgs, records_table};
use clap::{Args, Subcommand};
use concur_client::TxnId;
use concur_client::admin::{Admin, Error};
use concur_proto::concur::txn::v1::{ListPartsResponse, Part as PreparedPart};
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(Debug, Subcommand)]
pub(super) enum PartsCommand {
    /// List transactions' prepared parts, snapshot locks and reservations
    List(PartsArgs),
    /// Release a transaction's locks with its home's outcome, or decide one that is in doubt
    Resolve {
        /// Id of the transaction, from `concur txn list`
        id: TxnId,
        /// Apply its parts, if the outcome is lost
        #[arg(long, conflicts_with = "abort")]
        commit: bool,
        /// Discard its parts, if the outcome is lost
        #[arg(long)]
        abort: bool,
        #[command(flatten)]
        args: PartsArgs,
    },
}

#[derive(Debug, Args)]
pub(super) struct PartsArgs {
    #[command(flatten)]
    only: OnlyNamespaceArgs,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

type Failures = BTreeMap<String, Error>;

impl PartsCommand {
    pub(super) async fn run(self) -> CliResult {
        match self {
            Self::List(args) => args.list().await,
            Self::Resolve { id, commit, abort, args } => args.resolve(id, (commit || abort).then_some(commit)).await,
        }
    }
}

impl PartsArgs {
    async fn list(self) -> CliResult {
        let (listings, failures) = self.find_locks(&self.connect_args.admin()?).await?;
        let (mut parts, mut snapshot_locks, mut reservations) = (Vec::new(), Vec::new(), Vec::new());
        for (namespace, listing) in &listings {
            let state = |part: &PreparedPart| part.state().as_str_name().to_lowercase().replace('_', "-");
            parts.extend(listing.parts.iter().map(|part| describe(namespace, part, &state(part))));
            snapshot_locks.extend(listing.snapshot_locks.iter().map(|lock| describe(namespace, lock, "snapshot")));
            reservations.extend(listing.reservations.iter().map(|reservation| describe(namespace, reservation, "reserved")));
        }

        let records = [&parts[..], &snapshot_locks, &reservations].concat();
        let text = match records.is_empty() {
            true => "no prepared part was found\n".into(),
            false => records_table(&records, &["namespace", "id", "home", "state", "prepared", "keys"]),
        };
        self.print(json!({ "parts": parts, "snapshot_locks": snapshot_locks, "reservations": reservations }), text, failures)
    }

    async fn resolve(self, id: TxnId, commit: Option<bool>) -> CliResult {
        let admin = self.connect_args.admin()?;
        let ((listings, mut failures), mut records, mut text) = (self.find_locks(&admin).await?, Vec::new(), String::new());
        for (namespace, _) in listings.into_iter().filter(|(_, listing)| listing.parts.iter().any(|part| part.id == id.to_string())) {
            match admin.recover_part(&namespace, id, commit).await {
                Ok(part) => {
                    let (outcome, decider) =
                        (if part.committed { "committed" } else { "aborted" }, if part.forced { "you" } else { "its home" });
                    text += &format!("{namespace}: {outcome}, as {decider} decided\n");
                    records.push(json!({ "namespace": namespace, "committed": part.committed, "forced": part.forced }));
                }
                Err(error) => drop(failures.insert(namespace, error)),
            }
        }
        if records.is_empty() && failures.is_empty() {
            text = "the transaction has no prepared part\n".into();
        }
        self.print(json!({ "id": id.to_string(), "parts": records }), text, failures)?;
        match commit.filter(|commit| records.iter().any(|record| record["committed"] != *commit)) {
            Some(_) => Err(Failure::new(ExitStatus::Failure, "the home had decided otherwise, and its outcome applies")),
            None => Ok(()),
        }
    }

    async fn find_locks(&self, admin: &Admin) -> CliResult<(Vec<(String, ListPartsResponse)>, Failures)> {
        let (mut names, mut listings, mut failures) = (Vec::from_iter(self.only.namespace.clone()), Vec::new(), Failures::new());
        if names.is_empty() {
            let view = admin.list().await?;
            let scoped = view.serving_namespaces().filter(|namespace| {
                // A restored store can have parts before its cluster has a directory.
                namespace.txn_scope.is_some() || namespace.is_txn_scope_pending || (!view.has_directory && namespace.kind.is_empty())
            });
            names.extend(scoped.map(|namespace| namespace.name.clone()));
        }
        for name in names {
            match admin.transaction_locks(&name).await {
                Ok(listing) => listings.push((name, listing)),
                Err(error) => drop(failures.insert(name, error)),
            }
        }
        Ok((listings, failures))
    }

    fn print(&self, mut value: Value, text: String, failures: Failures) -> CliResult {
        value["failed"] = failures.iter().map(|(name, error)| (name.clone(), error.to_string())).collect();
        self.output.print(&value, |_| text)?;
        let message = Vec::from_iter(failures.iter().map(|(name, error)| format!("{name}: {error}"))).join("\n");
        failures.into_values().next().map_or(Ok(()), |first| Err(Failure::from(first).with_message(message)))
    }
}

fn describe(namespace: &str, part: &PreparedPart, state: &str) -> Value {
    let keys = Vec::from_iter(part.keys.iter().map(|key| String::from_utf8_lossy(key)));
    let prepared = (part.prepared_ms > 0).then(|| timestamp(part.prepared_ms));
    json!({"namespace": namespace, "id": part.id, "home": part.home, "state": state, "user": part.user, "prepared": prepared, "keys": keys})
}
