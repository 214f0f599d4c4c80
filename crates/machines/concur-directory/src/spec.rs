//! What an operator specifies about a namespace.

use concur_base::{Malformed, Reader, Wire, wire_enum, wire_struct};
use concur_peers::{Change, Configuration};
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

/// Begins the encoding of settings that have `local_reads_ms`. All others begin with the tag of an `Option`, which is 0 or 1.
const LOCAL_READS_TAG: u8 = 2;
/// Precedes the setting `open`, which precedes those of earlier releases.
const OPEN_TAG: u8 = 3;
/// Precedes the setting `history_ms`, which precedes all others.
const HISTORY_TAG: u8 = 4;

/// The specification of a namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NamespaceSpec {
    /// Which nodes vote.
    pub placement: Placement,
    /// The regions in which its members may be.
    pub regions: RegionRule,
    /// The members that do not vote; `None` leaves them to `concur member`. A pinned namespace has a list only until it has these observers.
    pub observers: Option<BTreeSet<String>>,
    /// The settings that its members apply.
    pub settings: NamespaceSettings,
}

/// How a namespace's voters are chosen.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Placement {
    /// An operator names the members, and changes them with `concur member`.
    Pinned,
    /// The planner chooses, repairs and balances the members.
    Planned {
        /// The number of voters.
        replicas: u32,
        /// The failure that a majority must survive.
        survive: Survival,
    },
}

impl Default for Placement {
    fn default() -> Self {
        Self::Planned { replicas: 3, survive: Survival::Node }
    }
}

/// The failure that a namespace must survive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[cfg_attr(feature = "audit-file", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum Survival {
    /// The loss of a minority of its nodes. They are spread over regions as far as possible.
    #[default]
    Node,
    /// The loss of any one region.
    Region,
    /// The loss of any one availability zone. It needs feature level 8.
    Zone,
    /// The loss of either of its two regions. Each has two voters, and the directory breaks the tie. It needs feature level 8.
    #[cfg_attr(feature = "audit-file", serde(rename = "either-region"))]
    EitherRegion,
}

/// The regions in which a namespace may be.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[cfg_attr(feature = "audit-file", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum RegionRule {
    /// Any region.
    #[default]
    Anywhere,
    /// These regions.
    Regions(Vec<String>),
    /// The regions of this jurisdiction.
    Jurisdiction(String),
}

/// The quorums of a namespace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum QuorumChoice {
    /// The strategy's own quorums, with the members' weights.
    #[default]
    Majority,
    /// Any voters of these numbers.
    Sizes {
        /// The size for elections and recovery.
        prepare: u64,
        /// The size for writes.
        accept: u64,
        /// The size for writes on the fast path.
        fast: u64,
    },
    /// A majority of the regions, with a majority of the voters in each.
    ByRegion,
}

/// The settings of a namespace. For a setting that is `None`, each node uses its own configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[cfg_attr(feature = "audit-file", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct NamespaceSettings {
    /// The maximum size of its store.
    pub quota_bytes: Option<u64>,
    /// Its weight under overload.
    pub share: Option<u32>,
    /// Its preferred leaders, as regions or nodes, most preferred first.
    pub lead: Option<Vec<String>>,
    /// Its default read level, as written in a configuration file.
    pub reads: Option<String>,
    /// The port on which its members serve it to etcd's clients; 0 for none.
    pub etcd_port: Option<u16>,
    /// The port on which the members of a tree serve it to ZooKeeper's clients; 0 for none.
    pub zookeeper_port: Option<u16>,
    /// The pause between two changes of its members, in which clients find the new member. The default is two minutes with an
    /// `etcd_port`, and zero without.
    pub move_interval_ms: Option<u64>,
    /// The lease with which every member serves `strong` reads from its own copy; 0 for none. Each write waits 1.25 times as long. It needs
    /// feature level 8.
    #[cfg_attr(feature = "audit-file", serde(default, skip_serializing_if = "Option::is_none"))]
    pub local_reads_ms: Option<u64>,
    /// Whether it needs no login although the cluster is protected. Its own users and ACLs still apply. It needs feature level 9.
    #[cfg_attr(feature = "audit-file", serde(default, skip_serializing_if = "Option::is_none"))]
    pub open: Option<bool>,
    /// How long its store keeps the old versions of its keys; 0 leaves that to the nodes' flags. It needs feature level 9.
    #[cfg_attr(feature = "audit-file", serde(default, skip_serializing_if = "Option::is_none"))]
    pub history_ms: Option<u64>,
}

impl Survival {
    /// Its name in a configuration file and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Zone => "zone",
            Self::Region => "region",
            Self::EitherRegion => "either-region",
        }
    }

    /// The value with this [name](Self::name).
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Node, Self::Zone, Self::Region, Self::EitherRegion].into_iter().find(|survival| survival.name() == name)
    }
}

impl RegionRule {
    /// Whether it allows a region that is in these jurisdictions, which are in lower case.
    pub fn allows<'a>(&self, region: &str, jurisdictions: impl IntoIterator<Item = &'a String>) -> bool {
        match self {
            Self::Anywhere => true,
            Self::Regions(regions) => regions.iter().any(|allowed| allowed == region),
            Self::Jurisdiction(name) => jurisdictions.into_iter().any(|jurisdiction| *jurisdiction == name.to_lowercase()),
        }
    }
}

impl QuorumChoice {
    /// The quorums of a configuration.
    pub fn of(configuration: &Configuration) -> Self {
        match configuration.counts {
            Some((prepare, accept, fast)) => Self::Sizes { prepare, accept, fast },
            None if configuration.quorums_by_region => Self::ByRegion,
            None => Self::Majority,
        }
    }

    /// The change that gives a group these quorums.
    pub fn change(self) -> Change {
        match self {
            Self::Majority => Change::Quorums { counts: None, by_region: false },
            Self::Sizes { prepare, accept, fast } => Change::Quorums { counts: Some((prepare, accept, fast)), by_region: false },
            Self::ByRegion => Change::Quorums { counts: None, by_region: true },
        }
    }
}

impl NamespaceSettings {
    /// These settings, with those of `defaults` where they have none.
    #[must_use]
    pub fn or(&self, defaults: &Self) -> Self {
        Self {
            quota_bytes: self.quota_bytes.or(defaults.quota_bytes),
            share: self.share.or(defaults.share),
            lead: self.lead.clone().or_else(|| defaults.lead.clone()),
            reads: self.reads.clone().or_else(|| defaults.reads.clone()),
            etcd_port: self.etcd_port.or(defaults.etcd_port),
            zookeeper_port: self.zookeeper_port.or(defaults.zookeeper_port),
            move_interval_ms: self.move_interval_ms.or(defaults.move_interval_ms),
            local_reads_ms: self.local_reads_ms.or(defaults.local_reads_ms),
            open: self.open.or(defaults.open),
            history_ms: self.history_ms.or(defaults.history_ms),
        }
    }

    /// The port for etcd's clients, if there is one.
    pub fn etcd_port(&self) -> Option<u16> {
        self.etcd_port.filter(|port| *port != 0)
    }

    /// The port for ZooKeeper's clients, if there is one.
    pub fn zookeeper_port(&self) -> Option<u16> {
        self.zookeeper_port.filter(|port| *port != 0)
    }

    /// The port that serves only this namespace, in either protocol.
    pub fn own_port(&self) -> Option<u16> {
        self.etcd_port().or(self.zookeeper_port())
    }

    /// The lease of local reads, if they are on.
    pub fn local_reads(&self) -> Option<Duration> {
        self.local_reads_ms.filter(|lease_ms| *lease_ms != 0).map(Duration::from_millis)
    }

    /// The period of the setting `history`, if there is one.
    pub fn history_period_ms(&self) -> Option<u64> {
        self.history_ms.filter(|period_ms| *period_ms != 0)
    }

    /// The pause between two changes of the members. Two minutes is gRPC's longest backoff before it dials an endpoint again.
    pub fn move_interval(&self) -> Duration {
        Duration::from_millis(self.move_interval_ms.unwrap_or(if self.etcd_port().is_some() { 120_000 } else { 0 }))
    }
}

impl fmt::Display for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pinned => f.write_str("pinned"),
            Self::Planned { replicas: 1, .. } => f.write_str("1 replica"),
            Self::Planned { replicas, survive: Survival::Node } => write!(f, "{replicas} replicas"),
            Self::Planned { replicas, survive: Survival::Region } => write!(f, "{replicas} replicas that survive a region"),
            Self::Planned { replicas, survive: Survival::Zone } => write!(f, "{replicas} replicas that survive a zone"),
            Self::Planned { replicas, survive: Survival::EitherRegion } => write!(f, "{replicas} replicas that survive either region"),
        }
    }
}

impl fmt::Display for QuorumChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Majority => f.write_str("majority"),
            Self::Sizes { prepare, accept, .. } => write!(f, "{accept} to write and {prepare} to elect"),
            Self::ByRegion => f.write_str("by region"),
        }
    }
}

impl fmt::Display for RegionRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anywhere => f.write_str("any"),
            Self::Regions(regions) => f.write_str(&regions.join(",")),
            Self::Jurisdiction(jurisdiction) => write!(f, "jurisdiction {jurisdiction}"),
        }
    }
}

wire_struct!(NamespaceSpec { placement, regions, observers, settings });
wire_enum!(Placement { 0 => Pinned, 1 => Planned { replicas, survive } });
wire_enum!(Survival { 0 => Node, 1 => Region, 2 => Zone, 3 => EitherRegion });
wire_enum!(RegionRule { 0 => Anywhere, 1 => Regions(regions), 2 => Jurisdiction(jurisdiction) });
wire_enum!(QuorumChoice { 0 => Majority, 1 => Sizes { prepare, accept, fast }, 2 => ByRegion });

impl Wire for NamespaceSettings {
    fn put(&self, out: &mut Vec<u8>) {
        let Self { quota_bytes, share, lead, reads, etcd_port, zookeeper_port, move_interval_ms, local_reads_ms, open, history_ms } = self;
        if let Some(period_ms) = history_ms {
            out.push(HISTORY_TAG);
            period_ms.put(out);
        }
        if let Some(is_open) = open {
            out.push(OPEN_TAG);
            is_open.put(out);
        }
        if let Some(lease_ms) = local_reads_ms {
            out.push(LOCAL_READS_TAG);
            lease_ms.put(out);
        }
        quota_bytes.put(out);
        share.put(out);
        lead.put(out);
        reads.put(out);
        etcd_port.put(out);
        move_interval_ms.put(out);
        zookeeper_port.put(out);
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let (history_ms, tag) = match r.byte()? {
            HISTORY_TAG => (Some(Wire::get(r)?), r.byte()?),
            tag => (None, tag),
        };
        let (open, tag) = match tag {
            OPEN_TAG => (Some(Wire::get(r)?), r.byte()?),
            tag => (None, tag),
        };
        let (local_reads_ms, quota_bytes) = match tag {
            0 => (None, None),
            1 => (None, Some(Wire::get(r)?)),
            LOCAL_READS_TAG => (Some(Wire::get(r)?), Wire::get(r)?),
            _ => return Err(Malformed { what: "NamespaceSettings" }),
        };
        Ok(Self {
            history_ms,
            open,
            local_reads_ms,
            quota_bytes,
            share: Wire::get(r)?,
            lead: Wire::get(r)?,
            reads: Wire::get(r)?,
            etcd_port: Wire::get(r)?,
            move_interval_ms: Wire::get(r)?,
            zookeeper_port: Wire::get(r)?,
        })
    }
}
