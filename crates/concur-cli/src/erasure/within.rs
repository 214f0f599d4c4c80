//! `concur erase --within`: deletes keys, and prints the receipt of their later purge.

use crate::audit::evidence::timestamp;
use crate::terminal::directory_args::ProgressArgs;
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::output::Table;
use concur_base::helpers::pluralise;
use concur_client::admin::{EraseWithinOptions, QueuedErasure};
use serde_json::json;
use std::time::Duration;

/// A number without a unit is refused, except 0: a deadline of 24 seconds in place of 24 hours would cost readers their history.
pub(crate) fn parse_within(text: &str) -> Result<Duration, String> {
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    concur_base::parse_duration(text).ok_or_else(|| "expected 0, or a duration with a unit, such as 30min, 24h or 7d".into())
}

pub(crate) async fn erase_within(
    key: &[u8],
    range_end: &[u8],
    keyspace: Option<&str>,
    options: &EraseWithinOptions,
    progress: &ProgressArgs,
) -> CliResult {
    let admin = progress.request.admin()?;
    let (erasures, mut outcome) = match keyspace {
        Some(name) => {
            let results = admin.keyspace_admin(name).await?.erase_within(key, range_end, options).await?;
            let outcome = results.check().map_err(Failure::from);
            (Vec::from_iter(results.succeeded.into_values()), outcome)
        }
        None => (vec![admin.erase_within(key.to_vec(), range_end.to_vec(), options).await?], Ok(())),
    };
    let Some(first) = erasures.first() else { return outcome };

    let key_count: u64 = erasures.iter().map(|erasure| erasure.key_count).sum();
    let place = match keyspace {
        Some(name) => format!("{} of {name}", pluralise(erasures.len(), "shard")),
        None => first.namespace.clone(),
    };
    let keys = if options.history_only { "no live key".into() } else { pluralise(key_count as usize, "key") };
    let mut value = json!({
        "keyspace": keyspace,
        "namespaces": Vec::from_iter(erasures.iter().map(|erasure| &erasure.namespace)),
        "deleted": key_count,
        "history_only": options.history_only,
        "dry_run": options.dry_run,
    });
    if options.dry_run {
        let text = format!("dry run; nothing was changed\nit would delete {keys} in {place}\n");
        return progress.request.output.print(&value, |_| text).and(outcome);
    }

    let mut is_scrubbed = false;
    if options.within.is_zero() && progress.waits() && outcome.is_ok() {
        outcome = wait_for_scrubs(&erasures, progress.wait_time).await;
        is_scrubbed = outcome.is_ok();
    }

    let id = format!("{:x}", first.id);
    let deadline = erasures.iter().map(|erasure| erasure.deadline_ms).max().and_then(timestamp).unwrap_or_default();
    let mut table = Table::default();
    table.add_row(["receipt".to_owned(), id.clone()]);
    table.add_row(["deleted".to_owned(), format!("{keys} in {place}")]);
    table.add_row(match is_scrubbed {
        true => ["purged".to_owned(), "from the history and from every holder's files".to_owned()],
        false => ["deadline".to_owned(), format!("{deadline}, for the history and the files")],
    });
    table.add_row(["copies".to_owned(), format!("`concur audit receipt {id}` lists those that remain")]);
    value["id"] = id.into();
    value["deadline"] = deadline.into();
    value["files_scrubbed"] = is_scrubbed.into();
    progress.request.output.print(&value, |_| table.render()).and(outcome)
}

async fn wait_for_scrubs(erasures: &[QueuedErasure], wait_time: Duration) -> CliResult {
    let deadline = tokio::time::Instant::now() + wait_time;
    for erasure in erasures {
        if let Ok(result) = tokio::time::timeout_at(deadline, erasure.wait()).await {
            result?;
        } else if let Some(reason) = erasure.wait_reason().await? {
            return Err(Failure::new(ExitStatus::Unhealthy, format!("the erasure continues after --wait-time: {reason}")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_needs_a_unit_unless_it_is_zero() {
        assert_eq!(parse_within("0"), Ok(Duration::ZERO));
        assert_eq!(parse_within("24h"), Ok(Duration::from_secs(86_400)));
        assert_eq!(parse_within("1d"), parse_within("24h"));
        assert!(parse_within("24").is_err());
    }
}
