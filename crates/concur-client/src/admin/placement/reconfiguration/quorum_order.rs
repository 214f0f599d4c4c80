//! Orders a change of quorums through the directory, so that no conditional change of the voters can overlap it.
//!
//! The requests go to a voter of the namespace, with the login that a direct proposal would use, so a tenant's credentials reach no other
//! node. If the directory cannot take the order, the caller proposes the change to the namespace. It also does that with a change that is
//! invalid, impossible or in effect already, so that the namespace explains the rejection.

use super::group_view::GroupView;
use super::proposal::{AcceptedChange, SupersededChange};
use super::request::Reconfiguration;
use super::target::automatic_change_deadline;
use super::transport::quorums_message;
use crate::admin::access::tenant::list_at;
use crate::admin::connection::{Connection, RequestKind, client};
use crate::admin::error::{Error, ErrorKind, Result};
use crate::directory::{ClusterView, QuorumChoice};
use crate::error::{proves_not_applied, rejection_reason, status_failure};
use concur::membership::{Change, ChangeError, Configuration};
use concur_base::ReplicaSet;
use concur_directory::apply::Approval;
use concur_peers::APPLY_LEVEL;
use concur_proto::concur::admin::v1 as pb;
use pb::admin_client::AdminClient;
use pb::rejection::Reason;
use std::time::{Duration, Instant};
use tonic::Code;

/// The pause before an order is attempted again.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between status requests while the namespace carries out an order.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The most decisions by which a voter may lag, and still count towards the new quorums.
const LAG_MAX: u64 = 1024;

/// The outcome of one attempt to order quorums.
enum Attempt {
    InEffect(Box<AcceptedChange>),
    /// Nothing was ordered, and the namespace must get the change directly.
    Declined,
    /// Nothing was ordered, for a reason that may pass. If it lasts, this is the error; without one, the order counts as declined.
    Postponed(Option<Error>),
    /// Nothing was ordered, because the new quorums need a voter that is absent, lags, or has not reported from the present epoch.
    LacksQuorum,
}

/// Orders a change of quorums, and waits until the member has it. With `epoch`, the order is valid only in that epoch.
///
/// Returns `None` if nothing was ordered, so that the caller must propose the change to the namespace.
pub(super) async fn order_quorums(
    connection: &Connection,
    namespace: &str,
    request: &Reconfiguration,
    epoch: Option<u64>,
) -> Result<Option<AcceptedChange>> {
    let deadline = Instant::now() + connection.timeout;
    let voter_deadline = automatic_change_deadline(connection.timeout);
    loop {
        match Box::pin(attempt_order(connection, namespace, request, epoch)).await? {
            Attempt::InEffect(accepted) => return Ok(Some(*accepted)),
            Attempt::Declined => return Ok(None),
            Attempt::Postponed(error) if Instant::now() >= deadline => return error.map_or(Ok(None), Err),
            // The wait for the voter is here, because a change that waited at the namespace would take effect without an order.
            Attempt::LacksQuorum if Instant::now() >= voter_deadline => return Ok(None),
            Attempt::Postponed(_) | Attempt::LacksQuorum => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    }
}

async fn attempt_order(connection: &Connection, namespace: &str, request: &Reconfiguration, epoch: Option<u64>) -> Result<Attempt> {
    let Some(cluster) = list_at(connection).await.ok().filter(takes_orders) else { return Ok(Attempt::Declined) };
    let Some(listed) = cluster.namespace(namespace) else { return Ok(Attempt::Declined) };
    let Some(view) = GroupView::fetch(connection, namespace).await.ok().filter(GroupView::is_voter) else { return Ok(Attempt::Declined) };

    let present_epoch = view.configuration.epoch;
    if epoch.is_some_and(|epoch| epoch < present_epoch.0) {
        return Ok(Attempt::Declined);
    }
    // The directory and the member each learn of a new epoch a moment after it has begun.
    if listed.epoch != present_epoch.0 || epoch.is_some_and(|epoch| epoch > present_epoch.0) {
        return Ok(Attempt::Postponed(None));
    }

    let change = request.to_change(&view)?;
    let Change::Quorums { counts, by_region } = change else { return Ok(Attempt::Declined) };
    // The configuration that clients get has no feature level.
    let present = Configuration { level: view.group.feature_level, ..view.configuration.clone() };
    match present.next(&change, concur::find) {
        // The directory would accept such an order, which would block other changes until it lapses.
        Ok(next) if lacks_quorum(&view, &next) => return Ok(Attempt::LacksQuorum),
        Ok(_) => {}
        // The members may support more strategies.
        Err(ChangeError::NoStrategy { .. }) => {}
        Err(_) => return Ok(Attempt::Declined),
    }

    let quorums = QuorumChoice::of(&Configuration { counts, quorums_by_region: by_region, ..present });
    let message = pb::UpdateNamespaceRequest {
        name: namespace.into(),
        id: Some(listed.id.0),
        intent_id: Some(cluster.intent_id),
        quorum_order: Some(pb::QuorumOrder { epoch: present_epoch.0, quorums: Some(quorums_message(counts, by_region)) }),
        allow: Approval::Reviewed.to_field(),
        ..Default::default()
    };
    if let Err(status) = connection.attempt(client!(AdminClient, connection).update_namespace(message)).await {
        let is_forbidden = matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated | Code::InvalidArgument);
        let postponed = Attempt::Postponed(Some(Error::failed(status_failure(&status))));
        return match rejection_reason(&status) {
            Some(Reason::Conflict) => Ok(postponed),
            Some(Reason::NotReady) if listed.ordered_quorums.is_some() => Ok(postponed),
            // For example, the cluster is static, or the namespace is being restored.
            Some(_) => Ok(Attempt::Declined),
            None if is_forbidden || proves_not_applied(&status, true) => Ok(Attempt::Declined),
            None => Err(connection.diagnose(RequestKind::Write, &status).await),
        };
    }

    let configuration = await_next_epoch(connection, &view).await?;
    if QuorumChoice::of(&configuration) != quorums {
        let message = ChangeError::Superseded { epoch: configuration.epoch }.to_string();
        let error = Error::caused_by(ErrorKind::Failed, SupersededChange(message));
        // The order has lapsed. Like a direct proposal, a change that names no epoch waits for the namespace's other changes.
        return if epoch.is_some() { Err(error) } else { Ok(Attempt::Postponed(Some(error))) };
    }
    Ok(Attempt::InEffect(Box::new(AcceptedChange { view_before: view, change, configuration })))
}

/// Whether a directory exists and can record an order. An order must not found one.
fn takes_orders(cluster: &ClusterView) -> bool {
    cluster.has_directory && !cluster.is_stale && cluster.feature_level >= APPLY_LEVEL && cluster.intent_id != 0
}

/// Whether the voters that are connected and caught up, as the member sees them, cannot form the quorums of `next`.
fn lacks_quorum(view: &GroupView, next: &Configuration) -> bool {
    // A member has a lag only if it has reported from the present epoch.
    let statuses = view.group.members.iter().filter(|status| status.heard && status.lag.is_some_and(|lag| lag <= LAG_MAX));
    let caught_up: ReplicaSet = statuses.filter_map(|status| next.member_by_name(&status.name)).map(|member| member.id).collect();
    concur::find(&next.strategy).is_some_and(|strategy| next.quorum_error(&strategy, caught_up).is_some())
}

/// Waits until the member has left the epoch of `view`, and returns its new configuration.
async fn await_next_epoch(connection: &Connection, view: &GroupView) -> Result<Configuration> {
    let namespace = &view.group.namespace;
    let deadline = Instant::now() + connection.timeout;
    while Instant::now() < deadline {
        if let Ok(current) = GroupView::fetch(connection, namespace).await
            && current.configuration.epoch > view.configuration.epoch
        {
            return Ok(current.configuration);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(Error::new(
        ErrorKind::Unreachable,
        format!(
            "the directory has ordered the quorums of {namespace}, and they may still take effect, but {} does not have them; check with \
             `concur status` whether a voter lags or is cut off",
            connection.endpoint
        ),
    ))
}
