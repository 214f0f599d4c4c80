//! The choice of the member from which a snapshot is saved. A member without a quorum may lack any number of acknowledged writes.

use super::destination::SaveError;
use super::transfer::{SavedSnapshot, Staleness, Transfer};
use crate::admin::connection::Connection;
use crate::admin::connector::Connector;
use crate::admin::error::Error;
use crate::legacy::texts::Cause;

/// Tries one member after another, until one has a quorum. `allow_stale` applies if none has.
pub(crate) async fn save_from_any_member(transfer: &Transfer<'_>, allow_stale: bool) -> Result<SavedSnapshot, SaveError> {
    let connector = transfer.member_connector().logged_in().await.map_err(Error::not_found_as_failure)?;
    let (mut search, mut stale_member, mut first_failure) = (connector.search(), None, None);
    while let Some(node) = search.next().await {
        let connection = connector.connection(node.endpoint, node.channel)?;
        match save(transfer, &connector, &connection, Staleness::Rejected).await {
            Ok(saved) => {
                if node.is_disputed {
                    let (name, endpoint) = (transfer.namespace, &connection.endpoint);
                    connector.warn(&format!("the members of {name} differ, and this is the state of {endpoint}; see `concur status`"));
                }
                return Ok(saved);
            }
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
            let saved = save(transfer, &connector, &connection, Staleness::Allowed).await?;
            let consequence = "the snapshot contains this member's applied state, and may lack the latest writes";
            let namespace = if transfer.namespace.is_empty() { "the primary namespace" } else { transfer.namespace };
            connector.note(&format!("{} could not reach a quorum of {namespace}: {consequence}", connection.endpoint));
            Ok(saved)
        }
        Some(_) => Err(SaveError::Stale),
        None => Err(first_failure.unwrap_or_else(|| connector.search_error(&search)).into()),
    }
}

/// Logs in again if the token has ended during the attempts at other members, or is unknown at this one.
async fn save(
    transfer: &Transfer<'_>,
    connector: &Connector,
    connection: &Connection,
    staleness: Staleness,
) -> Result<SavedSnapshot, SaveError> {
    match transfer.save(connection, staleness).await {
        Err(SaveError::Failed(failure)) if connector.options.login.is_some() && Cause::of_message(&failure.to_string()).needs_login() => {
            transfer.save(&Connector { auth: None, ..connector.clone() }.connect_to(&connection.endpoint).await?, staleness).await
        }
        result => result,
    }
}
