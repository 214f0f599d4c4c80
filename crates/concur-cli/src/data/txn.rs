//! `concur txn`: runs a transaction of conditions and two lists of operations.

mod across;
mod parts;
mod syntax;

use crate::connection::{ConnectArgs, block_on};
use crate::data::store::{Stamp, key_value_json};
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::output::{OutputArgs, escape_bytes};
use clap::Args;
use concur_client::kv::{KeyValue, LeaseId, Revision};
use concur_proto::etcdserverpb as pb;
use concur_proto::mvccpb;
use pb::response_op::Response;
use serde_json::{Value, json};
use std::fmt::Write;
use syntax::{Prefixed, parse_condition, parse_operation, parse_prefixed};

/// Run a transaction: evaluate conditions, then apply one of two lists of operations atomically
///
/// The exit code is 7 if the conditions do not hold, also after the operations of --else.
#[derive(Debug, Args)]
#[command(after_help = SYNTAX_HELP, args_conflicts_with_subcommands = true)]
pub(crate) struct TxnArgs {
    #[command(subcommand)]
    command: Option<parts::PartsCommand>,
    /// Condition; the transaction succeeds if all conditions hold
    #[arg(long = "if", value_parser = |text: &str| parse_prefixed(text, parse_condition), value_name = "CONDITION")]
    conditions: Vec<Prefixed<pb::Compare>>,
    /// Operation to apply if all conditions hold
    #[arg(long = "then", value_parser = |text: &str| parse_prefixed(text, parse_operation), value_name = "OPERATION")]
    success: Vec<Prefixed<pb::RequestOp>>,
    /// Operation to apply otherwise
    #[arg(long = "else", value_parser = |text: &str| parse_prefixed(text, parse_operation), value_name = "OPERATION")]
    failure: Vec<Prefixed<pb::RequestOp>>,
    /// Namespace [default: the primary namespace]
    #[arg(long, short = 'n', env = "CONCUR_NAMESPACE", value_name = "NAME")]
    namespace: Option<String>,
    /// Keyspace, in place of a namespace; reads precede writes, and there is no --else
    #[arg(long, env = "CONCUR_KEYSPACE", conflicts_with_all = ["namespace", "failure", "home", "namespace_user"], value_name = "NAME")]
    keyspace: Option<String>,
    #[command(flatten)]
    across: across::AcrossArgs,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

const SYNTAX_HELP: &str = "Conditions:  value KEY = VALUE    version KEY > N    create KEY != N    mod KEY < N    lease KEY = ID\n\
                     Operations:  put KEY VALUE        get KEY [END]      del KEY [--range-end END]\n\
                     Put arguments that contain spaces or look like flags in double quotes, which allow escapes such as \\n and \\xff. Each flag may be repeated.\n\n\
                     Across the namespaces of a scope, each item begins with its namespace, reads precede writes, and there is no --else:\n\
                     concur txn --if 'eu: value ada = 100' --then 'eu: put ada 70' --then 'us: put credit/9 30'";

impl TxnArgs {
    pub(crate) fn run(self) -> CliResult {
        if let Some(command) = self.command {
            return block_on(command.run());
        }
        if self.success.is_empty() && self.failure.is_empty() {
            return Err(Failure::new(ExitStatus::UsageError, "the transaction has no operations: add --then or --else"));
        }
        if let Some(keyspace) = &self.keyspace {
            let mut parts = across::group_parts(self.conditions, self.success, Some(""))?;
            let Some(txn) = parts.remove("").filter(|_| parts.is_empty()) else {
                return Err(Failure::new(ExitStatus::UsageError, "with --keyspace, conditions and operations name no namespace"));
            };
            return block_on(across::run_in_keyspace(keyspace, txn, &self.connect_args, &self.output));
        }
        let names = self.conditions.iter().map(|(name, _)| name).chain(self.success.iter().chain(&self.failure).map(|(name, _)| name));
        if names.flatten().next().is_some() || self.across.home.is_some() {
            if !self.failure.is_empty() {
                return Err(Failure::new(ExitStatus::UsageError, "a transaction across namespaces has no --else"));
            }
            let parts = across::group_parts(self.conditions, self.success, self.namespace.as_deref())?;
            return block_on(self.across.run(parts, &self.connect_args, &self.output));
        }
        block_on(async {
            let connection = self.connect_args.connect(self.namespace.as_deref()).await?;
            let request = pb::TxnRequest { compare: items(self.conditions), success: items(self.success), failure: items(self.failure) };
            let (txn_response, metadata) = connection.txn(request).await?;
            let stamp = Stamp::for_output(&connection.into(), &self.output, metadata).await;
            let value = json!({
                "succeeded": txn_response.succeeded,
                "results": txn_response.responses.iter().map(result_json).collect::<Vec<_>>(),
                "stamp": stamp.as_ref().map(Stamp::to_json),
            });
            self.output.print(&value, |_| {
                let mut text = format!("{}\n", if txn_response.succeeded { "the conditions hold" } else { "the conditions do not hold" });
                txn_response.responses.iter().for_each(|response| result_text(response, &mut text));
                text + &stamp.as_ref().map(Stamp::to_text).unwrap_or_default()
            })?;
            require_success(txn_response.succeeded)
        })
    }
}

/// The exit status of a transaction whose outcome has been printed.
fn require_success(conditions_hold: bool) -> CliResult {
    if conditions_hold { Ok(()) } else { Err(Failure::without_message(ExitStatus::ConditionFailed)) }
}

fn items<T>(prefixed: Vec<Prefixed<T>>) -> Vec<T> {
    prefixed.into_iter().map(|(_, item)| item).collect()
}

fn revision(header: Option<&pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

fn result_json(result: &pb::ResponseOp) -> Value {
    match &result.response {
        Some(Response::ResponsePut(put)) => json!({ "put": { "revision": revision(put.header.as_ref()) } }),
        Some(Response::ResponseDeleteRange(delete)) => json!({ "del": { "deleted": delete.deleted } }),
        Some(Response::ResponseRange(range)) => {
            json!({ "get": { "kvs": range.kvs.iter().map(etcd_key_value_json).collect::<Vec<_>>(), "count": range.count } })
        }
        Some(Response::ResponseTxn(_)) | None => Value::Null,
    }
}

fn etcd_key_value_json(kv: &mvccpb::KeyValue) -> Value {
    key_value_json(&KeyValue {
        key: kv.key.clone(),
        value: kv.value.clone(),
        create_revision: Revision(kv.create_revision),
        mod_revision: Revision(kv.mod_revision),
        version: kv.version,
        lease: LeaseId(kv.lease),
    })
}

fn result_text(result: &pb::ResponseOp, text: &mut String) {
    let _ = match &result.response {
        Some(Response::ResponsePut(put)) => writeln!(text, "put at revision {}", revision(put.header.as_ref())),
        Some(Response::ResponseDeleteRange(delete)) => writeln!(text, "deleted {}", delete.deleted),
        Some(Response::ResponseRange(range)) if range.kvs.is_empty() => writeln!(text, "get found no keys"),
        Some(Response::ResponseRange(range)) => {
            range.kvs.iter().try_for_each(|kv| writeln!(text, "got {}  {}", escape_bytes(&kv.key), escape_bytes(&kv.value)))
        }
        Some(Response::ResponseTxn(_)) | None => Ok(()),
    };
}
