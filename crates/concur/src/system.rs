//! The description of a replicated system, as plain data.

use crate::Security;
use crate::regions::{self, identity};
use concur_core::{Freshness, Level};
use concur_core::{QuorumRule, QuorumSystem, ReplicaId, ReplicaSet};
use concur_decision::DecisionMaking;
use concur_network::Volume;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// A replicated system. Write a literal that ends in `..System::default()`, or read one with [`System::from_toml`].
#[derive(Debug, Clone, PartialEq)]
pub struct System {
    /// The number of voters. If `members` are listed it must be their number; without a list, so many members are created.
    pub quorum_size: usize,
    /// How members exchange messages.
    pub network: Network,
    /// Whether the membership can change while the system runs.
    pub peer_management: PeerManagement,
    /// The strategy: the consensus protocol.
    pub decision_making: DecisionMaking,
    /// The regions and members that are to lead, the most preferred first; if empty, whoever is elected leads. Of a region, any member may
    /// lead. Every namespace takes the first that votes in it. Strategies without a leader ignore it.
    pub lead: Vec<String>,
    /// When a client gets the reply to a command.
    pub execution: Execution,
    /// Whether the default namespace orders all commands, or those of each key.
    pub order: Order,
    /// The quorums.
    pub quorums: Quorums,
    /// The members. If there are none, `quorum_size` members `n1`, `n2` and so on listen on free ports of this machine.
    pub members: Vec<Member>,
    /// The regions, by name.
    pub regions: BTreeMap<String, Region>,
    /// Round trips between regions, for predictions.
    pub links: Vec<Link>,
    /// Namespaces beside the default one, each a consensus group of its own.
    pub namespaces: Vec<Namespace>,
    /// The namespace that the etcd API serves; if empty, the default one.
    pub etcd_namespace: String,
    /// The directory under which each member has a data directory of its name. If empty, a node that runs alone uses `NAME.concur`, and a
    /// cluster in one program a temporary directory that it removes.
    pub data_dir: PathBuf,
    /// A token that distinguishes clusters with the same members.
    pub cluster_token: String,
    /// The timeouts.
    pub timeouts: Timeouts,
    /// The limits.
    pub limits: Limits,
    /// What the system must achieve. [`System::validate`] checks it; nothing enforces it.
    pub goals: Goals,
    /// Whether listeners that other machines can reach may have no TLS.
    pub insecure: bool,
    /// Certificates and rules of TLS.
    pub security: Security,
}

/// How members exchange messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Network {
    /// Over long-lived streams between processes.
    Stream {
        /// What the streams are made of.
        protocol: Transport,
        /// Whether messages go to all voters or only to a quorum.
        volume: Volume,
    },
    /// Within this program, without sockets.
    InProcess,
}

/// What streams between processes are made of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// gRPC over HTTP/2.
    Grpc,
}

/// Whether the membership can change while the system runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerManagement {
    /// The listed members, for good.
    Static,
    /// The listed members at first. The members and the strategy can change while clients run.
    Dynamic,
}

/// When a client gets the reply to a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Execution {
    /// After the command is committed and applied.
    OnCommit,
}

/// The order of the commands in a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// All commands are ordered: each write takes the next revision of the namespace.
    Total,
    /// Commands on the same key are ordered: each key has versions of its own.
    PerKey,
}

/// The sizes of quorums.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quorums {
    /// The sizes of the strategy: majorities, by weight if members have weights.
    Majority,
    /// Fixed sizes for each phase.
    Counts {
        /// To elect or recover, and to serve strong reads.
        prepare: usize,
        /// To write.
        accept: usize,
        /// To write in one fast round, where the strategy has those.
        fast: usize,
    },
}

/// A member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// Its name; unique.
    pub name: String,
    /// Its region, or empty.
    pub region: String,
    /// Its address for peers: `host:port`, or `https://host:port` for TLS.
    pub peer: String,
    /// Its address for clients, in the same form.
    pub client: String,
    /// The weight of its vote.
    pub weight: u64,
}

/// A place whose members may fail together.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Region {
    /// Its jurisdiction, or empty.
    pub jurisdiction: String,
}

/// The round trip between two regions, or within one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Link {
    /// The two regions.
    pub between: (String, String),
    /// The time there and back.
    pub round_trip: Duration,
}

/// A namespace beside the default one, with a consensus group of its own.
#[derive(Debug, Clone, PartialEq)]
pub struct Namespace {
    /// Its name; unique.
    pub name: String,
    /// Its strategy; if `None`, that of the system.
    pub decision_making: Option<DecisionMaking>,
    /// The order of its commands.
    pub order: Order,
    /// The names of its voters; if empty, all members.
    pub members: Vec<String>,
    /// The consistency of reads that do not choose one.
    pub reads: Level,
    /// Any of the six levels, in place of `reads`.
    pub freshness: Option<Freshness>,
    /// The jurisdiction in which all its voters must be, or empty.
    pub jurisdiction: String,
}

/// Timeouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timeouts {
    /// The interval of a leader's heartbeats.
    pub heartbeat: Duration,
    /// The election timeout: after one to two of these without a heartbeat, drawn at random, a follower starts an election.
    pub election: Duration,
    /// The timeout of requests without a deadline of their own.
    pub request: Duration,
    /// How long a stopping node may take to hand over its leadership and to answer its clients.
    pub stop: Duration,
}

/// Limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The largest request.
    pub request_bytes_max: usize,
    /// The largest batch.
    pub batch_bytes_max: usize,
    /// How many batches a member may have proposed that are not committed yet. As many are as the distance to the other members takes: one on
    /// a LAN.
    pub batches_in_flight_max: usize,
    /// How many commands may wait at one member, which refuses more.
    pub pending_commands_max: usize,
    /// How many bytes of committed commands the log keeps for lagging members.
    pub retained_bytes_max: usize,
    /// How many bytes of its latest values each store keeps in memory. It reads the others from the disk.
    pub value_cache_bytes: usize,
    /// The largest size of a namespace's store.
    pub quota_bytes: u64,
    /// How much the log grows before a checkpoint truncates it.
    pub checkpoint_bytes: u64,
}

/// What the system must achieve.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Goals {
    /// The longest time until a write is answered, in every region.
    pub write_latency: Option<Duration>,
    /// How many whole regions may fail.
    pub regions_lost: usize,
}

impl Default for System {
    fn default() -> Self {
        Self {
            quorum_size: 3,
            network: Network::Stream { protocol: Transport::Grpc, volume: Volume::Broadcast },
            peer_management: PeerManagement::Dynamic,
            decision_making: concur_decision::registry()[0].into(),
            lead: Vec::new(),
            execution: Execution::OnCommit,
            order: Order::Total,
            quorums: Quorums::Majority,
            members: Vec::new(),
            regions: BTreeMap::new(),
            links: Vec::new(),
            namespaces: Vec::new(),
            etcd_namespace: String::new(),
            data_dir: PathBuf::new(),
            cluster_token: String::from("concur"),
            timeouts: Timeouts::default(),
            limits: Limits::default(),
            goals: Goals::default(),
            insecure: false,
            security: Security::default(),
        }
    }
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(100),
            election: Duration::from_millis(1000),
            request: Duration::from_secs(7),
            stop: Duration::from_secs(5),
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            request_bytes_max: 3 << 19, // 1.5 MiB, as etcd.
            batch_bytes_max: 1 << 20,
            batches_in_flight_max: concur_server::handle::BATCHES_IN_FLIGHT_MAX,
            pending_commands_max: concur_server::handle::PENDING_COMMANDS_MAX,
            retained_bytes_max: 8 << 20,
            value_cache_bytes: 32 << 20,
            quota_bytes: 2 << 30,
            checkpoint_bytes: 32 << 20,
        }
    }
}

impl Member {
    /// A member in no region, of weight 1.
    pub fn new(name: impl Into<String>, peer: impl Into<String>, client: impl Into<String>) -> Self {
        Self { name: name.into(), region: String::new(), peer: peer.into(), client: client.into(), weight: 1 }
    }
}

impl Namespace {
    /// A namespace in which all members vote, as in the default one.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            decision_making: None,
            order: Order::Total,
            members: Vec::new(),
            reads: Level::Strong,
            freshness: None,
            jurisdiction: String::new(),
        }
    }

    /// The level of reads that name none.
    pub fn read_level(&self) -> Freshness {
        self.freshness.unwrap_or(self.reads.into())
    }
}

impl System {
    pub(crate) fn read_levels(&self) -> BTreeMap<String, Freshness> {
        self.namespaces.iter().map(|namespace| (namespace.name.clone(), namespace.read_level())).collect()
    }

    /// The members, sorted by name, which numbers them. Without a list, those that would be created, without addresses.
    pub fn numbered_members(&self) -> Vec<Member> {
        let mut members = self.members.clone();
        if members.is_empty() {
            // More than any group can have is refused by its number alone.
            let count = self.quorum_size.min(MADE_MAX);
            members = (1..=count).map(|n| Member::new(format!("n{n}"), "", "")).collect();
        }
        members.sort_by(|a, b| natural(&a.name).cmp(&natural(&b.name)));
        members
    }

    /// The place of a member, or of its region, in `lead`.
    pub(crate) fn preference(&self, member: &Member) -> Option<usize> {
        self.lead.iter().position(|name| *name == member.name || identity(name) == identity(&member.region))
    }

    /// Whether a region lies in a jurisdiction: by its `[regions]` table if that names one, or else by the [catalog](crate::regions).
    pub fn is_in_jurisdiction(&self, region: &str, jurisdiction: &str) -> bool {
        match self.stated_jurisdiction(region) {
            Some(stated) => stated.eq_ignore_ascii_case(jurisdiction),
            None => regions::find(region).is_some_and(|region| region.is_in(jurisdiction)),
        }
    }

    pub(crate) fn stated_jurisdiction(&self, region: &str) -> Option<&str> {
        let spellings = self.regions.iter().filter(|(name, _)| identity(name) == identity(region)).map(|(_, region)| region);
        self.regions.get(region).into_iter().chain(spellings).map(|region| region.jurisdiction.as_str()).find(|stated| !stated.is_empty())
    }

    /// Whether the file or the catalog has this region.
    pub(crate) fn knows_region(&self, region: &str) -> bool {
        self.regions.contains_key(region) || regions::find(region).is_some()
    }

    /// The quorums of the default namespace.
    pub fn quorum_system(&self) -> QuorumSystem {
        self.quorums_of(self.decision_making, ReplicaSet::first(self.numbered_members().len().min(concur_core::REPLICAS_MAX)))
    }

    /// The quorums of a namespace.
    pub fn namespace_quorums(&self, namespace: &Namespace) -> QuorumSystem {
        let members = self.numbered_members();
        let votes = |m: &Member| namespace.members.is_empty() || namespace.members.contains(&m.name);
        let members = members.iter().enumerate().take(concur_core::REPLICAS_MAX);
        let voters = members.filter(|(_, m)| votes(m)).map(|(i, _)| ReplicaId(i as u8)).collect();
        let decision_making = namespace.decision_making.unwrap_or(self.decision_making);
        let own = System { quorums: Quorums::Majority, ..self.clone() };
        if namespace.members.is_empty() && namespace.decision_making.is_none_or(|d| d == self.decision_making) {
            return self.quorums_of(decision_making, voters);
        }
        own.quorums_of(decision_making, voters)
    }

    fn quorums_of(&self, decision_making: DecisionMaking, voters: ReplicaSet) -> QuorumSystem {
        let weights: Vec<u64> = self.numbered_members().iter().map(|m| m.weight).collect();
        match self.quorums {
            Quorums::Counts { prepare, accept, fast } => QuorumSystem { voters, rule: QuorumRule::Counts { prepare, accept, fast } },
            Quorums::Majority if weights.iter().any(|&w| w != 1) => QuorumSystem { voters, rule: QuorumRule::Weighted { weights } },
            Quorums::Majority => (decision_making.0.quorums)(voters),
        }
    }
}

/// The most members that are made for a system that lists none.
const MADE_MAX: usize = 100;

/// `n2` before `n10`: the name cut into text and the number behind it.
fn natural(name: &str) -> (&str, u64, &str) {
    let text = name.trim_end_matches(|c: char| c.is_ascii_digit());
    (text, name[text.len()..].parse().unwrap_or(0), name)
}
