//! Sends one change to one member, through the `Admin` service.

use super::group_view::GroupView;
use crate::admin::connection::{Connection, client};
use crate::error::{Failure, rejection_reason, status_failure};
use concur::membership::{Change, ChangeError, Configuration, Newcomer};
use concur_directory::apply::Approval;
use concur_directory::proto::{change_reason, configuration_from_proto, url_of};
use concur_proto::concur::admin::v1 as pb;
use pb::admin_client::AdminClient;
use pb::quorums::Rule;
use pb::rejection::Reason;
use tonic::{Request, Response, Status};

/// The next configuration, or the reason and the failure of a rejection.
type ChangeOutcome = Result<Configuration, (Reason, Failure)>;

/// Sends a change of the configuration in `view`. With `epoch`, it is rejected in any other.
pub(super) async fn send(connection: &Connection, view: &GroupView, change: &Change, epoch: Option<u64>) -> Result<ChangeOutcome, Status> {
    let response = match connection.attempt(Box::pin(send_typed(connection, view, change, epoch))).await {
        Ok(response) => response.into_inner(),
        Err(status) => return rejection_reason(&status).map(|reason| Err((reason, status_failure(&status)))).ok_or(status),
    };
    Ok(match (response.unchanged, change) {
        (None, _) => Ok(response.configuration.and_then(|message| configuration_from_proto(&message).ok()).ok_or_else(undecodable)?),
        (Some(_), Change::Add { newcomer, .. } | Change::Replace { newcomer, .. }) => {
            rejected(&ChangeError::NameTaken { name: newcomer.name.clone() })
        }
        (Some(what), _) => rejected(&ChangeError::Same { what }),
    })
}

async fn send_typed(
    connection: &Connection,
    view: &GroupView,
    change: &Change,
    epoch: Option<u64>,
) -> Result<Response<pb::ConfigurationResponse>, Status> {
    let (mut admin, namespace, namespace_id) = (client!(AdminClient, connection), view.group.namespace.clone(), None);
    // The operation has checked the consents of all its namespaces.
    let allow = Approval::Reviewed.to_field();
    let name_of = |id| view.configuration.member(id).map(|member| member.name.clone()).unwrap_or_default();
    let member = |id| {
        with_timeout(
            connection,
            pb::MemberRequest { namespace: namespace.clone(), namespace_id, epoch, name: name_of(id), allow: allow.clone() },
        )
    };
    let addition = |Newcomer { name, peer, client, region }, observer, replaces| {
        let (namespace, peer_url, client_url) = (namespace.clone(), url_of(&peer), url_of(&client));
        let message = pb::AddMemberRequest {
            namespace,
            namespace_id,
            epoch,
            name,
            peer_url,
            client_url,
            region,
            observer,
            replaces,
            allow: allow.clone(),
        };
        with_timeout(connection, message)
    };
    match change.clone() {
        Change::Add { newcomer, votes } => admin.add_member(addition(newcomer, !votes, String::new())).await,
        Change::Replace { id, newcomer } => admin.add_member(addition(newcomer, false, name_of(id))).await,
        Change::Remove { id } => admin.remove_member(member(id)).await,
        Change::Promote { id, .. } => admin.promote_member(member(id)).await,
        Change::Rebuild { id } => admin.rebuild_member(member(id)).await,
        Change::Lead { id } => admin.transfer_leadership(member(id)).await,
        Change::Move { id, peer, client } => {
            let (peer_url, client_url) = (Some(url_of(&peer)), Some(url_of(&client)));
            let message = pb::SetMemberAddressesRequest { namespace, namespace_id, epoch, name: name_of(id), peer_url, client_url };
            admin.set_member_addresses(with_timeout(connection, message)).await
        }
        Change::Weigh { id, weight } => {
            let message = pb::SetMemberWeightRequest { namespace, namespace_id, epoch, name: name_of(id), weight, allow };
            admin.set_member_weight(with_timeout(connection, message)).await
        }
        Change::Switch { strategy } => {
            admin
                .switch_strategy(with_timeout(connection, pb::SwitchStrategyRequest { namespace, namespace_id, epoch, strategy, allow }))
                .await
        }
        Change::Quorums { counts, by_region } => {
            let quorums = Some(quorums_message(counts, by_region));
            admin.set_quorums(with_timeout(connection, pb::SetQuorumsRequest { namespace, namespace_id, epoch, quorums, allow })).await
        }
        _ => Err(Status::invalid_argument(format!("only the members themselves can {change}"))),
    }
}

/// The fields of [`Change::Quorums`], as the `Admin` service takes them.
pub(super) fn quorums_message(counts: Option<(u64, u64, u64)>, by_region: bool) -> pb::Quorums {
    let (rule, [prepare, accept, fast]) = match counts.map(<[u64; 3]>::from) {
        Some(sizes) => (Rule::Sizes, sizes.map(|size| Some(u32::try_from(size).unwrap_or(u32::MAX)))),
        None => (if by_region { Rule::ByRegion } else { Rule::Majority }, [None; 3]),
    };
    pb::Quorums { rule: rule.into(), prepare, accept, fast }
}

fn with_timeout<T>(connection: &Connection, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(connection.timeout.min(std::time::Duration::from_millis(u32::MAX.into())));
    request
}

fn rejected(error: &ChangeError) -> ChangeOutcome {
    Err((change_reason(error), error.to_string().into()))
}

fn undecodable() -> Status {
    Status::internal("cannot decode the member's response: upgrade this binary or the member, whichever is older")
}
