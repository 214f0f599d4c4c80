//! `Connector` opens connections: it orders the endpoints, locates namespaces and logs in.
//!
//! Unlike a [`Client`](crate::Client), it tries each endpoint once, so a cluster that is down fails an operation at once.

use super::connection::{Connection, client};
use super::error::{Error, ErrorKind, Result};
use crate::auth_state::AuthState;
use crate::headers::RequestHeaders;
use crate::{Login, Options};
use concur_core::internal::root_cause;
use concur_directory::PRIMARY_ALIAS;
use concur_proto::concur::v1::concur_client::ConcurClient;
use concur_proto::concur::v1::directory_client::DirectoryClient;
use concur_proto::concur::v1::{LocateRequest, ReadRequest, StatusReply};
use concur_proto::etcdserverpb::AuthenticateRequest;
use concur_proto::etcdserverpb::auth_client::AuthClient;
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;
use tonic::Code;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};

/// How long a server may take to show that it is running, before the next endpoint is preferred.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval and the timeout of HTTP/2 pings. etcd closes a connection that pings more often than every five seconds.
const PING_INTERVAL: Duration = Duration::from_secs(10);
const TIMEOUT_MESSAGE: &str = "the server did not respond within --timeout";
const CONNECT_HINT: &str = "Check that the cluster is running, or set --endpoints";
/// The maximum timeout for one member's status request.
pub(crate) const MEMBER_STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// A report from a running operation; see [`Admin::with_listener`](super::Admin::with_listener).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Notice<'a> {
    /// Progress, or a next step for the operator.
    Note(&'a str),
    /// The operation continues, but its result needs attention.
    Warning(&'a str),
    /// This many bytes of a snapshot have arrived in this time. It is reported at most five times a second.
    Transfer(u64, Duration),
    /// A transfer that has been reported is over.
    TransferEnd,
}

#[derive(Clone)]
pub(crate) struct Connector {
    /// With a login, their token is a tree's digest.
    pub(crate) options: Options,
    /// The user gave credentials and only TLS endpoints, so no address that the cluster names may be dialled in plaintext.
    pub(crate) requires_tls: bool,
    /// The token that replaces a login, once a member has issued it. Other nodes cannot issue one. It is empty for anonymous requests.
    pub(crate) token: Option<String>,
    /// The namespace that etcd's calls address, unless it is the primary one.
    pub(crate) namespace: Option<AsciiMetadataValue>,
    pub(crate) listener: Arc<dyn Fn(Notice<'_>) + Send + Sync>,
}

impl std::fmt::Debug for Connector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.options.fmt(f)
    }
}

impl Connector {
    pub(crate) fn note(&self, message: &str) {
        (self.listener)(Notice::Note(message));
    }

    pub(crate) fn warn(&self, message: &str) {
        (self.listener)(Notice::Warning(message));
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.options.endpoints.clone()
    }

    pub(crate) fn with_endpoints(&self, endpoints: Vec<String>) -> Self {
        let mut connector = self.clone();
        connector.options.endpoints = endpoints.iter().map(|endpoint| concur_tls::address(endpoint)).collect();
        connector
    }

    pub(crate) fn with_token(&self, token: &str) -> Self {
        Self { token: Some(token.into()), ..self.clone() }
    }

    pub(crate) fn with_status_timeout(mut self) -> Self {
        self.options.timeout = self.options.timeout.min(MEMBER_STATUS_TIMEOUT);
        self
    }

    /// This connector with `addresses` as the first endpoints. Those that are endpoints already keep their order, and come first.
    pub(crate) fn preferring(&self, addresses: impl Iterator<Item = String>) -> Self {
        let mut addresses: Vec<String> = addresses.filter(|address| self.options.may_dial(address)).collect();
        let (preferred, others): (Vec<_>, Vec<_>) = self.endpoints().into_iter().partition(|endpoint| addresses.contains(endpoint));
        addresses.retain(|address| !preferred.contains(address));
        self.with_endpoints([preferred, addresses, others].concat())
    }

    /// This connector with a failed endpoint last.
    pub(crate) fn avoiding(&self, failed_endpoint: &str) -> Self {
        self.preferring(self.endpoints().into_iter().filter(|endpoint| endpoint != failed_endpoint))
    }

    /// This connector with a new token of the primary namespace, if it has one that may have expired and a login succeeds.
    pub(crate) async fn with_renewed_token(&self) -> Self {
        let logged_out = Self { token: None, ..self.clone() };
        if self.token.is_some()
            && let Ok(token) = logged_out.operator_token().await
            && !token.is_empty()
        {
            return self.with_token(&token);
        }
        self.clone()
    }

    /// Connects to the first reachable server. An authentication failure is final, since the other servers would fail too.
    pub(crate) async fn connect(&self) -> Result<Connection> {
        let (endpoints, mut last_error, mut quorum_failure) = (self.endpoints(), String::new(), None);
        for endpoint in &self.endpoints_by_liveness().await {
            match self.connect_to(endpoint).await {
                Ok(connection) => return Ok(connection),
                Err(failure) if failure.is(ErrorKind::Unreachable) => last_error = failure.to_string(),
                // Another server may be on the majority's side of a partition.
                Err(failure) if failure.is(ErrorKind::NoQuorum) => quorum_failure = Some(failure),
                Err(error) => return Err(error),
            }
        }
        let message = format!("cannot connect to {}: {last_error}. {CONNECT_HINT}", endpoints.join(", "));
        Err(quorum_failure.unwrap_or_else(|| Error::unreachable(message)))
    }

    /// The endpoints, beginning with the first that responds. A frozen server still accepts connections.
    pub(crate) async fn endpoints_by_liveness(&self) -> Vec<String> {
        let mut endpoints = self.endpoints();
        for _ in 0..if endpoints.len() > 1 { endpoints.len() } else { 0 } {
            let probe = async { ConcurClient::new(self.open_channel(&endpoints[0]).await.ok()?).read(probe_request()).await.err() };
            let response = tokio::time::timeout(PROBE_TIMEOUT.min(self.options.timeout), probe).await;
            if matches!(response, Ok(Some(status)) if status.source().is_none()) {
                break;
            }
            endpoints.rotate_left(1);
        }
        endpoints
    }

    /// This connector with a namespace's voters as the first endpoints, if a directory lists it.
    pub(crate) async fn locate(&self, namespace: &str) -> Option<Self> {
        Some(self.preferring(self.locate_voters(namespace).await?.into_iter()))
    }

    /// The client addresses of a namespace's voters, if a directory lists it.
    pub(crate) async fn locate_voters(&self, namespace: &str) -> Option<Vec<String>> {
        for endpoint in self.endpoints_by_liveness().await {
            let Ok(channel) = self.open_channel(&endpoint).await else { continue };
            let request = LocateRequest { namespace: namespace.into() };
            match tokio::time::timeout(self.options.timeout, DirectoryClient::new(channel).locate(request)).await {
                Ok(Ok(reply)) => {
                    let voters = reply.into_inner().members.into_iter().filter(|member| member.is_voter);
                    return Some(voters.map(|member| concur_tls::address(&member.client_url)).collect());
                }
                Ok(Err(status)) if status.source().is_none() => return None,
                _ => {}
            }
        }
        None
    }

    /// Connects to one server.
    pub(crate) async fn connect_to(&self, endpoint: &str) -> Result<Connection> {
        let channel = self.open_channel(endpoint).await?;
        let with_token = |token: &str| -> Result<Connection> {
            let headers = RequestHeaders::new(&self.options, Arc::new(AuthState::new(token)?), self.namespace.clone())?;
            Ok(Connection {
                channel: InterceptedService::new(channel.clone(), headers),
                token: token.into(),
                endpoint: endpoint.into(),
                timeout: self.options.timeout,
                response_bytes_max: self.options.answer_bytes_max,
            })
        };
        match (&self.options.login, &self.token) {
            (None, _) => with_token(&self.options.token),
            (_, Some(token)) => with_token(token),
            (Some(login), None) => with_token(&self.authenticate(&with_token("")?, login).await?),
        }
    }

    /// The status of a node that responds promptly.
    pub(crate) async fn fetch_status(self, endpoint: String) -> Option<StatusReply> {
        self.with_status_timeout().connect_to(&endpoint).await.ok()?.native_status().await.ok()
    }

    pub(crate) async fn open_channel(&self, endpoint: &str) -> Result<Channel> {
        if self.requires_tls && !concur_tls::is_tls(endpoint) {
            return Err(Error::unreachable("it has no TLS, and the credentials are sent in plaintext only if an endpoint is plaintext"));
        }
        let tonic_endpoint = Endpoint::from_shared(concur_tls::url(endpoint)).map_err(|error| Error::unreachable(error.to_string()))?;
        let tonic_endpoint = tonic_endpoint
            .connect_timeout(self.options.timeout)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_INTERVAL.max(self.options.timeout));
        let dialer = &self.options.dialer;
        let channel = tokio::time::timeout(self.options.timeout, tonic_endpoint.connect_with_connector(dialer.connector()))
            .await
            .map_err(|_| Error::unreachable(TIMEOUT_MESSAGE))?;
        channel.map_err(|error| Error::unreachable(root_cause(&error)))
    }

    /// The auth token for the primary namespace and the directory, or an empty string.
    pub(crate) async fn operator_token(&self) -> Result<String> {
        match (&self.options.login, &self.token) {
            (None, _) => Ok(self.options.token.clone()),
            (_, Some(token)) => Ok(token.clone()),
            _ => Ok(self.locate(PRIMARY_ALIAS).await.as_ref().unwrap_or(self).connect().await?.token),
        }
    }

    /// Returns an empty token if authentication is disabled.
    async fn authenticate(&self, connection: &Connection, Login { user, password }: &Login) -> Result<String> {
        let request = AuthenticateRequest { name: user.clone(), password: password.clone() };
        let failure = match tokio::time::timeout(self.options.timeout, client!(AuthClient, connection).authenticate(request)).await {
            Ok(Ok(response)) => return Ok(response.into_inner().token),
            Ok(Err(status)) if status.code() == Code::FailedPrecondition => return Ok(String::new()),
            // This node has no primary store, but another endpoint may.
            Ok(Err(status)) if status.code() == Code::Unimplemented => return Err(Error::unreachable(status.message())),
            Ok(Err(status)) => Error::new(ErrorKind::of_code(status.code()), status.message()),
            Err(_) => Error::unreachable(TIMEOUT_MESSAGE),
        };
        if !failure.is_transient() || !connection.rejects_leader_probe().await {
            return Err(failure);
        }
        let own_name = self.namespace.as_ref().and_then(|name| name.to_str().ok());
        let namespace = own_name.map_or("the primary namespace".into(), |name| format!("namespace {name}"));
        let cause = format!("{} is running, but {namespace} has no quorum, which a login needs", connection.endpoint);
        Err(Error::new(ErrorKind::NoQuorum, format!("cannot log in as {user}: {cause}. Start its other voters")))
    }
}

/// A request that every server rejects at once: Concur for its level, and etcd for its method.
fn probe_request() -> ReadRequest {
    ReadRequest { level: -1, ..ReadRequest::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn credentials_for_tls_endpoints_never_reach_a_plaintext_member() {
        let member = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = member.local_addr().unwrap().to_string();
        let options = Options { token: "secret".into(), ..Options::new([format!("https://{address}")]) };
        let connector = crate::admin::Admin::open(options).unwrap().connector.with_endpoints(vec![address]);
        assert!(connector.connect().await.is_err_and(|error| error.to_string().contains("it has no TLS")));
    }
}
