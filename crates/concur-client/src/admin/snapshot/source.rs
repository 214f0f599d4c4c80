//! The choice of the member from which a snapshot is saved. A member without a quorum may lack any number of acknowledged writes.

use super::destination::SaveError;
use super::transfer::{SavedSnapshot, Staleness, Transfer};
use crate::admin::error::ErrorKind;
use std::collections::{BTreeSet, VecDeque};

/// Tries one member after another, until one has a quorum. `allow_stale` applies if none has.
pub(crate) async fn save_from_any_member(transfer: &Transfer<'_>, allow_stale: bool) -> Result<SavedSnapshot, SaveError> {
    let Transfer { connector, namespace, .. } = transfer;
    let (mut candidates, mut tried) = (VecDeque::from(connector.endpoints()), BTreeSet::new());
    let (mut stale_member, mut first_failure) = (None, None);
    while let Some(candidate) = candidates.pop_front() {
        if tried.contains(&candidate) {
            continue;
        }
        let route = connector.preferring(std::iter::once(candidate.clone()));
        let connection = if namespace.is_empty() { route.connect_to_primary().await } else { route.connect_for_snapshot(namespace).await };
        match connection {
            // Connecting moves on from a candidate that is down or is not a member.
            Ok(connection) if !tried.insert(connection.endpoint.clone()) => {}
            Ok(connection) => {
                match transfer.save(&connection, Staleness::Rejected).await {
                    Ok(saved) => return Ok(saved),
                    Err(SaveError::Stale) => drop(stale_member.get_or_insert(connection.clone())),
                    // A later candidate may also fail because it does not host the namespace.
                    Err(SaveError::Failed(failure)) if failure.is_transient() || tried.len() > 1 => {
                        first_failure.get_or_insert(failure);
                    }
                    Err(error) => return Err(error),
                }
                let urls = connection.list_members().await.unwrap_or_default().into_iter().flat_map(|member| member.client_ur_ls);
                candidates.extend(urls.map(|url| concur_tls::address(&url)));
            }
            Err(failure) if tried.is_empty() && !failure.is(ErrorKind::NoQuorum) => return Err(failure.into()),
            Err(failure) => drop(first_failure.get_or_insert(failure)),
        }
        tried.insert(candidate);
    }
    match stale_member {
        Some(connection) if allow_stale => {
            let saved = transfer.save(&connection, Staleness::Allowed).await?;
            let consequence = "the snapshot contains this member's applied state, and may lack the latest writes";
            connector.note(&format!("{} could not reach a quorum: {consequence}", connection.endpoint));
            Ok(saved)
        }
        Some(_) => Err(SaveError::Stale),
        None => Err(first_failure.map_or(SaveError::Stale, SaveError::Failed)),
    }
}
