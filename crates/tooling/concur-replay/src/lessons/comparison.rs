//! Lessons that show several runs side by side on one clock.

use super::script::{Draft, LessonError, Script, WARM_UP, cluster_led_by_first, describe_delays};
use super::strategy::measure_write;
use crate::format::{format_millis, join_list};
use crate::page::table;
use concur_base::{Level, Strategy};
use std::time::Duration;

/// The replica that the partition isolates.
const ISOLATED_NODE: usize = 2;
const PARTITION_AT: Duration = Duration::from_millis(350);
/// How long the client waits between its second write and its read. This exceeds the bound of the level `bounded`.
const READ_DELAY: Duration = Duration::from_millis(1_200);

/// The same write under every strategy.
pub(super) fn compare_writes(strategies: &[Strategy]) -> Result<Draft, LessonError> {
    let (mut runs, mut rows, mut latencies, mut delays) = (Vec::new(), Vec::new(), Vec::new(), String::new());
    for &strategy in strategies {
        let (schedule, title) = (cluster_led_by_first(strategy)?, strategy.traits.title);
        let write = measure_write(&schedule, 1, title)?;
        rows.push(vec![
            title.to_owned(),
            format_millis(write.latency),
            format_millis(write.apply_everywhere_latency),
            write.message_count.to_string(),
        ]);
        latencies.push(write.latency);
        runs.push(write.recording);
        delays = describe_delays(&schedule);
    }
    let [fastest, slowest] =
        [latencies.iter().min(), latencies.iter().max()].map(|latency| format_millis(latency.copied().unwrap_or_default()));
    Ok(Draft {
        file_name: "compare-write.html".to_owned(),
        title: "The same write under every strategy".to_owned(),
        introduction: format!(
            "A client writes at r1 of an idle cluster. Where there is a leader, it is r0. {delays} The counts leave out the kinds of \
             message that the idle cluster sends too, such as heartbeats."
        ),
        summary: format!("On the same network, the reply takes between {fastest} and {slowest}."),
        table_html: table(&["Strategy", "Reply", "Applied everywhere", "Messages"], &rows),
        runs,
    })
}

/// A read at a replica that a partition has cut off, at every level.
pub(super) fn compare_read_levels(strategy: Strategy) -> Result<Draft, LessonError> {
    let schedule = cluster_led_by_first(strategy)?;
    let (mut runs, mut rows, mut stale_levels) = (Vec::new(), Vec::new(), Vec::new());
    for level in Level::ALL {
        let mut script = Script::start(&schedule)?;
        script.add_caption(describe_guarantee(level));
        let client = script.perform(|run| Ok(run.add_client()))?;
        let old_write = script.perform(|run| run.put(client, 0, 0))?;
        script.wait_for_reply(&old_write, true)?;
        script.wait_for_catch_up(0..schedule.replicas, 0)?;
        let initial_read = script.perform(|run| run.get(client, ISOLATED_NODE, 0, level))?;
        script.wait_for_reply(&initial_read, true)?;
        // The levels take different times, and the partition should begin at the same moment in every panel.
        script.run_for((WARM_UP + PARTITION_AT).saturating_sub(script.now()))?;
        script.perform(|run| run.set_isolated(ISOLATED_NODE, true))?;
        script.add_caption(format!("Every replica holds k0 = {old_write}. A partition now cuts r{ISOLATED_NODE} off from the others."));
        let new_write = script.perform(|run| run.put(client, 0, 0))?;
        script.wait_for_reply(&new_write, true)?;
        script.add_caption(format!("The majority holds k0 = {new_write}, and r{ISOLATED_NODE} still holds {old_write}."));
        script.run_for(READ_DELAY)?;
        let (requested_at, read) = (script.now(), script.perform(|run| run.get(client, ISOLATED_NODE, 0, level))?);
        let first_reply = script.wait_for_reply(&read, false)?;
        let final_reply = script.wait_for_reply(&read, true)?;
        let value = final_reply.result.ok().flatten().ok_or_else(|| script.timeout_error("a value of the key"))?;
        let staleness = if value == new_write { "current" } else { "stale" };
        script.add_caption(format!(
            "The client reads the {staleness} value {value} from r{}. {}",
            final_reply.node,
            describe_guarantee(level)
        ));
        stale_levels.extend((value != new_write).then(|| level.to_string()));
        let first_outcome = first_reply.result.err().unwrap_or_else(|| "replied".to_owned());
        let first_reply = format!("{first_outcome} after {}", format_millis(first_reply.at - requested_at));
        rows.push(vec![level.to_string(), first_reply, format!("{staleness} value from r{}", final_reply.node)]);
        runs.push(script.finish(&level.to_string())?);
    }
    let summary = if stale_levels.is_empty() {
        "No level returns the stale value.".to_owned()
    } else {
        format!(
            "The isolated replica returns a stale value at {}. At every other level the client gets the current one.",
            join_list(stale_levels)
        )
    };
    Ok(Draft {
        file_name: "read-levels.html".to_owned(),
        title: "A stale read during a partition, at each read level".to_owned(),
        introduction: format!(
            "A client writes k0 and reads it back. A partition isolates r{ISOLATED_NODE}, and the client writes k0 again. {} later it reads k0 at r{ISOLATED_NODE}, \
             which has missed the second write. If the read fails, the client retries at any replica. The strategy is {}.",
            format_millis(READ_DELAY),
            strategy.traits.title
        ),
        summary,
        table_html: table(&["Level", &format!("Read at r{ISOLATED_NODE}"), "The client gets"], &rows),
        runs,
    })
}

fn describe_guarantee(level: Level) -> String {
    let visible_writes = match level {
        Level::Strong => "every write that was acknowledged before it began".to_owned(),
        Level::Bounded(bound) => format!("every write that was acknowledged more than {} ago", format_millis(bound)),
        Level::Causal => "everything that its client has read or written".to_owned(),
        Level::Monotonic => "everything that its client has read, but may miss the client's writes".to_owned(),
        Level::ReadYourWrites => "everything that its client has written".to_owned(),
        Level::Eventual => "a committed state, which may be old".to_owned(),
    };
    format!("At this level a read sees {visible_writes}.")
}
