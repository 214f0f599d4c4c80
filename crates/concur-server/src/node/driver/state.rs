//! The driver's state.

use super::clock::{Clock, ConnectedNodes};
use super::group::{Group, LocalReplica};
use super::host_link::HostLink;
use super::views::Views;
use super::write_behind::SharedWriteBehind;
use crate::wake_gate::WakeGate;
use concur_core::{GroupId, StateMachine};
use std::pin::Pin;
use std::time::{Duration, Instant};
use tokio::time::Sleep;

/// The driver of the groups of one thread.
pub(crate) struct Driver<M: StateMachine> {
    pub(super) views: Views,
    /// Sorted by group id.
    pub(super) groups: Vec<Group<M>>,
    pub(super) write_behind: SharedWriteBehind,
    /// Declared after all users of the engine's file, because dropping the host releases the directory lock.
    pub(super) host: HostLink,
    pub(super) clock: Clock,
    pub(super) nodes: ConnectedNodes,
    pub(super) timer: Pin<Box<Sleep>>,
    pub(super) timer_gate: WakeGate,
    pub(super) tick_at: Instant,
    /// The engine cannot make changes durable.
    pub(super) is_engine_stalled: bool,
    /// The node is shutting down, and all client streams must close.
    pub(super) is_closing: bool,
    /// The current iteration is the last.
    pub(super) is_stopped: bool,
}

impl<M: StateMachine> Driver<M> {
    /// Must be called on the runtime.
    pub(crate) fn new(mut groups: Vec<Group<M>>, write_behind: SharedWriteBehind, host: HostLink, clock: Clock) -> Self {
        groups.sort_by_key(|group| group.local.id);
        let (timer, tick_at) = (Box::pin(tokio::time::sleep(Duration::ZERO)), Instant::now());
        let (views, nodes, timer_gate) = Default::default();
        Self {
            views,
            groups,
            write_behind,
            host,
            clock,
            nodes,
            timer,
            timer_gate,
            tick_at,
            is_engine_stalled: false,
            is_closing: false,
            is_stopped: false,
        }
    }

    /// The replica of one of this driver's groups.
    pub(super) fn local(&mut self, id: GroupId) -> &mut LocalReplica<M> {
        let index =
            self.groups.binary_search_by_key(&id, |group| group.local.id).expect("a driver receives notices only for its own groups");
        &mut self.groups[index].local
    }
}
