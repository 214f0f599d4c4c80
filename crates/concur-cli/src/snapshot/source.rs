//! The choice of the member from which a snapshot is saved. A member without a quorum may lack any number of acknowledged writes.

use super::destination::SaveError;
use crate::connection::{ConnectArgs, Connection};
use crate::exit::{ExitStatus, Failure, MessageKind, print_message};
use std::collections::{BTreeSet, VecDeque};

/// Whether a snapshot may come from a member without a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Staleness {
    Rejected,
    Allowed,
}

/// Calls `save` on one member after another, until one has a quorum. `fallback` applies if none has. An empty `namespace` is the primary
/// one. Returns the result and the member's endpoint.
pub(super) async fn save_from_any_member<T>(
    connect_args: &ConnectArgs,
    namespace: &str,
    fallback: Staleness,
    save: impl AsyncFn(&Connection, Staleness) -> Result<T, SaveError>,
) -> Result<(T, String), SaveError> {
    let (mut candidates, mut tried) = (VecDeque::from(connect_args.endpoints()), BTreeSet::new());
    let (mut stale_member, mut first_failure) = (None, None);
    while let Some(candidate) = candidates.pop_front() {
        if tried.contains(&candidate) {
            continue;
        }
        let args = connect_args.preferring(std::iter::once(candidate.clone()));
        let connection = if namespace.is_empty() { args.connect_to_primary().await } else { args.connect_for_snapshot(namespace).await };
        match connection {
            // Connecting moves on from a candidate that is down or is not a member.
            Ok(connection) if !tried.insert(connection.endpoint.clone()) => {}
            Ok(connection) => {
                match save(&connection, Staleness::Rejected).await {
                    Ok(saved) => return Ok((saved, connection.endpoint)),
                    Err(SaveError::Stale) => drop(stale_member.get_or_insert(connection.clone())),
                    // A later candidate may also fail because it does not host the namespace.
                    Err(SaveError::Failed(failure)) if is_unavailable(&failure) || tried.len() > 1 => {
                        first_failure.get_or_insert(failure);
                    }
                    Err(error) => return Err(error),
                }
                let urls = connection.list_members().await.unwrap_or_default().into_iter().flat_map(|member| member.client_ur_ls);
                candidates.extend(urls.map(|url| concur_tls::address(&url)));
            }
            Err(failure) if tried.is_empty() && !failure.has_status(ExitStatus::NoQuorum) => return Err(failure.into()),
            Err(failure) => drop(first_failure.get_or_insert(failure)),
        }
        tried.insert(candidate);
    }
    match stale_member {
        Some(connection) if fallback == Staleness::Allowed => {
            let saved = save(&connection, Staleness::Allowed).await?;
            let consequence = "the snapshot contains this member's applied state, and may lack the latest writes";
            print_message(MessageKind::Note, &format!("{} could not reach a quorum: {consequence}", connection.endpoint));
            Ok((saved, connection.endpoint))
        }
        Some(_) => Err(SaveError::Stale),
        None => Err(first_failure.map_or(SaveError::Stale, SaveError::Failed)),
    }
}

pub(super) fn is_unavailable(failure: &Failure) -> bool {
    failure.has_status(ExitStatus::Unreachable) || failure.has_status(ExitStatus::NoQuorum)
}
