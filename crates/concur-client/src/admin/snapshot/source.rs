//! The choice of the member from which a snapshot is saved. A member without a quorum may lack any number of acknowledged writes.

use super::destination::SaveError;
use super::transfer::{SavedSnapshot, Staleness, Transfer};
use crate::admin::connector::Purpose;
use crate::admin::search::Search;
use crate::scope::Scope;

/// Tries one member after another, until one has a quorum. `allow_stale` applies if none has.
pub(crate) async fn save_from_any_member(transfer: &Transfer<'_>, allow_stale: bool) -> Result<SavedSnapshot, SaveError> {
    let scope = if transfer.namespace.is_empty() { Scope::Primary } else { Scope::of(transfer.namespace) };
    let connector = transfer.connector.within(scope, Purpose::Root).logged_in().await?;
    let (mut search, mut stale_member, mut first_failure) = (Search::new(&connector), None, None);
    while let Some(node) = search.next().await {
        let connection = connector.connection(node.endpoint, node.channel)?;
        match transfer.save(&connection, Staleness::Rejected).await {
            Ok(saved) => return Ok(saved),
            Err(SaveError::Stale) => drop(stale_member.get_or_insert(connection.clone())),
            // A later member may also fail because it cannot verify the token.
            Err(SaveError::Failed(failure)) if failure.is_transient() || stale_member.is_some() || first_failure.is_some() => {
                first_failure.get_or_insert(failure);
            }
            Err(error) => return Err(error),
        }
        if search.voters.is_empty() {
            search.extend(connection.list_members().await.unwrap_or_default().into_iter().flat_map(|member| member.client_ur_ls));
        }
    }
    match stale_member {
        Some(connection) if allow_stale => {
            let saved = transfer.save(&connection, Staleness::Allowed).await?;
            let consequence = "the snapshot contains this member's applied state, and may lack the latest writes";
            connector.note(&format!("{} could not reach a quorum: {consequence}", connection.endpoint));
            Ok(saved)
        }
        Some(_) => Err(SaveError::Stale),
        None => Err(first_failure.unwrap_or_else(|| search.error()).into()),
    }
}
