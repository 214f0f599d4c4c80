//! `concur serve`: runs one node, configured by a bundle, a list of nodes, a configuration file or etcd-style flags.

mod addresses;
mod bundle;
mod config_watch;
mod consensus;
mod failure;
mod founding;
mod frontend;
mod local_cluster;
mod nodes;
mod process;
mod shutdown;
mod tls;
mod transport;
mod trees;

use crate::start::log_writer::{self, stream_output};
use crate::start::threads::ThreadArgs;
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::seconds::parse_seconds;
use crate::terminal::text_file;
use addresses::parse_address;
use clap::{Args, ValueEnum};
use concur::{AuthOptions, DecisionMaking, Document, Member, Retention, RunError, ServeOptions, System};
use concur_base::{parse_duration, parse_go_duration};
use concur_deploy::InstalledBundle;
use concur_server::CommandLineOptions;
use shutdown::shutdown_signal;
use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(crate) use addresses::{is_unix_socket, parse_addresses};
pub(crate) use failure::run_failure;
pub(crate) use process::become_service;
pub(crate) use transport::TransportArg;

/// Run a cluster node
///
/// Describe the cluster with --bundle, --nodes, a configuration file or etcd-style flags. Without --name, a file whose members all have
/// loopback addresses runs every member in this process. Logs go to standard error; set CONCUR_LOG to filter them.
#[derive(Debug, Args)]
pub(crate) struct ServeArgs {
    #[command(flatten)]
    node_list: nodes::NodeListArgs,
    /// Directory of an installed bundle, which has the node's name, configuration, certificates and data; see `concur bundle install`
    #[arg(long, env = "CONCUR_BUNDLE", value_name = "DIRECTORY", conflicts_with_all = bundle::CONFLICTING_FLAGS)]
    bundle: Option<PathBuf>,
    /// Configuration file (TOML)
    #[arg(long, env = "CONCUR_CONFIG", value_name = "FILE", conflicts_with_all = ["initial_cluster", "initial_advertise_peer_urls"])]
    config: Option<PathBuf>,
    /// Name of this member
    #[arg(long, env = "CONCUR_NAME", value_name = "NAME")]
    name: Option<String>,
    /// Region of this node, which cannot change later [default: the file's, or the one under which the node was added]
    #[arg(long, env = "CONCUR_REGION", value_name = "REGION")]
    region: Option<String>,
    /// Data directory [default: NAME.concur]
    #[arg(long, env = "CONCUR_DATA_DIR", value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
    /// URLs to listen on for client traffic
    #[arg(long, env = "CONCUR_LISTEN_CLIENT_URLS", value_name = "URL,…", value_delimiter = ',')]
    listen_client_urls: Vec<String>,
    /// URLs to listen on for peer traffic
    #[arg(long, env = "CONCUR_LISTEN_PEER_URLS", value_name = "URL,…", value_delimiter = ',')]
    listen_peer_urls: Vec<String>,
    /// Client URLs to advertise
    #[arg(long, env = "CONCUR_ADVERTISE_CLIENT_URLS", value_name = "URL,…", value_delimiter = ',')]
    advertise_client_urls: Vec<String>,
    /// Peer URLs to advertise to the cluster
    #[arg(long, env = "CONCUR_INITIAL_ADVERTISE_PEER_URLS", value_name = "URL,…", value_delimiter = ',')]
    initial_advertise_peer_urls: Vec<String>,
    /// Initial members and their peer URLs
    #[arg(long, env = "CONCUR_INITIAL_CLUSTER", value_name = "NAME=URL,…", value_delimiter = ',')]
    initial_cluster: Vec<String>,
    #[command(flatten)]
    founding: founding::FoundingArgs,
    /// Token that distinguishes clusters with the same members
    #[arg(long, env = "CONCUR_INITIAL_CLUSTER_TOKEN", hide_env_values = true, value_name = "TEXT")]
    initial_cluster_token: Option<String>,
    /// Consensus strategy (see `concur strategy list`); with --config, set it in the file
    #[arg(long, env = "CONCUR_STRATEGY", value_name = "NAME", conflicts_with = "config")]
    strategy: Option<String>,
    /// Transport of the connections to other members; use grpc if an HTTP/2 proxy is in between [default: the file's network.protocol, or tcp]
    #[arg(long, env = "CONCUR_PEER_TRANSPORT", value_enum, value_name = "TRANSPORT")]
    peer_transport: Option<TransportArg>,
    #[command(flatten)]
    consensus: consensus::ConsensusArgs,
    /// Preferred leaders, as region or member names in order of preference
    #[arg(long, env = "CONCUR_LEAD", value_name = "NAME,…", value_delimiter = ',')]
    lead: Vec<String>,
    /// Leader heartbeat interval, in milliseconds or with a unit
    #[arg(long, env = "CONCUR_HEARTBEAT_INTERVAL", value_parser = parse_millis, value_name = "TIME")]
    heartbeat_interval: Option<Duration>,
    /// Election timeout, in milliseconds or with a unit
    #[arg(long, env = "CONCUR_ELECTION_TIMEOUT", value_parser = parse_millis, value_name = "TIME")]
    election_timeout: Option<Duration>,
    /// Maximum size of the store, in bytes or with a unit
    #[arg(long, env = "CONCUR_QUOTA_BACKEND_BYTES", value_parser = parse_byte_size, value_name = "SIZE")]
    quota_backend_bytes: Option<u64>,
    /// Whether automatic compaction retains a period of time or a number of revisions
    #[arg(long, env = "CONCUR_AUTO_COMPACTION_MODE", value_enum, default_value = "periodic", value_name = "MODE")]
    auto_compaction_mode: CompactionMode,
    /// Automatic compaction retention: a duration (hours if it has no unit) or a number of revisions; 0 disables it. With --bundle, the default is 1h
    #[arg(long, env = "CONCUR_AUTO_COMPACTION_RETENTION", default_value = "0", value_name = "TIME|COUNT")]
    #[arg(default_value_if("bundle", clap::builder::ArgPredicate::IsPresent, "1h"))]
    auto_compaction_retention: String,
    /// Auth token type: `simple`, or `jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m`
    #[arg(long, env = "CONCUR_AUTH_TOKEN", hide_env_values = true, default_value = "simple", value_name = "KIND,…")]
    auth_token: String,
    /// Lifetime of a token other than a JWT after its last use, in seconds
    #[arg(long, env = "CONCUR_AUTH_TOKEN_TTL", default_value_t = 300, value_parser = parse_token_ttl, value_name = "SECONDS")]
    auth_token_ttl: u64,
    /// bcrypt cost for password hashes; each increment doubles the work
    #[arg(long, env = "CONCUR_BCRYPT_COST", default_value_t = 10, value_parser = clap::value_parser!(u32).range(4..=31), value_name = "COST")]
    bcrypt_cost: u32,
    #[command(flatten)]
    threads: ThreadArgs,
    /// Allow non-loopback listeners without TLS
    #[arg(long, env = "CONCUR_INSECURE")]
    insecure: bool,
    #[command(flatten)]
    tls: tls::TlsArgs,
    #[command(flatten)]
    trees: trees::TreeArgs,
    #[command(flatten)]
    frontend: frontend::FrontendArgs,
    /// Size of new log segments
    #[arg(long, env = "CONCUR_LOG_SEGMENT_BYTES", value_parser = parse_byte_size, value_name = "SIZE", hide_short_help = true)]
    log_segment_bytes: Option<u64>,
    /// Write the log with O_DSYNC instead of calling fdatasync; only for disks that passed a power-loss test with it
    #[arg(long, env = "CONCUR_LOG_DSYNC", hide_short_help = true)]
    log_dsync: bool,
    /// Emulated round trips to other members, for testing a multi-region system on one machine
    #[arg(long, env = "CONCUR_DISTANCE", value_parser = parse_emulated_rtt, value_delimiter = ',', value_name = "NAME=TIME,…", hide_short_help = true)]
    distance: Vec<(String, Duration)>,
    /// Log format
    #[arg(long, env = "CONCUR_LOG_FORMAT", value_enum, default_value = "text", value_name = "FORMAT")]
    log_format: LogFormat,
    /// Exit immediately when standard input closes, as it does when the parent process exits
    #[arg(long, env = "CONCUR_UNTIL_STDIN_ENDS", hide_short_help = true)]
    until_stdin_ends: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum CompactionMode {
    Periodic,
    Revision,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    Text,
    Json,
}

impl ServeArgs {
    pub(crate) fn run(self) -> CliResult {
        init_logging(self.log_format);
        let bundle = self.prepare_bundle()?;
        let _running_node = bundle.as_ref().and_then(bundle::record_start);
        let (system, name, options) = self.resolve()?;
        let Some(name) = name else {
            if let Some(variable) = options.command_line.unused_password_variables.first() {
                return Err(Failure::new(ExitStatus::InvalidInput, format!("error[C072]: {variable} is set, but a node does not read it")));
            }
            if system.node_list {
                self.watch_config_file();
            }
            return local_cluster::run(&system);
        };

        if self.until_stdin_ends {
            std::thread::spawn(exit_on_stdin_close);
        }
        self.watch_config_file();
        notify_systemd("STATUS=Opening its data, or waiting for a quorum; `concur status` says which nodes are missing");
        run_node_with(&NodeSpec { system, name, options }, bundle).map_err(run_failure)
    }

    /// Combines the flags with the file. There is no name if this process runs all members.
    fn resolve(&self) -> CliResult<(System, Option<String>, ServeOptions)> {
        let mut options = self.serve_options()?;
        let (system, name) = match &self.bundle {
            Some(directory) => self.resolve_bundle(directory, &mut options)?,
            None if self.node_list.has_nodes() => self.resolve_node_list(&mut options)?,
            None => self.resolve_system(&mut options)?,
        };
        if let Some(name) = &name {
            self.check_node_flags(&system, name, &options)?;
        }
        Ok((system, name, options))
    }

    fn check_node_flags(&self, system: &System, name: &str, options: &ServeOptions) -> CliResult {
        let names: Vec<&str> = match &options.node_list {
            Some(list) if !list.nodes.is_empty() => list.nodes.keys().map(String::as_str).collect(),
            _ => system.members.iter().map(|member| member.name.as_str()).collect(),
        };
        if let Some((unknown_name, _)) = self.distance.iter().find(|(name, _)| !names.contains(&name.as_str())) {
            let message = format!("--distance: unknown member `{unknown_name}`; the members are {}", names.join(", "));
            return Err(Failure::new(ExitStatus::UsageError, message));
        }
        let file_region = system.members.iter().find(|member| member.name == name).map(|member| &member.region);
        if let Some((flag, file)) = options.region.as_ref().zip(file_region).filter(|(flag, file)| !file.is_empty() && flag != file) {
            return Err(Failure::new(ExitStatus::UsageError, format!("--region is {flag}, but the file puts {name} in {file}")));
        }
        if !system.insecure {
            require_loopback_or_tls(options.trees.values().flat_map(|tree| &tree.listen))?;
            require_loopback_or_tls(options.listen_peer.iter().chain(&options.listen_client))?;
        }
        Ok(())
    }

    /// The node settings that the flags override.
    fn overridden_settings(&self) -> Vec<String> {
        let mut system = System::default();
        let defaults = system.node_settings();
        // The start reports an invalid flag when it applies the flags to the real system.
        let _ = self.apply_flags(&mut system);

        let changed = system.node_settings().into_iter().filter(|(key, value)| defaults.get(key) != Some(value));
        let mut keys: Vec<String> = changed.map(|(key, _)| key).collect();

        // Scripts often pass these flags with their default values, which override a file just as well.
        let numeric_flags = [
            ("timeouts.heartbeat", self.heartbeat_interval.is_some()),
            ("timeouts.election", self.election_timeout.is_some()),
            ("limits.quota_bytes", self.quota_backend_bytes.is_some()),
        ];
        keys.extend(numeric_flags.into_iter().filter(|(_, is_set)| *is_set).map(|(key, _)| key.to_owned()));
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    fn serve_options(&self) -> CliResult<ServeOptions> {
        let mut options = ServeOptions {
            region: self.region.clone().filter(|region| !region.is_empty()),
            data_dir: self.data_dir.clone(),
            listen_peer: parse_addresses("--listen-peer-urls", &self.listen_peer_urls)?,
            listen_client: parse_addresses("--listen-client-urls", &self.listen_client_urls)?,
            advertise_client: parse_addresses("--advertise-client-urls", &self.advertise_client_urls)?,
            joins: self.founding.forbids_new_cluster(),
            new_cluster: self.founding.requests_new_cluster(),
            retention: self.retention()?,
            listen_metrics: parse_addresses("--listen-metrics-urls", &self.frontend.listen_metrics_urls)?,
            auth: AuthOptions {
                auth_token: self.auth_token.clone(),
                token_ttl: Duration::from_secs(self.auth_token_ttl),
                bcrypt_cost: self.bcrypt_cost,
            },
            segment_bytes: self.log_segment_bytes,
            log_dsync: self.log_dsync,
            distances: self.distance.iter().cloned().collect(),
            command_line: CommandLineOptions {
                overridden_settings: self.overridden_settings(),
                unused_password_variables: unused_password_variables(),
                ..CommandLineOptions::default()
            },
            ..ServeOptions::default()
        };
        self.frontend.apply(&mut options);
        self.threads.apply(&mut options);
        self.trees.apply(&mut options)?;
        Ok(options)
    }

    /// Returns the system and this node's member name, or `None` if this process runs all members.
    fn resolve_system(&self, options: &mut ServeOptions) -> CliResult<(System, Option<String>)> {
        // The certificates in the flags decide whether the addresses of a node list use TLS.
        let overrides = |system: &mut System| if system.node_list { self.apply_flags(system) } else { self.apply_overrides(system) };
        let mut system = match &self.config {
            Some(file) => system_with_overrides(file, overrides)?,
            None => self.system_from_flags()?,
        };
        if system.node_list {
            return self.resolve_listed_file(system, options);
        }
        if let Some(flag) = self.node_list.bootstrap_flag() {
            let message = format!("{flag} needs a list of nodes: use --nodes, or a file with `node_list = true`");
            return Err(Failure::new(ExitStatus::UsageError, message));
        }

        self.apply_flags(&mut system)?;
        let name = match (&self.name, &system.members[..]) {
            (Some(name), _) => name.clone(),
            (None, [sole_member]) => sole_member.name.clone(),
            (None, _) if self.config.is_some() && !self.has_per_node_flags() && local_cluster::can_run(&system) => {
                return Ok((system, None));
            }
            (None, _) => return Err(Failure::new(ExitStatus::UsageError, "the system has several members: specify this node with --name")),
        };
        let advertised_addresses = parse_addresses("--advertise-client-urls", &self.advertise_client_urls)?;
        if let (Some(member), Some(client)) =
            (system.members.iter_mut().find(|m| m.name == name), advertised_addresses.into_iter().find(|address| !is_unix_socket(address)))
        {
            member.client = client;
        }
        Ok((system, Some(name)))
    }

    /// Whether any flag is set that applies only to a single node.
    fn has_per_node_flags(&self) -> bool {
        let url_lists = [&self.listen_client_urls, &self.listen_peer_urls, &self.advertise_client_urls, &self.initial_advertise_peer_urls];
        self.data_dir.is_some()
            || url_lists.iter().any(|urls| !urls.is_empty())
            || self.founding.forbids_new_cluster()
            || !self.distance.is_empty()
            || self.auth_token != "simple"
            || self.auth_token_ttl != AuthOptions::default().token_ttl.as_secs()
            || self.frontend.private_metrics
            || self.threads.asks_for_threads()
            || self.trees.is_set()
    }

    /// Applies all flags that override the file.
    fn apply_flags(&self, system: &mut System) -> CliResult {
        self.apply_overrides(system)?;
        self.tls.apply(&mut system.security)?;
        system.timeouts.heartbeat = self.heartbeat_interval.unwrap_or(system.timeouts.heartbeat);
        system.timeouts.election = self.election_timeout.unwrap_or(system.timeouts.election);
        system.limits.quota_bytes = self.quota_backend_bytes.unwrap_or(system.limits.quota_bytes);
        if let Some(token) = &self.initial_cluster_token {
            system.cluster_token.clone_from(token);
        }
        Ok(())
    }

    /// Applies the flags that must override the file before it is validated.
    fn apply_overrides(&self, system: &mut System) -> CliResult {
        system.insecure |= self.insecure;
        if let Some(transport) = self.peer_transport {
            transport.apply(system);
        }
        if !self.lead.is_empty() {
            system.lead.clone_from(&self.lead);
        }
        self.consensus.apply(system)
    }

    /// Builds the system from etcd-style flags, with etcd's defaults.
    fn system_from_flags(&self) -> CliResult<System> {
        let name = self.name.clone().unwrap_or_else(|| "default".into());
        // Unix sockets are unreachable from other machines.
        let tcp_addresses = |flag, urls| {
            parse_addresses(flag, urls)
                .map(|parsed_addresses| parsed_addresses.into_iter().filter(|address| !is_unix_socket(address)).collect::<Vec<_>>())
        };
        let listen_client = tcp_addresses("--listen-client-urls", &self.listen_client_urls)?;
        let listen_peer = tcp_addresses("--listen-peer-urls", &self.listen_peer_urls)?;
        let first_or_default = |list: &[String], default: &str| list.first().cloned().unwrap_or_else(|| default.into());
        let advertised_addresses = parse_addresses("--initial-advertise-peer-urls", &self.initial_advertise_peer_urls)?;
        let own_peer = first_or_default(&advertised_addresses, &first_or_default(&listen_peer, "127.0.0.1:2380"));
        let mut members = parse_initial_cluster(&self.initial_cluster)?;
        if members.is_empty() {
            members.push(Member::new(&name, own_peer, ""));
        }
        if let Some(own_member) = members.iter_mut().find(|member| member.name == name) {
            own_member.client = first_or_default(&listen_client, if self.listen_client_urls.is_empty() { "127.0.0.1:2379" } else { "" });
        }
        let decision_making = parse_strategy(self.strategy.as_deref())?;
        let data_dir = PathBuf::new();
        Ok(System { quorum_size: members.len(), members, decision_making, data_dir, ..System::default() })
    }

    fn retention(&self) -> CliResult<Retention> {
        parse_retention(self.auto_compaction_mode == CompactionMode::Revision, &self.auto_compaction_retention, parse_retention_period)
    }
}

/// The variables that give other commands a password for `root`, and that are set.
fn unused_password_variables() -> Vec<String> {
    let is_set = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    ["CONCUR_ROOT_PASSWORD", "CONCUR_ROOT_PASSWORD_STDIN"].into_iter().filter(is_set).map(String::from).collect()
}

/// Everything needed to start a node.
#[derive(Debug)]
pub(crate) struct NodeSpec {
    pub(crate) system: System,
    /// The member's name.
    pub(crate) name: String,
    pub(crate) options: ServeOptions,
}

/// Runs a node until it receives a shutdown signal, and reports readiness to the log and to systemd.
pub(crate) fn run_node(spec: &NodeSpec) -> Result<(), RunError> {
    run_node_with(spec, None)
}

/// Like [`run_node`], for a node that may have a bundle.
fn run_node_with(spec: &NodeSpec, bundle: Option<InstalledBundle>) -> Result<(), RunError> {
    process::raise_open_file_limit();
    process::configure_allocators();
    let NodeSpec { system, name, options } = spec;
    tracing::info!(
        name,
        version = env!("CARGO_PKG_VERSION"),
        commit = crate::version::COMMIT,
        strategy = system.decision_making.0.traits.name,
        "starting"
    );
    let on_ready = move || {
        if let Some(bundle) = &bundle {
            bundle::record_membership(bundle);
        }
        tracing::info!("ready to serve client requests");
        notify_systemd("READY=1");
        notify_systemd("STATUS=");
    };
    let options = ServeOptions { registry: crate::program_registry::get(), ..options.clone() };
    system.serve(name, &options, shutdown_signal(), on_ready).inspect(|()| tracing::info!("stopped"))
}

/// Parses `--auto-compaction-retention`. The syntax of a period depends on the program: `etcd` has Go's.
pub(crate) fn parse_retention(is_revision_mode: bool, text: &str, parse_period: fn(&str) -> Option<Duration>) -> CliResult<Retention> {
    let invalid_retention =
        || Failure::new(ExitStatus::UsageError, format!("--auto-compaction-retention: expected a duration or a count, found `{text}`"));
    let count = text.parse::<u64>().ok();
    Ok(match (is_revision_mode, count) {
        (_, Some(0)) => Retention::Everything,
        (true, Some(count)) => Retention::Revisions { keep: i64::try_from(count).map_err(|_| invalid_retention())? },
        (true, None) => {
            let keep = i64::try_from(parse_go_duration(text).ok_or_else(invalid_retention)?.as_nanos()).unwrap_or(i64::MAX);
            tracing::warn!(
                "--auto-compaction-retention {text} in revision mode keeps {keep} revisions, as in etcd: use periodic mode for a duration"
            );
            if keep == 0 { Retention::Everything } else { Retention::Revisions { keep } }
        }
        (false, Some(hours)) => Retention::Period { keep_ms: hours.saturating_mul(3_600_000) },
        (false, None) => {
            let keep = parse_period(text).ok_or_else(invalid_retention)?;
            match u64::try_from(keep.as_millis()).map_err(|_| invalid_retention())? {
                0 => Retention::Everything,
                keep_ms => Retention::Period { keep_ms },
            }
        }
    })
}

/// A period in Go's syntax or in ours. `1M` is refused, because a minute in place of a month would discard the history.
fn parse_retention_period(text: &str) -> Option<Duration> {
    let may_mean_months = text.trim().ends_with('M');
    parse_go_duration(text).or_else(|| parse_duration(text).filter(|_| !may_mean_months))
}

/// Reads and validates a configuration file.
pub(crate) fn system_from_file(file: &Path) -> CliResult<System> {
    system_with_overrides(file, |_| Ok(()))
}

/// Reads a configuration file, applies `overrides` and validates the result.
fn system_with_overrides(file: &Path, overrides: impl FnOnce(&mut System) -> CliResult) -> CliResult<System> {
    let mut override_result = Ok(());
    let document = Document::read_with_overrides(&text_file::read(file)?, |system| override_result = overrides(system));
    override_result?;
    document.into_system().map_err(|error| Failure::new(ExitStatus::InvalidInput, format!("{}\n{}", file.display(), error.message())))
}

/// Parses `--initial-cluster` into members.
pub(crate) fn parse_initial_cluster(initial_cluster: &[String]) -> CliResult<Vec<Member>> {
    let mut members: Vec<Member> = Vec::new();
    for entry in initial_cluster {
        let (name, url) = entry
            .split_once('=')
            .ok_or_else(|| Failure::new(ExitStatus::UsageError, format!("--initial-cluster: expected NAME=URL, found `{entry}`")))?;
        // If a member has several URLs, the first is used.
        if !members.iter().any(|member| member.name == name) {
            members.push(Member::new(name, parse_address("--initial-cluster", url)?, ""));
        }
    }
    Ok(members)
}

/// Looks up a strategy by name, or returns the default strategy.
pub(crate) fn parse_strategy(name: Option<&str>) -> CliResult<DecisionMaking> {
    let Some(name) = name else { return Ok(System::default().decision_making) };
    crate::placement::strategies::find(name).map(Into::into).ok_or_else(|| {
        let names: Vec<&str> = concur::all_strategies().iter().map(|strategy| strategy.traits.name).collect();
        Failure::new(ExitStatus::InvalidInput, format!("error[C005]: unknown strategy `{name}`; the strategies are {}", names.join(", ")))
    })
}

/// Parses milliseconds, as etcd does, or a duration with a unit.
fn parse_millis(text: &str) -> Result<Duration, String> {
    let bare_millis = text.parse().map(Duration::from_millis).ok();
    bare_millis.or_else(|| parse_duration(text)).ok_or_else(|| "expected a number of milliseconds, or a duration such as 2s".into())
}

/// Parses `NAME=TIME` into a member name and a round trip.
fn parse_emulated_rtt(text: &str) -> Result<(String, Duration), String> {
    let (name, rtt) = text.split_once('=').ok_or("expected NAME=TIME, such as n2=80ms")?;
    let rtt = parse_millis(rtt)?;
    if rtt > EMULATED_RTT_MAX { Err("the round trip must be at most 1s".into()) } else { Ok((name.into(), rtt)) }
}

/// Parses a token's lifetime into whole seconds.
fn parse_token_ttl(text: &str) -> Result<u64, String> {
    let seconds = parse_seconds(text).map(|ttl| ttl.as_secs()).filter(|seconds| *seconds > 0);
    seconds.ok_or_else(|| "expected a positive number of seconds, or a duration of at least 1s, such as 5min".into())
}

fn parse_byte_size(text: &str) -> Result<u64, String> {
    concur_base::parse_size(text).ok_or_else(|| "expected a number of bytes, or a size such as 2GiB".into())
}

/// The maximum emulated round trip.
const EMULATED_RTT_MAX: Duration = Duration::from_secs(1);

fn require_loopback_or_tls<'a>(addresses: impl Iterator<Item = &'a String>) -> CliResult {
    for address in addresses.filter(|address| !concur_tls::is_tls(address)) {
        if !concur_tls::is_loopback(address) {
            let message = format!(
                "error[C060]: {address} is reachable from other machines, but has no encryption or authentication. Enable TLS (https:// \
                 with --cert-file and --key-file), listen on 127.0.0.1, or pass --insecure if the network is trusted"
            );
            return Err(Failure::new(ExitStatus::InvalidInput, message));
        }
    }
    Ok(())
}

pub(crate) fn init_logging(format: LogFormat) {
    let writer = become_service(Vec::from_iter(stream_output(std::io::stderr())));
    let builder = tracing_subscriber::fmt().with_env_filter(crate::start::logs::build_filter()).with_writer(writer);
    let use_colour = std::io::IsTerminal::is_terminal(&std::io::stderr()) && std::env::var_os("NO_COLOR").is_none_or(|v| v.is_empty());
    match format {
        LogFormat::Text => builder.with_ansi(use_colour).with_target(false).init(),
        LogFormat::Json => builder.json().init(),
    }
}

/// Exits the process when standard input closes.
pub(crate) fn exit_on_stdin_close() {
    let mut buffer = [0; 64];
    while std::io::stdin().read(&mut buffer).is_ok_and(|n| n > 0) {}
    log_writer::flush();
    std::process::exit(1);
}

/// Sends a state to systemd, if the service has `Type=notify`.
fn notify_systemd(state: &str) {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET").filter(|path| !path.is_empty()) else { return };
    let send_result =
        notify_socket_address(&path).and_then(|systemd_address| UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &systemd_address));
    if let Err(error) = send_result {
        tracing::warn!(%error, "cannot notify systemd");
    }
}

/// Parses a socket path, or an abstract socket name prefixed with `@` (sd_notify(3)).
fn notify_socket_address(path: &OsStr) -> std::io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = path.as_encoded_bytes().strip_prefix(b"@") {
        return <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name);
    }
    SocketAddr::from_pathname(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_is_parsed_as_in_etcd() {
        let hours = |hours: u64| Some(Retention::Period { keep_ms: hours * 3_600_000 });
        let minutes = |minutes: u64| Some(Retention::Period { keep_ms: minutes * 60_000 });
        for (text, expected) in [
            ("0", Some(Retention::Everything)),
            ("1", hours(1)),
            ("72", hours(72)),
            ("72h", hours(72)),
            ("5m", minutes(5)),
            ("1h30m", minutes(90)),
            ("0.5h", minutes(30)),
            ("90m0s", minutes(90)),
            ("30min", minutes(30)),
            ("1d", hours(24)),
            ("1M", None),
            ("-1", None),
            ("5x", None),
            ("h", None),
            ("", None),
            ("0s", Some(Retention::Everything)),
        ] {
            assert_eq!(parse_retention(false, text, parse_retention_period).ok(), expected, "{text}");
        }
        assert_eq!(parse_retention(true, "1000", parse_duration).ok(), Some(Retention::Revisions { keep: 1000 }));
        assert_eq!(parse_retention(true, "0", parse_duration).ok(), Some(Retention::Everything));
        assert_eq!(parse_retention(true, "5m", parse_duration).ok(), Some(Retention::Revisions { keep: 300_000_000_000 }));
        assert!(parse_retention(false, "1d", parse_go_duration).is_err());
    }

    #[test]
    fn token_lifetime_is_seconds_or_a_duration() {
        assert_eq!(parse_token_ttl("300"), Ok(300));
        assert_eq!(parse_token_ttl("5m"), Ok(300));
        assert!(parse_token_ttl("0").is_err());
        assert!(parse_token_ttl("500ms").is_err());
    }
}
