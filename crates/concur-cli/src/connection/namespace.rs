//! Connections to the etcd API of a namespace. `--user` names a user of that namespace, or of the primary one while that namespace is open.

use super::{ConnectArgs, Connection, PRIMARY_NAMESPACE, RequestKind, client};
use crate::directory::DirectorySession;
use crate::exit::{CliResult, ExitStatus, Failure};
use concur_proto::concur::v1::LocateRequest;
use concur_proto::concur::v1::directory_client::DirectoryClient;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::auth_client::AuthClient;
use concur_proto::etcdserverpb::cluster_client::ClusterClient;
use std::time::Duration;
use tonic::Code;

/// How long a server may take to say where the primary namespace is. After that, it gets the request itself.
const REDIRECT_TIMEOUT: Duration = Duration::from_secs(2);

impl ConnectArgs {
    /// Connects to the first reachable server, or to a member of the primary namespace if the directory has placed that on other nodes.
    pub(crate) async fn connect_to_primary(&self) -> CliResult<Connection> {
        let connection = self.without_token().connect().await?;
        match tokio::time::timeout(self.timeout.min(REDIRECT_TIMEOUT), connection.find_primary_elsewhere()).await {
            Ok(Some(addresses)) => self.preferring(addresses.into_iter()).connect().await,
            _ if self.user.is_none() && self.token.is_none() => Ok(connection),
            _ => self.preferring(std::iter::once(connection.endpoint)).connect().await,
        }
    }

    /// Connects to a member of the primary namespace. While that is open, `--user` may name the `root` of a protected namespace, who
    /// stands in for the operator.
    pub(crate) async fn connect_as_operator(&self) -> CliResult<Connection> {
        let connection = self.connect_to_namespace(None).await?;
        if self.user.is_none() || connection.interceptor.token.is_some() {
            return Ok(connection);
        }
        let Ok(view) = (async { DirectorySession::open(self).await?.list().await }).await else { return Ok(connection) };
        for namespace in view.namespaces.iter().filter(|namespace| !namespace.is_primary) {
            if let Ok(member) = self.addressing(&namespace.name).await?.connect().await
                && member.interceptor.token.is_some()
            {
                let at_member = Self { token: Some(member.interceptor), ..self.preferring(std::iter::once(member.endpoint)) };
                return at_member.connect_to_primary().await;
            }
        }
        Ok(connection)
    }

    /// Connects to a member of a namespace, or of the primary one for `None`.
    pub(crate) async fn connect_to_namespace(&self, namespace: Option<&str>) -> CliResult<Connection> {
        let Some(name) = namespace else { return self.locate(PRIMARY_NAMESPACE).await.as_ref().unwrap_or(self).connect().await };
        let mut args = self.addressing(name).await?;
        let (connection, is_protected) = args.without_token().connect_to_member().await?;
        if self.user.is_none() {
            return Ok(connection);
        }
        if is_protected {
            return args.connect_to(&connection.endpoint).await;
        }
        // Only a member of both namespaces can verify the primary one's token.
        args = args.locate(PRIMARY_NAMESPACE).await.unwrap_or(args);
        args.token = Some(self.authenticate_at_primary().await?);
        Ok(args.connect_to_member().await?.0)
    }

    /// Like [`at_members_of`](Self::at_members_of), for a call that the namespace's own users may make as well as the operator.
    pub(crate) async fn at_members_as_any_root(&self, name: &str) -> CliResult<Option<Self>> {
        if self.user.is_none() || self.token.is_some() {
            return self.at_members_of(name).await;
        }
        let (voters, primary_voters) = (self.locate_voters(name).await, self.locate_voters(PRIMARY_NAMESPACE).await);
        let located = self.preferring(voters.iter().flatten().cloned());
        let is_listed = voters.is_some();
        // The operator comes first, because its login works while the namespace has no quorum. Only the primary's members can verify it.
        let can_verify_operator = voters.zip(primary_voters).is_none_or(|(own, primary)| own.iter().any(|voter| primary.contains(voter)));
        let operator = match self.authenticate_at_primary().await {
            Ok(operator) if operator.token.is_some() && can_verify_operator => {
                return Ok(is_listed.then(|| Self { token: Some(operator), ..located }));
            }
            result => result,
        };
        let token = match self.addressing(name).await?.connect().await {
            Ok(connection) if connection.interceptor.token.is_some() => connection.interceptor,
            _ if !is_listed => return operator.map(|_| None),
            Err(failure) if operator.is_err() => return Err(failure),
            _ => operator?,
        };
        Ok(Some(Self { token: Some(token), ..located }))
    }

    /// The members of the primary namespace whose release has no directory, by name.
    pub(crate) async fn find_outdated_members(&self) -> CliResult<Vec<String>> {
        let mut names = Vec::new();
        for member in self.connect().await?.list_members().await? {
            let mut addresses = member.client_ur_ls.iter().map(|url| concur_tls::address(url));
            let Some(address) = addresses.find(|address| self.may_dial(address)) else { continue };
            let Ok(channel) = self.open_channel(&address).await else { continue };
            let reply = DirectoryClient::new(channel).locate(LocateRequest { namespace: PRIMARY_NAMESPACE.into() }).await;
            names.extend(reply.is_err_and(|status| status.code() == Code::Unimplemented).then_some(member.name));
        }
        names.sort_unstable();
        Ok(names)
    }

    /// Like [`connect_to_namespace`](Self::connect_to_namespace), but it needs no key-value store, and without a user no quorum.
    pub(crate) async fn connect_for_snapshot(&self, name: &str) -> CliResult<Connection> {
        let args = self.addressing(name).await?;
        if self.user.is_none() {
            return args.connect().await;
        }
        let probe_result = args.without_token().connect_to_member().await;
        match probe_result {
            Ok(_) => return self.connect_to_namespace(Some(name)).await,
            // The etcd API does not serve a tree.
            Err(failure) if failure.has_status(ExitStatus::InvalidInput) => {}
            Err(failure) => return Err(failure),
        }
        if self.digest.is_some() {
            let as_superuser = Self { user: None, ..args };
            return as_superuser.connect().await;
        }
        // Only a member of both namespaces can verify the primary one's token.
        let primary_voters = self.locate_voters(PRIMARY_NAMESPACE).await.unwrap_or_default();
        let mut voters = self.locate_voters(name).await.unwrap_or_default();
        voters.retain(|voter| primary_voters.contains(voter));
        let token = Some(self.authenticate_at_primary().await?);
        let as_operator = Self { token, ..args.preferring(voters.into_iter()) };
        as_operator.connect().await
    }

    /// Returns the auth token for the native calls to a namespace's data, or an empty string without `--user` and `--digest`.
    pub(crate) async fn namespace_token(&self, name: &str) -> CliResult<String> {
        if self.user.is_none() {
            return Ok(self.digest_token());
        }
        match self.addressing(name).await?.connect().await.map(|connection| connection.interceptor.token) {
            Ok(Some(token)) => Ok(token.to_str().unwrap_or_default().to_owned()),
            Err(failure) if !failure.has_status(ExitStatus::Unreachable) && !failure.has_status(ExitStatus::NoQuorum) => Err(failure),
            // A tree has no login.
            Err(_) if self.digest.is_some() => Ok(self.digest_token()),
            // An open namespace serves some reads without a quorum, which a login needs.
            Ok(None) | Err(_) => self.auth_token().await,
        }
    }

    /// These flags, for connections that do not log in.
    fn without_token(&self) -> Self {
        self.with_token("")
    }

    /// These flags, with the namespace in every request and with its members as the first endpoints.
    async fn addressing(&self, name: &str) -> CliResult<Self> {
        let namespace = name.parse().map_err(|_| Failure::new(ExitStatus::InvalidInput, format!("{name:?} is not a namespace's name")))?;
        Ok(Self { namespace: Some(Box::new(namespace)), token: None, ..self.locate(name).await.unwrap_or_else(|| self.clone()) })
    }

    /// Connects to the first endpoint that serves the namespace, and returns whether auth is enabled there.
    async fn connect_to_member(&self) -> CliResult<(Connection, bool)> {
        let mut quorum_failure = None;
        let mut last_failure = Failure::new(ExitStatus::InvalidInput, "there are no endpoints");
        for endpoint in self.endpoints_by_liveness().await {
            let attempt = async {
                let connection = self.connect_to(&endpoint).await?;
                let status =
                    connection.call(RequestKind::Read, client!(AuthClient, connection).auth_status(pb::AuthStatusRequest {})).await?;
                CliResult::Ok((connection, status.enabled))
            };
            match attempt.await {
                // Another member may be on the majority's side of a partition.
                Err(failure) if failure.has_status(ExitStatus::NoQuorum) => quorum_failure = Some(failure),
                Err(failure) if failure.has_status(ExitStatus::Unreachable) => last_failure = failure,
                result => return result,
            }
        }
        Err(quorum_failure.unwrap_or(last_failure))
    }
}

impl Connection {
    /// The addresses of the primary namespace's voters, if the cluster has a directory and this server is not a member of that namespace.
    async fn find_primary_elsewhere(&self) -> Option<Vec<String>> {
        let request = LocateRequest { namespace: PRIMARY_NAMESPACE.into() };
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
