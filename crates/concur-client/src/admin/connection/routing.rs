//! Connections and clients for a namespace. Credentials go only to its members.

use super::Connection;
use super::connector::Purpose;
use crate::admin::error::{Error, Result};
use crate::admin::handle::Admin;
use crate::connection::scope::Scope;
use crate::directory::DirectoryRequest;
use crate::keyspace::router::Router;
use crate::{KeepAlive, Keyspace, Store};
use concur_kv::LeaseId;

/// The server to which [`Admin::connect`] connects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target<'a> {
    /// The first reachable endpoint, or a member of the primary namespace if the directory has placed that on other nodes.
    Primary,
    /// The same, to enable authentication. Until then, the `root` of a protected namespace may stand in for the operator.
    PrimaryAsAnyRoot,
    /// A member of this namespace.
    Namespace(&'a str),
    /// The same, to manage its users and roles. That needs a login even while the namespace is open.
    NamespaceAsRoot(&'a str),
}

impl Admin {
    /// Connects to a server and logs in, for calls to etcd's API.
    ///
    /// # Errors
    ///
    /// Fails if no server is reachable, or the login fails.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(admin: concur_client::admin::Admin) -> concur_client::admin::Result {
    /// use concur_client::admin::etcd::{RequestKind, Target};
    /// use concur_proto::etcdserverpb::{StatusRequest, maintenance_client::MaintenanceClient};
    ///
    /// let connection = admin.connect(Target::Namespace("orders")).await?;
    /// let mut maintenance = MaintenanceClient::new(connection.channel());
    /// let size_bytes = connection.call(RequestKind::Read, maintenance.status(StatusRequest {})).await?.db_size;
    /// # Ok(()) }
    /// ```
    pub async fn connect(&self, target: Target<'_>) -> Result<Connection> {
        let (scope, purpose) = match target {
            Target::PrimaryAsAnyRoot => return self.connect_as_any_root().await,
            Target::Primary | Target::Namespace("") | Target::NamespaceAsRoot("") => (Scope::Primary, Purpose::Data),
            Target::Namespace(name) => (Scope::of(name), Purpose::Data),
            Target::NamespaceAsRoot(name) => (Scope::of(name), Purpose::Root),
        };
        self.connector.within(scope, purpose).connect().await.map_err(Error::not_found_as_failure)
    }

    /// Logs in to a namespace, and returns a client of its data.
    ///
    /// # Errors
    ///
    /// Fails if the name is invalid, or the login fails.
    pub async fn store(&self, namespace: &str) -> Result<Store> {
        let connector = self.connector.within(Scope::of(namespace), Purpose::Data).for_client().await;
        Ok(Store::of(connector.map_err(Error::not_found_as_failure)?.open_client()?))
    }

    /// A client of a keyspace's data.
    ///
    /// # Errors
    ///
    /// Fails if the options are invalid.
    pub fn keyspace(&self, name: &str) -> Result<Keyspace> {
        let mut options = self.connector.options.clone();
        if options.login.is_some() {
            options.token.clear();
        }
        Ok(Keyspace { router: Router::new(name, self.connector.check.for_data(), options)? })
    }

    /// Like [`KeepAlive::open_etcd`], with the server, the namespace and the token of `connection`.
    ///
    /// # Errors
    ///
    /// Fails if the options are invalid.
    pub fn keep_alive_etcd(&self, connection: &Connection, id: LeaseId) -> Result<KeepAlive> {
        let mut connector = self.connector.within(connection.connector.scope.clone(), Purpose::Data).following(connection);
        connector.options.prefer_nearest = false;
        Ok(KeepAlive::through_etcd_api(Store::of(connector.with_client_connections().open_client()?), id))
    }

    /// Only a node that hosts both the primary namespace and a protected one can verify the latter's `root`.
    async fn connect_as_any_root(&self) -> Result<Connection> {
        let primary = self.connector.within(Scope::Primary, Purpose::Data);
        let connection = primary.connect().await?;
        if primary.options.login.is_none() || connection.has_token() {
            return Ok(connection);
        }
        let Ok(view) = self.send(DirectoryRequest::list()).await else { return Ok(connection) };

        let mut search = primary.search();
        while let Ok(at_node) = primary.connect_to_next(&mut search).await {
            for namespace in view.namespaces.iter().filter(|namespace| !namespace.is_primary) {
                let tenant = primary.within(Scope::of(&namespace.name), Purpose::Data);
                let member = tenant.log_in_at(&at_node.endpoint, at_node.anonymous_channel.clone()).await;
                if let Some(member) = member.ok().filter(Connection::has_token) {
                    return primary.following(&member).connection(at_node.endpoint, at_node.anonymous_channel);
                }
            }
        }
        Ok(connection)
    }
}
