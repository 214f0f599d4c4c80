//! The events of an ordinary run's clients, operator and faults.

use crate::cluster::events::ModeEvent;
use crate::cluster::local_group::Requester;
use crate::hash::{mix, mix_u64};
use crate::world::chase::Strike;
use crate::world::client::InflightRequest;
use crate::world::overload_state::Purpose;
use concur_base::{Frontier, ReplicaId, ReplicaSet};
use concur_replica::{Refused, Reply};

/// A scheduled event. `boot` is the node's boot count when the event was scheduled; the event is ignored if that process has ended.
#[derive(Debug, Clone)]
pub(crate) enum Event {
    /// A client's request arrives.
    Request { node: usize, inflight: Box<InflightRequest> },
    /// A reply arrives at a client, or at the operator.
    Reply { group: usize, to: Requester, attempt: u32, result: Result<Reply, Refused>, applied_frontier: Frontier },
    /// A client's request times out.
    ClientTimeout { group: usize, client: usize, attempt: u32 },
    /// The operator's request times out.
    OperatorTimeout { group: usize, task: usize, attempt: u32 },
    /// A planned change is due.
    ChangeDue { group: usize, task: usize },
    /// A group's operator checks for members to repair.
    Maintenance { group: usize },
    /// An added machine starts the group's replica for the first time.
    StartMember { group: usize, node: usize, id: ReplicaId },
    /// A removed machine is stopped permanently.
    Retire { group: usize, node: usize, id: ReplicaId },
    /// A machine whose disk was lost gets an empty one with a new incarnation.
    ReplaceDisk { node: usize },
    /// A node that was seen changing epoch or transferring a snapshot loses power, if it still runs.
    ReconfigCrash { node: usize, boot: u64 },
    /// An ambush cuts these machines off from the others, or reconnects them.
    AmbushPartition { machines: ReplicaSet, is_cut: bool },
    /// The lease holder sends its next request.
    AdvanceLeaseHolder,
    /// A client retries its operation or begins the next.
    AdvanceClient { group: usize, client: usize },
    /// A recurring fault is injected again.
    RepeatEpisode(usize),
    /// The chase strikes a node.
    Strike { node: usize, strike: Strike },
    /// A strike's isolation ends.
    EndStrike { strike_number: u64 },
    /// All faults are healed.
    Heal,
    /// The periodic checks run.
    PeriodicCheck,
    /// A machine whose rate is limited has sent a packet.
    PacketSent { node: usize, boot: u64 },
    /// A process that had used up its CPU quota runs again.
    QuotaRefilled { node: usize, boot: u64 },
    /// An event of an overload run's phases or clients.
    Overload(OverloadEvent),
}

/// An event of an overload run's phases or clients.
#[derive(Debug, Clone, Copy)]
pub(crate) enum OverloadEvent {
    BeginPlannedLoad,
    BeginDisturbance,
    EndDisturbance,
    Tick { number: u32 },
    PlannedWrite { number: u32 },
    FloodWrite { number: u32, attempt: u32 },
    ClosedLoopWrite { client: u32 },
    QuietRequest { node: usize, purpose: Purpose },
}

impl ModeEvent for Event {
    fn node(&self) -> Option<usize> {
        match self {
            Self::Request { node, .. } | Self::PacketSent { node, .. } | Self::QuotaRefilled { node, .. } => Some(*node),
            _ => None,
        }
    }

    fn mix_content(&self, hash: u64) -> Option<u64> {
        let Self::Reply { group, to, attempt, result, .. } = self else { return None };
        let body = result.as_ref().map_or(&[][..], |reply| &reply.body[..]);
        let to = match to {
            Requester::Client(client) => *client as u64,
            Requester::Operator(task) => 1 << 16 | *task as u64,
            Requester::OpenLoop(index) => 1 << 17 | *index as u64,
            Requester::Reader(_) => 1 << 18,
            Requester::LeaseHolder(_) => 1 << 19,
        } | (*group as u64) << 20;
        Some(mix(mix_u64(hash, to << 32 | u64::from(*attempt)), body))
    }
}
