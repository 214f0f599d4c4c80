//! The three lessons of one strategy: a write, a failure, and a contested election or a conflict.

use super::narration::{periodic_kinds, sent_message};
use super::script::{
    Draft, ELECTION_TIMEOUT, LessonError, Recording, SEEDS_MAX, Script, WARM_UP, cluster_led_by_first, cluster_schedule, describe_delays,
};
use crate::explanations::ballot_name;
use crate::format::{format_millis, format_replicas, join_list};
use concur_base::{CommitPath, Ordering, Strategy};
use concur_simulator::{Observation, ObservationKind, Schedule};
use std::collections::BTreeSet;
use std::time::Duration;

/// How many clients write, one after the other, until one succeeds during a failure.
const WRITE_ATTEMPTS_MAX: usize = 5;

/// One write on an idle cluster.
pub(super) struct MeasuredWrite {
    pub(super) recording: Recording,
    pub(super) latency: Duration,
    /// Messages until every replica has applied the write, without periodic ones.
    pub(super) message_count: usize,
    pub(super) apply_everywhere_latency: Duration,
}

pub(super) fn measure_write(schedule: &Schedule, node: usize, title: &str) -> Result<MeasuredWrite, LessonError> {
    let mut script = Script::start(schedule)?;
    let operation = script.put(node)?;
    let latency = script.wait_for_reply(&operation, true)?.at - WARM_UP;
    script.wait_for_catch_up(0..schedule.replicas, node)?;
    let apply_everywhere_latency = script.now() - WARM_UP;
    script.add_caption(format!("Every replica has applied {operation}, {} after the request.", format_millis(apply_everywhere_latency)));
    let recording = script.finish(title)?;
    let periodic_messages = periodic_kinds(&recording.observations, WARM_UP);
    let lesson_observations = recording.observations.iter().filter(|observation| observation.at >= WARM_UP);
    let message_count = lesson_observations.filter_map(sent_message).filter(|(_, _, kind)| !periodic_messages.contains(kind)).count();
    Ok(MeasuredWrite { recording, latency, message_count, apply_everywhere_latency })
}

pub(super) fn write_lesson(strategy: Strategy) -> Result<Draft, LessonError> {
    let schedule = cluster_led_by_first(strategy)?;
    let MeasuredWrite { recording, latency, message_count, apply_everywhere_latency } = measure_write(&schedule, 0, "")?;
    let explanation = match strategy.traits.delay {
        CommitPath::Leader => "One leader orders all writes. A write is committed once a quorum has stored it, which takes one round trip.",
        CommitPath::TwoRounds => {
            "Any replica may propose. It needs two round trips to a quorum: one to claim a slot, and one to store the write."
        }
        CommitPath::Turns => {
            "The replicas own the log's slots in turn. A write needs a quorum, and every earlier slot must be used or skipped."
        }
        CommitPath::Fast => "Any replica may propose. Without a conflict, one round trip to a fast quorum commits the write.",
    };
    let (latency, apply_latency) = (format_millis(latency), format_millis(apply_everywhere_latency));
    let summary = format!(
        "The client has its reply after {latency}. All replicas have applied the write after {apply_latency} and {message_count} messages."
    );
    Ok(draft(strategy, ("write", "a write"), format!("{explanation} {}", describe_delays(&schedule)), summary, recording))
}

/// The leader, or any proposer, loses power while it replicates a write. The others continue, and it catches up after a restart.
pub(super) fn failure_lesson(strategy: Strategy) -> Result<Draft, LessonError> {
    let schedule = cluster_schedule(strategy, 3, 1);
    let mut script = Script::start(&schedule)?;
    let has_leader = strategy.traits.has_leader;
    let crashed_node = if has_leader { script.leader()? } else { 0 };
    let interrupted_write = script.put(crashed_node)?;
    // Long enough for its first messages to leave, and too short for any response to return.
    script.run_for(schedule.network.one_way[0][1])?;
    script.perform(|run| run.crash(crashed_node))?;
    script.add_caption(format!("r{crashed_node} loses power before any response reaches it. The others are not notified."));
    let crashed_at = script.now();
    if has_leader {
        script.wait_for("a new leader", |observation| observation.at > crashed_at && node_with_role(observation, "leader").is_some())?;
    } else {
        script.run_for(schedule.network.one_way[1][2])?;
    }
    let survivor = (crashed_node + 1) % schedule.replicas;
    write_until_acknowledged(&mut script, survivor)?;
    let outage = format_millis(script.now() - crashed_at);
    script.add_caption(format!("Two of three replicas are enough: this write succeeded {outage} after the crash."));
    script.run_for(ELECTION_TIMEOUT / 4)?;
    script.add_caption(format!("r{crashed_node} restarts from its disk."));
    script.perform(|run| run.restart(crashed_node))?;
    let restarted_at = script.now();
    script.wait_for_catch_up([crashed_node], survivor)?;
    let catch_up_time = format_millis(script.now() - restarted_at);
    let write_outcome = if applied_order(&script, survivor).contains(&interrupted_write) {
        format!("The interrupted write {interrupted_write} was committed, although its client got no reply.")
    } else {
        format!("The interrupted write {interrupted_write} has not been applied, and was never acknowledged.")
    };
    script.add_caption(format!("r{crashed_node} has caught up, {catch_up_time} after its restart. {write_outcome}"));
    let explanation = if has_leader {
        "The leader crashes during a write. The followers time out and elect a new leader, which determines the outcome of that write."
    } else {
        "A replica crashes during its own write. No leader has to be replaced, but its unfinished proposal may delay later writes."
    };
    let introduction = format!("{explanation} The failure detection timeout is {}.", format_millis(ELECTION_TIMEOUT));
    let summary = format!("The next write succeeds {outage} after the crash. The restarted replica catches up in {catch_up_time}.");
    Ok(draft(strategy, ("failure", "a crash and the recovery"), introduction, summary, script.finish("")?))
}

/// The leader of five replicas crashes. Timeouts are random, so seeds are tried until several followers compete.
pub(super) fn election_lesson(strategy: Strategy) -> Result<Draft, LessonError> {
    let mut seed = 1;
    loop {
        let (draft, candidates) = run_election(strategy, seed)?;
        if candidates > 1 || seed == SEEDS_MAX {
            return Ok(draft);
        }
        seed += 1;
    }
}

/// The lesson for one seed, and its number of candidates.
fn run_election(strategy: Strategy, seed: u64) -> Result<(Draft, usize), LessonError> {
    let schedule = cluster_schedule(strategy, 5, seed);
    let mut script = Script::start(&schedule)?;
    let old_leader = script.leader()?;
    script.perform(|run| run.crash(old_leader))?;
    script.add_caption(format!("The leader r{old_leader} loses power. Each follower waits for a random timeout before it campaigns."));
    let election =
        script.wait_for("a new leader", |observation| node_with_role(observation, "leader").is_some_and(|node| node != old_leader))?;
    let winner = node_with_role(&election, "leader").expect("the awaited observation shows a leader");
    let candidates = script.observations().iter().filter_map(|observation| node_with_role(observation, "candidate"));
    let candidates: BTreeSet<usize> = candidates.chain([winner]).collect();
    let summary = format!(
        "{} campaigned, and r{winner} won {} after the crash.",
        format_replicas(candidates.clone()),
        format_millis(election.at - WARM_UP)
    );
    script.add_caption(summary.clone());
    let elected_at = script.now();
    for follower in (0..schedule.replicas).filter(|&node| node != old_leader && node != winner) {
        if script.view(follower).is_none_or(|view| view.leader != Some(winner)) {
            script.wait_for("a follower to learn of the leader", |observation| {
                let is_following =
                    matches!(&observation.kind, ObservationKind::State { node, view } if *node == follower && view.leader == Some(winner));
                is_following && observation.at >= elected_at
            })?;
        }
    }
    script.add_caption(format!("Every running replica now follows r{winner}."));
    let introduction = format!(
        "When several followers time out at nearly the same moment, they compete for the same voters. Any two quorums share a \
         voter, so each {} has at most one leader.",
        ballot_name(strategy.traits.name)
    );
    let name = if candidates.len() > 1 { "a contested election" } else { "an election" };
    Ok((draft(strategy, ("election", name), introduction, summary, script.finish("")?), candidates.len()))
}

/// Two replicas propose writes to one key at the same moment.
pub(super) fn conflict_lesson(strategy: Strategy) -> Result<Draft, LessonError> {
    let schedule = cluster_schedule(strategy, 3, 1);
    let nodes = [1, 2];
    let mut script = Script::start(&schedule)?;
    let operations = [script.put(nodes[0])?, script.put(nodes[1])?];
    let mut latencies = Vec::new();
    for (operation, node) in operations.iter().zip(nodes) {
        let latency = script.wait_for_reply(operation, true)?.at - WARM_UP;
        let uncontended_latency = measure_write(&schedule, node, "")?.latency;
        latencies.push(format!("{} at r{node} ({} without the conflict)", format_millis(latency), format_millis(uncontended_latency)));
    }
    nodes.into_iter().try_for_each(|source| script.wait_for_catch_up(0..schedule.replicas, source))?;
    let order: Vec<String> = applied_order(&script, 0).into_iter().filter(|value| operations.contains(value)).collect();
    let summary = format!("The writes take {}.", join_list(latencies));
    // The simulator's checkers have compared the order on all replicas.
    script.add_caption(format!("Every replica has applied {}. {summary}", order.join(", then ")));
    let explanation = match strategy.traits.order {
        Ordering::Total => "Each slot of the log holds one value, so the two writes must end up in different slots.",
        Ordering::Partial => {
            "Each write has its own instance. The replicas record the conflict as a dependency and derive one order from it."
        }
    };
    let introduction =
        format!("Two clients write the same key at the same moment, at different replicas. {explanation} {}", describe_delays(&schedule));
    Ok(draft(strategy, ("conflict", "two conflicting writes"), introduction, summary, script.finish("")?))
}

/// A write may time out during a failure; then another client tries.
fn write_until_acknowledged(script: &mut Script, node: usize) -> Result<(), LessonError> {
    for _ in 0..WRITE_ATTEMPTS_MAX {
        let operation = script.put(node)?;
        if script.wait_for_reply(&operation, false)?.result.is_ok() {
            return Ok(());
        }
    }
    Err(script.timeout_error("a successful write"))
}

/// The replica that an observation shows in this role.
fn node_with_role(observation: &Observation, role: &str) -> Option<usize> {
    let ObservationKind::State { node, view } = &observation.kind else { return None };
    (view.role == role).then_some(*node)
}

/// The values that a replica has applied since the warm-up. A value that was committed twice takes effect the first time.
fn applied_order(script: &Script, replica: usize) -> Vec<String> {
    let mut order = Vec::new();
    for observation in script.observations() {
        match &observation.kind {
            ObservationKind::Applied { node, value, .. } if *node == replica && !order.contains(value) => order.push(value.clone()),
            _ => {}
        }
    }
    order
}

fn draft(strategy: Strategy, (file, topic): (&str, &str), introduction: String, summary: String, run: Recording) -> Draft {
    let (file_name, title) = (format!("{}-{file}.html", strategy.traits.name), format!("{}: {topic}", strategy.traits.title));
    Draft { file_name, title, introduction, summary, table_html: String::new(), runs: vec![run] }
}
