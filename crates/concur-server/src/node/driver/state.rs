//! The driver's state.

use super::behind::SharedBehind;
use super::clock::{Clock, Nodes};
use super::group::{Group, LocalReplica};
use super::reach::Reach;
use super::views::Views;
use crate::seldom::Seldom;
use concur_core::{GroupId, StateMachine};
use std::pin::Pin;
use std::time::{Duration, Instant};
use tokio::time::Sleep;

/// The driver of the groups of one thread.
pub(crate) struct Driver<M: StateMachine> {
    pub(super) views: Views,
    /// In the order of their ids.
    pub(super) groups: Vec<Group<M>>,
    pub(super) behind: SharedBehind,
    /// Declared after everything that uses the engine's file: dropping the host lets another process take the directory.
    pub(super) host: Reach,
    pub(super) clock: Clock,
    pub(super) nodes: Nodes,
    pub(super) timer: Pin<Box<Sleep>>,
    pub(super) timer_wakes: Seldom,
    pub(super) tick_at: Instant,
    /// Nothing becomes durable in the engine.
    pub(super) engine_waits: bool,
    /// The node stops, and no client's stream may stay open.
    pub(super) closing: bool,
    /// The present turn is the last.
    pub(super) ended: bool,
}

impl<M: StateMachine> Driver<M> {
    /// Must be called on the runtime.
    pub(crate) fn new(mut groups: Vec<Group<M>>, behind: SharedBehind, host: Reach, clock: Clock) -> Self {
        groups.sort_by_key(|group| group.local.id);
        let (timer, tick_at) = (Box::pin(tokio::time::sleep(Duration::ZERO)), Instant::now());
        let (views, nodes, timer_wakes) = Default::default();
        Self { views, groups, behind, host, clock, nodes, timer, timer_wakes, tick_at, engine_waits: false, closing: false, ended: false }
    }

    /// The replica of one of this driver's groups.
    pub(super) fn local(&mut self, id: GroupId) -> &mut LocalReplica<M> {
        let at = self.groups.binary_search_by_key(&id, |group| group.local.id).expect("a driver hears only of its own groups");
        &mut self.groups[at].local
    }
}
