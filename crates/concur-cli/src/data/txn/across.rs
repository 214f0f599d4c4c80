//! `concur txn` across namespaces, or a keyspace's shards.

use super::require_success;
use super::syntax::Prefixed;
use crate::connection::ConnectArgs;
use crate::data::store::key_value_json;
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::{OutputArgs, escape_bytes};
use clap::Args;
use concur_client::kv::{Compare, DeleteRange, LeaseId, Op, Put, RangeAnswer, RangeQuery, Relation, Revision, Target, Txn};
use concur_client::{PartResult, Transaction, TransactionOutcome, admin};
use concur_proto::etcdserverpb as pb;
use pb::compare::{CompareResult, TargetUnion};
use pb::request_op::Request;
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(Debug, Args)]
pub(super) struct AcrossArgs {
    /// Namespace that decides a transaction across namespaces; choose the most distant [default: the lowest id]
    #[arg(long, env = "CONCUR_TXN_HOME", value_name = "NAME")]
    pub(super) home: Option<String>,
    /// User for one namespace of such a transaction, in place of --user
    #[arg(long, env = "CONCUR_NAMESPACE_USER", hide_env_values = true, value_name = "NAMESPACE=NAME[:PASSWORD]")]
    namespace_user: Vec<String>,
}

impl AcrossArgs {
    pub(super) async fn run(self, mut parts: BTreeMap<String, Txn>, connect_args: &ConnectArgs, output: &OutputArgs) -> CliResult {
        let users: Option<BTreeMap<_, _>> = self.namespace_user.iter().map(|user| user.split_once('=')).collect();
        let users = users.ok_or_else(|| Failure::new(ExitStatus::UsageError, "--namespace-user expects NAMESPACE=NAME[:PASSWORD]"))?;
        if let Some(home) = &self.home {
            parts.entry(home.clone()).or_default();
        }
        if !users.keys().all(|name| parts.contains_key(*name)) {
            // The text before `=` may be part of a password.
            print_message(MessageKind::Warning, "--namespace-user names a namespace that is not in this transaction");
        }
        let (mut transaction, names) = (Transaction::new(), Vec::from_iter(parts.keys().cloned()));
        for (name, part) in parts {
            let admin = match users.get(name.as_str()) {
                Some(user) => connect_args.with_user(user).admin()?,
                None => connect_args.admin()?,
            };
            let store = admin.store(&name).await.map_err(|error| Failure::from(error).with_context(&name))?;
            transaction = transaction.part(&store, part);
            if self.home == Some(name) {
                transaction = transaction.home(&store);
            }
        }
        print_outcome(transaction.commit().await.map_err(admin::Error::from)?, &names, output)
    }
}

pub(super) async fn run_in_keyspace(name: &str, txn: Txn, connect_args: &ConnectArgs, output: &OutputArgs) -> CliResult {
    let reply = connect_args.admin()?.keyspace(name)?.txn(txn).await.map_err(admin::Error::from)?;
    warn_of_pending(&reply.pending);
    let reads = reply.reads().ok().filter(|_| reply.succeeded);
    let text = if reply.succeeded { format!("committed\n{}", reads_text("", reads)) } else { "the conditions do not hold\n".into() };
    output.print(&json!({ "succeeded": reply.succeeded, "reads": reads_json(reads), "pending": reply.pending }), |_| text)?;
    require_success(reply.succeeded)
}

/// The part of each namespace. `default` is that of the items without a prefix.
pub(super) fn group_parts(
    conditions: Vec<Prefixed<pb::Compare>>,
    operations: Vec<Prefixed<pb::RequestOp>>,
    default: Option<&str>,
) -> CliResult<BTreeMap<String, Txn>> {
    let missing = || Failure::new(ExitStatus::UsageError, "begin every condition and operation with its namespace, as in `eu: get KEY`");
    let name_of = |prefix: Option<String>| prefix.or(default.map(String::from)).ok_or_else(missing);
    let mut parts = BTreeMap::<_, Txn>::new();
    for (prefix, condition) in conditions {
        parts.entry(name_of(prefix)?).or_default().compare.push(to_compare(condition));
    }
    for (prefix, operation) in operations {
        parts.entry(name_of(prefix)?).or_default().success.push(match operation.request {
            Some(Request::RequestPut(put)) => Op::Put(Put { key: put.key, value: put.value, ..Put::default() }),
            Some(Request::RequestRange(get)) => Op::Range(RangeQuery { key: get.key, range_end: get.range_end, ..RangeQuery::default() }),
            Some(Request::RequestDeleteRange(del)) => {
                Op::DeleteRange(DeleteRange { key: del.key, range_end: del.range_end, prev_kv: false })
            }
            Some(Request::RequestTxn(_)) | None => Op::Txn(Txn::default()),
        });
    }
    Ok(parts)
}

fn to_compare(condition: pb::Compare) -> Compare {
    let relation = match condition.result() {
        CompareResult::Equal => Relation::Equal,
        CompareResult::NotEqual => Relation::NotEqual,
        CompareResult::Greater => Relation::Greater,
        CompareResult::Less => Relation::Less,
    };
    let target = match condition.target_union.unwrap_or(TargetUnion::Version(0)) {
        TargetUnion::Value(value) => Target::Value(value),
        TargetUnion::Version(version) => Target::Version(version),
        TargetUnion::CreateRevision(revision) => Target::Create(Revision(revision)),
        TargetUnion::ModRevision(revision) => Target::Mod(Revision(revision)),
        TargetUnion::Lease(id) => Target::Lease(LeaseId(id)),
    };
    Compare { key: condition.key, range_end: condition.range_end, relation, target }
}

fn print_outcome(outcome: TransactionOutcome, names: &[String], output: &OutputArgs) -> CliResult {
    let mut value = json!({ "succeeded": false, "namespace": null, "id": null, "pending": [], "parts": [] });
    let is_committed = matches!(outcome, TransactionOutcome::Committed { .. });
    let (name, result) = match outcome {
        TransactionOutcome::Committed { parts, pending } => {
            warn_of_pending(&pending);
            (value["succeeded"], value["pending"], value["parts"]) =
                (true.into(), json!(pending), names.iter().zip(&parts).map(part_json).collect());
            ("committed", Ok(format!("committed\n{}", names.iter().zip(&parts).map(part_text).collect::<String>())))
        }
        TransactionOutcome::ConditionFailed { namespace } => {
            value["namespace"] = json!(namespace);
            ("condition-failed", Ok(format!("the conditions do not hold in {namespace}\n")))
        }
        TransactionOutcome::Conflict => (
            "conflict",
            Err(Failure::new(ExitStatus::Failure, "nothing was applied: other transactions hold the keys; see `concur txn list`")),
        ),
        TransactionOutcome::Unknown { id } => {
            value["id"] = json!(id.to_string());
            let message = format!("the home did not report the outcome of {id}: it is not known whether all parts are applied, or none");
            ("unknown", Err(Failure::new(ExitStatus::Unreachable, message)))
        }
    };
    value["outcome"] = name.into();
    output.print(&value, |_| result.as_ref().cloned().unwrap_or_default())?;
    result.and_then(|_| require_success(is_committed))
}

fn warn_of_pending(pending: &[String]) {
    for name in pending {
        print_message(MessageKind::Warning, &format!("{name} has not confirmed its part, which reads below `strong` may not see yet"));
    }
}

fn part_json((name, part): (&String, &PartResult)) -> Value {
    json!({ "namespace": name, "revision": part.revision.map(|revision| revision.0), "reads": reads_json(part.reads.as_deref()) })
}

fn part_text((name, part): (&String, &PartResult)) -> String {
    reads_text(&format!("{name}: "), part.reads.as_deref())
}

fn reads_json(reads: Option<&[RangeAnswer]>) -> Value {
    let read = |read: &RangeAnswer| json!({ "kvs": Vec::from_iter(read.kvs.iter().map(key_value_json)), "count": read.count });
    reads.map_or(Value::Null, |reads| reads.iter().map(read).collect())
}

fn reads_text(label: &str, reads: Option<&[RangeAnswer]>) -> String {
    let mut lines = Vec::from_iter(reads.is_none().then(|| format!("{label}the results of its reads were lost or too large\n")));
    for read in reads.unwrap_or_default() {
        lines.extend(read.kvs.is_empty().then(|| format!("{label}get found no keys\n")));
        lines.extend(read.kvs.iter().map(|kv| format!("{label}got {}  {}\n", escape_bytes(&kv.key), escape_bytes(&kv.value))));
    }
    lines.concat()
}
