//! Connections to a cluster: endpoints, timeouts, authentication, and the exit code when no answer comes.

use crate::exit::{Exit, Failure, Outcome};
use clap::Args;
use concur::{Rules, TlsOptions};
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

/// The default endpoint.
const ENDPOINT: &str = "127.0.0.1:2379";

/// The timeout for asking a server whether it has a leader, after a request failed.
const DIAGNOSIS: Duration = Duration::from_secs(1);

/// The largest answer that is accepted.
pub(crate) const ANSWER_BYTES_MAX: usize = 1 << 30;

/// The flags of every command that connects to a cluster.
#[derive(Debug, Clone, Args)]
pub(crate) struct Reach {
    /// The cluster's endpoints, tried in turn [default: those of the running demo, or 127.0.0.1:2379]
    #[arg(long, env = "CONCUR_ENDPOINTS", value_delimiter = ',', value_parser = server, value_name = "HOST:PORT,…")]
    pub(crate) endpoints: Vec<String>,
    /// How long to wait for an answer, in seconds or with a unit (5, 500ms, 2min)
    #[arg(long, env = "CONCUR_TIMEOUT", value_parser = duration, default_value = "5s", value_name = "DURATION")]
    pub(crate) timeout: Duration,
    /// The user and password to authenticate with
    #[arg(long, env = "CONCUR_USER", hide_env_values = true, value_name = "NAME:PASSWORD")]
    pub(crate) user: Option<String>,
    #[command(flatten)]
    tls: ClientTls,
}

/// TLS to the servers: one of these flags applies it to endpoints without a scheme too
#[derive(Debug, Clone, Default, Args)]
struct ClientTls {
    /// The CA certificates that verify the servers [default: the operating system's]
    #[arg(long, env = "CONCUR_CACERT", value_name = "FILE", hide_short_help = true)]
    cacert: Option<PathBuf>,
    /// The client certificate
    #[arg(long, env = "CONCUR_CERT", value_name = "FILE", hide_short_help = true)]
    cert: Option<PathBuf>,
    /// The key of the client certificate
    #[arg(id = "tls-key", long = "key", env = "CONCUR_KEY", value_name = "FILE", hide_short_help = true)]
    key: Option<PathBuf>,
    /// Do not verify the servers' certificates
    #[arg(long, env = "CONCUR_INSECURE_SKIP_TLS_VERIFY", hide_short_help = true)]
    insecure_skip_tls_verify: bool,
}

impl ClientTls {
    fn is_given(&self) -> bool {
        self.cacert.is_some() || self.cert.is_some() || self.key.is_some() || self.insecure_skip_tls_verify
    }

    fn dialer(&self) -> Outcome<Dialer> {
        if !self.is_given() {
            return Ok(Dialer::default());
        }
        let file = |path: &Option<PathBuf>| path.clone().unwrap_or_default();
        let options = TlsOptions {
            cert_file: file(&self.cert),
            key_file: file(&self.key),
            trusted_ca_file: file(&self.cacert),
            ..TlsOptions::default()
        };
        let dialer = Dialer::new(options, Rules::default(), self.insecure_skip_tls_verify);
        dialer.map_err(|error| Failure::new(Exit::Invalid, error.to_string()))
    }
}

/// The address of an endpoint: `host:port`, or `https://host:port` for TLS.
pub(crate) fn endpoint(text: &str) -> Result<String, String> {
    let address = concur_tls::address(text);
    if concur_tls::unix_path(&address).is_some_and(|path| !path.is_empty()) {
        return Ok(address);
    }
    server(text).map(|text| concur_tls::address(&text))
}

/// Checks an endpoint and leaves its scheme: the TLS flags apply to endpoints without one.
fn server(text: &str) -> Result<String, String> {
    let is_port = |port: &str| port.parse::<u16>().is_ok();
    match concur_tls::host_port(text).rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && !host.contains("//") && is_port(port) => Ok(text.trim_end_matches('/').to_owned()),
        _ => Err("write HOST:PORT, http://HOST:PORT or https://HOST:PORT".into()),
    }
}

/// A duration with its unit, or a number of seconds.
pub(crate) fn seconds(text: &str) -> Option<Duration> {
    concur::parse_duration(text).or_else(|| concur::parse_duration(&format!("{text}s")))
}

pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let longest = Duration::from_secs(24 * 3600);
    let duration = seconds(text).filter(|duration| !duration.is_zero() && *duration <= longest);
    duration.ok_or_else(|| "write seconds, or a number with its unit, up to a day: 5, 500ms, 2min".into())
}

impl Reach {
    /// The servers to try.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        if !self.endpoints.is_empty() {
            return self.endpoints.iter().map(|endpoint| self.address(endpoint)).collect();
        }
        crate::demo::endpoints().unwrap_or_else(|| vec![self.address(ENDPOINT)])
    }

    /// How servers are connected to.
    pub(crate) fn dialer(&self) -> Outcome<Dialer> {
        self.tls.dialer()
    }

    /// The address of an endpoint. With TLS flags, one without a scheme uses TLS.
    fn address(&self, endpoint: &str) -> String {
        if self.tls.is_given() && !endpoint.contains("://") { format!("https://{endpoint}") } else { concur_tls::address(endpoint) }
    }

    /// Connects to the first server that accepts a connection. If one refuses the user, the others would too.
    pub(crate) async fn connect(&self) -> Outcome<Link> {
        let (endpoints, mut last) = (self.endpoints(), String::new());
        for endpoint in &endpoints {
            match self.connect_to(endpoint).await {
                Ok(link) => return Ok(link),
                Err(failure) if failure.is(Exit::Unreachable) => last = failure.into_message(),
                Err(refused) => return Err(refused),
            }
        }
        Err(Failure::new(Exit::Unreachable, format!("cannot connect to {}: {last}. {NEXT}", endpoints.join(", "))))
    }

    /// A connection to this server.
    pub(crate) async fn connect_to(&self, endpoint: &str) -> Outcome<Link> {
        let to = Endpoint::from_shared(concur_tls::url(endpoint)).map_err(|error| unreached(error.to_string()))?;
        let to = to.connect_timeout(self.timeout);
        let dialer = self.dialer()?;
        let channel =
            tokio::time::timeout(self.timeout, to.connect_with_connector(dialer.connector())).await.map_err(|_| unreached(SLOW))?;
        let channel = channel.map_err(|error| unreached(innermost(&error)))?;
        let shown = Shown(self.token(channel.clone()).await?);
        let channel = InterceptedService::new(channel, shown.clone());
        Ok(Link { channel, shown, endpoint: endpoint.to_owned(), timeout: self.timeout })
    }

    /// The token for the native API; empty without a user.
    pub(crate) async fn shown(&self) -> Outcome<String> {
        if self.user.is_none() {
            return Ok(String::new());
        }
        let Shown(token) = self.connect().await?.shown;
        Ok(token.and_then(|token| token.to_str().ok().map(str::to_owned)).unwrap_or_default())
    }

    /// Authenticates the user; no token if the cluster has authentication disabled.
    async fn token(&self, channel: Channel) -> Outcome<Option<MetadataValue<Ascii>>> {
        let Some((name, password)) = self.user.as_deref().map(|user| user.split_once(':').unwrap_or((user, ""))) else { return Ok(None) };
        let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
        let mut client = AuthClient::new(channel);
        match tokio::time::timeout(self.timeout, client.authenticate(request)).await {
            Ok(Ok(entered)) => Ok(entered.into_inner().token.parse().ok()),
            Ok(Err(status)) if status.code() == Code::FailedPrecondition => Ok(None),
            Ok(Err(status)) => Err(Failure::new(meaning(status.code()), status.message())),
            Err(_) => Err(unreached(SLOW)),
        }
    }
}

/// How the status of an applied write with an oversized answer begins.
const APPLIED: &str = "concur: the write was applied";
const SLOW: &str = "the server did not answer within --timeout";
const NEXT: &str = "Check that the cluster runs, or name its members with --endpoints";

fn unreached(why: impl Into<String>) -> Failure {
    Failure::new(Exit::Unreachable, why)
}

/// The exit code for a status.
fn meaning(code: Code) -> Exit {
    match code {
        Code::InvalidArgument | Code::OutOfRange | Code::Unimplemented => Exit::Invalid,
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => Exit::Unreachable,
        _ => Exit::Failure,
    }
}

/// The innermost cause of an error, which says most.
fn innermost(error: &dyn Error) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

/// Runs a command on a runtime.
pub(crate) fn wait(work: impl Future<Output = Outcome>) -> Outcome {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Failure::new(Exit::Failure, format!("cannot start: {error}")))?.block_on(work)
}

/// Whether a request without an answer may have had an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Asked {
    /// It has none.
    Read,
    /// It may have been applied, or may still be applied.
    Write,
}

/// Adds the token to each request, if there is one.
#[derive(Debug, Clone)]
pub(crate) struct Shown(Option<MetadataValue<Ascii>>);

impl Interceptor for Shown {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

/// A connection to one server.
#[derive(Debug, Clone)]
pub(crate) struct Link {
    pub(crate) channel: InterceptedService<Channel, Shown>,
    shown: Shown,
    pub(crate) endpoint: String,
    pub(crate) timeout: Duration,
}

/// A generated client over a link, which accepts large answers.
macro_rules! client {
    ($client:ident, $link:expr) => {
        $client::new($link.channel.clone()).max_decoding_message_size($crate::reach::ANSWER_BYTES_MAX)
    };
}
pub(crate) use client;

impl Link {
    /// Waits for an answer; without one, finds out why.
    pub(crate) async fn answer<T>(&self, asked: Asked, call: impl Future<Output = Result<Response<T>, Status>>) -> Outcome<T> {
        self.answer_whole(asked, call).await.map(Response::into_inner)
    }

    /// The same with the answer's metadata.
    pub(crate) async fn answer_whole<T>(
        &self,
        asked: Asked,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Outcome<Response<T>> {
        match tokio::time::timeout(self.timeout, call).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(status)) => Err(self.failure(asked, &status).await),
            Err(_) => Err(self.failure(asked, &Status::deadline_exceeded("no answer within --timeout")).await),
        }
    }

    /// The message and the exit code for a request that failed.
    pub(crate) async fn failure(&self, asked: Asked, status: &Status) -> Failure {
        match meaning(status.code()) {
            Exit::Unreachable => self.silence(asked, status).await,
            // The input was valid, and only the answer is missing: the same code as for any write without an answer.
            Exit::Invalid if status.message().starts_with(APPLIED) => Failure::new(Exit::Unreachable, status.message()),
            exit => Failure::new(exit, status.message()),
        }
    }

    async fn silence(&self, asked: Asked, status: &Status) -> Failure {
        let said = if status.source().is_some() { innermost(status) } else { status.message().to_owned() };
        let at = &self.endpoint;
        let done = match asked {
            Asked::Read => "",
            Asked::Write => "; it is not known whether the write was or will be applied",
        };
        if self.is_leaderless().await {
            return Failure::new(Exit::NoQuorum, format!("{at} has no leader, or no quorum to decide: {said}{done}"));
        }
        Failure::new(Exit::Unreachable, format!("no answer from {at}: {said}{done}"))
    }

    /// Whether the server reports that it has no leader, or no quorum where there are no leaders.
    async fn is_leaderless(&self) -> bool {
        let mut client = client!(MaintenanceClient, self);
        let status = tokio::time::timeout(DIAGNOSIS, client.status(pb::StatusRequest {})).await;
        matches!(status, Ok(Ok(status)) if status.get_ref().leader == 0)
    }

    /// The members, as this server knows them.
    pub(crate) async fn members(&self) -> Outcome<Vec<pb::Member>> {
        let mut client = client!(ClusterClient, self);
        let list = pb::MemberListRequest { linearizable: false };
        Ok(self.answer(Asked::Read, client.member_list(list)).await?.members)
    }

    /// A member's name; its id where it has none.
    pub(crate) async fn member_name(&self, id: u64) -> String {
        let members = self.members().await.unwrap_or_default();
        members.into_iter().find(|member| member.id == id && !member.name.is_empty()).map_or(format!("{id:x}"), |member| member.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_seconds_unless_they_say_otherwise() {
        for (text, millis) in [("5", 5_000), ("0.5", 500), ("5s", 5_000), ("500 ms", 500), ("1m30s", 90_000)] {
            assert_eq!(duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in ["0", "", "-1", "five", "2 days", "25h", "5 5"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn endpoints_are_addresses_or_urls_of_them() {
        for (text, address) in [("127.0.0.1:2379", "127.0.0.1:2379"), ("http://a:1/", "a:1"), ("https://a:1/", "https://a:1")] {
            assert_eq!(endpoint(text).as_deref(), Ok(address), "{text}");
        }
        assert_eq!(endpoint("[::1]:2379").as_deref(), Ok("[::1]:2379"));
        for text in ["ftp://a:1", "a", ":1", "a:b", "a:70000", ""] {
            assert!(endpoint(text).is_err(), "{text}");
        }
    }
}
