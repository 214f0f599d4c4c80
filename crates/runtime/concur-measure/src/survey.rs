//! [`Survey`] is the reply to the `Measure` call: the measurements of every node that responded.

use crate::latencies::Latencies;
use crate::traffic::Traffic;
use concur_base::{MemberState, wire_struct};
use serde::Serialize;
use std::collections::BTreeMap;

/// The version of the encodings in this module. It precedes a [`Survey`], and a node's reply to a peer.
pub const SURVEY_FORMAT: u8 = 2;

/// The measurements of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Survey {
    /// The nodes that responded, sorted by name.
    pub nodes: Vec<NodeMeasurements>,
    /// The other nodes, sorted by name.
    pub unreachable: Vec<UnreachableNode>,
}

/// A node that did not respond to the node that gathered the survey, or whose release does not measure.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct UnreachableNode {
    /// Its name.
    pub name: String,
    /// Its region, or empty.
    pub region: String,
}

/// The measurements of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct NodeMeasurements {
    /// Its name.
    pub name: String,
    /// Its region, or empty.
    pub region: String,
    /// Its release.
    pub version: String,
    /// The period that the measurements cover. It is at most the requested one, and ends with the call.
    pub window_ms: u64,
    /// Its heartbeat interval.
    pub heartbeat_ms: u64,
    /// Its election timeout.
    pub election_timeout_ms: u64,
    /// The round trips to the peers that have responded recently, by name. They include an emulated distance.
    pub round_trips: BTreeMap<String, RoundTrip>,
    /// The syncs of its log.
    pub syncs: Latencies,
    /// For each thread that runs namespaces, the share of the time in which it was busy, in percent.
    pub thread_busy_percent: Vec<u64>,
    /// The successful requests of all its namespaces.
    pub requests: u64,
    /// The requests that it rejected because of overload.
    pub refused: u64,
    /// The requests that timed out, or found no leader.
    pub failed: u64,
    /// The errors of its storage, such as a full disk.
    pub errors: Vec<String>,
    /// The namespaces that it hosts, sorted by name.
    pub namespaces: Vec<NamespaceMeasurements>,
}

/// The round trip to a peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct RoundTrip {
    /// The shortest.
    pub min_us: u64,
    /// The median.
    pub median_us: u64,
}

/// One member's view of a namespace, and the requests that it served.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct NamespaceMeasurements {
    /// The namespace.
    pub name: String,
    /// This member's role.
    #[serde(serialize_with = "serialize_role")]
    pub role: MemberState,
    /// The leader, or the acting leader of a leaderless strategy; empty if none is known.
    pub leader: String,
    /// The epoch.
    pub epoch: u64,
    /// The strategy.
    pub strategy: String,
    /// Whether it is ordered per key.
    pub is_per_key: bool,
    /// Whether its execution is `everywhere`.
    pub executes_everywhere: bool,
    /// Whether its volume is `thrifty`.
    pub is_thrifty: bool,
    /// Whether an operator chose this leader, which overrides `lead`.
    pub is_leader_chosen: bool,
    /// The sizes of its prepare, accept and fast quorums, unless they are the strategy's own.
    pub quorum_sizes: Option<(u64, u64, u64)>,
    /// Whether its quorums are by region.
    pub quorums_by_region: bool,
    /// Its members.
    pub members: Vec<MemberView>,
    /// The period that `traffic` covers. It begins after the latest change of the leader or the epoch, so it may be shorter than the node's.
    pub window_ms: u64,
    /// The requests that this member served.
    pub traffic: Traffic,
    /// Its active alarms, such as `NOSPACE`.
    pub alarms: Vec<String>,
}

/// A member of a namespace, as another member sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct MemberView {
    /// Its name.
    pub name: String,
    /// Its replica id, by which changes name it.
    pub id: u8,
    /// Its role in the configuration: a voter, an observer, or joining.
    #[serde(serialize_with = "serialize_role")]
    pub role: MemberState,
    /// The weight of its vote.
    pub weight: u64,
    /// Whether it is connected.
    pub is_connected: bool,
}

fn serialize_role<S: serde::Serializer>(role: &MemberState, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(role)
}

wire_struct!(Survey { nodes, unreachable });
wire_struct!(UnreachableNode { name, region });
wire_struct!(RoundTrip { min_us, median_us });
wire_struct!(MemberView { name, id, role, weight, is_connected });
wire_struct!(NodeMeasurements {
    name,
    region,
    version,
    window_ms,
    heartbeat_ms,
    election_timeout_ms,
    round_trips,
    syncs,
    thread_busy_percent,
    requests,
    refused,
    failed,
    errors,
    namespaces,
});
wire_struct!(NamespaceMeasurements {
    name,
    role,
    leader,
    epoch,
    strategy,
    is_per_key,
    executes_everywhere,
    is_thrifty,
    is_leader_chosen,
    quorum_sizes,
    quorums_by_region,
    members,
    window_ms,
    traffic,
    alarms,
});
