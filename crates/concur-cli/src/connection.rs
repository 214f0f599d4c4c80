//! Connections to a cluster: endpoints, timeouts, authentication, and exit codes for failed requests.

mod namespace;

use crate::exit::{CliResult, ExitStatus, Failure};
use clap::Args;
use concur::{TlsOptions, TlsPolicy};
use concur_client::{Login, Options};
use concur_proto::concur::v1::concur_client::ConcurClient;
use concur_proto::concur::v1::directory_client::DirectoryClient;
use concur_proto::concur::v1::{LocateRequest, ReadRequest};
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::auth_client::AuthClient;
use concur_proto::etcdserverpb::cluster_client::ClusterClient;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use concur_tls::Dialer;
use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};

const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";

/// The name under which nodes locate the primary namespace.
pub(crate) const PRIMARY_NAMESPACE: &str = "@primary";

/// The timeout for checking whether a server has a leader, after a request has failed.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a server may take to show that it is running, before the next endpoint is preferred.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The interval and the timeout of HTTP/2 pings. etcd closes a connection that pings more often than every five seconds.
const PING_INTERVAL: Duration = Duration::from_secs(10);

/// The maximum size of a response.
pub(crate) const RESPONSE_BYTES_MAX: usize = 1 << 30;

/// The flags shared by all commands that connect to a cluster.
#[derive(Debug, Clone, Args)]
pub(crate) struct ConnectArgs {
    /// Cluster endpoints, tried in order [default: the running demo's, or 127.0.0.1:2379]
    #[arg(long, env = "CONCUR_ENDPOINTS", value_delimiter = ',', value_parser = validate_endpoint, value_name = "HOST:PORT,…")]
    pub(crate) endpoints: Vec<String>,
    /// Request timeout, in seconds or with a unit (5, 500ms, 2min)
    #[arg(long, env = "CONCUR_TIMEOUT", value_parser = parse_timeout, default_value = "5s", value_name = "DURATION")]
    pub(crate) timeout: Duration,
    /// User name and password for authentication
    #[arg(long, env = "CONCUR_USER", hide_env_values = true, value_name = "NAME:PASSWORD")]
    pub(crate) user: Option<String>,
    /// Digest or SASL credential for a tree's ACLs, or of its super user
    #[arg(long, env = "CONCUR_DIGEST", hide_env_values = true, value_name = "USER:PASSWORD", hide_short_help = true)]
    digest: Option<String>,
    /// This client's region, under which `concur advise` counts its requests [default: its member's]
    #[arg(long, env = "CONCUR_CLIENT_REGION", value_parser = concur_bench::parse_region, value_name = "REGION", hide_short_help = true)]
    pub(crate) client_region: Option<String>,
    #[command(flatten)]
    tls: ClientTlsArgs,
    /// The user's token, once a member of the primary namespace has issued it. Other nodes cannot issue one.
    #[arg(skip)]
    token: Option<TokenInterceptor>,
    /// The namespace that etcd's calls address, unless it is the primary one.
    #[arg(skip)]
    namespace: Option<Box<MetadataValue<Ascii>>>,
}

/// Client TLS; setting any of these flags also enables TLS for endpoints without a scheme
#[derive(Debug, Clone, Default, Args)]
struct ClientTlsArgs {
    /// CA certificates for verifying servers [default: the system's trust store]
    #[arg(long, env = "CONCUR_CACERT", value_name = "FILE", hide_short_help = true)]
    cacert: Option<PathBuf>,
    /// Client certificate file
    #[arg(long, env = "CONCUR_CERT", value_name = "FILE", hide_short_help = true)]
    cert: Option<PathBuf>,
    /// Client key file
    #[arg(id = "tls-key", long = "key", env = "CONCUR_KEY", value_name = "FILE", hide_short_help = true)]
    key: Option<PathBuf>,
    /// Skip server certificate verification
    #[arg(long, env = "CONCUR_INSECURE_SKIP_TLS_VERIFY", hide_short_help = true)]
    insecure_skip_tls_verify: bool,
}

impl ClientTlsArgs {
    fn is_set(&self) -> bool {
        self.cacert.is_some() || self.cert.is_some() || self.key.is_some() || self.insecure_skip_tls_verify
    }

    fn dialer(&self) -> CliResult<Dialer> {
        if !self.is_set() {
            return Ok(Dialer::default());
        }
        let path_or_empty = |path: &Option<PathBuf>| path.clone().unwrap_or_default();
        let options = TlsOptions {
            cert_file: path_or_empty(&self.cert),
            key_file: path_or_empty(&self.key),
            trusted_ca_file: path_or_empty(&self.cacert),
            ..TlsOptions::default()
        };
        let dialer = Dialer::new(options, TlsPolicy::default(), self.insecure_skip_tls_verify);
        dialer.map_err(|error| Failure::new(ExitStatus::InvalidInput, error.to_string()))
    }
}

/// Parses an endpoint into `host:port`, or `https://host:port` for TLS.
pub(crate) fn parse_endpoint(text: &str) -> Result<String, String> {
    let address = concur_tls::address(text);
    if concur_tls::unix_path(&address).is_some_and(|path| !path.is_empty()) {
        return Ok(address);
    }
    validate_endpoint(text).map(|text| concur_tls::address(&text))
}

/// Validates a node's address but keeps its scheme, so that the caller can tell whether it has one.
pub(crate) fn validate_address(text: &str) -> Result<String, String> {
    parse_endpoint(text).map(|_| text.to_owned())
}

/// Validates an endpoint but keeps its scheme, because the TLS flags apply only to endpoints without one.
fn validate_endpoint(text: &str) -> Result<String, String> {
    let is_port = |port: &str| port.parse::<u16>().is_ok();
    match concur_tls::host_port(text).rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && !host.contains("//") && is_port(port) => Ok(text.trim_end_matches('/').to_owned()),
        _ => Err("expected HOST:PORT, http://HOST:PORT or https://HOST:PORT".into()),
    }
}

/// Parses a duration with a unit, or a number of seconds.
pub(crate) fn parse_seconds(text: &str) -> Option<Duration> {
    concur::parse_duration(text).or_else(|| concur::parse_duration(&format!("{text}s")))
}

pub(crate) fn parse_timeout(text: &str) -> Result<Duration, String> {
    let timeout_max = Duration::from_secs(24 * 3600);
    let duration = parse_seconds(text).filter(|duration| !duration.is_zero() && *duration <= timeout_max);
    duration.ok_or_else(|| "expected seconds or a duration with a unit, up to one day: 5, 500ms, 2min".into())
}

impl ConnectArgs {
    /// Returns the addresses to try.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        if !self.endpoints.is_empty() {
            return self.endpoints.iter().map(|endpoint| self.address(endpoint)).collect();
        }
        crate::demo::endpoints().unwrap_or_else(|| vec![self.address(DEFAULT_ENDPOINT)])
    }

    /// Builds the dialer from the TLS flags.
    pub(crate) fn dialer(&self) -> CliResult<Dialer> {
        self.tls.dialer()
    }

    /// Returns an endpoint's address. If a TLS flag is set, an endpoint without a scheme uses TLS.
    fn address(&self, endpoint: &str) -> String {
        if self.tls.is_set() && !endpoint.contains("://") { format!("https://{endpoint}") } else { concur_tls::address(endpoint) }
    }

    /// Connects to the first reachable server. An authentication failure is final, since the other servers would fail too.
    pub(crate) async fn connect(&self) -> CliResult<Connection> {
        let (endpoints, mut last_error, mut quorum_failure) = (self.endpoints(), String::new(), None);
        for endpoint in &self.endpoints_by_liveness().await {
            match self.connect_to(endpoint).await {
                Ok(connection) => return Ok(connection),
                Err(failure) if failure.has_status(ExitStatus::Unreachable) => last_error = failure.into_message(),
                // Another server may be on the majority's side of a partition.
                Err(failure) if failure.has_status(ExitStatus::NoQuorum) => quorum_failure = Some(failure),
                Err(error) => return Err(error),
            }
        }
        let message = format!("cannot connect to {}: {last_error}. {CONNECT_HINT}", endpoints.join(", "));
        Err(quorum_failure.unwrap_or_else(|| unreachable_failure(message)))
    }

    /// The endpoints, beginning with the first that responds. A frozen server still accepts connections.
    async fn endpoints_by_liveness(&self) -> Vec<String> {
        let mut endpoints = self.endpoints();
        for _ in 0..if endpoints.len() > 1 { endpoints.len() } else { 0 } {
            let probe = async { ConcurClient::new(self.open_channel(&endpoints[0]).await.ok()?).read(probe_request()).await.err() };
            if matches!(tokio::time::timeout(PROBE_TIMEOUT.min(self.timeout), probe).await, Ok(Some(status)) if status.source().is_none()) {
                break;
            }
            endpoints.rotate_left(1);
        }
        endpoints
    }

    /// Returns these flags with a failed endpoint last.
    pub(crate) fn avoiding(&self, failed_endpoint: &str) -> Self {
        self.preferring(self.endpoints().into_iter().filter(|endpoint| endpoint != failed_endpoint))
    }

    /// The options of a native client of a namespace. The first login happens here, where a failure gets its exit code.
    pub(crate) async fn client_options(&self, namespace: &str) -> CliResult<Options> {
        Ok(Options {
            namespace: namespace.to_owned(),
            region: self.client_region.clone().unwrap_or_default(),
            token: self.namespace_token(namespace).await?,
            login: self.login(),
            timeout: self.timeout,
            answer_bytes_max: RESPONSE_BYTES_MAX,
            dialer: self.dialer()?,
            ..Options::new(self.endpoints())
        })
    }

    /// The login with which a native client renews its token.
    pub(crate) fn login(&self) -> Option<Login> {
        self.name_and_password().map(|(name, password)| Login::new(name, password))
    }

    fn name_and_password(&self) -> Option<(&str, &str)> {
        self.user.as_deref().map(|user| user.split_once(':').unwrap_or((user, "")))
    }

    /// Returns these flags with a new token of the primary namespace, if they have one that may have expired and a login succeeds.
    pub(crate) async fn with_renewed_token(&self) -> Self {
        let logged_out = Self { token: None, ..self.clone() };
        if self.token.is_some()
            && let Ok(token) = logged_out.auth_token().await
            && !token.is_empty()
        {
            return self.with_token(&token);
        }
        self.clone()
    }

    /// Returns these flags with a namespace's voters as the first endpoints, or `None` if the cluster has no directory that lists it.
    pub(crate) async fn at_members_of(&self, namespace: &str) -> CliResult<Option<Self>> {
        let Some(mut located) = self.locate(namespace).await else { return Ok(None) };
        if self.user.is_some() && self.token.is_none() {
            located.token = Some(self.authenticate_at_primary().await?);
        }
        Ok(Some(located))
    }

    /// Returns these flags with `addresses` as the first endpoints. Those that are endpoints already keep their order, and come first.
    pub(crate) fn preferring(&self, addresses: impl Iterator<Item = String>) -> Self {
        let mut addresses: Vec<String> = addresses.filter(|address| self.may_dial(address)).collect();
        let (preferred, others): (Vec<_>, Vec<_>) = self.endpoints().into_iter().partition(|endpoint| addresses.contains(endpoint));
        addresses.retain(|address| !preferred.contains(address));
        Self { endpoints: [preferred, addresses, others].concat().iter().map(|address| concur_tls::url(address)).collect(), ..self.clone() }
    }

    /// Whether an address that the cluster has named may be used. With only TLS endpoints, credentials must not be sent in the clear.
    fn may_dial(&self, address: &str) -> bool {
        !address.is_empty() && (concur_tls::is_tls(address) || !self.endpoints().iter().all(|endpoint| concur_tls::is_tls(endpoint)))
    }

    pub(crate) async fn locate(&self, namespace: &str) -> Option<Self> {
        Some(self.preferring(self.locate_voters(namespace).await?.into_iter()))
    }

    /// The client addresses of a namespace's voters, if a directory lists it.
    async fn locate_voters(&self, namespace: &str) -> Option<Vec<String>> {
        for endpoint in self.endpoints_by_liveness().await {
            let Ok(channel) = self.open_channel(&endpoint).await else { continue };
            let request = LocateRequest { namespace: namespace.into() };
            match tokio::time::timeout(self.timeout, DirectoryClient::new(channel).locate(request)).await {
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

    async fn authenticate_at_primary(&self) -> CliResult<TokenInterceptor> {
        match &self.token {
            Some(token) => Ok(token.clone()),
            None => Ok(self.locate(PRIMARY_NAMESPACE).await.as_ref().unwrap_or(self).connect().await?.interceptor),
        }
    }

    /// Connects to one server.
    pub(crate) async fn connect_to(&self, endpoint: &str) -> CliResult<Connection> {
        let channel = self.open_channel(endpoint).await?;
        let token = match &self.token {
            _ if self.digest.is_some() && self.user.is_none() => self.digest_token().parse().ok(),
            Some(interceptor) => interceptor.token.clone(),
            None => self.authenticate(endpoint, channel.clone()).await?,
        };
        let region = self.client_region.as_ref().and_then(|region| region.parse().ok()).map(Box::new);
        let interceptor = TokenInterceptor { token, namespace: self.namespace.clone(), region };
        let channel = InterceptedService::new(channel, interceptor.clone());
        Ok(Connection { channel, interceptor, endpoint: endpoint.to_owned(), timeout: self.timeout })
    }

    async fn open_channel(&self, endpoint: &str) -> CliResult<Channel> {
        let tonic_endpoint = Endpoint::from_shared(concur_tls::url(endpoint)).map_err(|error| unreachable_failure(error.to_string()))?;
        let tonic_endpoint = tonic_endpoint
            .connect_timeout(self.timeout)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_INTERVAL.max(self.timeout));
        let dialer = self.dialer()?;
        let channel = tokio::time::timeout(self.timeout, tonic_endpoint.connect_with_connector(dialer.connector()))
            .await
            .map_err(|_| unreachable_failure(TIMEOUT_MESSAGE))?;
        channel.map_err(|error| unreachable_failure(root_cause(&error)))
    }

    /// The token for `--digest`, or an empty string.
    fn digest_token(&self) -> String {
        self.digest.as_deref().map(concur_client::tree::digest_token).unwrap_or_default()
    }

    /// Returns the auth token for the native API, or an empty string without `--user` and `--digest`.
    pub(crate) async fn auth_token(&self) -> CliResult<String> {
        if self.user.is_none() {
            return Ok(self.digest_token());
        }
        let TokenInterceptor { token, .. } = self.authenticate_at_primary().await?;
        Ok(token.and_then(|token| token.to_str().ok().map(str::to_owned)).unwrap_or_default())
    }

    /// Authenticates the user. Returns no token if authentication is disabled.
    async fn authenticate(&self, endpoint: &str, channel: Channel) -> CliResult<Option<MetadataValue<Ascii>>> {
        let Some((name, password)) = self.name_and_password() else { return Ok(None) };
        let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
        let mut client =
            AuthClient::with_interceptor(channel, TokenInterceptor { namespace: self.namespace.clone(), ..Default::default() });
        let failure = match tokio::time::timeout(self.timeout, client.authenticate(request)).await {
            Ok(Ok(response)) => return Ok(response.into_inner().token.parse().ok()),
            Ok(Err(status)) if status.code() == Code::FailedPrecondition => return Ok(None),
            // This node has no primary store, but another endpoint may.
            Ok(Err(status)) if status.code() == Code::Unimplemented => return Err(unreachable_failure(status.message())),
            Ok(Err(status)) => Failure::new(exit_status_for_code(status.code()), status.message()),
            Err(_) => unreachable_failure(TIMEOUT_MESSAGE),
        };
        if !failure.has_status(ExitStatus::Unreachable) {
            return Err(failure);
        }
        match tokio::time::timeout(DIAGNOSIS_TIMEOUT, client.auth_status(leader_probe())).await {
            Ok(Err(status)) if status.message() == NO_LEADER_MESSAGE => {
                let own_name = self.namespace.as_ref().and_then(|name| name.to_str().ok());
                let namespace = own_name.map_or("the primary namespace".into(), |name| format!("namespace {name}"));
                let cause = format!("{endpoint} is running, but {namespace} has no quorum, which a login needs");
                Err(Failure::new(ExitStatus::NoQuorum, format!("cannot log in as {name}: {cause}. Start its other voters")))
            }
            _ => Err(failure),
        }
    }

    /// These flags, with a token that has been issued already. An empty one means none.
    pub(crate) fn with_token(&self, token: &str) -> Self {
        let token = token.parse().ok().filter(|_| !token.is_empty());
        Self { token: Some(TokenInterceptor { token, ..Default::default() }), ..self.clone() }
    }
}

/// The start of the status message for a write that was applied but whose response is too large.
const WRITE_APPLIED_PREFIX: &str = "concur: the write was applied";
const NO_LEADER_MESSAGE: &str = "etcdserver: no leader";
const TIMEOUT_MESSAGE: &str = "the server did not respond within --timeout";
const CONNECT_HINT: &str = "Check that the cluster is running, or set --endpoints";

fn unreachable_failure(reason: impl Into<String>) -> Failure {
    Failure::new(ExitStatus::Unreachable, reason)
}

/// A request that every server rejects at once: Concur for its level, and etcd for its method.
fn probe_request() -> ReadRequest {
    ReadRequest { level: -1, ..ReadRequest::default() }
}

/// Whether a status is a server's rejection. A proxy's HTTP error can have the same code after a write was applied.
fn is_rejection(status: &Status) -> bool {
    let is_grpc = status.metadata().get("content-type").is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"));
    is_grpc && status.code() != Code::Internal
}

/// Maps a gRPC status code to an exit status.
fn exit_status_for_code(code: Code) -> ExitStatus {
    match code {
        Code::InvalidArgument | Code::OutOfRange | Code::Unimplemented => ExitStatus::InvalidInput,
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => ExitStatus::Unreachable,
        _ => ExitStatus::Failure,
    }
}

/// A status's message. etcd's text for overload is fixed, so this adds the cause and the retry delay from the metadata.
fn describe_rejection(status: &Status) -> String {
    let metadata = |name: &str| status.metadata().get(name).and_then(|value| value.to_str().ok());
    match (metadata("concur-cause"), metadata("grpc-retry-pushback-ms")) {
        (Some(cause), Some(delay_ms)) => format!("{} (cause: {cause}); nothing was applied, retry after {delay_ms} ms", status.message()),
        _ => status.message().to_owned(),
    }
}

/// Returns the innermost source of an error, which is the most specific.
fn root_cause(error: &dyn Error) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

/// Runs a command's future on a new single-threaded runtime.
pub(crate) fn block_on(future: impl Future<Output = CliResult>) -> CliResult {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Failure::new(ExitStatus::Failure, format!("cannot start the async runtime: {error}")))?.block_on(future)
}

/// Whether a request that got no response may have had an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// The request has no effect.
    Read,
    /// The request may have been applied, or may still be applied.
    Write,
}

/// Adds the auth token, the namespace and the client's region, if there are any, to each request.
#[derive(Debug, Clone, Default)]
pub(crate) struct TokenInterceptor {
    token: Option<MetadataValue<Ascii>>,
    namespace: Option<Box<MetadataValue<Ascii>>>,
    region: Option<Box<MetadataValue<Ascii>>>,
}

impl Interceptor for TokenInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let region = (concur_measure::REGION_HEADER, self.region.as_deref());
        for (name, value) in [("token", self.token.as_ref()), ("concur-namespace", self.namespace.as_deref()), region] {
            if let Some(value) = value {
                request.metadata_mut().insert(name, value.clone());
            }
        }
        Ok(request)
    }
}

/// A connection to one server.
#[derive(Debug, Clone)]
pub(crate) struct Connection {
    pub(crate) channel: InterceptedService<Channel, TokenInterceptor>,
    interceptor: TokenInterceptor,
    pub(crate) endpoint: String,
    pub(crate) timeout: Duration,
}

/// Creates a generated gRPC client on a connection, with the response size limit raised.
macro_rules! client {
    ($client:ident, $connection:expr) => {
        $client::new($connection.channel.clone()).max_decoding_message_size($crate::connection::RESPONSE_BYTES_MAX)
    };
}
pub(crate) use client;

/// A request that a server without a leader rejects at once. Unlike the server's status, that needs no login.
fn leader_probe() -> Request<pb::AuthStatusRequest> {
    let mut probe = Request::new(pb::AuthStatusRequest {});
    probe.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    probe
}

impl Connection {
    /// Awaits a call, subject to the timeout. If no response arrives, diagnoses the cause.
    pub(crate) async fn call<T>(&self, kind: RequestKind, call: impl Future<Output = Result<Response<T>, Status>>) -> CliResult<T> {
        self.call_with_metadata(kind, call).await.map(Response::into_inner)
    }

    /// Like [`call`](Self::call), but keeps the response metadata.
    pub(crate) async fn call_with_metadata<T>(
        &self,
        kind: RequestKind,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> CliResult<Response<T>> {
        match tokio::time::timeout(self.timeout, call).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(status)) => Err(self.to_failure(kind, &status).await),
            Err(_) => Err(self.to_failure(kind, &Status::deadline_exceeded("no response within --timeout")).await),
        }
    }

    /// Converts the status of a failed request into a message and an exit code.
    pub(crate) async fn to_failure(&self, kind: RequestKind, status: &Status) -> Failure {
        match exit_status_for_code(status.code()) {
            ExitStatus::Unreachable => self.diagnose_no_response(kind, status).await,
            _ if status.source().is_some() => self.diagnose_no_response(kind, status).await,
            _ if kind == RequestKind::Write && !is_rejection(status) => self.diagnose_no_response(kind, status).await,
            // The input was valid and only the response is missing, so use the exit code of any write without a response.
            ExitStatus::InvalidInput if status.message().starts_with(WRITE_APPLIED_PREFIX) => {
                Failure::new(ExitStatus::Unreachable, status.message())
            }
            exit_status => Failure::new(exit_status, describe_rejection(status)),
        }
    }

    async fn diagnose_no_response(&self, kind: RequestKind, status: &Status) -> Failure {
        let cause = if status.source().is_some() { root_cause(status) } else { status.message().to_owned() };
        let endpoint = &self.endpoint;
        let outcome_note = match kind {
            RequestKind::Read => "",
            RequestKind::Write => "; it is not known whether the write was or will be applied",
        };
        if self.is_leaderless().await {
            return Failure::new(ExitStatus::NoQuorum, format!("{endpoint} has no leader or no quorum: {cause}{outcome_note}"));
        }
        Failure::new(ExitStatus::Unreachable, format!("no response from {endpoint}: {cause}{outcome_note}"))
    }

    /// Whether the server reports no leader, which in a leaderless strategy means no quorum.
    async fn is_leaderless(&self) -> bool {
        let mut client = client!(MaintenanceClient, self);
        let status = tokio::time::timeout(DIAGNOSIS_TIMEOUT, client.status(pb::StatusRequest {})).await;
        match status {
            Ok(Ok(status)) => status.get_ref().leader == 0,
            Ok(Err(_)) => {
                let mut client = client!(AuthClient, self);
                let probe = tokio::time::timeout(DIAGNOSIS_TIMEOUT, client.auth_status(leader_probe())).await;
                matches!(probe, Ok(Err(status)) if status.message() == NO_LEADER_MESSAGE)
            }
            Err(_) => false,
        }
    }

    /// Returns this server's member list.
    pub(crate) async fn list_members(&self) -> CliResult<Vec<pb::Member>> {
        let mut client = client!(ClusterClient, self);
        let request = pb::MemberListRequest { linearizable: false };
        Ok(self.call(RequestKind::Read, client.member_list(request)).await?.members)
    }

    /// Returns a member's name, or its hexadecimal ID if it has none.
    pub(crate) async fn member_name(&self, id: u64) -> String {
        let members = self.list_members().await.unwrap_or_default();
        members.into_iter().find(|member| member.id == id && !member.name.is_empty()).map_or(format!("{id:x}"), |member| member.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_default_to_seconds() {
        for (text, millis) in [("5", 5_000), ("0.5", 500), ("5s", 5_000), ("500 ms", 500), ("1m30s", 90_000)] {
            assert_eq!(parse_timeout(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in ["0", "", "-1", "five", "2 days", "25h", "5 5"] {
            assert!(parse_timeout(text).is_err(), "{text}");
        }
    }

    #[test]
    fn overload_rejection_names_its_cause_and_retry_delay() {
        let mut status = Status::resource_exhausted("etcdserver: too many requests");
        assert_eq!(describe_rejection(&status), "etcdserver: too many requests");
        status.metadata_mut().insert("concur-cause", MetadataValue::from_static("queue"));
        status.metadata_mut().insert("grpc-retry-pushback-ms", MetadataValue::from_static("200"));
        assert_eq!(describe_rejection(&status), "etcdserver: too many requests (cause: queue); nothing was applied, retry after 200 ms");
    }

    #[test]
    fn endpoints_accept_addresses_and_urls() {
        for (text, address) in [("127.0.0.1:2379", "127.0.0.1:2379"), ("http://a:1/", "a:1"), ("https://a:1/", "https://a:1")] {
            assert_eq!(parse_endpoint(text).as_deref(), Ok(address), "{text}");
        }
        assert_eq!(parse_endpoint("[::1]:2379").as_deref(), Ok("[::1]:2379"));
        for text in ["ftp://a:1", "a", ":1", "a:b", "a:70000", ""] {
            assert!(parse_endpoint(text).is_err(), "{text}");
        }
    }
}
