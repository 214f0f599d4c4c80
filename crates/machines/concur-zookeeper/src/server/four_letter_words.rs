//! The four-letter words, in the formats that monitoring tools parse.

use super::auth::format_address;
use super::connection::Connection;
use super::local::config_text;
use super::statistics::Traffic;
use super::{ServedRequest, Server, ServerStatistics};
use crate::codec::opcode;
use crate::{ConnectionId, Health, Role, ServerSpec};
use concur_base::Time;
use concur_tree::Tree;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

/// The four-letter words that the server knows.
pub const FOUR_LETTER_WORDS: [&str; 15] =
    ["conf", "cons", "crst", "dirs", "dump", "envi", "isro", "mntr", "ruok", "srst", "srvr", "stat", "wchc", "wchp", "wchs"];

/// The version that clients see: the ZooKeeper release whose behaviour the server has, and Concur's own. Parsers expect a build date, which
/// Concur does not record.
pub const VERSION: &str = concat!("3.9.5-concur-", env!("CARGO_PKG_VERSION"), ", built on 01/01/1970 00:00 UTC");

const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests\n";

impl Server {
    /// Whether the answer to a word depends on [`MemberInfo::health`](crate::MemberInfo::health), which the driver then updates first.
    pub fn reports_health(&self, word: [u8; 4]) -> bool {
        known_word(word).is_some_and(|word| self.allows_word(word) && !matches!(word, "ruok" | "envi"))
    }

    /// The answer to a four-letter word. The driver writes it and closes the connection. An unknown word has an empty answer.
    pub fn four_letter_word(&mut self, word: [u8; 4], tree: &Tree, now: Time) -> String {
        let Some(word) = known_word(word) else { return String::new() };
        if !self.allows_word(word) {
            return format!("{word} is not executed because it is not in the whitelist.\n");
        }
        let health = if self.is_serving(tree) { self.member().health } else { Health::Unavailable };
        match word {
            "ruok" => "imok".into(),
            "envi" => format!("Environment:\nzookeeper.version={VERSION}\nconcur.version={}\n", env!("CARGO_PKG_VERSION")),
            "isro" => match health {
                Health::Writable => "rw".into(),
                Health::ReadOnly => "ro".into(),
                Health::Unavailable => "null".into(),
            },
            _ if health == Health::Unavailable => NOT_SERVING.into(),
            "srvr" => format!("Zookeeper version: {VERSION}\n{}", self.summary(tree)),
            "stat" => format!("Zookeeper version: {VERSION}\nClients:\n{}\n{}", self.list_connections(false), self.summary(tree)),
            "cons" => self.list_connections(true) + "\n",
            "mntr" => self.monitor(tree, now),
            "conf" => self.configuration(tree),
            "dirs" => format!("datadir_size: {}\nlogdir_size: {}\n", self.member().data_bytes, self.member().log_bytes),
            "dump" => dump_sessions(tree),
            "wchs" => self.summarise_watches(),
            "wchp" => group_lines(self.shared.watches.data_watches().map(|(path, id)| (path, self.session_label(id)))),
            "wchc" => group_lines(self.shared.watches.data_watches().map(|(path, id)| (self.session_label(id), path))),
            "srst" => {
                self.shared.counters.traffic = Traffic::default();
                "Server stats reset.\n".into()
            }
            "crst" => {
                self.connections.values_mut().for_each(|connection| connection.traffic = Traffic::default());
                "Connection stats reset.\n".into()
            }
            _ => String::new(),
        }
    }

    /// The server's load and totals. It visits every connection.
    pub fn statistics(&self) -> ServerStatistics {
        let counters = &self.shared.counters;
        ServerStatistics {
            connection_count: self.connections.len(),
            outstanding_request_count: self.outstanding_request_count(),
            watch_count: self.shared.watches.count(),
            received_frames: counters.traffic.received,
            sent_frames: counters.traffic.sent,
            rejected_connections: counters.rejected_connections,
            auth_failures: counters.auth_failures,
        }
    }

    /// Takes the requests that have ended since the last call. The server records none before the first call.
    pub fn drain_served_requests(&mut self) -> std::vec::Drain<'_, ServedRequest> {
        self.shared.counters.served_requests.get_or_insert_default().drain(..)
    }

    /// Sets whether the requests that arrive from now on keep their [details](ServedRequest::details).
    pub fn keep_request_details(&mut self, keeps_details: bool) {
        self.shared.counters.keeps_details = keeps_details;
    }

    fn allows_word(&self, word: &str) -> bool {
        word == "srvr" || self.config().four_letter_words.iter().any(|allowed| allowed == word || allowed == "*")
    }

    fn mode(&self) -> &dyn Display {
        if self.member().health == Health::ReadOnly { &"read-only" } else { &self.member().role }
    }

    fn outstanding_request_count(&self) -> usize {
        self.connections.values().map(|connection| connection.pipeline.len()).sum()
    }

    fn summary(&self, tree: &Tree) -> String {
        let traffic = &self.shared.counters.traffic;
        let (min, mean, max) = (traffic.latency_min.as_millis(), traffic.mean_latency_ms(), traffic.latency_max.as_millis());
        let fields: [(&str, &dyn Display); 8] = [
            ("Latency min/avg/max", &format!("{min}/{mean:.4}/{max}")),
            ("Received", &traffic.received),
            ("Sent", &traffic.sent),
            ("Connections", &self.connections.len()),
            ("Outstanding", &self.outstanding_request_count()),
            ("Zxid", &format!("{:#x}", tree.zxid().0)),
            ("Mode", self.mode()),
            ("Node count", &tree.statistics().node_count),
        ];
        lines("", ": ", &fields)
    }

    fn monitor(&self, tree: &Tree, now: Time) -> String {
        let (member, counters, server, nodes) = (self.member(), &self.shared.counters, self.statistics(), tree.statistics());
        let fields: [(&str, &dyn Display); 18] = [
            ("version", &VERSION),
            ("server_state", self.mode()),
            ("avg_latency", &format!("{:.4}", counters.traffic.mean_latency_ms())),
            ("max_latency", &counters.traffic.latency_max.as_millis()),
            ("min_latency", &counters.traffic.latency_min.as_millis()),
            ("packets_received", &server.received_frames),
            ("packets_sent", &server.sent_frames),
            ("num_alive_connections", &server.connection_count),
            ("outstanding_requests", &server.outstanding_request_count),
            ("uptime", &now.since(counters.started.unwrap_or(now)).as_millis()),
            ("znode_count", &nodes.node_count),
            ("watch_count", &server.watch_count),
            ("ephemerals_count", &nodes.ephemeral_count),
            ("approximate_data_size", &nodes.data_bytes),
            ("global_sessions", &nodes.session_count),
            ("local_sessions", &0),
            ("auth_failed_count", &server.auth_failures),
            ("connection_rejected", &server.rejected_connections),
        ];
        let mut text = lines("zk_", "\t", &fields);
        if let Some((open, limit)) = member.file_descriptors {
            text += &lines("zk_", "\t", &[("open_file_descriptor_count", &open), ("max_file_descriptor_count", &limit)]);
        }
        let peer_state = match member.role {
            Role::Standalone => return text,
            Role::Leader => "leading - broadcast",
            Role::Follower => "following - broadcast",
            Role::Observer => "observing - broadcast",
        };
        text += &lines("zk_", "\t", &[("peer_state", &peer_state), ("quorum_size", &member.voter_count)]);
        let leader_fields: [(&str, &dyn Display); 4] = [
            ("learners", &member.learner_count),
            ("synced_followers", &member.synced_follower_count),
            ("synced_observers", &member.synced_observer_count),
            ("pending_syncs", &self.connections.values().map(|connection| connection.pipeline.sync_count()).sum::<usize>()),
        ];
        text + &lines("zk_", "\t", if member.role == Role::Leader { &leader_fields } else { &[] })
    }

    fn configuration(&self, tree: &Tree) -> String {
        let (config, member) = (self.config(), self.member());
        let (shortest, longest) = config.session_timeout_range_ms();
        let fields: [(&str, &dyn Display); 11] = [
            ("clientPort", &member.client_port.map_or(-1, i32::from)),
            ("secureClientPort", &member.secure_client_port.map_or(-1, i32::from)),
            ("dataDir", &member.data_directory),
            ("dataDirSize", &member.data_bytes),
            ("dataLogDir", &member.data_directory),
            ("dataLogSize", &member.log_bytes),
            ("tickTime", &config.tick_ms),
            ("maxClientCnxns", &config.connections_per_address_max),
            ("minSessionTimeout", &shortest),
            ("maxSessionTimeout", &longest),
            ("serverId", &member.server_id),
        ];
        let mut text = lines("", "=", &fields);
        if member.role != Role::Standalone {
            let ensemble = config_text(tree);
            if let Some(own) = ensemble.lines().filter_map(ServerSpec::parse).find(|server| server.id == member.server_id) {
                text += &lines("", "=", &[("electionPort", &own.election_port), ("quorumPort", &own.peer_port)]);
            }
            text += &format!("peerType={}\nmembership: \n{ensemble}", u8::from(member.role == Role::Observer));
        }
        text
    }

    fn list_connections(&self, is_detailed: bool) -> String {
        self.connections.values().map(|connection| self.describe_connection(connection, is_detailed)).collect()
    }

    fn describe_connection(&self, connection: &Connection, is_detailed: bool) -> String {
        let (address, traffic) = (connection.peer.address, &connection.traffic);
        let host = format_address(address.ip());
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let (is_reading, queued) = (u8::from(!connection.pipeline.is_paused()), connection.pipeline.len());
        let mut line =
            format!(" /{host}:{}[{is_reading}](queued={queued},recved={},sent={}", address.port(), traffic.received, traffic.sent);
        if let Some(session) = connection.session().filter(|_| is_detailed) {
            let millis = |time: Time| time.since(Time(0)).as_millis();
            let established = u128::from(self.member().clock_origin_ms) + millis(connection.accepted_at);
            let (operation, timeout) = (operation_label(traffic.last_opcode), connection.liveness.timeout_ms);
            line += &format!(",sid={:#x},lop={operation},est={established},to={timeout}", session.id.0);
            line += &format!(",lcxid={:#x},lzxid={:#x}", traffic.last_xid.unwrap_or(0), connection.last_zxid.0);
            line += &format!(",lresp={},llat={}", millis(traffic.last_reply_at), traffic.last_latency.as_millis());
            let (min, mean, max) = (traffic.latency_min.as_millis(), traffic.mean_latency_ms(), traffic.latency_max.as_millis());
            line += &format!(",minlat={min},avglat={mean:.0},maxlat={max}");
        }
        line + ")\n"
    }

    fn summarise_watches(&self) -> String {
        let (paths, connections): (BTreeSet<_>, BTreeSet<_>) = self.shared.watches.data_watches().unzip();
        let total = self.shared.watches.data_watches().count();
        format!("{} connections watching {} paths\nTotal watches:{total}\n", connections.len(), paths.len())
    }

    fn session_label(&self, connection: ConnectionId) -> String {
        format!("{:#x}", self.connections.get(&connection).and_then(|connection| connection.session()).map_or(0, |session| session.id.0))
    }
}

fn known_word(word: [u8; 4]) -> Option<&'static str> {
    FOUR_LETTER_WORDS.into_iter().find(|known| known.as_bytes() == word)
}

fn lines(prefix: &str, separator: &str, fields: &[(&str, &dyn Display)]) -> String {
    fields.iter().map(|(name, value)| format!("{prefix}{name}{separator}{value}\n")).collect()
}

/// Each heading once, with its items indented below it.
fn group_lines<H: Display + Ord, I: Display>(pairs: impl Iterator<Item = (H, I)>) -> String {
    let mut groups = BTreeMap::<H, String>::new();
    pairs.for_each(|(heading, item)| *groups.entry(heading).or_default() += &format!("\t{item}\n"));
    groups.iter().map(|(heading, items)| format!("{heading}\n{items}")).collect::<String>() + "\n"
}

fn dump_sessions(tree: &Tree) -> String {
    let sessions: Vec<_> = tree.sessions().map(|(id, session)| format!("{:#x}\t{}ms\n", id.0, session.timeout_ms)).collect();
    let owners: Vec<_> = tree
        .sessions()
        .filter(|&(id, _)| tree.ephemerals(id).next().is_some())
        .map(|(id, _)| format!("{:#x}:\n{}", id.0, tree.ephemerals(id).map(|path| format!("\t{path}\n")).collect::<String>()))
        .collect();
    let sessions = format!("SessionTracker dump:\nGlobal Sessions({}):\n{}", sessions.len(), sessions.concat());
    format!("{sessions}ephemeral nodes dump:\nSessions with Ephemerals ({}):\n{}", owners.len(), owners.concat())
}

fn operation_label(opcode: Option<i32>) -> &'static str {
    match opcode {
        None => "SESS",
        Some(opcode::CREATE | opcode::CREATE2 | opcode::CREATE_CONTAINER | opcode::CREATE_TTL) => "CREA",
        Some(opcode::DELETE) => "DELE",
        Some(opcode::EXISTS) => "EXIS",
        Some(opcode::GET_DATA) => "GETD",
        Some(opcode::SET_DATA) => "SETD",
        Some(opcode::GET_ACL) => "GETA",
        Some(opcode::SET_ACL) => "SETA",
        Some(opcode::GET_CHILDREN | opcode::GET_CHILDREN2) => "GETC",
        Some(opcode::SYNC) => "SYNC",
        Some(opcode::PING) => "PING",
        Some(opcode::MULTI) => "MULT",
        Some(opcode::MULTI_READ) => "MLTR",
        Some(opcode::RECONFIG) => "RECO",
        Some(opcode::CHECK_WATCHES) => "CHKW",
        Some(opcode::REMOVE_WATCHES) => "REMW",
        Some(opcode::SET_WATCHES) => "SETW",
        Some(opcode::SET_WATCHES2) => "STW2",
        Some(opcode::GET_EPHEMERALS) => "GETE",
        Some(opcode::GET_ALL_CHILDREN_NUMBER) => "GETACN",
        Some(opcode::ADD_WATCH) => "ADDW",
        Some(opcode::WHO_AM_I) => "HOMI",
        Some(_) => "NA",
    }
}
