//! The node that etcd's flags describe.

use super::discovery;
use super::flags::{self, Settings};
use crate::exit::Failure;
use crate::serve::{self, Launch};
use concur::{AuthOptions, HttpRules, Member, REQUEST_BYTES_MAX, Security, ServeLimits, Serving, System, TlsOptions, Version};
use concur_core::go_duration;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The most operations that a transaction can have here.
const TXN_OPS_MAX: usize = 4096;
/// How long a token lives where nothing is said, in seconds.
const TOKEN_TTL_S: u64 = 300;
/// The costs of a hash that there are, and the one that is taken instead of others.
const BCRYPT_COSTS: std::ops::RangeInclusive<u32> = 4..=31;
const BCRYPT_COST: u32 = 10;

/// What the settings start.
pub(super) fn launch(settings: &Settings) -> Result<Launch, String> {
    let name = settings.text("name").to_owned();
    let listen_client = addresses(settings, "listen-client-urls")?;
    let data_dir = match settings.text("data-dir") {
        "" => PathBuf::from(format!("{name}.etcd")),
        path => path.into(),
    };
    let has_data = data_dir.join("identity").exists();
    let is_discovered = settings.is_given("discovery-srv");
    let display_name = is_discovered.then(|| name.clone());
    let (members, name) =
        if is_discovered { discovered_members(settings, &data_dir)? } else { (listed_members(settings, &name, has_data)?, name) };
    // Where nothing is said, where it listens tells more than etcd's default.
    let advertise_client = if settings.is_given("advertise-client-urls") || !settings.is_given("listen-client-urls") {
        addresses(settings, "advertise-client-urls")?
    } else {
        listen_client.iter().filter(|address| !serve::is_unix(address)).cloned().collect()
    };
    let mut system = system(settings, members, &name, &advertise_client)?;
    system.security = security(settings)?;
    let joins = match settings.text("initial-cluster-state") {
        "new" => false,
        "existing" => true,
        other => return Err(format!("invalid value \"{other}\" for flag -initial-cluster-state: it is new or existing")),
    };
    let mut clients = listen_client;
    clients.extend(addresses(settings, "listen-client-http-urls")?);
    let revisions = match settings.text("auto-compaction-mode") {
        "periodic" => false,
        "revision" => true,
        other => return Err(format!("unknown auto-compaction-mode \"{other}\"")),
    };
    let retention = serve::retention(revisions, settings.text("auto-compaction-retention")).map_err(Failure::into_message)?;
    let serving = Serving {
        data_dir: Some(data_dir),
        listen_peer: addresses(settings, "listen-peer-urls")?,
        listen_client: clients,
        listen_metrics: addresses(settings, "listen-metrics-urls")?,
        advertise_client,
        display_name,
        force_new_cluster: settings.is("force-new-cluster"),
        joins,
        described_once: true,
        retention,
        auth: AuthOptions {
            auth_token: settings.text("auth-token").into(),
            token_ttl: Duration::from_secs(Some(settings.number("auth-token-ttl")?).filter(|ttl| *ttl > 0).unwrap_or(TOKEN_TTL_S)),
            bcrypt_cost: cost(settings)?,
        },
        http: HttpRules {
            cors: settings.list("cors"),
            hosts: settings.list("host-whitelist"),
            gateway: settings.is("enable-grpc-gateway"),
        },
        serve: limits(settings)?,
        txn_ops_max: Some(operations(settings)?),
        notify_interval: interval(settings)?,
        ..Serving::default()
    };
    warn_of_open_doors(&serving);
    Ok(Launch { system, name, serving })
}

fn listed_members(settings: &Settings, name: &str, has_data: bool) -> Result<Vec<Member>, String> {
    let own_peer = addresses(settings, "initial-advertise-peer-urls")?;
    let mut members = serve::members_of(&settings.list("initial-cluster")).map_err(Failure::into_message)?;
    // With data, what is said of a first start need not fit any more.
    if members.is_empty() || has_data && members.iter().all(|member| member.name != name) {
        members.push(Member::new(name, own_peer.first().cloned().unwrap_or_default(), ""));
    }
    Ok(members)
}

/// The members that DNS lists, and this one's name among them. A member with data does not ask.
fn discovered_members(settings: &Settings, data_dir: &Path) -> Result<(Vec<Member>, String), String> {
    if settings.is_given("initial-cluster") {
        return Err("multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\" or \"discovery-srv\"".into());
    }
    match concur::offline::member_name(data_dir).map_err(|error| error.to_string())? {
        Some(name) => Ok((listed_members(settings, &name, true)?, name)),
        None => discovery::members(
            settings.text("discovery-srv"),
            settings.text("discovery-srv-name"),
            &addresses(settings, "initial-advertise-peer-urls")?,
        ),
    }
}

fn system(settings: &Settings, mut members: Vec<Member>, name: &str, advertise_client: &[String]) -> Result<System, String> {
    let known = members.iter_mut().find(|member| member.name == name);
    let own = known.ok_or_else(|| format!("couldn't find local name \"{name}\" in the initial cluster configuration"))?;
    own.client = advertise_client.iter().find(|address| !serve::is_unix(address)).cloned().unwrap_or_default();
    let strategy = Some(settings.text("strategy")).filter(|name| !name.is_empty());
    let decision_making = serve::decision_making_of(strategy).map_err(Failure::into_message)?;
    let mut system = System { quorum_size: members.len(), members, decision_making, insecure: true, ..System::default() };
    system.cluster_token = settings.text("initial-cluster-token").to_owned();
    system.timeouts.heartbeat = Duration::from_millis(settings.number("heartbeat-interval")?);
    system.timeouts.election = Duration::from_millis(settings.number("election-timeout")?);
    system.limits.request_bytes_max = request_bytes(settings)?;
    system.limits.quota_bytes = match settings.number::<i64>("quota-backend-bytes")? {
        0 => system.limits.quota_bytes,
        // A negative quota is none.
        bytes => u64::try_from(bytes).unwrap_or(u64::MAX),
    };
    Ok(system)
}

fn security(settings: &Settings) -> Result<Security, String> {
    let path = |name| PathBuf::from(settings.text(name));
    let mut security = Security {
        client: TlsOptions {
            cert_file: path("cert-file"),
            key_file: path("key-file"),
            trusted_ca_file: path("trusted-ca-file"),
            client_cert_auth: settings.is("client-cert-auth"),
            crl_file: path("client-crl-file"),
            auto: settings.is("auto-tls"),
            allowed_hosts: settings.list("client-cert-allowed-hostname"),
            ..TlsOptions::default()
        },
        peer: TlsOptions {
            cert_file: path("peer-cert-file"),
            key_file: path("peer-key-file"),
            client_cert_file: path("peer-client-cert-file"),
            client_key_file: path("peer-client-key-file"),
            trusted_ca_file: path("peer-trusted-ca-file"),
            client_cert_auth: settings.is("peer-client-cert-auth"),
            crl_file: path("peer-crl-file"),
            auto: settings.is("peer-auto-tls"),
            allowed_names: settings.list("peer-cert-allowed-cn"),
            allowed_hosts: settings.list("peer-cert-allowed-hostname"),
        },
        self_signed_years: settings.number("self-signed-cert-validity")?,
        ..Security::default()
    };
    security.rules.cipher_suites = settings.list("cipher-suites");
    let version = |name, none| match settings.text(name) {
        "" => Ok(none),
        text => Version::named(text).ok_or_else(|| format!("unexpected TLS version \"{text}\"")),
    };
    security.rules.version_min = version("tls-min-version", Version::V12)?;
    security.rules.version_max = version("tls-max-version", Version::V13)?;
    Ok(security)
}

fn limits(settings: &Settings) -> Result<ServeLimits, String> {
    Ok(ServeLimits {
        streams_max: settings.number("max-concurrent-streams")?,
        ping_interval: duration(settings, "grpc-keepalive-interval")?,
        ping_time_max: duration(settings, "grpc-keepalive-timeout")?,
        ping_apart_min: duration(settings, "grpc-keepalive-min-time")?,
        ..ServeLimits::default()
    })
}

fn operations(settings: &Settings) -> Result<usize, String> {
    let asked: usize = settings.number("max-txn-ops")?;
    if asked > TXN_OPS_MAX {
        tracing::warn!("--max-txn-ops is {asked}, and a transaction has at most {TXN_OPS_MAX} operations of a kind here");
    }
    Ok(asked.min(TXN_OPS_MAX))
}

fn request_bytes(settings: &Settings) -> Result<usize, String> {
    let asked: usize = settings.number("max-request-bytes")?;
    if asked > REQUEST_BYTES_MAX {
        tracing::warn!("--max-request-bytes is {asked}, and a request has at most {REQUEST_BYTES_MAX} bytes here");
    }
    Ok(asked.min(REQUEST_BYTES_MAX))
}

fn cost(settings: &Settings) -> Result<u32, String> {
    let asked = settings.number("bcrypt-cost")?;
    if !BCRYPT_COSTS.contains(&asked) {
        let (least, most) = BCRYPT_COSTS.into_inner();
        tracing::warn!("--bcrypt-cost is {asked}, which is not from {least} to {most}: {BCRYPT_COST} is taken");
        return Ok(BCRYPT_COST);
    }
    Ok(asked)
}

/// How often watchers are told of progress; nothing, as for 0: by default.
fn interval(settings: &Settings) -> Result<Option<Duration>, String> {
    let older = "experimental-watch-progress-notify-interval";
    let interval = duration(settings, if settings.is_given(older) { older } else { "watch-progress-notify-interval" })?;
    Ok(Some(interval).filter(|interval| !interval.is_zero()))
}

/// A duration as Go writes it (`1h30m`, `500ms`), or a number of nanoseconds as files have it. One below zero is none.
fn duration(settings: &Settings, name: &'static str) -> Result<Duration, String> {
    let text = settings.text(name);
    let (is_below, size) = text.strip_prefix('-').map_or((false, text.strip_prefix('+').unwrap_or(text)), |size| (true, size));
    let nanos = flags::whole(size).and_then(|nanos| u64::try_from(nanos).ok()).map(Duration::from_nanos);
    let duration = nanos.or_else(|| go_duration(size)).ok_or_else(|| format!("invalid value \"{text}\" for flag -{name}: parse error"))?;
    // Whoever leaves the unit out means another.
    if nanos.is_some_and(|nanos| !nanos.is_zero() && nanos < Duration::from_millis(1)) {
        return Err(format!("invalid value \"{text}\" for flag -{name}: time: missing unit in duration \"{text}\""));
    }
    Ok(if is_below { Duration::ZERO } else { duration })
}

fn addresses(settings: &Settings, name: &'static str) -> Result<Vec<String>, String> {
    serve::addresses(&format!("--{name}"), &settings.list(name)).map_err(Failure::into_message)
}

/// Says what is open to other machines: etcd does, and whatever starts it goes on.
fn warn_of_open_doors(serving: &Serving) {
    for (who, addresses) in [("client", &serving.listen_client), ("peer", &serving.listen_peer)] {
        for address in addresses.iter().filter(|address| !concur_tls::is_tls(address) && !serve::is_loopback(address)) {
            tracing::warn!(address, "serving {who} traffic insecurely; this is strongly discouraged!");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_etcds() {
        let Launch { system, name, serving } = launch(&Settings::default()).unwrap();
        assert_eq!((name.as_str(), serving.data_dir), ("default", Some("default.etcd".into())));
        assert_eq!((serving.listen_client, serving.listen_peer), (vec!["127.0.0.1:2379".into()], vec!["127.0.0.1:2380".into()]));
        assert_eq!((system.members[0].peer.as_str(), system.members[0].client.as_str()), ("127.0.0.1:2380", "127.0.0.1:2379"));
        assert_eq!((system.cluster_token.as_str(), system.limits.quota_bytes), ("etcd-cluster", 2 << 30));
        assert!(system.validate().is_ok());
        let mut other = Settings::default();
        other.set("initial-cluster", "a=http://10.0.0.1:2380,b=http://10.0.0.2:2380".into()).unwrap();
        assert!(launch(&other).unwrap_err().contains("couldn't find local name \"default\""));
    }

    #[test]
    fn settings_that_etcd_takes_for_its_defaults_are_taken_so() {
        let launched = |pairs: &[(&str, &str)]| {
            let mut settings = Settings::default();
            pairs.iter().for_each(|(name, value)| settings.set(name, (*value).into()).unwrap());
            launch(&settings)
        };
        let odd = [("auth-token-ttl", "0"), ("bcrypt-cost", "99"), ("watch-progress-notify-interval", "0s"), ("max-txn-ops", "1024")];
        let serving = launched(&odd).unwrap().serving;
        assert_eq!((serving.auth.token_ttl, serving.auth.bcrypt_cost), (Duration::from_secs(300), 10));
        assert_eq!((serving.notify_interval, serving.txn_ops_max), (None, Some(1024)));
        for (text, taken) in [("0", Some(0)), ("-5s", Some(0)), ("20000000000", Some(20)), ("20", None), ("2x", None)] {
            let seconds = launched(&[("grpc-keepalive-interval", text)]).ok().map(|launch| launch.serving.serve.ping_interval.as_secs());
            assert_eq!(seconds, taken, "{text}");
        }
        let urls = ("listen-client-urls", "unix:///run/e.sock,unixs://e:1,http://127.0.0.1:1");
        let Launch { system, serving, .. } = launched(&[urls]).unwrap();
        assert_eq!(serving.listen_client, ["unix:/run/e.sock", "https://unix:e:1", "127.0.0.1:1"]);
        assert_eq!(system.members[0].client, "127.0.0.1:1", "others do not reach its sockets");
    }
}
