//! `concur undelete`, and its command line that `concur del` prints.

use crate::connection::{ConnectArgs, block_on};
use crate::data::store::{DataArgs, KeyRangeArgs};
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::output::OutputArgs;
use clap::Args;
use concur_client::kv::Revision;
use serde_json::json;
use std::ffi::{OsStr, OsString};

/// Restore deleted keys from the history, except those that had a lease or have been written since
#[derive(Debug, Args)]
pub(crate) struct UndeleteArgs {
    #[command(flatten)]
    keys: KeyRangeArgs,
    /// Revision of the deletion
    #[arg(long, value_parser = clap::value_parser!(i64).range(1..))]
    revision: i64,
    #[command(flatten)]
    data_args: DataArgs,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl UndeleteArgs {
    pub(crate) fn run(self) -> CliResult {
        if self.data_args.keyspace.is_some() && !self.keys.is_single_key() {
            return Err(Failure::new(ExitStatus::UsageError, "a revision belongs to one shard, so --keyspace needs a single key"));
        }
        block_on(async {
            let (key, range_end) = self.keys.to_explicit_range()?;
            let store = self.data_args.store(&self.connect_args, &key).await?;
            let counts = store.undelete(key, range_end, Revision(self.revision)).await?;

            let (restored, rewritten, leased) = (counts.restored, counts.rewritten, counts.leased);
            self.output.print(&json!({ "restored": restored, "rewritten": rewritten, "leased": leased }), |_| match rewritten + leased {
                0 => format!("restored {restored}\n"),
                _ => format!("restored {restored}; skipped {rewritten} written since, and {leased} with a lease\n"),
            })
        })
    }
}

/// Says how to undo a deletion. It never shows a password.
pub(crate) fn undo_note(keys: &KeyRangeArgs, data_args: &DataArgs, connect_args: &ConnectArgs, revision: Revision) -> String {
    if revision == Revision(0) && data_args.keyspace.is_some() {
        return "to undo: run `concur revert` on the same keys, with a time just before this deletion as --to".into();
    }
    if revision == Revision(0) {
        return "there is no undo command: a per-key namespace keeps no history".into();
    }

    let mut words: Vec<OsString> = vec!["--revision".into(), revision.to_string().into()];
    for (flag, name) in [("--namespace", &data_args.namespace_args.namespace), ("--keyspace", &data_args.keyspace)] {
        words.extend(name.iter().flat_map(|name| [flag.into(), name.into()]));
    }
    words.extend(connect_args.to_arguments());
    words.extend(keys.to_arguments());

    let arguments = Vec::from_iter(words.iter().map(|word| quote(word))).join(" ");
    let condition = if connect_args.uses_user_flag() { ", with the same --user" } else { "" };
    format!("to undo{condition}: concur undelete {arguments}")
}

/// Quotes any bytes as one word of a shell, without characters that a terminal would act on or hide.
pub(crate) fn quote(word: &OsStr) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.:/,=".contains(c);
    let is_visible = |c: char| c.is_alphanumeric() || c.is_ascii_graphic() || c == ' ';
    match word.to_str() {
        Some(text) if !text.is_empty() && text.chars().all(is_plain) => text.into(),
        Some(text) if text.chars().all(is_visible) => format!("'{}'", text.replace('\'', r"'\''")),
        _ => {
            let escape = |&byte: &u8| if is_plain(byte.into()) { char::from(byte).to_string() } else { format!("\\{byte:03o}") };
            format!("$'{}'", String::from_iter(word.as_encoded_bytes().iter().map(escape)))
        }
    }
}
