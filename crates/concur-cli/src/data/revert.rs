//! `concur revert`: shows the plan that undoes some changes, and applies it.

use crate::connection::{ConnectArgs, block_on};
use crate::data::history::{FilterArgs, NativeTarget};
use crate::data::point::{PointArg, describe_point, format_point, parse_point};
use crate::data::store::{DataArgs, KeyRangeArgs};
use crate::terminal::confirmation::confirm_at_terminal;
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::{OutputArgs, Table, escape_bytes, insert_bytes};
use clap::Args;
use concur_base::helpers::pluralise;
use concur_client::kv::{HistoryFilter, HistoryPoint};
use concur_client::{RevertAction, RevertPlan, RevertSummary};
use serde_json::{Map, Value, json};

/// Each action, with its name in JSON and its description.
const ACTIONS: [(RevertAction, &str, &str); 7] = [
    (RevertAction::Restore, "restored", "restore an earlier value"),
    (RevertAction::Delete, "deleted", "delete: did not exist then"),
    (RevertAction::KeepWrittenSince, "written_since", "keep: written since"),
    (RevertAction::KeepLeased, "leased", "keep: has or had a lease"),
    (RevertAction::KeepErased, "erased", "keep: history is erased"),
    (RevertAction::KeepWiderTransaction, "wider_transaction", "keep: transaction exceeds the selection"),
    (RevertAction::KeepWithTransaction, "kept_transaction", "keep: transaction has a kept key"),
];
/// The number of keys that a table names for each action, unless it is wide.
const TABLE_EXAMPLES_MAX: usize = 3;

/// Return keys to an earlier time, except for what others have written since
///
/// A KEY that ends in `/` is a prefix. A TIME is a local time of today (14:02), a duration ago (20m), a time in RFC 3339, a revision or
/// a cursor.
///
/// The revert is one transaction, and undoes each earlier transaction wholly or not at all. It keeps keys that have a lease, and never
/// restores an erased key.
#[derive(Debug, Args)]
pub(crate) struct RevertArgs {
    #[command(flatten)]
    keys: KeyRangeArgs,
    /// Undo the changes after this time
    #[arg(long, value_parser = parse_point, value_name = "TIME")]
    to: PointArg,
    #[command(flatten)]
    filter_args: FilterArgs,
    /// Treat each key by itself: without a limit on their number, but not atomically, and it may split transactions
    #[arg(long)]
    per_key: bool,
    /// Show the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation; needed without a terminal
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    data_args: DataArgs,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl RevertArgs {
    pub(crate) fn run(self) -> CliResult {
        let (key, range_end) = self.keys.to_explicit_range()?;
        let filter = self.filter_args.to_filter(&key, &range_end, Some(&self.to))?;
        let to = self.to.point()?;

        block_on(async {
            let target = NativeTarget::open(&self.data_args, &self.connect_args).await?;
            let plan = self.plan(&target, filter.clone()).await?;
            if plan.summary().actions().next().is_none() {
                if filter.range_end.is_empty() {
                    print_message(MessageKind::Note, "this names a single key; for all keys that begin with it, pass --prefix");
                }
                target.check_author(filter).await?;
            }
            if self.dry_run || plan.summary().write_count() == 0 {
                return self.report(&to, plan.summary());
            }

            if !self.yes {
                print_message(MessageKind::Note, actions_table(plan.summary(), false).trim_end());
                let keys = pluralise(plan.summary().write_count() as usize, "key");
                // The connections must stay alive while a person reads the plan.
                let consequence = format!("This undoes the changes of {keys} in {} after {}", self.subject(), describe_point(&to));
                tokio::task::spawn_blocking(move || confirm_at_terminal(&consequence)).await.expect("the question does not panic")?;
            }
            self.report(&to, &target.diagnose(plan.apply().await).await?)
        })
    }

    async fn plan(&self, target: &NativeTarget, filter: HistoryFilter) -> CliResult<RevertPlan> {
        let result = match (target, self.per_key) {
            (NativeTarget::Store(store), false) => store.plan_revert(filter).await,
            (NativeTarget::Store(store), true) => store.plan_revert_per_key(filter).await,
            (NativeTarget::Keyspace(keyspace), false) => keyspace.plan_revert(filter).await,
            (NativeTarget::Keyspace(keyspace), true) => keyspace.plan_revert_per_key(filter).await,
        };
        target.diagnose(result).await
    }

    fn subject(&self) -> &str {
        self.data_args.keyspace.as_deref().or(self.data_args.namespace_args.namespace.as_deref()).unwrap_or("the primary namespace")
    }

    /// A script must not take a revert for done that has undone nothing, unless others have replaced all the selected changes.
    fn report(&self, to: &HistoryPoint, summary: &RevertSummary) -> CliResult {
        self.print(to, summary)?;
        let is_blocked = summary.write_count() == 0 && summary.actions().any(|action| action != RevertAction::KeepWrittenSince);
        if is_blocked && !self.dry_run { Err(Failure::without_message(ExitStatus::Failure)) } else { Ok(()) }
    }

    fn print(&self, to: &HistoryPoint, summary: &RevertSummary) -> CliResult {
        let mut value = json!({ "to": format_point(to), "dry_run": self.dry_run });
        let mut examples = Vec::new();
        for (action, name, _) in ACTIONS {
            value[name] = summary.count(action).into();
            examples.extend(summary.examples(action).map(|key| example_json(name, key)));
        }
        value["examples"] = examples.into();

        self.output.print(&value, |is_wide| self.headline(to, summary) + &actions_table(summary, is_wide))
    }

    fn headline(&self, to: &HistoryPoint, summary: &RevertSummary) -> String {
        let point = describe_point(to);
        let keys = pluralise(summary.write_count() as usize, "key");
        if summary.actions().next().is_none() {
            format!("nothing was changed: no selected change after {point} is left to undo\n")
        } else if summary.write_count() == 0 {
            format!("nothing was changed: the selected changes after {point} are kept\n")
        } else if self.dry_run {
            format!("dry run; nothing was changed\nit would revert {keys}, undoing changes after {point}\n")
        } else {
            format!("reverted {keys}, undoing changes after {point}\n")
        }
    }
}

fn example_json(action_name: &str, key: &[u8]) -> Value {
    let mut fields = Map::new();
    insert_bytes(&mut fields, "key", key);
    fields.insert("action".into(), action_name.into());
    Value::Object(fields)
}

/// It is empty if no key has an action.
fn actions_table(summary: &RevertSummary, is_wide: bool) -> String {
    if summary.actions().next().is_none() {
        return String::new();
    }
    let examples_max = if is_wide { usize::MAX } else { TABLE_EXAMPLES_MAX };
    let mut table = Table::new(&["KEYS", "ACTION", "FIRST KEYS"]);
    for (action, _, description) in ACTIONS.into_iter().filter(|(action, ..)| summary.count(*action) > 0) {
        let examples = Vec::from_iter(summary.examples(action).take(examples_max).map(|key| escape_bytes(key)));
        table.add_row([summary.count(action).to_string(), description.into(), examples.join(" ")]);
    }

    let mut text = table.render();
    if summary.count(RevertAction::KeepWiderTransaction) + summary.count(RevertAction::KeepWithTransaction) > 0 {
        if summary.write_count() > 0 {
            text += "A key may be in two rows: it then returns only as far as its last kept change.\n";
        }
        text += "--per-key ignores transactions, and so may split them.\n";
    }
    text
}
