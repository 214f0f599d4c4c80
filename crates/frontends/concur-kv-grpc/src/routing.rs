//! Tells a client which nodes have a namespace.

use crate::metadata::{not_applied, rejection};
use concur_access::{Absence, Location, MemberLocation, Namespaces};
use concur_base::{ErrorCause, GroupId};
use concur_directory::PRIMARY_ALIAS;
use concur_directory::proto::url_of;
use concur_proto::cause::CauseMetadata;
use concur_proto::concur::admin::v1 as pb;
use concur_proto::concur::admin::v1::rejection::Reason;
use tonic::Status;

/// The status of a request for a namespace that this node does not run. Its message begins with `prefix`.
pub async fn not_hosted_status(namespaces: &Namespaces, name: &str, prefix: &str) -> Status {
    let not_found = || ErrorCause::UnknownNamespace.attach(Status::not_found(format!("{prefix}there is no namespace `{name}`")));
    // Only a lookup accepts the alias, so no member would serve the request.
    if name == PRIMARY_ALIAS {
        return not_found();
    }

    match namespaces.resolve(namespaces.directory.local_copy(), name).await {
        Ok(directory) => {
            let members = namespaces.locate(directory.as_deref(), name).map(|location| location.members).unwrap_or_default();
            redirection_to(&members, format!("{prefix}{}", namespaces.referral_message(directory.as_deref(), name)))
        }
        Err(Absence::Transient(message)) => absence_status(Absence::Transient(format!("{prefix}{message}")), not_found),
        Err(Absence::Confirmed) => not_found(),
    }
}

/// The status for a name without a location. Each API has released its own form of `not_found`.
pub fn absence_status(absence: Absence, not_found: impl FnOnce() -> Status) -> Status {
    match absence {
        Absence::Confirmed => not_found(),
        Absence::Transient(message) => not_applied(ErrorCause::Unavailable.attach(Status::unavailable(message))),
    }
}

/// The rejection that sends a client to a namespace's members.
pub fn redirection(namespaces: &Namespaces, name: &str, message: impl ToString) -> Status {
    redirection_to(&namespaces.member_locations(name), message)
}

/// Like [`redirection`], for the primary namespace.
pub fn primary_redirection(namespaces: &Namespaces, message: impl ToString) -> Status {
    redirection(namespaces, PRIMARY_ALIAS, message)
}

pub(crate) fn redirection_to(members: &[MemberLocation], message: impl ToString) -> Status {
    let urls: Vec<String> = members.iter().map(|member| url_of(&member.client)).filter(|url| !url.is_empty()).collect();
    let mut status = rejection(Reason::NotMember, message);
    if let Ok(urls) = urls.join(",").parse() {
        status.metadata_mut().insert(concur_proto::metadata::MEMBERS, urls);
    }
    status
}

/// A namespace's location, as the administration service reports it.
pub fn locate_response(location: Location, predecessors: &[GroupId]) -> pb::LocateResponse {
    let to_proto =
        |MemberLocation { name, region, client, is_voter }| pb::MemberLocation { name, region, client_url: url_of(&client), is_voter };
    let members = location.members.into_iter().map(to_proto).collect();
    let predecessor_ids = predecessors.iter().map(|id| id.0).collect();
    pb::LocateResponse { namespace: location.namespace, namespace_id: location.id.0, members, predecessor_ids }
}

/// Why a request may not change the members of a namespace that the planner places.
pub fn planned_members_message(name: &str) -> String {
    format!(
        "the planner chooses the members of `{name}`: use `concur node drain`, or pin them with `concur namespace set {name} --members`"
    )
}
