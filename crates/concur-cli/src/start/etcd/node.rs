//! Translates etcd's settings into a Concur node.

use super::discovery;
use super::flags::{self, Settings};
use crate::start::serve::{self, NodeSpec, TransportArg};
use crate::start::threads::ThreadArgs;
use crate::terminal::exit::Failure;
use clap::ValueEnum;
use concur::{AuthOptions, Member, REQUEST_BYTES_MAX, Security, ServeOptions, System, TlsOptions, Version};
use concur_base::parse_go_duration;
use concur_http::{HttpRules, ServeLimits};
use concur_server::CommandLineOptions;
use std::path::PathBuf;
use std::time::Duration;

/// The maximum number of operations in each list of a transaction.
const TXN_OPS_MAX: usize = 4096;
const TOKEN_TTL_DEFAULT_SECS: u64 = 300;
/// The valid bcrypt costs. Any other value falls back to the default.
const BCRYPT_COSTS: std::ops::RangeInclusive<u32> = 4..=31;
const BCRYPT_COST_DEFAULT: u32 = 10;

/// Builds the node that the settings describe.
pub(super) fn node_spec(settings: &Settings) -> Result<NodeSpec, String> {
    let name = settings.text("name").to_owned();
    let listen_client = parse_address_flag(settings, "listen-client-urls")?;
    let data_dir = match settings.text("data-dir") {
        "" => PathBuf::from(format!("{name}.etcd")),
        path => path.into(),
    };
    // The node reports a damaged identity when it opens the directory.
    let stored_name = concur_backup::member_name(&data_dir).unwrap_or_else(|_| Some(name.clone()));
    let is_discovered = settings.is_set("discovery-srv");
    let display_name = Some(name.clone());
    let (members, name) =
        if is_discovered { discovered_members(settings, stored_name)? } else { listed_members(settings, &name, stored_name)? };
    // Without advertised URLs, explicit listen URLs are more useful than etcd's default.
    let advertise_client = if settings.is_set("advertise-client-urls") || !settings.is_set("listen-client-urls") {
        parse_address_flag(settings, "advertise-client-urls")?
    } else {
        listen_client.iter().filter(|address| !serve::is_unix_socket(address)).cloned().collect()
    };
    let mut system = build_system(settings, members, &name, &advertise_client)?;
    system.security = build_security(settings)?;
    let joins = match settings.text("initial-cluster-state") {
        "new" => false,
        "existing" => true,
        other_value => return Err(format!("invalid value \"{other_value}\" for flag -initial-cluster-state: expected new or existing")),
    };
    let mut client_addresses = listen_client;
    client_addresses.extend(parse_address_flag(settings, "listen-client-http-urls")?);
    let is_revision_mode = match settings.text("auto-compaction-mode") {
        "periodic" => false,
        "revision" => true,
        other_value => return Err(format!("unknown auto-compaction-mode \"{other_value}\"")),
    };
    let retention = serve::parse_retention(is_revision_mode, settings.text("auto-compaction-retention"), parse_go_duration)
        .map_err(Failure::into_message)?;
    let mut options = ServeOptions {
        data_dir: Some(data_dir),
        listen_peer: parse_address_flag(settings, "listen-peer-urls")?,
        listen_client: client_addresses,
        listen_metrics: parse_address_flag(settings, "listen-metrics-urls")?,
        private_metrics: settings.is_enabled("private-metrics"),
        advertise_client,
        command_line: CommandLineOptions {
            display_name,
            described_once: true,
            accepts_ineffective_settings: true,
            ..CommandLineOptions::default()
        },
        force_new_cluster: settings.is_enabled("force-new-cluster"),
        recovery_audit_log: Some(settings.text("audit-log")).filter(|path| !path.is_empty()).map(Into::into),
        joins,
        new_cluster: !joins,
        retention,
        auth: AuthOptions {
            auth_token: settings.text("auth-token").into(),
            token_ttl: Duration::from_secs(
                Some(settings.number("auth-token-ttl")?).filter(|ttl| *ttl > 0).unwrap_or(TOKEN_TTL_DEFAULT_SECS),
            ),
            bcrypt_cost: bcrypt_cost(settings)?,
        },
        http: HttpRules {
            cors: settings.list("cors"),
            hosts: settings.list("host-whitelist"),
            gateway: settings.is_enabled("enable-grpc-gateway"),
        },
        serve: build_serve_limits(settings)?,
        txn_ops_max: Some(txn_ops_max(settings)?),
        notify_interval: optional_duration(settings, "watch-progress-notify-interval", "experimental-watch-progress-notify-interval")?,
        slow_request_duration: optional_duration(
            settings,
            "warning-unary-request-duration",
            "experimental-warning-unary-request-duration",
        )?,
        ..ServeOptions::default()
    };
    ThreadArgs::from_environment().map_err(Failure::into_message)?.apply(&mut options);
    warn_about_plaintext_listeners(&options);
    Ok(NodeSpec { system, name, options })
}

/// Returns the members from the flags and this member's name. A member that has data keeps the name under which its cluster knows it.
fn listed_members(settings: &Settings, flag_name: &str, stored_name: Option<String>) -> Result<(Vec<Member>, String), String> {
    let own_peer = parse_address_flag(settings, "initial-advertise-peer-urls")?;
    let mut members = serve::parse_initial_cluster(&settings.list("initial-cluster")).map_err(Failure::into_message)?;
    let has_data = stored_name.is_some();
    let name = stored_name.unwrap_or_else(|| flag_name.to_owned());
    match [flag_name, &name].map(|name| members.iter().position(|member| member.name == name)) {
        // If these are two members, the directory is the other's, and the node rejects it.
        [Some(_), Some(_)] => return Ok((members, flag_name.to_owned())),
        [Some(index), None] => members[index].name.clone_from(&name),
        [None, _] => {}
    }
    // Once the node has data, the bootstrap flags may be out of date.
    if members.is_empty() || has_data && members.iter().all(|member| member.name != name) {
        members.push(Member::new(name.as_str(), own_peer.first().cloned().unwrap_or_default(), ""));
    }
    Ok((members, name))
}

/// Returns the members from DNS and this member's name. A member that has data skips the lookup.
fn discovered_members(settings: &Settings, stored_name: Option<String>) -> Result<(Vec<Member>, String), String> {
    if settings.is_set("initial-cluster") {
        return Err("multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\" or \"discovery-srv\"".into());
    }
    match stored_name {
        Some(name) => listed_members(settings, &name, Some(name.clone())),
        None => discovery::discover_members(
            settings.text("discovery-srv"),
            settings.text("discovery-srv-name"),
            &parse_address_flag(settings, "initial-advertise-peer-urls")?,
        ),
    }
}

fn build_system(settings: &Settings, mut members: Vec<Member>, name: &str, advertise_client: &[String]) -> Result<System, String> {
    let matching_member = members.iter_mut().find(|member| member.name == name);
    let own_member = matching_member.ok_or_else(|| format!("couldn't find local name \"{name}\" in the initial cluster configuration"))?;
    own_member.client = advertise_client.iter().find(|address| !serve::is_unix_socket(address)).cloned().unwrap_or_default();
    let strategy = Some(settings.text("strategy")).filter(|name| !name.is_empty());
    let decision_making = serve::parse_strategy(strategy).map_err(Failure::into_message)?;
    let mut system = System { quorum_size: members.len(), members, decision_making, insecure: true, ..System::default() };
    peer_transport(settings)?.apply(&mut system);
    system.cluster_token = settings.text("initial-cluster-token").to_owned();
    system.timeouts.heartbeat = Duration::from_millis(settings.number("heartbeat-interval")?);
    system.timeouts.election = Duration::from_millis(settings.number("election-timeout")?);
    system.limits.request_bytes_max = request_bytes_max(settings)?;
    system.limits.quota_bytes = match settings.number::<i64>("quota-backend-bytes")? {
        0 => system.limits.quota_bytes,
        // A negative quota disables the quota.
        bytes => u64::try_from(bytes).unwrap_or(u64::MAX),
    };
    Ok(system)
}

fn peer_transport(settings: &Settings) -> Result<TransportArg, String> {
    match settings.text("peer-transport") {
        "" => Ok(TransportArg::Tcp),
        text => TransportArg::from_str(text, false)
            .map_err(|_| format!("invalid value \"{text}\" for flag -peer-transport: expected tcp or grpc")),
    }
}

fn build_security(settings: &Settings) -> Result<Security, String> {
    let path = |name| PathBuf::from(settings.text(name));
    let mut security = Security {
        client: TlsOptions {
            cert_file: path("cert-file"),
            key_file: path("key-file"),
            trusted_ca_file: path("trusted-ca-file"),
            client_cert_auth: settings.is_enabled("client-cert-auth"),
            crl_file: path("client-crl-file"),
            auto: settings.is_enabled("auto-tls"),
            allowed_hosts: settings.list("client-cert-allowed-hostname"),
            ..TlsOptions::default()
        },
        peer: TlsOptions {
            cert_file: path("peer-cert-file"),
            key_file: path("peer-key-file"),
            client_cert_file: path("peer-client-cert-file"),
            client_key_file: path("peer-client-key-file"),
            trusted_ca_file: path("peer-trusted-ca-file"),
            client_cert_auth: settings.is_enabled("peer-client-cert-auth"),
            crl_file: path("peer-crl-file"),
            auto: settings.is_enabled("peer-auto-tls"),
            allowed_names: settings.list("peer-cert-allowed-cn"),
            allowed_hosts: settings.list("peer-cert-allowed-hostname"),
        },
        self_signed_years: settings.number("self-signed-cert-validity")?,
        ..Security::default()
    };
    security.rules.cipher_suites = settings.list("cipher-suites");
    let version = |name, default| match settings.text(name) {
        "" => Ok(default),
        text => Version::from_name(text).ok_or_else(|| format!("unexpected TLS version \"{text}\"")),
    };
    security.rules.version_min = version("tls-min-version", Version::V12)?;
    security.rules.version_max = version("tls-max-version", Version::V13)?;
    Ok(security)
}

fn build_serve_limits(settings: &Settings) -> Result<ServeLimits, String> {
    Ok(ServeLimits {
        streams_max: settings.number("max-concurrent-streams")?,
        ping_interval: parse_duration_flag(settings, "grpc-keepalive-interval")?,
        ping_time_max: parse_duration_flag(settings, "grpc-keepalive-timeout")?,
        ping_apart_min: parse_duration_flag(settings, "grpc-keepalive-min-time")?,
        ..ServeLimits::default()
    })
}

fn txn_ops_max(settings: &Settings) -> Result<usize, String> {
    let requested_value: usize = settings.number("max-txn-ops")?;
    if requested_value > TXN_OPS_MAX {
        tracing::warn!("--max-txn-ops is {requested_value}, which exceeds Concur's limit: using {TXN_OPS_MAX}");
    }
    Ok(requested_value.min(TXN_OPS_MAX))
}

fn request_bytes_max(settings: &Settings) -> Result<usize, String> {
    let requested_value: usize = settings.number("max-request-bytes")?;
    if requested_value > REQUEST_BYTES_MAX {
        tracing::warn!("--max-request-bytes is {requested_value}, which exceeds Concur's limit: using {REQUEST_BYTES_MAX}");
    }
    Ok(requested_value.min(REQUEST_BYTES_MAX))
}

fn bcrypt_cost(settings: &Settings) -> Result<u32, String> {
    let requested_value = settings.number("bcrypt-cost")?;
    if !BCRYPT_COSTS.contains(&requested_value) {
        let (min, max) = BCRYPT_COSTS.into_inner();
        tracing::warn!("--bcrypt-cost is {requested_value}, which is outside {min} to {max}: using {BCRYPT_COST_DEFAULT}");
        return Ok(BCRYPT_COST_DEFAULT);
    }
    Ok(requested_value)
}

/// Returns a duration that has two flags. Zero gives `None`, which selects the default.
fn optional_duration(settings: &Settings, flag: &'static str, legacy_flag: &'static str) -> Result<Option<Duration>, String> {
    let duration = parse_duration_flag(settings, if settings.is_set(legacy_flag) { legacy_flag } else { flag })?;
    Ok(Some(duration).filter(|duration| !duration.is_zero()))
}

/// Parses a Go duration (`1h30m`, `500ms`), or nanoseconds as in the configuration file. A negative duration becomes zero.
fn parse_duration_flag(settings: &Settings, name: &'static str) -> Result<Duration, String> {
    let text = settings.text(name);
    let (is_negative, unsigned_text) =
        text.strip_prefix('-').map_or((false, text.strip_prefix('+').unwrap_or(text)), |unsigned_text| (true, unsigned_text));
    let nanos = flags::parse_integer(unsigned_text).and_then(|nanos| u64::try_from(nanos).ok()).map(Duration::from_nanos);
    let duration = nanos
        .or_else(|| parse_go_duration(unsigned_text))
        .ok_or_else(|| format!("invalid value \"{text}\" for flag -{name}: parse error"))?;
    // A bare number below one millisecond is a missing unit rather than nanoseconds.
    if nanos.is_some_and(|nanos| !nanos.is_zero() && nanos < Duration::from_millis(1)) {
        return Err(format!("invalid value \"{text}\" for flag -{name}: time: missing unit in duration \"{text}\""));
    }
    Ok(if is_negative { Duration::ZERO } else { duration })
}

fn parse_address_flag(settings: &Settings, name: &'static str) -> Result<Vec<String>, String> {
    serve::parse_addresses(&format!("--{name}"), &settings.list(name)).map_err(Failure::into_message)
}

/// Warns about non-loopback listeners without TLS. Like etcd, the node starts anyway.
fn warn_about_plaintext_listeners(options: &ServeOptions) {
    for (kind, addresses) in [("client", &options.listen_client), ("peer", &options.listen_peer)] {
        for address in addresses.iter().filter(|address| !concur_tls::is_tls(address) && !concur_tls::is_loopback(address)) {
            tracing::warn!(address, "serving {kind} traffic insecurely; this is strongly discouraged!");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_match_etcd() {
        let NodeSpec { system, name, options } = node_spec(&Settings::default()).unwrap();
        assert_eq!((name.as_str(), options.data_dir), ("default", Some("default.etcd".into())));
        assert_eq!((options.listen_client, options.listen_peer), (vec!["127.0.0.1:2379".into()], vec!["127.0.0.1:2380".into()]));
        assert_eq!((system.members[0].peer.as_str(), system.members[0].client.as_str()), ("127.0.0.1:2380", "127.0.0.1:2379"));
        assert_eq!((system.cluster_token.as_str(), system.limits.quota_bytes), ("etcd-cluster", 2 << 30));
        assert!(system.validate().is_ok());
        let mut other_settings = Settings::default();
        other_settings.set("initial-cluster", "a=http://10.0.0.1:2380,b=http://10.0.0.2:2380".into()).unwrap();
        assert!(node_spec(&other_settings).unwrap_err().contains("couldn't find local name \"default\""));
    }

    #[test]
    fn peer_transport_is_set_by_flag_or_variable() {
        let pair = |name: &str, value: &str| vec![(name.to_owned(), value.to_owned())];
        let network = |flags, variables| node_spec(&Settings::merge(flags, variables)?).map(|spec| spec.system.network);
        let grpc = Ok(concur::Network::Stream { protocol: concur::Transport::Grpc, volume: concur::Fanout::Broadcast });
        assert_eq!(network(Vec::new(), Vec::new()), Ok(System::default().network));
        assert_eq!(network(pair("peer-transport", "grpc"), pair("ETCD_PEER_TRANSPORT", "tcp")), grpc);
        assert_eq!(network(Vec::new(), pair("ETCD_PEER_TRANSPORT", "grpc")), grpc);
        assert_eq!(network(Vec::new(), pair("CONCUR_PEER_TRANSPORT", "grpc")), grpc);
        assert!(network(pair("peer-transport", "udp"), Vec::new()).unwrap_err().contains("expected tcp or grpc"));
    }

    #[test]
    fn edge_values_fall_back_as_in_etcd() {
        let spec_for = |pairs: &[(&str, &str)]| {
            let mut settings = Settings::default();
            pairs.iter().for_each(|(name, value)| settings.set(name, (*value).into()).unwrap());
            node_spec(&settings)
        };
        let edge_values =
            [("auth-token-ttl", "0"), ("bcrypt-cost", "99"), ("watch-progress-notify-interval", "0s"), ("max-txn-ops", "1024")];
        let serving = spec_for(&edge_values).unwrap().options;
        assert_eq!((serving.auth.token_ttl, serving.auth.bcrypt_cost), (Duration::from_secs(300), 10));
        assert_eq!((serving.notify_interval, serving.txn_ops_max), (None, Some(1024)));
        for (text, expected) in [("0", Some(0)), ("-5s", Some(0)), ("20000000000", Some(20)), ("20", None), ("2x", None)] {
            let seconds = spec_for(&[("grpc-keepalive-interval", text)]).ok().map(|spec| spec.options.serve.ping_interval.as_secs());
            assert_eq!(seconds, expected, "{text}");
        }
        let urls = ("listen-client-urls", "unix:///run/e.sock,unixs://e:1,http://127.0.0.1:1");
        let NodeSpec { system, options, .. } = spec_for(&[urls]).unwrap();
        assert_eq!(options.listen_client, ["unix:/run/e.sock", "https://unix:e:1", "127.0.0.1:1"]);
        assert_eq!(system.members[0].client, "127.0.0.1:1", "Unix sockets are not advertised");
    }
}
