//! `concur erase --from`: repeats the erasures that a restore or a recovery has undone, from the application's file of JSON lines.

use crate::audit::evidence::join;
use crate::audit::receipt::parse_receipt_id;
use crate::connection::block_on;
use crate::terminal::confirmation::confirm_at_terminal;
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::output::{OutputArgs, Table, escape_bytes};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use concur_base::helpers::{pluralise, prefix_end};
use concur_client::admin::{ErasedKeys, Repetition, RepetitionOptions, RepetitionReport};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

const FILE_BYTES_MAX: u64 = 256 << 20;
/// The number of spared keys that a row names.
const NAMED_KEYS_MAX: usize = 3;
const LINE_EXAMPLE: &str = r#"{"receipt": "9f3c0a1be2d47785", "prefix": "users/17/"}"#;

#[derive(Debug, Args)]
pub(crate) struct RepetitionArgs {
    /// Repeat the erasures in this file that a restore or a recovery has undone; - for standard input
    ///
    /// Each line is a JSON object with a "receipt", and its "key" or "prefix". Keys that were written after the restore stay. Exits with 5
    /// while a receipt is open.
    #[arg(long, value_name = "FILE")]
    #[arg(conflicts_with_all = ["key", "range_end", "prefix", "from_key", "all_keys", "history_only", "all_shards", "cluster_user"])]
    pub(crate) from: Option<PathBuf>,
    /// Also repeat the receipts that the audit log lacks; the file must have only those from after the time that `concur status` names
    #[arg(long, requires = "from", conflicts_with = "key")]
    unlisted: bool,
    /// Also delete the keys that were written after the restore
    #[arg(long, requires = "from", conflicts_with = "key")]
    unconditional: bool,
    /// State that the file has every key and prefix that these people have had, so that a line that finds no key closes its receipt
    #[arg(long, requires = "from", conflicts_with = "key")]
    complete: bool,
}

/// The flags of `concur erase` that apply to a file.
pub(crate) struct RepetitionContext<'a> {
    pub(crate) scope: Option<String>,
    pub(crate) within: Option<Duration>,
    pub(crate) is_confirmed: bool,
    pub(crate) request: &'a crate::terminal::directory_args::RequestArgs,
}

/// One receipt of one line.
#[derive(Debug, PartialEq, Eq)]
struct Entry {
    line_number: usize,
    keys: ErasedKeys,
}

impl RepetitionArgs {
    pub(crate) fn run(&self, file: &Path, context: RepetitionContext<'_>) -> CliResult {
        let text = crate::terminal::text_file::read_up_to(file, FILE_BYTES_MAX)?;
        let entries =
            parse_entries(&text).map_err(|reason| Failure::new(ExitStatus::InvalidInput, format!("{}: {reason}", file.display())))?;

        let mut options = RepetitionOptions::default();
        options.within = context.within.unwrap_or(options.within);
        options.scope = context.scope;
        options.includes_unlisted = self.unlisted;
        options.is_unconditional = self.unconditional;
        options.is_complete = self.complete;
        options.dry_run = context.request.dry_run;
        if !context.is_confirmed && !options.dry_run {
            confirm_at_terminal(&format!("This erases the keys in {} again, where a restore has brought them back", file.display()))?;
        }

        block_on(async {
            let requests = Vec::from_iter(entries.iter().map(|entry| entry.keys.clone()));
            let report = context.request.admin()?.repeat_erasures(&requests, &options).await?;
            print_report(&entries, &report, options.dry_run, &context.request.output)?;

            if let Some(error) = report.repetitions.iter().find_map(|repetition| repetition.failed.values().next()) {
                return Err(Failure::from(error.clone()).with_context("some erasures were not repeated"));
            }
            let has_spared_keys = report.repetitions.iter().any(|repetition| repetition.spared_count > 0);
            let is_done = report.open_receipts.is_empty() && !has_spared_keys;
            if is_done { Ok(()) } else { Err(Failure::without_message(ExitStatus::Unhealthy)) }
        })
    }
}

fn print_report(entries: &[Entry], report: &RepetitionReport, is_dry_run: bool, output: &OutputArgs) -> CliResult {
    let is_attempted = |repetition: &Repetition| !repetition.namespaces.is_empty() || !repetition.failed.is_empty();
    let attempted = Vec::from_iter(entries.iter().zip(&report.repetitions).filter(|(_, repetition)| is_attempted(repetition)));
    let ignored_count = entries.len() - attempted.len();
    let key_count: u64 = attempted.iter().map(|(_, repetition)| repetition.key_count).sum();

    let describe_open = |(id, namespaces): (&u64, &BTreeSet<String>)| json!({ "receipt": format!("{id:x}"), "namespaces": namespaces, "history_only": report.history_only_receipts.contains(id) });
    let value = json!({
        "repeated": attempted.iter().map(|(entry, repetition)| repetition_json(entry, repetition)).collect::<Value>(),
        "ignored": ignored_count,
        "deleted": key_count,
        "open": report.open_receipts.iter().map(describe_open).collect::<Value>(),
        "dry_run": is_dry_run,
    });

    output.print(&value, |_| {
        let mut text = String::from(if is_dry_run { "dry run; nothing was changed\n" } else { "" });
        text += &format!(
            "{} {}, deleting {}; {ignored_count} needed no repetition here\n",
            if is_dry_run { "it would repeat" } else { "repeated" },
            pluralise(attempted.len(), "erasure"),
            pluralise(key_count as usize, "key"),
        );
        text + &render_problems(&attempted, report)
    })
}

/// A table of the receipts that need the operator; empty if there are none.
fn render_problems(attempted: &[(&Entry, &Repetition)], report: &RepetitionReport) -> String {
    let mut rows = Vec::new();
    let mut next_steps = BTreeSet::new();
    let mut without_line = report.open_receipts.clone();
    for (entry, repetition) in attempted {
        let receipt = entry.keys.receipt;
        without_line.remove(&receipt);

        let problem = if let Some((namespace, error)) = repetition.failed.first_key_value() {
            next_steps.insert("repeat the command once the failure is fixed");
            format!("it failed in {namespace}: {error}")
        } else if repetition.spared_count > 0 {
            next_steps.insert("erase a skipped key if it is that person's, and then run `concur audit absent RECEIPT`");
            let names = Vec::from_iter(repetition.spared_keys.iter().take(NAMED_KEYS_MAX).map(|key| escape_bytes(key)));
            format!("skipped {} written after the restore: {}", pluralise(repetition.spared_count as usize, "key"), names.join(", "))
        } else if let Some(namespaces) = report.open_receipts.get(&receipt) {
            next_steps.insert("if the file has every prefix that these people have had, repeat the command with --complete");
            format!("no key was found in {}; the person may have had other keys then", join(namespaces))
        } else {
            continue;
        };
        rows.push([format!("{receipt:x}"), entry.line_number.to_string(), problem]);
    }
    for (receipt, namespaces) in without_line {
        next_steps.insert("add a line for each receipt that has none, and repeat the command");
        let consequence = if report.history_only_receipts.contains(&receipt) { "it only purged history" } else { "ITS KEYS MAY BE LIVE" };
        rows.push([format!("{receipt:x}"), "-".into(), format!("no line was repeated for it in {}; {consequence}", join(&namespaces))]);
    }
    if rows.is_empty() {
        return String::new();
    }

    let mut table = Table::new(&["RECEIPT", "LINE", "NEEDS ATTENTION"]);
    for row in rows {
        table.add_row(row);
    }
    let next: String = next_steps.iter().map(|step| format!("next: {step}\n")).collect();
    format!("\n{}\n{next}", table.render())
}

fn repetition_json(entry: &Entry, repetition: &Repetition) -> Value {
    json!({
        "line": entry.line_number,
        "receipt": format!("{:x}", entry.keys.receipt),
        "namespaces": repetition.namespaces,
        "history_only": repetition.is_history_only,
        "deleted": repetition.key_count,
        "skipped": repetition.spared_count,
        "skipped_keys": Vec::from_iter(repetition.spared_keys.iter().map(|key| escape_bytes(key))),
        "failed": Map::from_iter(repetition.failed.iter().map(|(namespace, error)| (namespace.clone(), error.to_string().into()))),
    })
}

/// Parses the whole file, so that a mistake in it prevents every deletion.
fn parse_entries(text: &str) -> Result<Vec<Entry>, String> {
    let mut entries = Vec::new();
    for (line_number, line) in (1..).zip(text.lines()) {
        // Joining files leaves their byte-order marks in the middle.
        let line = line.trim_start_matches('\u{feff}').trim();
        if !line.is_empty() {
            let requests = parse_line(line).map_err(|reason| format!("line {line_number}: {reason}"))?;
            entries.extend(requests.into_iter().map(|keys| Entry { line_number, keys }));
        }
    }
    Ok(entries)
}

/// Other members are ignored, so that the application's own records can serve as the file.
fn parse_line(line: &str) -> Result<Vec<ErasedKeys>, String> {
    let Ok(Value::Object(members)) = serde_json::from_str(line) else {
        return Err(format!("expected one JSON object on each line, such as {LINE_EXAMPLE}"));
    };
    let member = |name: &str| members.get(name).filter(|value| !value.is_null());

    let (key, range_end) = parse_range(&members)?;
    let is_history_only = member("history_only").map_or(Some(false), Value::as_bool).ok_or("\"history_only\" must be true or false")?;
    let receipts = match (member("receipt"), member("receipts")) {
        (Some(receipt), None) => std::slice::from_ref(receipt),
        (None, Some(Value::Array(receipts))) if !receipts.is_empty() => receipts,
        _ => return Err("expected either \"receipt\" with an id, or \"receipts\" with a list of ids".into()),
    };

    let to_request = |receipt: &Value| {
        // Many programs round a JSON number of 64 bits.
        let id = parse_receipt_id(receipt.as_str().ok_or("a receipt must be a string of hexadecimal digits")?)?;
        let mut request = ErasedKeys::new(id, key.clone(), range_end.clone());
        request.is_history_only = is_history_only;
        Ok(request)
    };
    receipts.iter().map(to_request).collect()
}

fn parse_range(members: &Map<String, Value>) -> Result<(Vec<u8>, Vec<u8>), String> {
    let key = parse_bytes(members, "key")?;
    let prefix = parse_bytes(members, "prefix")?;
    match (key, prefix, parse_bytes(members, "range_end")?) {
        (Some(key), None, range_end) => Ok((key, range_end.unwrap_or_default())),
        (None, Some(prefix), None) => Ok((prefix.clone(), prefix_end(&prefix))),
        _ => Err("expected either \"prefix\", or \"key\" with an optional \"range_end\"".into()),
    }
}

/// Reads the member `name` as text, or `name_base64`.
fn parse_bytes(members: &Map<String, Value>, name: &str) -> Result<Option<Vec<u8>>, String> {
    let member = |name: &str| members.get(name).filter(|value| !value.is_null());
    let bytes = match (member(name), member(&format!("{name}_base64"))) {
        (None, None) => return Ok(None),
        (Some(Value::String(text)), None) => text.clone().into_bytes(),
        (None, Some(Value::String(text))) => BASE64_STANDARD.decode(text).map_err(|_| format!("\"{name}_base64\" is not base64"))?,
        _ => return Err(format!("expected a string in either \"{name}\" or \"{name}_base64\"")),
    };

    // An empty prefix would stand for every key.
    if bytes.is_empty() { Err(format!("\"{name}\" is empty")) } else { Ok(Some(bytes)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_from_windows_with_empty_lines_and_other_members_is_read() {
        let text = "{\"receipt\": \"AB\", \"prefix\": \"zoë/\", \"ticket\": 7}\r\n\r\n \r\n\
                    \u{feff}{\"receipts\": [\"1\", \"2\"], \"key_base64\": \"/w==\", \"prefix\": null}\r\n";
        let utf16 = [0xff, 0xfe].into_iter().chain(text.encode_utf16().flat_map(u16::to_le_bytes));

        let entries = parse_entries(&crate::terminal::text_file::decode(&Vec::from_iter(utf16)).unwrap()).unwrap();
        let expected = [
            Entry { line_number: 1, keys: ErasedKeys::new(0xab, "zoë/", "zoë0") },
            Entry { line_number: 4, keys: ErasedKeys::new(1, vec![0xff], "") },
            Entry { line_number: 4, keys: ErasedKeys::new(2, vec![0xff], "") },
        ];
        assert_eq!(entries, expected);
    }

    #[test]
    fn ambiguous_line_is_refused_with_its_number() {
        for (line, reason) in [
            (r#"{"receipt": "1", "prefix": ""}"#, "is empty"),
            (r#"{"receipt": "1", "key": "a", "prefix": true}"#, "expected a string"),
            (r#"{"receipt": "1", "key": "a", "prefix": "a"}"#, "either \"prefix\""),
            (r#"{"receipt": "1", "key": "a", "history_only": "yes"}"#, "true or false"),
            (r#"{"receipt": 17, "key": "a"}"#, "must be a string"),
            (r#"{"key": "a"}"#, "either \"receipt\""),
            ("1,users/17/", "one JSON object"),
        ] {
            let error = parse_entries(&format!("\n{line}")).unwrap_err();
            assert!(error.starts_with("line 2: ") && error.contains(reason), "{line}: {error}");
        }
    }
}
