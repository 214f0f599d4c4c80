//! Carries out advice, if it is still valid.

use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use concur_client::admin::{Admin, ClusterMeasurements, QuorumSetting, Reconfiguration};
use concur_client::directory::{DirectoryRequest, NamespaceUpdate};
use concur_lab::advice::{NamespaceAdvice, Scope, Setup, Step, advise};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often a wait states its reason.
const NOTE_INTERVAL: Duration = Duration::from_secs(30);
/// How long a change may take to come into effect.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a change is awaited while one of its voters is unreachable.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(15);

/// Measures one namespace, without searching for advice.
async fn inspect(admin: &Admin, namespace: &str, window: Duration) -> CliResult<(ClusterMeasurements, NamespaceAdvice)> {
    let measurements = admin.measure(window, Some(namespace)).await?;
    let state = advise(&measurements, Scope::LEADERS).namespaces.pop();
    Ok((measurements, state.ok_or_else(|| Failure::new(ExitStatus::Unreachable, format!("no member of {namespace} has responded")))?))
}

/// Performs steps that were computed from `basis`. Changes nothing if the epoch, the leader or the rules differ by now, or a voter is absent.
pub(super) async fn perform(admin: &Admin, basis: &ClusterMeasurements, advice: &NamespaceAdvice, steps: &[Step]) -> CliResult {
    let name = advice.namespace.as_str();
    let (current, state) = inspect(admin, name, POLL_INTERVAL).await?;
    if (state.epoch, &state.present, current.rules.get(name)) != (advice.epoch, &advice.present, basis.rules.get(name)) {
        let reason = if state.present.is_none() { &state.summary } else { "it has changed since the advice was computed" };
        return Err(Failure::new(ExitStatus::Failure, format!("{name} was not changed: {reason}")));
    }
    if let Some(node) = steps.iter().filter_map(new_leader).find(|node| current.draining_nodes.contains(node)) {
        return Err(Failure::new(ExitStatus::Failure, format!("{name} was not changed: {node} is being drained")));
    }
    let mut epoch = advice.epoch;
    let mut expected = Setup { leader: None, ..advice.present.clone().unwrap_or_default() };
    let mut is_moving = false;
    for step in steps {
        let result = match operation(step, name)? {
            Operation::Reconfigure(change) => {
                if std::mem::take(&mut is_moving) {
                    // The directory changes the members in the background. That ends the epoch, and only a voter can take over.
                    epoch = ChangeWaiter::new(Instant::now()).await_setup(admin, name, &expected).await?;
                }
                admin.reconfigure_in_epoch(&change, name, epoch, &[]).await.map(|next_epoch| epoch = next_epoch)
            }
            Operation::Send(request) => admin.send(*request).await.map(drop),
        };
        result.map_err(|error| Failure::from(error).with_context(&format!("`{}` failed", step.command(name))))?;

        match step {
            Step::Members(voters) | Step::PreferVoters(voters) => {
                expected.voters.clone_from(voters);
                is_moving = true;
            }
            Step::Quorums(sizes) => {
                expected.quorum_sizes = *sizes;
                expected.quorums_by_region = false;
            }
            _ => {}
        }
    }
    Ok(())
}

/// The call that performs a step.
enum Operation {
    Reconfigure(Reconfiguration),
    Send(Box<DirectoryRequest>),
}

fn operation(step: &Step, name: &str) -> CliResult<Operation> {
    let set_quorums = |setting| Operation::Reconfigure(Reconfiguration::SetQuorums(setting));
    let mut update = NamespaceUpdate::default();

    Ok(match step {
        Step::Switch(strategy) => Operation::Reconfigure(Reconfiguration::SwitchStrategy(strategy.clone())),
        Step::MoveLeader(leader) => Operation::Reconfigure(Reconfiguration::MoveLeader(leader.clone())),
        Step::Quorums(None) => set_quorums(QuorumSetting::Majority),
        Step::Quorums(Some((prepare, accept, fast))) => {
            set_quorums(QuorumSetting::Sizes { prepare: Some(*prepare), accept: Some(*accept), fast: Some(*fast) })
        }
        Step::QuorumsByRegion => set_quorums(QuorumSetting::ByRegion),
        Step::PreferVoters(names) => Operation::Send(Box::new(DirectoryRequest::set_voters(name, names.clone()))),
        Step::Members(names) => {
            update.members = Some(names.clone());
            Operation::Send(Box::new(DirectoryRequest::update_namespace(name, update)))
        }
        Step::PreferLeaders(names) => {
            update.settings.lead = Some(names.clone());
            Operation::Send(Box::new(DirectoryRequest::update_namespace(name, update)))
        }
        _ => return Err(Failure::new(ExitStatus::Failure, format!("--apply cannot run `{}`", step.command(name)))),
    })
}

fn new_leader(step: &Step) -> Option<&String> {
    match step {
        Step::MoveLeader(leader) => Some(leader),
        Step::PreferLeaders(leaders) => leaders.first(),
        _ => None,
    }
}

/// Why a namespace does not have a setup yet. Fails if waiting cannot help.
fn find_obstacle(state: &NamespaceAdvice, setup: &Setup) -> CliResult<Option<String>> {
    let Some(present) = &state.present else { return Ok(Some(state.obstacle.as_ref().unwrap_or(&state.summary).clone())) };
    if *present != (Setup { leader: present.leader.clone(), ..setup.clone() }) {
        return Ok(Some(format!("it runs {} on {}", present.strategy, present.voters.join(", "))));
    }
    let Some((leader, wanted)) = present.leader.as_ref().zip(setup.leader.as_ref()).filter(|(leader, wanted)| leader != wanted) else {
        return Ok(None);
    };
    let transfer = Step::MoveLeader(wanted.clone()).command(&state.namespace);
    if state.is_leader_chosen {
        let message = format!("{} keeps its leader {leader}, which an operator chose; to override that, run `{transfer}`", state.namespace);
        return Err(Failure::new(ExitStatus::Unreachable, message));
    }
    Ok(Some(format!("{leader} leads until all voters have been healthy for the hold-down period; `{transfer}` does not wait")))
}

/// The wait for submitted changes. Its limits are shared by all namespaces.
pub(super) struct ChangeWaiter {
    deadline: Instant,
    /// The unreachable nodes, each with the time at which it was first missed.
    absences: BTreeMap<String, Instant>,
}

impl ChangeWaiter {
    pub(super) fn new(now: Instant) -> Self {
        Self { deadline: now + SETTLE_TIMEOUT, absences: BTreeMap::new() }
    }

    /// Waits until a namespace runs with a setup, under any leader if it names none. Returns the epoch.
    pub(super) async fn await_setup(&mut self, admin: &Admin, namespace: &str, setup: &Setup) -> CliResult<u64> {
        let mut note_at = Instant::now() + NOTE_INTERVAL;
        loop {
            let (unreachable, obstacle) = match inspect(admin, namespace, POLL_INTERVAL).await {
                Ok((measurements, state)) => match find_obstacle(&state, setup)? {
                    Some(obstacle) => (measurements.unreachable.into_iter().map(|node| node.name).collect(), obstacle),
                    None => return Ok(state.epoch),
                },
                Err(failure) => (setup.voters.clone(), failure.into_message()),
            };
            if Instant::now() >= note_at {
                print_message(MessageKind::Note, &format!("{namespace}: waiting: {obstacle}"));
                note_at = Instant::now() + NOTE_INTERVAL;
            }
            if let Some(reason) = self.reason_to_stop(Instant::now(), unreachable, setup) {
                let message = format!(
                    "the change of {namespace} is submitted and may still take effect, but {reason} ({obstacle}); see `concur status`"
                );
                return Err(Failure::new(ExitStatus::Unreachable, message));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn reason_to_stop(&mut self, now: Instant, unreachable: Vec<String>, setup: &Setup) -> Option<String> {
        let with_time = |name: String| {
            let missed_at = self.absences.get(&name).copied().unwrap_or(now);
            (name, missed_at)
        };
        self.absences = unreachable.into_iter().map(with_time).collect();
        let is_absent = |voter: &&String| self.absences.get(*voter).is_some_and(|missed_at| now >= *missed_at + ABSENCE_TIMEOUT);
        let absence = setup.voters.iter().find(is_absent).map(|voter| format!("the voter {voter} does not respond"));
        absence.or_else(|| (now >= self.deadline).then(|| "it has not after ten minutes".into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn apply_stops_waiting_if_one_of_its_voters_stays_unreachable() {
        let (started_at, setup) = (Instant::now(), Setup { voters: vec!["n0".into(), "n1".into()], ..Setup::default() });
        let mut waiter = ChangeWaiter::new(started_at);
        let mut reason = |seconds, node: &str| waiter.reason_to_stop(started_at + Duration::from_secs(seconds), vec![node.into()], &setup);
        for (seconds, node) in [(0, "n1"), (10, "other"), (100, "other"), (101, "n1"), (115, "n1")] {
            assert_eq!(reason(seconds, node), None, "after {seconds} s");
        }
        assert!(reason(116, "n1").unwrap().contains("n1"));
        assert!(reason(600, "other").unwrap().contains("ten minutes"));
    }
}
