//! `concur audit receipt`: lists the known copies that an erasure has not reached yet.

use super::evidence::{date, timestamp};
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::output::{OutputArgs, Table};
use concur_base::helpers::pluralise;
use concur_directory::{ErasureTrace, History, KnownCopy};
use serde_json::{Value, json};

/// Prints where the keys of a receipt may still be, and fails if there is such a place.
///
/// With `is_stale`, the history is from a node without the directory's quorum. It may lack a later restore, so it proves no completion.
pub(crate) fn print_receipt(history: &History, is_stale: bool, id: u64, output: &OutputArgs) -> CliResult {
    let trace = history.trace_erasure(id).ok_or_else(|| Failure::new(ExitStatus::InvalidInput, history.describe_unknown_receipt(id)))?;
    let is_complete = trace.is_complete();
    if is_complete && is_stale {
        let message = format!(
            "cannot confirm that receipt {id:x} is complete: the directory has no quorum, and this node's copy may lack a later restore. \
             Start the other nodes, and repeat the command"
        );
        return Err(Failure::new(ExitStatus::NoQuorum, message));
    }
    let limits = history.describe_limits(&trace);

    let to_json = |copy: &KnownCopy| json!({ "kind": copy.kind.as_str(), "namespace": copy.namespace, "name": copy.name, "text": history.describe_copy(copy) });
    let value = json!({
        "id": format!("{id:x}"),
        "namespaces": trace.namespaces,
        "time": timestamp(trace.time_ms),
        "complete": is_complete,
        "completed": timestamp(trace.last_removal_ms).filter(|_| is_complete),
        "remaining": trace.remaining.iter().map(to_json).collect::<Value>(),
        "limits": limits,
    });
    output.print(&value, |_| {
        let notes: String = limits.iter().map(|limit| format!("note: {limit}\n")).collect();
        format!("{}{notes}", render(history, id, &trace))
    })?;
    if is_complete { Ok(()) } else { Err(Failure::without_message(ExitStatus::Unhealthy)) }
}

/// Parses a receipt's id as commands print it.
pub(crate) fn parse_receipt_id(text: &str) -> Result<u64, String> {
    let id = u64::from_str_radix(text.trim(), 16).ok().filter(|id| *id != 0);
    id.ok_or_else(|| "expected the id of a receipt, which has up to 16 hexadecimal digits".into())
}

fn render(history: &History, id: u64, trace: &ErasureTrace) -> String {
    let origin = if trace.namespaces.is_empty() {
        "from before the cluster was restored".into()
    } else {
        format!(
            "ordered on {} in {}",
            date(trace.time_ms),
            concur_directory::shard_names::join_namespaces(trace.namespaces.iter().map(String::as_str))
        )
    };
    if trace.is_complete() {
        return format!("receipt {id:x}, {origin}: no known copy remains\nthe last one was removed on {}\n", date(trace.last_removal_ms));
    }

    // A node or a backup appears once, however many shards it has.
    let places = Vec::from_iter(trace.remaining.iter());
    let places = Vec::from_iter(places.chunk_by(|a, b| (a.kind, &a.name) == (b.kind, &b.name)));
    let mut table = Table::new(&["COPY", "NAME", "STATE"]);
    for copies in &places {
        let copy = copies[0];
        table.add_row([copy.kind.as_str().replace('_', " "), copy.name.clone(), history.describe_copy(copy)]);
    }
    format!("receipt {id:x}, {origin}: the keys may still be in {}\n\n{}\n", pluralise(places.len(), "place"), table.render())
}
