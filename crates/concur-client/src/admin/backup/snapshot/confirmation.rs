//! `Confirmation` tells a member that a snapshot is stored. Until then, the audit log says only that the transfer began.

use super::destination::Destination;
use super::transfer::{SavedSnapshot, Transfer};
use crate::admin::connection::connector::Connector;
use crate::admin::connection::{RequestKind, client};
use crate::admin::error::Result;
use concur_proto::concur::admin::v1::{ConfirmBackupRequest, admin_client::AdminClient};

pub(crate) struct Confirmation {
    /// It begins at the member, and has the token with which the snapshot was saved.
    pub(super) connector: Connector,
    /// `None` if the server awaits no confirmation.
    request: Option<ConfirmBackupRequest>,
}

impl Confirmation {
    pub(super) fn new(transfer: &Transfer<'_>, connector: &Connector, saved: &SavedSnapshot) -> Self {
        let region = if let Destination::Region(region) = transfer.destination { region.into() } else { String::new() };
        let request = saved.origin.namespace.clone().map(|(namespace, id)| ConfirmBackupRequest {
            namespace,
            namespace_id: Some(id),
            region,
            is_stale: saved.is_stale,
        });
        Self { connector: connector.preferring(std::iter::once(saved.endpoint.clone())), request }
    }

    /// A failure is only a warning, because the snapshot is safe.
    pub(crate) async fn send(self) {
        let Some(request) = &self.request else { return };
        let reason = match self.call(request.clone()).await {
            Ok(true) => return,
            Ok(false) => "the directory has no quorum".into(),
            Err(error) => error.to_string(),
        };
        self.connector.warn(&format!("{} is saved, but the cluster may list this backup as unconfirmed: {reason}", request.namespace));
    }

    /// A long backup outlasts its token.
    async fn call(&self, request: ConfirmBackupRequest) -> Result<bool> {
        let connection = self.connector.connect().await?;
        let confirm =
            || async { connection.call(RequestKind::Read, client!(AdminClient, connection).confirm_backup(request.clone())).await };
        Ok(connection.with_login(confirm).await?.is_recorded)
    }
}
