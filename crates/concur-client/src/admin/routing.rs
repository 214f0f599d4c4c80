//! The choice of a server and a login for a namespace. The login names a user of that namespace, or of the primary one while that
//! namespace is open.

use super::connection::{Connection, RequestKind, client};
use super::connector::Connector;
use super::directory_session::DirectorySession;
use super::error::{Error, ErrorKind, Result};
use super::handle::Admin;
use crate::{KeepAlive, Options, Store};
use concur_directory::PRIMARY_ALIAS;
use concur_kv::LeaseId;
use concur_proto::concur::v1::LocateRequest;
use concur_proto::concur::v1::directory_client::DirectoryClient;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::auth_client::AuthClient;
use concur_proto::etcdserverpb::cluster_client::ClusterClient;
use std::time::Duration;
use tonic::Code;

/// How long a server may take to say where the primary namespace is. After that, it gets the request itself.
const REDIRECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The server to which [`Admin::connect`] connects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target<'a> {
    /// The first reachable endpoint, or a member of the primary namespace if the directory has placed that on other nodes.
    Endpoint,
    /// A voter of the primary namespace.
    Primary,
    /// The same, to enable authentication. Until then, the `root` of a protected namespace may stand in for the operator.
    PrimaryAsAnyRoot,
    /// A member of this namespace.
    Namespace(&'a str),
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
    /// use concur_proto::etcdserverpb::{AuthUserListRequest, auth_client::AuthClient};
    ///
    /// let connection = admin.connect(Target::Namespace("orders")).await?;
    /// let mut auth = AuthClient::new(connection.channel());
    /// let users = connection.call(RequestKind::Read, auth.user_list(AuthUserListRequest {})).await?.users;
    /// # Ok(()) }
    /// ```
    pub async fn connect(&self, target: Target<'_>) -> Result<Connection> {
        match target {
            Target::Endpoint => self.connector.connect_to_primary().await,
            Target::Primary => self.connector.connect_to_namespace(None).await,
            Target::PrimaryAsAnyRoot => self.connector.connect_as_operator().await,
            Target::Namespace(name) => self.connector.connect_to_namespace(Some(name)).await,
        }
    }

    /// Logs in to a namespace, and returns a client of its data.
    ///
    /// # Errors
    ///
    /// Fails if the name is invalid, or the login fails.
    pub async fn store(&self, namespace: &str) -> Result<Store> {
        let options = self.connector.client_options(namespace).await?;
        let store = Store::open(options.clone())?;
        // Even an empty token prevents another login, which would need a quorum.
        store.client().set_auth_token(&options.token)?;
        Ok(store)
    }

    /// Like [`KeepAlive::open_etcd`], beginning at the server of `connection`.
    ///
    /// # Errors
    ///
    /// As for [`store`](Self::store).
    pub async fn keep_alive_etcd(&self, connection: &Connection, namespace: &str, id: LeaseId) -> Result<KeepAlive> {
        let connector = self.connector.preferring(std::iter::once(connection.endpoint.clone()));
        Ok(KeepAlive::open_etcd(connector.client_options(namespace).await?, id)?)
    }
}

impl Connector {
    /// Connects to [`Target::Endpoint`].
    pub(crate) async fn connect_to_primary(&self) -> Result<Connection> {
        let connection = self.with_token("").connect().await?;
        match tokio::time::timeout(self.options.timeout.min(REDIRECT_TIMEOUT), connection.find_primary_elsewhere()).await {
            Ok(Some(addresses)) => self.preferring(addresses.into_iter()).connect().await,
            _ if self.options.login.is_none() => Ok(connection),
            _ => self.preferring(std::iter::once(connection.endpoint)).connect().await,
        }
    }

    async fn connect_as_operator(&self) -> Result<Connection> {
        let connection = self.connect_to_namespace(None).await?;
        if self.options.login.is_none() || !connection.token.is_empty() {
            return Ok(connection);
        }
        let Ok(view) = (async { DirectorySession::open(self).await?.list().await }).await else { return Ok(connection) };
        for namespace in &view.namespaces {
            if !namespace.is_primary
                && let Ok(member) = self.addressing(&namespace.name).await?.connect().await
                && !member.token.is_empty()
            {
                let at_member = Self { token: Some(member.token), ..self.preferring(std::iter::once(member.endpoint)) };
                return at_member.connect_to_primary().await;
            }
        }
        Ok(connection)
    }

    /// Connects to a member of a namespace, or of the primary one for `None`.
    pub(crate) async fn connect_to_namespace(&self, namespace: Option<&str>) -> Result<Connection> {
        let Some(name) = namespace else { return self.locate(PRIMARY_ALIAS).await.as_ref().unwrap_or(self).connect().await };
        let mut connector = self.addressing(name).await?;
        let (connection, is_protected) = connector.with_token("").connect_to_member().await?;
        if self.options.login.is_none() {
            return Ok(connection);
        }
        if is_protected {
            return connector.connect_to(&connection.endpoint).await;
        }
        // Only a member of both namespaces can verify the primary one's token.
        connector = connector.locate(PRIMARY_ALIAS).await.unwrap_or(connector);
        connector.token = Some(self.operator_token().await?);
        Ok(connector.connect_to_member().await?.0)
    }

    /// Like [`locate`](Self::locate), with the operator's token.
    pub(crate) async fn at_members_of(&self, namespace: &str) -> Result<Option<Self>> {
        let Some(located) = self.locate(namespace).await else { return Ok(None) };
        Ok(Some(located.with_token(&self.operator_token().await?)))
    }

    /// Like [`at_members_of`](Self::at_members_of), for a call that the namespace's own users may make as well as the operator.
    pub(crate) async fn at_members_as_any_root(&self, name: &str) -> Result<Option<Self>> {
        if self.options.login.is_none() || self.token.is_some() {
            return self.at_members_of(name).await;
        }
        let (voters, primary_voters) = (self.locate_voters(name).await, self.locate_voters(PRIMARY_ALIAS).await);
        let located = self.preferring(voters.iter().flatten().cloned());
        let is_listed = voters.is_some();
        // The operator comes first, because its login works while the namespace has no quorum. Only the primary's members can verify it.
        let can_verify_operator = voters.zip(primary_voters).is_none_or(|(own, primary)| own.iter().any(|voter| primary.contains(voter)));
        let operator = match self.operator_token().await {
            Ok(operator) if !operator.is_empty() && can_verify_operator => {
                return Ok(is_listed.then(|| Self { token: Some(operator), ..located }));
            }
            result => result,
        };
        let token = match self.addressing(name).await?.connect().await {
            Ok(connection) if !connection.token.is_empty() => connection.token,
            _ if !is_listed => return operator.map(|_| None),
            Err(failure) if operator.is_err() => return Err(failure),
            _ => operator?,
        };
        Ok(Some(Self { token: Some(token), ..located }))
    }

    /// Like [`connect_to_namespace`](Self::connect_to_namespace), but it needs no key-value store, and without a user no quorum.
    pub(crate) async fn connect_for_snapshot(&self, name: &str) -> Result<Connection> {
        let connector = self.addressing(name).await?;
        if self.options.login.is_none() {
            return connector.connect().await;
        }
        let probe_result = connector.with_token("").connect_to_member().await;
        match probe_result {
            Ok(_) => return self.connect_to_namespace(Some(name)).await,
            // The etcd API does not serve a tree.
            Err(failure) if failure.is(ErrorKind::InvalidInput) => {}
            Err(failure) => return Err(failure),
        }
        if !self.options.token.is_empty() {
            let as_superuser = Self { options: Options { login: None, ..connector.options }, ..connector };
            return as_superuser.connect().await;
        }
        // Only a member of both namespaces can verify the primary one's token.
        let primary_voters = self.locate_voters(PRIMARY_ALIAS).await.unwrap_or_default();
        let mut voters = self.locate_voters(name).await.unwrap_or_default();
        voters.retain(|voter| primary_voters.contains(voter));
        let token = Some(self.operator_token().await?);
        let as_operator = Self { token, ..connector.preferring(voters.into_iter()) };
        as_operator.connect().await
    }

    async fn client_options(&self, namespace: &str) -> Result<Options> {
        Ok(Options { namespace: namespace.into(), token: self.namespace_token(namespace).await?, ..self.options.clone() })
    }

    /// Returns the auth token for the native calls to a namespace's data, or an empty string.
    async fn namespace_token(&self, name: &str) -> Result<String> {
        if self.options.login.is_none() {
            return Ok(self.options.token.clone());
        }
        match self.addressing(name).await?.connect().await.map(|connection| connection.token) {
            Ok(token) if !token.is_empty() => Ok(token),
            Err(failure) if !failure.is_transient() => Err(failure),
            // A tree has no login.
            Err(_) if !self.options.token.is_empty() => Ok(self.options.token.clone()),
            // An open namespace serves some reads without a quorum, which a login needs.
            _ => self.operator_token().await,
        }
    }

    /// This connector, with the namespace in every request and with its members as the first endpoints.
    async fn addressing(&self, name: &str) -> Result<Self> {
        let namespace = name.parse().map_err(|_| Error::invalid(format!("{name:?} is not a namespace's name")))?;
        Ok(Self { namespace: Some(namespace), token: None, ..self.locate(name).await.unwrap_or_else(|| self.clone()) })
    }

    /// Connects to the first endpoint that serves the namespace, and returns whether auth is enabled there.
    async fn connect_to_member(&self) -> Result<(Connection, bool)> {
        let mut quorum_failure = None;
        let mut last_failure = Error::invalid("there are no endpoints");
        for endpoint in self.endpoints_by_liveness().await {
            let attempt = async {
                let connection = self.connect_to(&endpoint).await?;
                let status =
                    connection.call(RequestKind::Read, client!(AuthClient, connection).auth_status(pb::AuthStatusRequest {})).await?;
                Ok::<_, Error>((connection, status.enabled))
            };
            match attempt.await {
                // Another member may be on the majority's side of a partition.
                Err(failure) if failure.is(ErrorKind::NoQuorum) => quorum_failure = Some(failure),
                Err(failure) if failure.is(ErrorKind::Unreachable) => last_failure = failure,
                result => return result,
            }
        }
        Err(quorum_failure.unwrap_or(last_failure))
    }
}

impl Connection {
    /// The addresses of the primary namespace's voters, if the cluster has a directory and this server is not a member of that namespace.
    async fn find_primary_elsewhere(&self) -> Option<Vec<String>> {
        let request = LocateRequest { namespace: PRIMARY_ALIAS.into() };
        let members = client!(DirectoryClient, self).locate(request).await.ok()?.into_inner().members;
        if members.iter().any(|member| concur_tls::address(&member.client_url) == self.endpoint) {
            return None;
        }
        // The endpoint may be a member's proxy or other address, and the only one that this client can reach.
        let is_member = match client!(ClusterClient, self).member_list(pb::MemberListRequest { linearizable: false }).await {
            Ok(response) => {
                let pb::MemberListResponse { header, members } = response.into_inner();
                header.is_some_and(|header| members.iter().any(|member| member.id == header.member_id))
            }
            Err(status) => status.code() != Code::Unavailable,
        };
        let voters = members.iter().filter(|member| member.is_voter);
        (!is_member).then(|| voters.map(|member| concur_tls::address(&member.client_url)).collect())
    }
}
