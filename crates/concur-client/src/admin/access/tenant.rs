//! A tenant's view of the directory. Only a namespace's members can tell its `root` from an operator, so they are asked first.

use crate::Login;
use crate::admin::connection::connector::{Connector, Purpose};
use crate::admin::connection::{Connection, RequestKind, client};
use crate::admin::error::{Error, ErrorKind, Result};
use crate::admin::handle::Admin;
use crate::connection::scope::{Scope, locate};
use crate::directory::{ClusterView, DirectoryRequest};
use concur_directory::PRIMARY_ALIAS;
use concur_proto::concur::admin::v1::GetClusterRequest;
use concur_proto::concur::admin::v1::admin_client::AdminClient;

impl Admin {
    /// A client with which a namespace's `root` can [list](Self::list) that namespace and read its [audit entries](Self::audit_entries).
    /// An operator still sees all namespaces.
    ///
    /// The credentials go only to the members, unless they can only be an operator's: the namespace is the primary one, or the directory has
    /// no operators yet. An operator's own client needs no member, and also sees namespaces that have been removed.
    ///
    /// # Errors
    ///
    /// Fails if the client has credentials and the namespace does not exist or no member responds, or if the user is neither the namespace's `root` nor an operator.
    pub async fn for_namespace(&self, name: &str) -> Result<Self> {
        let (options, tenant) = (&self.connector.options, self.connector.within(Scope::of(name), Purpose::Root));
        if options.login.is_none() && options.token.is_empty() {
            // A certificate is no secret, so any node may see it.
            return match self.send(DirectoryRequest::list()).await {
                Ok(_) => Ok(self.clone()),
                Err(failure) => open_at_member(&tenant).await.map_err(|_| failure),
            };
        }
        if name == "default" && self.is_on_primary_members(name).await {
            return Ok(self.clone());
        }
        match open_at_member(&tenant).await {
            Err(failure) if failure.is_not_found() || failure.is(ErrorKind::Unreachable) => Err(failure),
            Err(_) if is_for_primary(&tenant).await => Ok(self.clone()),
            Err(failure) if failure.is(ErrorKind::Failed) && options.login.is_some() => Err(failure.reclassified(ErrorKind::InvalidInput)),
            result => result,
        }
    }

    async fn is_on_primary_members(&self, name: &str) -> bool {
        let Ok(node) = self.connector.anonymous().connect().await else { return false };
        let members_of = |name| node.attempt(locate(&node.anonymous_channel, name));
        members_of(name).await.ok() == members_of(PRIMARY_ALIAS).await.ok()
    }
}

/// Lists what the user may see of the directory, in one attempt.
pub(in crate::admin) async fn list_at(connection: &Connection) -> Result<ClusterView> {
    match connection.attempt(client!(AdminClient, connection).get_cluster(GetClusterRequest {})).await {
        Ok(cluster) => cluster.into_inner().try_into().map_err(|_| Error::failed("the listing of the cluster is invalid")),
        Err(status) => Err(connection.diagnose_operation(RequestKind::Read, &status).await),
    }
}

async fn open_at_member(tenant: &Connector) -> Result<Admin> {
    let connection = tenant.connect().await?;
    list_at(&connection).await?;
    Ok(Admin::new(tenant.following(&connection)))
}

/// Whether the members know the login as one of the primary namespace, or cannot verify any operator.
async fn is_for_primary(tenant: &Connector) -> bool {
    let mut operator = tenant.within(tenant.scope.clone(), Purpose::Operator);
    let Ok(connection) = operator.connect().await else { return false };
    // A member that knows the operators rejects this login.
    operator.options.login = Some(Login::new("root", ""));
    connection.has_token() || operator.connect().await.is_ok()
}
