//! Connections to the etcd API of a namespace. `--user` names a user of that namespace, or of the primary one while that namespace is open.

use super::{ConnectArgs, Connection, PRIMARY_NAMESPACE, RequestKind, TokenInterceptor, client};
use crate::exit::{CliResult, ExitStatus, Failure};
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::auth_client::AuthClient;

impl ConnectArgs {
    /// Connects to a member of a namespace, or of the primary one for `None`.
    pub(crate) async fn connect_to_namespace(&self, namespace: Option<&str>) -> CliResult<Connection> {
        let Some(name) = namespace else { return self.locate(PRIMARY_NAMESPACE).await.as_ref().unwrap_or(self).connect().await };
        let mut args = self.addressing(name).await?;
        let no_token = TokenInterceptor { token: None, namespace: None };
        let (connection, is_protected) = Self { token: Some(no_token), ..args.clone() }.connect_to_member().await?;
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

    /// Like [`connect_to_namespace`](Self::connect_to_namespace), but without a user it needs neither a quorum nor a key-value store.
    pub(crate) async fn connect_for_snapshot(&self, name: &str) -> CliResult<Connection> {
        if self.user.is_some() { self.connect_to_namespace(Some(name)).await } else { self.addressing(name).await?.connect().await }
    }

    /// Returns the auth token for the native calls to a namespace's data, or an empty string without `--user`.
    pub(crate) async fn namespace_token(&self, name: &str) -> CliResult<String> {
        if self.user.is_none() {
            return Ok(String::new());
        }
        match self.addressing(name).await?.connect().await.map(|connection| connection.interceptor.token) {
            Ok(Some(token)) => Ok(token.to_str().unwrap_or_default().to_owned()),
            Err(failure) if !failure.has_status(ExitStatus::Unreachable) => Err(failure),
            // An open namespace serves some reads without a quorum, which a login needs.
            Ok(None) | Err(_) => self.auth_token().await,
        }
    }

    /// These flags, with the namespace in every request and with its members as the first endpoints.
    async fn addressing(&self, name: &str) -> CliResult<Self> {
        let namespace = name.parse().map_err(|_| Failure::new(ExitStatus::InvalidInput, format!("{name:?} is not a namespace's name")))?;
        Ok(Self { namespace: Some(Box::new(namespace)), token: None, ..self.locate(name).await.unwrap_or_else(|| self.clone()) })
    }

    /// Connects to the first endpoint that serves the namespace, and returns whether auth is enabled there.
    async fn connect_to_member(&self) -> CliResult<(Connection, bool)> {
        let mut last_failure = Failure::new(ExitStatus::InvalidInput, "there are no endpoints");
        for endpoint in self.endpoints() {
            let attempt = async {
                let connection = self.connect_to(&endpoint).await?;
                let status =
                    connection.call(RequestKind::Read, client!(AuthClient, connection).auth_status(pb::AuthStatusRequest {})).await?;
                CliResult::Ok((connection, status.enabled))
            };
            match attempt.await {
                Err(failure) if failure.has_status(ExitStatus::Unreachable) => last_failure = failure,
                result => return result,
            }
        }
        Err(last_failure)
    }
}
