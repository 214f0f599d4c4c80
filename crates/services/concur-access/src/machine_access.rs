//! What a request to an application's state machine needs in its user store, and where that store's users may be logged.

use crate::denial::Denial;
use crate::namespaces::Namespaces;
use crate::user_store::Permissions;
use concur_node::GroupEntry;

/// A client's request to a machine.
#[derive(Debug, Clone, Copy)]
pub enum MachineRequest<'a> {
    /// Opening a session, which every user may do.
    OpenSession,
    /// A command.
    Command(&'a [u8]),
    /// A query.
    Query(&'a [u8]),
}

/// The permissions that a typed machine names for a request. Any other namespace has the single permission `connect`.
pub(crate) fn permissions_for(group: &GroupEntry, request: Option<MachineRequest<'_>>) -> Result<Permissions, Denial> {
    let permissions = match group.machine_service().zip(request) {
        None => Ok(Permissions::Write(vec!["connect".into()])),
        Some((_, MachineRequest::OpenSession)) => Ok(Permissions::Write(Vec::new())),
        Some((machine, MachineRequest::Command(command))) => machine.command_permissions(command).map(Permissions::Write),
        Some((machine, MachineRequest::Query(query))) => machine.query_permission(query).map(Permissions::Read),
    };
    permissions.map_err(Denial::InvalidRequest)
}

/// The machine's log has the names of its callers, so it must stay within the regions of their store.
pub(crate) fn check_caller_residency(namespaces: &Namespaces, group: &GroupEntry, users: &GroupEntry) -> Result<(), Denial> {
    let allowed_regions = |group: &GroupEntry| {
        let configuration = group.views()?.borrow().configuration.clone();
        configuration.effective_regions(namespaces.configured_regions(group.id).map(Vec::as_slice)).map(<[String]>::to_vec)
    };
    let Some(limit) = allowed_regions(users) else { return Ok(()) };
    if allowed_regions(group).is_some_and(|regions| regions.iter().all(|region| limit.contains(region))) {
        return Ok(());
    }
    Err(Denial::CallerResidency { machine: group.name.clone(), store: users.name.clone() })
}
