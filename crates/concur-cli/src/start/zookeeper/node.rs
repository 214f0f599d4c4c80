//! Translates ZooKeeper's settings into a Concur node.

use super::data_files::{DataEnd, VERSION_DIRECTORY};
use super::ensemble::{Address, Ensemble, Server, is_host};
use super::import_record::{ImportRecord, reject_newer_data};
use super::settings::{Settings, invalid};
use super::{TREE_NAMESPACE, authentication, own_host, tls};
use crate::start::serve::{self, NodeSpec};
use crate::start::threads::ThreadArgs;
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::text_file;
use concur::zookeeper::{ServerConfig, Settings as TreeSettings, TreeOptions};
use concur::{Member, Namespace, REQUEST_BYTES_MAX, ServeOptions, System};
use concur_server::CommandLineOptions;
use concur_tls::HTTPS;
use concur_tree_service::EnsembleServer;
use std::net::{Ipv6Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The subdirectory of `dataDir` that holds Concur's files.
const DATA_SUBDIRECTORY: &str = "concur";
const STANDALONE_ID: u64 = 1;
/// How much a command may exceed a client's request: its session and the connection's identities.
const COMMAND_OVERHEAD_BYTES: usize = 512 << 10;
const PROMETHEUS_PROVIDER: &str = "PrometheusMetricsProvider";
const PROMETHEUS_PORT_DEFAULT: u16 = 7000;
const WILDCARD_HOST: &str = "0.0.0.0";

/// The switches that cannot be honoured, each with the reason and the alternative.
const REFUSED_SWITCHES: [(&str, &str); 6] = [
    ("readonlymode.enabled", "read-only mode is not supported; a server without a quorum serves nobody"),
    ("portUnification", "servers use either TLS or plaintext; set `sslQuorum` alike on all of them, and remove this key"),
    ("client.portUnification", "a port serves either TLS or plaintext; use `secureClientPort` beside `clientPort`"),
    ("quorum.auth.serverRequireSasl", "servers cannot authenticate each other by SASL; use `sslQuorum` with a CA of their own"),
    ("emulate353TTLNodes", "the TTL nodes of ZooKeeper 3.5.3 are not supported"),
    (
        "audit.enable",
        "there is no audit log of clients' operations; remove the key to run without one, and follow them with `concur requests --writes`",
    ),
];

/// One server, as its configuration describes it.
#[derive(Debug)]
pub(super) struct ServerSpec {
    pub(super) id: u64,
    pub(super) ensemble: Ensemble,
    /// ZooKeeper's `dataLogDir` and `dataDir`.
    pub(super) directories: [PathBuf; 2],
    /// The address on which it listens for the other servers, if it lists any.
    peer_listener: Option<Address>,
    pub(super) uses_peer_tls: bool,
    /// The address at which the other members' operators can reach this one, with a wildcard host for the server's own.
    advertised_native: Option<(Address, &'static str)>,
    /// The node without its members, which depend on the server's own host.
    pub(super) system: System,
    pub(super) options: ServeOptions,
    pub(super) tree: TreeOptions,
}

impl ServerSpec {
    pub(super) fn from_settings(settings: &Settings, is_insecure: bool) -> CliResult<Self> {
        reject_unsupported(settings)?;
        let data_dir = settings.path("dataDir").ok_or_else(|| settings.error("dataDir", "the key is missing; name the data directory"))?;
        if data_dir.to_string_lossy().contains([' ', '"', '$']) && !data_dir.exists() {
            return Err(settings.unexpected("dataDir", "a directory that exists, or a path without blanks, quotes and `$`"));
        }
        if settings.path("dataLogDir").is_some_and(|log_dir| log_dir != data_dir) {
            settings.note_key("dataLogDir", "the log is kept with the data, below `dataDir`");
        }
        let mut ensemble = Ensemble::from_settings(settings)?;
        let id = read_own_id(settings, &ensemble, &data_dir)?;
        let peer_listener = resolve_peer_listener(settings, &mut ensemble, id, &data_dir)?;
        let server = server_config(settings)?;
        let tree = TreeOptions {
            listen: client_listeners(settings, ensemble.servers.get(&id))?,
            settings: tree_settings(settings)?,
            server,
            is_standalone_enabled: settings.text("standaloneEnabled").is_none_or(|value| !value.eq_ignore_ascii_case("false")),
            ..TreeOptions::default()
        };
        let native = native_address(settings, &tree.server, is_insecure)?;
        let uses_client_tls = tree.listen.iter().any(|it| concur_tls::is_tls(it)) || native.as_ref().is_some_and(|it| it.1 == HTTPS);
        let uses_peer_tls = settings.is_enabled("sslQuorum")? && peer_listener.is_some();
        let has_plaintext_client_port = tree.listen.iter().any(|address| !concur_tls::is_tls(address));
        tls::note_plaintext_ports(settings, has_plaintext_client_port, peer_listener.is_some() && !uses_peer_tls);
        let system = System { security: tls::security(settings, uses_client_tls, uses_peer_tls)?, ..base_system(settings, &tree.server)? };
        let mut options = ServeOptions {
            data_dir: Some(data_dir.join(DATA_SUBDIRECTORY)),
            listen_client: Vec::from_iter(native.as_ref().map(|(address, scheme)| format!("{scheme}{address}"))),
            listen_metrics: metrics_listeners(settings)?,
            joins: ensemble.servers.get(&id).is_some_and(|server| server.is_observer),
            new_cluster: true,
            command_line: CommandLineOptions {
                described_once: true,
                accepts_ineffective_settings: true,
                admits_listed_members: true,
                ..CommandLineOptions::default()
            },
            ..ServeOptions::default()
        };
        ThreadArgs::from_environment()?.apply(&mut options);

        // To the operators of another machine, a loopback address would name their own server.
        let is_one_machine = ensemble.servers.values().all(|server| server.peer.is_loopback());
        let advertised_native = native.filter(|(address, _)| is_one_machine || !address.is_loopback());
        let directories = [settings.path("dataLogDir").unwrap_or_else(|| data_dir.clone()), data_dir];
        let spec = Self { id, ensemble, directories, peer_listener, uses_peer_tls, advertised_native, system, options, tree };
        spec.to_node().system.validate().map_err(|error| invalid(error.message()))?;
        Ok(spec)
    }

    /// Whether the other servers must still name this one's host.
    pub(super) fn lacks_own_host(&self) -> bool {
        self.ensemble.servers.len() > 1 && self.ensemble.servers.get(&self.id).is_some_and(|server| server.peer.is_wildcard())
    }

    pub(super) fn has_data(&self) -> bool {
        self.data_dir().join(DATA_SUBDIRECTORY).join("identity").exists()
    }

    /// Refuses to start beside data of ZooKeeper that was not imported: clients would find their nodes missing. Returns notes.
    pub(super) fn reject_zookeeper_data(&self, joins: bool) -> CliResult<Vec<String>> {
        let directories = self.directories.each_ref().map(|directory| directory.join(VERSION_DIRECTORY));
        if self.has_data() {
            return reject_newer_data(&self.data_dir().join(DATA_SUBDIRECTORY), &directories);
        }
        let remedy = if joins || self.options.joins {
            "A server that joins copies the tree from the voters. Once they have run `concur import zookeeper`, move that directory away"
        } else {
            "Stop ZooKeeper and convert the data with `concur import zookeeper`, or move that directory away to start without it"
        };
        for directory in directories {
            if DataEnd::read(&directory)?.is_some() {
                return Err(invalid(format!(
                    "{} holds ZooKeeper's data, which this server would not serve. {remedy}",
                    directory.display()
                )));
            }
        }
        Ok(Vec::new())
    }

    /// Creates the data directory and opens the election port. If the server's own host is unknown, waits until another names it.
    pub(super) fn prepare_start(mut self) -> CliResult<NodeSpec> {
        let data_dir = self.data_dir().to_owned();
        let create_result = std::fs::create_dir_all(&data_dir);
        create_result.map_err(|error| Failure::new(ExitStatus::Failure, format!("cannot create {}: {error}", data_dir.display())))?;
        if let Some((listener, own)) = self.peer_listener.as_ref().zip(self.ensemble.servers.get(&self.id)) {
            let address = Address::new(&listener.host, own.election_port);
            if let Err(error) = own_host::start_responder(&address, self.ensemble.clone()) {
                tracing::warn!(%address, %error, "cannot listen on the election port: other servers cannot ask this one for their host");
            }
        }
        if self.lacks_own_host() {
            let host = own_host::ask_other_servers(&self.ensemble, self.id, &data_dir)?;
            self.ensemble.servers.entry(self.id).and_modify(|server| server.peer.host = host);
        }
        if !self.has_data() {
            ImportRecord::default().write(&data_dir.join(DATA_SUBDIRECTORY))?;
        }
        let mut node = self.to_node();
        let tree_listeners = node.options.trees.values_mut().flat_map(|tree| &mut tree.listen);
        tree_listeners.chain(&mut node.options.listen_peer).for_each(|address| *address = prefer_dual_stack(address));
        Ok(node)
    }

    /// The node, without asking other servers.
    pub(super) fn into_offline_node(self) -> CliResult<NodeSpec> {
        if self.lacks_own_host() {
            let remedy = "set concur.advertiseHost to the host that the other servers' files give it";
            return Err(invalid(format!("server.{} has a wildcard address; {remedy}", self.id)));
        }
        Ok(self.to_node())
    }

    pub(super) fn to_node(&self) -> NodeSpec {
        let (mut system, mut options, mut tree) = (self.system.clone(), self.options.clone(), self.tree.clone());
        let peer_scheme = if self.uses_peer_tls { HTTPS } else { "" };
        let native_address = |own_host: &str| match &self.advertised_native {
            Some((address, scheme)) if address.is_wildcard() => format!("{scheme}{}", Address::new(own_host, address.port)),
            Some((address, scheme)) => format!("{scheme}{address}"),
            None => String::new(),
        };
        for (id, server) in &self.ensemble.servers {
            let client = if *id == self.id { native_address(&server.peer.host) } else { String::new() };
            let region = server.group.map(|group| format!("group-{group}")).unwrap_or_default();
            let member =
                Member { weight: server.weight, region, ..Member::new(id.to_string(), format!("{peer_scheme}{}", server.peer), client) };
            system.regions.extend(server.group.map(|_| (member.region.clone(), concur::Region::default())));
            if server.is_observer {
                options.observers.push(member.clone());
            }
            // An observer joins, so its own list does not define the voters.
            if !server.is_observer || *id == self.id {
                system.members.push(member);
            }
            let quorum_address = format!("{}:{}", server.peer, server.election_port);
            let client_address = server.client.as_ref().map(Address::to_string);
            tree.ensemble.insert(id.to_string(), EnsembleServer { id: *id, quorum_address, client_address });
        }
        if system.members.is_empty() {
            system.members.push(Member::new(self.id.to_string(), "", native_address("127.0.0.1")));
        }
        if options.joins {
            system.members.iter_mut().for_each(|member| member.weight = 1);
        } else {
            system.quorums = self.ensemble.quorums;
        }
        system.quorum_size = system.members.len();
        options.listen_peer.extend(self.peer_listener.iter().map(|address| format!("{peer_scheme}{address}")));
        options.trees.insert(TREE_NAMESPACE.into(), tree);
        NodeSpec { system, name: self.id.to_string(), options }
    }

    fn data_dir(&self) -> &Path {
        &self.directories[1]
    }
}

fn reject_unsupported(settings: &Settings) -> CliResult {
    for (key, reason) in REFUSED_SWITCHES {
        if settings.is_enabled(key)? {
            return Err(settings.error(key, reason));
        }
    }
    if settings.text("oraclePath").is_some() {
        return Err(settings.error("oraclePath", "quorums with an oracle are not supported; add a third server, or use `weight.N`"));
    }
    if settings.text("forceSync").is_some_and(|value| value.eq_ignore_ascii_case("no")) {
        settings.note_key("forceSync", "this is ignored; a write is always durable before it is acknowledged");
    }
    Ok(())
}

fn read_own_id(settings: &Settings, ensemble: &Ensemble, data_dir: &Path) -> CliResult<u64> {
    let (file, ids) = (data_dir.join("myid"), Vec::from_iter(ensemble.servers.keys().copied()));
    let id_list = || ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    let id = match ids[..] {
        [] => return Ok(STANDALONE_ID),
        [only_id] if !file.exists() => only_id,
        _ if !file.exists() => {
            return Err(invalid(format!("{} is missing; write this server's id into it: one of {}", file.display(), id_list())));
        }
        _ => {
            let text = text_file::read(&file)?;
            let line = text.trim().lines().next().unwrap_or_default().trim();
            let problem =
                || invalid(format!("{}: expected one of the server ids {}, found `{}`", file.display(), id_list(), line.escape_debug()));
            line.parse().ok().filter(|id| ids.contains(id)).ok_or_else(problem)?
        }
    };
    let role = if ensemble.servers[&id].is_observer { "observer" } else { "participant" };
    if settings.text("peerType").is_some_and(|peer_type| !peer_type.eq_ignore_ascii_case(role)) {
        settings.note_key("peerType", &format!("`server.{id}` takes precedence, so this server is a {role}"));
    }
    Ok(id)
}

/// Returns the address on which the server listens for the others. If its own line has a wildcard, puts its host there if that is known.
fn resolve_peer_listener(settings: &Settings, ensemble: &mut Ensemble, id: u64, data_dir: &Path) -> CliResult<Option<Address>> {
    if let Some((other_id, _)) = ensemble.servers.iter().find(|(other_id, server)| **other_id != id && server.peer.is_wildcard()) {
        let problem = format!("only this server's own line may have a wildcard address, and its id is {id}");
        return Err(settings.error(&format!("server.{other_id}"), &problem));
    }
    let Some(own) = ensemble.servers.get_mut(&id) else { return Ok(None) };
    let listens_everywhere = settings.is_enabled("quorumListenOnAllIPs")?;
    let listener = if listens_everywhere { Address::new(WILDCARD_HOST, own.peer.port) } else { own.peer.clone() };
    let advertised_host = settings.text("concur.advertiseHost").map(|host| Address::new(host, 0).host);
    if advertised_host.as_ref().is_some_and(|host| !is_host(host) || Address::new(host, 0).is_wildcard()) {
        return Err(settings.unexpected("concur.advertiseHost", "a host name or an IP address, without a port"));
    }
    if let Some(host) = advertised_host.or_else(|| own_host::recorded_host(data_dir).filter(|_| own.peer.is_wildcard())) {
        own.peer.host = host;
    }
    Ok(Some(listener))
}

fn client_listeners(settings: &Settings, own: Option<&Server>) -> CliResult<Vec<String>> {
    let mut plain = port_with_address(settings, "clientPort", "clientPortAddress")?;
    if let Some(listed) = own.and_then(|server| server.client.as_ref()) {
        if plain.as_ref().is_some_and(|plain| plain.port != listed.port || !plain.is_wildcard() && plain != listed) {
            return Err(settings.error("clientPort", &format!("this server's `server` line has another client address, {listed}")));
        }
        plain = Some(listed.clone());
    }
    let secure = port_with_address(settings, "secureClientPort", "secureClientPortAddress")?;
    if plain.is_none() && secure.is_none() {
        return Err(settings.error("clientPort", "the key is missing; set it, or `secureClientPort`, or end the `server` line in `;PORT`"));
    }
    Ok(plain.iter().map(Address::to_string).chain(secure.iter().map(|address| format!("{HTTPS}{address}"))).collect())
}

fn port_with_address(settings: &Settings, port_key: &str, host_key: &str) -> CliResult<Option<Address>> {
    let Some(port) = settings.number(port_key, 0..=u16::MAX)? else {
        return settings.text(host_key).map_or(Ok(None), |_| Err(settings.error(host_key, &format!("it needs `{port_key}`"))));
    };
    let address = Address::new(settings.text(host_key).unwrap_or(WILDCARD_HOST), port);
    if is_host(&address.host) { Ok(Some(address)) } else { Err(settings.unexpected(host_key, "a host name or an IP address")) }
}

/// In Java, `0.0.0.0` also accepts IPv6 clients. Here that takes `[::]`, on a system whose IPv6 sockets also accept IPv4.
fn prefer_dual_stack(address: &str) -> String {
    let is_dual_stack = || {
        let is_default = std::fs::read_to_string("/proc/sys/net/ipv6/bindv6only").is_ok_and(|text| text.trim() == "0");
        is_default && TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
    };
    let is_wildcard = concur_tls::host_port(address).starts_with("0.0.0.0:");
    if is_wildcard && is_dual_stack() { address.replacen(WILDCARD_HOST, "[::]", 1) } else { address.to_owned() }
}

fn server_config(settings: &Settings) -> CliResult<ServerConfig> {
    let default = ServerConfig::default();
    let session_timeout = |key: &str| match settings.text(key) {
        Some("-1") => Ok(None),
        _ => settings.number(key, 1..=i32::MAX.unsigned_abs()),
    };
    let count = |key: &str| settings.number(key, 0..=i32::MAX.unsigned_abs() as usize);
    let frame_bytes_max = settings.number("jute.maxbuffer", 1024..=i32::MAX.unsigned_abs() as usize)?.unwrap_or(default.frame_bytes_max);
    let frame_limit = REQUEST_BYTES_MAX - COMMAND_OVERHEAD_BYTES;
    if frame_bytes_max > frame_limit {
        settings.note_key("jute.maxbuffer", &format!("requests are limited to {frame_limit} bytes; replies may be larger"));
    }
    let config = ServerConfig {
        // ZooKeeper's default, although its sample file has 2000.
        tick_ms: settings.number("tickTime", 1..=i32::MAX.unsigned_abs() / 20)?.unwrap_or(3000),
        session_timeout_ms_min: session_timeout("minSessionTimeout")?,
        session_timeout_ms_max: session_timeout("maxSessionTimeout")?,
        frame_bytes_max: frame_bytes_max.min(frame_limit),
        connections_max: count("maxCnxns")?.unwrap_or(default.connections_max),
        connections_per_address_max: count("maxClientCnxns")?.unwrap_or(default.connections_per_address_max),
        four_letter_words: settings.list("4lw.commands.whitelist"),
        is_reconfig_enabled: settings.is_enabled("reconfigEnabled")?,
        ..default
    };
    let (shortest, longest) = (config.session_timeout_range_ms().0, config.session_timeout_ms_max.unwrap_or(20 * config.tick_ms));
    if shortest > longest {
        let problem =
            format!("the shortest session timeout, {shortest} ms, exceeds the longest, {longest} ms; the defaults are 2 and 20 ticks");
        return Err(
            settings.error(if config.session_timeout_ms_min.is_some() { "minSessionTimeout" } else { "maxSessionTimeout" }, &problem)
        );
    }
    authentication::configure(settings, config)
}

fn tree_settings(settings: &Settings) -> CliResult<TreeSettings> {
    let default = TreeSettings::default();
    let skips_acl = match settings.text("skipACL") {
        Some("yes") => true,
        None | Some("no" | "false") => false,
        // ZooKeeper checks ACLs with any other value, even `true`.
        Some(_) => {
            settings.note_disabled("skipACL");
            false
        }
    };
    let container_interval_ms = settings.number("znode.container.checkIntervalMs", 1..=u64::from(u32::MAX))?;
    Ok(TreeSettings {
        enforces_quotas: settings.is_enabled("enforceQuota")?,
        allows_ttl_nodes: settings.is_enabled("extendedTypesEnabled")?,
        skips_acl,
        container_interval_ms: container_interval_ms.unwrap_or(default.container_interval_ms),
        ..default
    })
}

fn base_system(settings: &Settings, server: &ServerConfig) -> CliResult<System> {
    let strategy = serve::parse_strategy(settings.text("concur.strategy"));
    let mut system = System {
        decision_making: strategy.map_err(|failure| settings.error("concur.strategy", &failure.into_message()))?,
        namespaces: vec![Namespace::tree(TREE_NAMESPACE)],
        cluster_token: TREE_NAMESPACE.into(),
        // Like ZooKeeper, a server may talk to the others without TLS.
        insecure: true,
        ..System::default()
    };
    let millis = |key: &str| settings.number(key, 1..=3_600_000).map(|millis| millis.map(Duration::from_millis));
    system.timeouts.election = millis("concur.electionTimeout")?.unwrap_or(system.timeouts.election);
    system.timeouts.heartbeat = millis("concur.heartbeatInterval")?.unwrap_or(system.timeouts.heartbeat.min(system.timeouts.election / 10));
    if let Some(text) = settings.text("concur.quotaBytes") {
        system.limits.quota_bytes =
            concur_base::parse_size(text).ok_or_else(|| settings.unexpected("concur.quotaBytes", "a size such as 4GiB"))?;
    }
    system.limits.request_bytes_max = system.limits.request_bytes_max.max(server.frame_bytes_max + COMMAND_OVERHEAD_BYTES);
    Ok(system)
}

/// The native address and its scheme. Its clients can copy the whole tree and change the members, unless that needs a super user.
fn native_address(settings: &Settings, server: &ServerConfig, is_insecure: bool) -> CliResult<Option<(Address, &'static str)>> {
    const KEY: &str = "concur.nativeAddress";
    let Some(text) = settings.text(KEY) else { return Ok(None) };
    let address =
        Address::parse(concur_tls::host_port(text), "127.0.0.1").ok_or_else(|| settings.unexpected(KEY, "[[https://]HOST:]PORT"))?;
    let scheme = if concur_tls::is_tls(text) { HTTPS } else { "" };
    if !address.is_loopback() && !is_insecure && authentication::super_users(server).is_empty() {
        let risk = format!("anybody who reaches {address} could copy the tree regardless of ACLs, and change the members");
        let remedy = "set DigestAuthenticationProvider.superDigest, listen on 127.0.0.1, or pass --insecure if the network is trusted";
        return Err(settings.error(KEY, &format!("{risk}; {remedy}")));
    }
    if !address.is_loopback() && scheme.is_empty() {
        settings.note_key(KEY, "passwords cross the network in the clear; begin the address with https:// to use TLS");
    }
    Ok(Some((address, scheme)))
}

fn metrics_listeners(settings: &Settings) -> CliResult<Vec<String>> {
    const KEY: &str = "metricsProvider.className";
    let Some(class) = settings.text(KEY) else { return Ok(Vec::new()) };
    if !class.ends_with(PROMETHEUS_PROVIDER) {
        settings.note_key(KEY, &format!("only {PROMETHEUS_PROVIDER} has an effect"));
        return Ok(Vec::new());
    }
    settings.note_key(KEY, "/metrics has Concur's metric names; `mntr` has ZooKeeper's");
    let port = settings.number("metricsProvider.httpPort", 1..=u16::MAX)?.unwrap_or(PROMETHEUS_PORT_DEFAULT);
    Ok(vec![Address::new(settings.text("metricsProvider.httpHost").unwrap_or(WILDCARD_HOST), port).to_string()])
}
