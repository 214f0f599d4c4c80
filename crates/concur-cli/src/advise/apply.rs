//! Carries out advice, if it is still valid.

use super::advisor::{NamespaceAdvice, Scope, advise};
use super::steps::{Setup, Step};
use crate::connection::{ConnectArgs, client};
use crate::directory::DirectorySession;
use crate::exit::{CliResult, ExitStatus, Failure};
use crate::measurements::{ClusterMeasurements, Measurer};
use concur_client::directory::{DirectoryRequest, NamespaceUpdate};
use concur_core::{ReplicaId, Wire};
use concur_peers::{Change, ChangeError, Outcome};
use concur_proto::concur::v1::ChangeRequest;
use concur_proto::concur::v1::concur_client::ConcurClient;
use std::time::{Duration, Instant};
use tonic::Code;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a change may take to come into effect.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(600);

/// Measures one namespace, without searching for advice.
pub(super) async fn inspect(
    measurer: &mut Measurer,
    namespace: &str,
    window: Duration,
) -> CliResult<(ClusterMeasurements, NamespaceAdvice)> {
    let measurements = measurer.gather(window, Some(namespace)).await?;
    let state = advise(&measurements, Scope { searched_namespaces_max: 0 }).namespaces.pop();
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
        };
        let result = match change {
            Some(change) => change_in_epoch(connect_args, name, epoch, &change).await.map(|next_epoch| epoch = next_epoch),
            None => DirectorySession::open(connect_args).await?.send(DirectoryRequest::update_namespace(name, update)).await.map(drop),
        };
        result.map_err(|failure| failure.with_context(&format!("`{}` failed", step.command(name))))?;
    }
    Ok(())
}

/// Waits until a namespace runs with a setup.
pub(super) async fn await_setup(measurer: &mut Measurer, namespace: &str, setup: &Setup) -> CliResult {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    while !inspect(measurer, namespace, POLL_INTERVAL).await.is_ok_and(|(_, state)| state.present.as_ref() == Some(setup)) {
        if Instant::now() >= deadline {
            return Err(Failure::new(
                ExitStatus::Unreachable,
                format!("the change of {namespace} is not in effect after ten minutes; see `concur status`"),
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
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
