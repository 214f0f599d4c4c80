//! The flags that reach a cluster: endpoints, timeouts, credentials and TLS.

mod credential;
mod profile;

use crate::terminal::exit::{CliResult, ExitStatus, Failure, print_notice};
use crate::terminal::flag_sources::FlagSources;
use crate::terminal::seconds::parse_seconds;
use clap::{Args, ValueHint};
use concur::{TlsOptions, TlsPolicy};
use concur_client::admin::etcd::{Connection, Target};
use concur_client::admin::{Admin, ErrorKind};
use concur_client::{Login, Options, Profile};
use concur_tls::Dialer;
use credential::Credential;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

pub(crate) use credential::login_variables_without_passwords;

pub(crate) const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";
/// The maximum size of a response.
const RESPONSE_BYTES_MAX: usize = 1 << 30;

/// The flags shared by all commands that connect to a cluster.
#[derive(Debug, Clone, Args)]
pub(crate) struct ConnectArgs {
    #[command(flatten)]
    sources: FlagSources,
    /// File with the cluster's endpoints, CA and login; its variable is ignored if endpoints are given
    // Unlike a `PathBuf`, an `OsString` accepts any value of a variable that is then ignored.
    #[arg(long, env = "CONCUR_CLIENT_PROFILE", value_hint = ValueHint::FilePath, value_name = "FILE")]
    client_profile: Option<OsString>,
    #[arg(skip)]
    loaded_profile: OnceLock<Profile>,
    /// Cluster endpoints, tried in order [default: 127.0.0.1:2379]
    #[arg(long, env = "CONCUR_ENDPOINTS", value_delimiter = ',', value_parser = validate_endpoint_or_socket, value_name = "HOST:PORT,…")]
    endpoints: Vec<String>,
    /// Request timeout, in seconds or with a unit (5, 500ms, 2min) [default: 5s, and up to 40s for a distant cluster]
    #[arg(long, env = "CONCUR_TIMEOUT", value_parser = parse_timeout, value_name = "DURATION", hide_short_help = true)]
    timeout: Option<Duration>,
    /// User for authentication; a missing password is asked for
    #[arg(long, env = "CONCUR_USER", hide_env_values = true, value_name = "NAME[:PASSWORD]", hide_short_help = true)]
    user: Option<Credential>,
    /// Digest or SASL credential for a tree's ACLs, or of its super user
    #[arg(long, env = "CONCUR_DIGEST", hide_env_values = true, value_name = "USER[:PASSWORD]", hide_short_help = true)]
    digest: Option<Credential>,
    /// This client's region, under which `concur advise` counts its requests [default: its member's]
    #[arg(long, env = "CONCUR_CLIENT_REGION", value_parser = concur_bench::parse_region, value_name = "REGION", hide_short_help = true)]
    client_region: Option<String>,
    #[command(flatten)]
    tls: ClientTlsArgs,
}

/// The flag that limits a view of the cluster. It ignores `CONCUR_NAMESPACE`, which must not narrow a script's health check.
#[derive(Debug, Args)]
pub(crate) struct OnlyNamespaceArgs {
    /// Show only this namespace, and ask only its members; --user may be its `root`
    #[arg(long, short = 'n', env = "CONCUR_ONLY_NAMESPACE", value_name = "NAME")]
    pub(crate) namespace: Option<String>,
}

/// The flag with which an operator asks about a namespace that has no member to ask.
#[derive(Debug, Args)]
pub(crate) struct AnyNodeArgs {
    /// Send an operator's login to any node, to see a namespace that has been removed or is down
    #[arg(long)]
    any_node: bool,
}

impl AnyNodeArgs {
    /// Like [`ConnectArgs::admin_for`], unless the flag is set.
    pub(crate) async fn admin_for(&self, connect_args: &ConnectArgs, namespace: Option<&str>) -> CliResult<Admin> {
        let remedy = "An operator can see a namespace that has been removed or is down with --any-node";
        connect_args.admin_at_members(namespace.filter(|_| !self.any_node), remedy).await
    }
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

impl ConnectArgs {
    /// A client of the cluster, which prints the notices of its operations.
    pub(crate) fn admin(&self) -> CliResult<Admin> {
        let connection = match self.profile()? {
            Some(profile) => self.without_overridden_variables().options_with(profile)?,
            None => Options { dialer: self.tls.dialer()?, login: self.login()?, ..Options::new(self.endpoints()) },
        };
        let options = Options {
            region: self.client_region.clone().unwrap_or_default(),
            token: self.digest_token()?,
            timeout: self.timeout.unwrap_or(Options::default().timeout),
            stretch_timeouts: self.timeout.is_none(),
            answer_bytes_max: RESPONSE_BYTES_MAX,
            ..connection
        };
        Ok(Admin::open(options)?.with_listener(print_notice))
    }

    /// The same connection with another `NAME[:PASSWORD]`, which overrides a profile's login like `--user`.
    pub(crate) fn with_user(&self, user: &str) -> Self {
        let mut args = self.clone();
        args.user = Some(user.into());
        args.sources.remove("user");
        args
    }

    /// Whether the login comes from `--user` or its variable.
    pub(crate) fn uses_user_flag(&self) -> bool {
        self.without_overridden_variables().user.is_some()
    }

    fn login(&self) -> CliResult<Option<Login>> {
        let Some(user) = &self.user else { return Ok(None) };
        let password = user.password("set CONCUR_USER=NAME:PASSWORD, or name a `password_file` in a --client-profile")?;
        Ok(Some(Login::new(&user.name, password)))
    }

    fn digest_token(&self) -> CliResult<String> {
        let Some(user) = &self.digest else { return Ok(String::new()) };
        let password = user.password("set CONCUR_DIGEST=USER:PASSWORD")?;
        Ok(concur_client::tree::digest_token(&format!("{}:{password}", user.name)))
    }

    /// A client for listings. If they are limited to a namespace, the user may be its `root`, so only its members get the password.
    pub(crate) async fn admin_for(&self, namespace: Option<&str>) -> CliResult<Admin> {
        self.admin_at_members(namespace, "Without --namespace, any node can answer an operator").await
    }

    /// `remedy` tells an operator how to ask about a namespace that has been removed or is down.
    async fn admin_at_members(&self, namespace: Option<&str>, remedy: &str) -> CliResult<Admin> {
        let admin = self.admin()?;
        let Some(name) = namespace else { return Ok(admin) };
        admin.for_namespace(name).await.map_err(|error| {
            if !error.is_not_found() && error.kind() != ErrorKind::Unreachable {
                return error.into();
            }
            let message = format!("{error}. {remedy}");
            Failure::from(error).with_message(message)
        })
    }

    /// Connects to the etcd API of a namespace, or else of the endpoints.
    pub(crate) async fn connect(&self, namespace: Option<&str>) -> CliResult<Connection> {
        Ok(self.admin()?.connect(namespace.map_or(Target::Primary, Target::Namespace)).await?)
    }

    /// The flags with which another command reaches the same cluster, without passwords.
    pub(crate) fn to_arguments(&self) -> Vec<OsString> {
        let mut words = Vec::new();
        if let Ok(Some(profile)) = self.profile() {
            words.extend(["--client-profile".into(), profile.path.clone().into()]);
        }

        let Self { endpoints, tls, .. } = self.without_overridden_variables();
        if !endpoints.is_empty() {
            words.extend(["--endpoints".into(), endpoints.join(",").into()]);
        }
        for (flag, path) in [("--cacert", &tls.cacert), ("--cert", &tls.cert), ("--key", &tls.key)] {
            words.extend(path.iter().flat_map(|path| [flag.into(), path.into()]));
        }
        words.extend(tls.insecure_skip_tls_verify.then(|| "--insecure-skip-tls-verify".into()));
        words
    }

    /// Returns the addresses to try.
    fn endpoints(&self) -> Vec<String> {
        if !self.endpoints.is_empty() {
            return self.endpoints.iter().map(|endpoint| self.address(endpoint)).collect();
        }
        crate::demo::control::endpoints_beside(DEFAULT_ENDPOINT).unwrap_or_else(|| vec![self.address(DEFAULT_ENDPOINT)])
    }

    /// Returns an endpoint's address. If a TLS flag is set, an endpoint without a scheme uses TLS.
    fn address(&self, endpoint: &str) -> String {
        if self.tls.is_set() && !endpoint.contains("://") { format!("https://{endpoint}") } else { concur_tls::address(endpoint) }
    }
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

fn validate_endpoint_or_socket(text: &str) -> Result<String, String> {
    if text.starts_with("unix:/") {
        return parse_endpoint(text).map(|address| concur_tls::url(&address));
    }
    validate_endpoint(text).map_err(|expectation| format!("{expectation}; the usual client port is 2379"))
}

/// Validates an endpoint but keeps its scheme, because the TLS flags apply only to endpoints without one.
fn validate_endpoint(text: &str) -> Result<String, String> {
    let is_port = |port: &str| port.parse::<u16>().is_ok();
    match concur_tls::host_port(text).rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && !host.contains("//") && is_port(port) => Ok(text.trim_end_matches('/').to_owned()),
        _ => Err("expected HOST:PORT, http://HOST:PORT or https://HOST:PORT".into()),
    }
}

pub(crate) fn parse_timeout(text: &str) -> Result<Duration, String> {
    let timeout_max = Duration::from_secs(24 * 3600);
    let duration = parse_seconds(text).filter(|duration| !duration.is_zero() && *duration <= timeout_max);
    duration.ok_or_else(|| "expected seconds or a duration with a unit, up to one day: 5, 500ms, 2min".into())
}

/// Runs a command's future on a new single-threaded runtime.
pub(crate) fn block_on(future: impl Future<Output = CliResult>) -> CliResult {
    // With one type of future, Tokio's scheduler is compiled once instead of for every command.
    let future: std::pin::Pin<&mut dyn Future<Output = CliResult>> = std::pin::pin!(future);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Failure::new(ExitStatus::Failure, format!("cannot start the async runtime: {error}")))?.block_on(future)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_default_to_seconds() {
        for (text, millis) in [("5", 5_000), ("0.5", 500), ("5s", 5_000), ("500 ms", 500), ("1m30s", 90_000)] {
            assert_eq!(parse_timeout(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in ["0", "", "-1", "five", "2 days", "25h", "5 5", "1h30", "1m30"] {
            assert!(parse_timeout(text).is_err(), "{text}");
        }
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
