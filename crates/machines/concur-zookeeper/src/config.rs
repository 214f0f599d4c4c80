//! The settings of a [`Server`](crate::Server), and the facts about its member.

use crate::codec::FRAME_BYTES_MAX;
use concur_tree::Settings;
use std::collections::BTreeMap;
use std::fmt;

/// The settings of one member's server. They are not replicated. Names in parentheses are ZooKeeper's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerConfig {
    /// The unit of the default session timeouts (`tickTime`).
    pub tick_ms: u32,
    /// The shortest session timeout (`minSessionTimeout`); by default 2 ticks.
    pub session_timeout_ms_min: Option<u32>,
    /// The longest session timeout (`maxSessionTimeout`); by default 20 ticks.
    pub session_timeout_ms_max: Option<u32>,
    /// The largest request (`jute.maxbuffer`).
    pub frame_bytes_max: usize,
    /// The maximum number of connections (`maxCnxns`), or 0 for no limit.
    pub connections_max: usize,
    /// The maximum number of connections from one IP address (`maxClientCnxns`), or 0 for no limit.
    pub connections_per_address_max: usize,
    /// The number of a connection's unanswered requests at which reading pauses.
    pub outstanding_requests_max: usize,
    /// The size of a connection's unanswered requests at which reading pauses.
    pub outstanding_bytes_max: usize,
    /// The maximum number of paths that a connection watches. One more closes it.
    pub watches_per_connection_max: usize,
    /// The maximum size of those paths.
    pub watch_bytes_per_connection_max: usize,
    /// The maximum number of a connection's identities. One more fails the authentication.
    pub identities_per_connection_max: usize,
    /// The time from accepting a connection to establishing its session.
    pub handshake_timeout_ms: u32,
    /// The digest identity that bypasses ACLs, as `user:base64(sha1(user:password))` (`DigestAuthenticationProvider.superDigest`).
    pub super_digest: Option<String>,
    /// The users of SASL DIGEST-MD5. If there are none, SASL is off, and its requests get an empty answer.
    pub sasl_users: SaslUsers,
    /// The SASL users who bypass ACLs (`superUser`).
    pub sasl_super_users: Vec<String>,
    /// Whether a connection stays open after SASL has failed (`allowSaslFailedClients`).
    pub allows_failed_sasl: bool,
    /// The certificate subject that bypasses ACLs (`X509AuthenticationProvider.superUser`).
    pub x509_super_user: Option<String>,
    /// If not empty, a connection needs an identity of one of these schemes (`enforce.auth.schemes`; `sessionRequireClientSASLAuth` is
    /// `["sasl"]`).
    pub required_auth_schemes: Vec<String>,
    /// The four-letter words that are answered, or `*` for all (`4lw.commands.whitelist`). `srvr` is always answered.
    pub four_letter_words: Vec<String>,
    /// Whether clients may change the membership (`reconfigEnabled`).
    pub is_reconfig_enabled: bool,
}

/// The passwords of SASL users, by name. `Debug` prints only the names.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SaslUsers(pub BTreeMap<String, String>);

/// The driver's knowledge of its member and group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberInfo {
    /// Whether the replica can take commands. If not, all connections are closed and new ones refused.
    pub is_serving: bool,
    /// The group's history number. No client is served until the tree has recorded it.
    pub history: u64,
    /// The group's epoch.
    pub epoch: u64,
    /// The data that `/zookeeper/config` should have in this epoch: `server.N=…` lines, or nothing.
    pub ensemble: String,
    /// The settings that the tree should have. They are proposed once, and again whenever this value changes. `None` leaves them alone.
    pub settings: Option<Settings>,
    /// The member's role, for four-letter words.
    pub role: Role,
    /// Its number in `ensemble`, for `conf`.
    pub server_id: u64,
    /// Its plain client port, for `conf`.
    pub client_port: Option<u16>,
    /// Its TLS client port, for `conf`.
    pub secure_client_port: Option<u16>,
    /// Its data directory, for `conf`.
    pub data_directory: String,
    /// The size of its engine's files, for `dirs`.
    pub data_bytes: u64,
    /// The size of its log, for `dirs`.
    pub log_bytes: u64,
    /// The date of `Time(0)` in milliseconds since 1970, for `cons`.
    pub clock_origin_ms: u64,
    /// Whether its clients' commands can be committed, for four-letter words.
    pub health: Health,
    /// The number of the process's open file descriptors and their limit, for `mntr`.
    pub file_descriptors: Option<(u64, u64)>,
    /// The number of voters, for `mntr`.
    pub voter_count: usize,
    /// The number of other members that respond, for a leader's `mntr`.
    pub learner_count: usize,
    /// The number of voters among them that are caught up.
    pub synced_follower_count: usize,
    /// The number of non-voters among them that are caught up.
    pub synced_observer_count: usize,
}

/// Whether the commands of a member's clients can be committed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Health {
    /// All commands can.
    #[default]
    Writable,
    /// A disk is full, so commands that need space are refused.
    ReadOnly,
    /// The member reaches no quorum, or has not caught up.
    Unavailable,
}

/// A member's role, in ZooKeeper's terms.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Role {
    /// The only member.
    #[default]
    Standalone,
    /// The leader. Monitoring tools expect exactly one, so a leaderless group should name its first voter.
    Leader,
    /// Another voter.
    Follower,
    /// A member that does not vote.
    Observer,
}

impl Default for ServerConfig {
    fn default() -> Self {
        Self {
            tick_ms: 2000,
            session_timeout_ms_min: None,
            session_timeout_ms_max: None,
            frame_bytes_max: FRAME_BYTES_MAX,
            connections_max: 65_536,
            connections_per_address_max: 60,
            outstanding_requests_max: 1000,
            outstanding_bytes_max: 4 << 20,
            watches_per_connection_max: 1 << 20,
            watch_bytes_per_connection_max: 128 << 20,
            identities_per_connection_max: 32,
            handshake_timeout_ms: 10_000,
            super_digest: None,
            sasl_users: SaslUsers::default(),
            sasl_super_users: Vec::new(),
            allows_failed_sasl: false,
            x509_super_user: None,
            required_auth_schemes: Vec::new(),
            four_letter_words: Vec::new(),
            is_reconfig_enabled: false,
        }
    }
}

impl ServerConfig {
    /// The shortest and the longest session timeout. Both are positive, because clients take a timeout of 0 for an expired session.
    pub fn session_timeout_range_ms(&self) -> (u32, u32) {
        let resolve = |set: Option<u32>, ticks: u32| set.unwrap_or(self.tick_ms.saturating_mul(ticks)).clamp(1, i32::MAX as u32);
        let shortest = resolve(self.session_timeout_ms_min, 2);
        (shortest, resolve(self.session_timeout_ms_max, 20).max(shortest))
    }
}

impl fmt::Debug for SaslUsers {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_set().entries(self.0.keys()).finish()
    }
}

impl fmt::Display for Role {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Standalone => "standalone",
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Observer => "observer",
        })
    }
}
