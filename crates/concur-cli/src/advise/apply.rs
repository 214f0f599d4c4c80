//! Carries out advice, if it is still valid.

use crate::connection::{ConnectArgs, client};
use crate::directory::DirectorySession;
use crate::exit::{CliResult, ExitStatus, Failure};
use crate::measurements::{ClusterMeasurements, Measurer};
use concur_client::directory::{DirectoryRequest, NamespaceUpdate};
use concur_core::{ReplicaId, Wire};
use concur_lab::advice::{NamespaceAdvice, Scope, Setup, Step, advise};
use concur_peers::{Change, ChangeError, Outcome};
use concur_proto::concur::v1::ChangeRequest;
use concur_proto::concur::v1::concur_client::ConcurClient;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tonic::Code;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a change may take to come into effect.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a change is awaited while one of its voters is unreachable.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(15);

/// Measures one namespace, without searching for advice.
async fn inspect(measurer: &mut Measurer, namespace: &str, window: Duration) -> CliResult<(ClusterMeasurements, NamespaceAdvice)> {
    let measurements = measurer.gather(window, Some(namespace)).await?;
    let state = advise(&measurements, Scope::LEADERS).namespaces.pop();
    Ok((measurements, state.ok_or_else(|| Failure::new(ExitStatus::Unreachable, format!("no member of {namespace} has responded")))?))
}

/// Performs steps that were computed from `basis`. Changes nothing if the epoch, the leader or the rules differ by now, or a voter is absent.
pub(super) async fn perform(
    connect_args: &ConnectArgs,
    measurer: &mut Measurer,
    basis: &ClusterMeasurements,
    advice: &NamespaceAdvice,
    steps: &[Step],
) -> CliResult {
    let name = advice.namespace.as_str();
    let (current, state) = inspect(measurer, name, POLL_INTERVAL).await?;
    if (state.epoch, &state.present, current.rules.get(name)) != (advice.epoch, &advice.present, basis.rules.get(name)) {
        let reason = if state.present.is_none() { &state.summary } else { "it has changed since the advice was computed" };
        return Err(Failure::new(ExitStatus::Failure, format!("{name} was not changed: {reason}")));
    }
    if let Some(node) = steps.iter().filter_map(new_leader).find(|node| current.draining_nodes.contains(node)) {
        return Err(Failure::new(ExitStatus::Failure, format!("{name} was not changed: {node} is being drained")));
    }
    let (mut epoch, namespaces) = (advice.epoch, current.namespaces());
    for step in steps {
        let (mut update, mut members) =
            (NamespaceUpdate::default(), namespaces.get(name).into_iter().flatten().flat_map(|(_, view)| &view.members));
        let change = match step {
            Step::Switch(strategy) => Some(Change::Switch { strategy: strategy.clone() }),
            Step::Quorums(counts) => Some(Change::Quorums { counts: *counts, by_region: false }),
            Step::MoveLeader(leader) => {
                let member = members.find(|member| member.name == *leader);
                Some(Change::Lead {
                    id: ReplicaId(member.ok_or_else(|| Failure::new(ExitStatus::Failure, format!("{leader} is no member")))?.id),
                })
            }
            Step::Members(names) => {
                update.members = Some(names.clone());
                None
            }
            Step::PreferLeaders(names) => {
                update.settings.lead = Some(names.clone());
                None
            }
            _ => return Err(Failure::new(ExitStatus::Failure, format!("--apply cannot run `{}`", step.command(name)))),
        };
        let result = match change {
            Some(change) => change_in_epoch(connect_args, name, epoch, &change).await.map(|next_epoch| epoch = next_epoch),
            None => DirectorySession::open(connect_args).await?.send(DirectoryRequest::update_namespace(name, update)).await.map(drop),
        };
        result.map_err(|failure| failure.with_context(&format!("`{}` failed", step.command(name))))?;
    }
    Ok(())
}

fn new_leader(step: &Step) -> Option<&String> {
    match step {
        Step::MoveLeader(leader) => Some(leader),
        Step::PreferLeaders(leaders) => leaders.first(),
        _ => None,
    }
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

    /// Waits until a namespace runs with a setup.
    pub(super) async fn await_setup(&mut self, measurer: &mut Measurer, namespace: &str, setup: &Setup) -> CliResult {
        loop {
            let unreachable = match inspect(measurer, namespace, POLL_INTERVAL).await {
                Ok((_, state)) if state.present.as_ref() == Some(setup) => return Ok(()),
                Ok((measurements, _)) => measurements.unreachable.into_iter().map(|node| node.name).collect(),
                Err(_) => setup.voters.clone(),
            };
            if let Some(reason) = self.reason_to_stop(Instant::now(), unreachable, setup) {
                let message =
                    format!("the change of {namespace} is submitted and may still take effect, but {reason}; see `concur status`");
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

/// Submits a change that is valid only in `epoch`, and returns the next epoch.
async fn change_in_epoch(connect_args: &ConnectArgs, namespace: &str, epoch: u64, change: &Change) -> CliResult<u64> {
    let connect_args = connect_args.at_members_as_any_root(namespace).await?.unwrap_or_else(|| connect_args.clone());
    let request = ChangeRequest { namespace: namespace.into(), change: change.to_bytes(), deadline_ms: 0, epoch: Some(epoch) };
    let (deadline, mut last_failure) =
        (Instant::now() + connect_args.timeout, Failure::new(ExitStatus::Unreachable, "no member responded"));
    while Instant::now() < deadline {
        for endpoint in connect_args.endpoints() {
            let Ok(connection) = connect_args.connect_to(&endpoint).await else { continue };
            let reply = tokio::time::timeout(connection.timeout, client!(ConcurClient, connection).change(request.clone())).await;
            let reply = reply.map_err(|_| Failure::new(ExitStatus::Unreachable, "no response; the change may still be made"))?;
            match reply.map(|reply| Outcome::from_bytes(&reply.into_inner().outcome)) {
                Ok(Ok(Outcome::Done(configuration))) => return Ok(configuration.epoch.0),
                // The members of a new epoch have not exchanged their first reports yet.
                Ok(Ok(Outcome::Refused(
                    error @ (ChangeError::NoQuorum { .. } | ChangeError::UnderWay { .. } | ChangeError::NotSeen { .. }),
                ))) => {
                    last_failure = Failure::new(ExitStatus::NoQuorum, error.to_string());
                    break;
                }
                Ok(Ok(Outcome::Refused(error))) => return Err(Failure::new(ExitStatus::Failure, error.to_string())),
                Ok(Err(_)) => return Err(Failure::new(ExitStatus::Failure, "cannot decode the member's response")),
                Err(status) if matches!(status.code(), Code::FailedPrecondition | Code::NotFound) => {
                    last_failure = Failure::new(ExitStatus::Unreachable, status.message());
                }
                Err(status) => return Err(connection.to_failure(crate::connection::RequestKind::Write, &status).await),
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(last_failure)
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
