//! Finds the members that a rolling upgrade has not reached yet.

use crate::admin::{Connector, Result};
use crate::connection::scope::locate;
use concur_directory::PRIMARY_ALIAS;
use tonic::Code;

/// The members of the primary namespace whose release has no directory, by name.
pub(crate) async fn find_outdated_members(connector: &Connector) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for member in connector.connect().await?.list_members().await? {
        let mut addresses = member.client_ur_ls.iter().map(|url| concur_tls::address(url));
        let Some(address) = addresses.find(|address| connector.options.may_dial(address)) else { continue };
        let Ok(channel) = connector.open_channel(&address).await else { continue };
        if locate(&channel, PRIMARY_ALIAS).await.is_err_and(|status| status.code() == Code::Unimplemented) {
            names.push(member.name);
        }
    }
    names.sort_unstable();
    Ok(names)
}
