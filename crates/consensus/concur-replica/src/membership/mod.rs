//! `Membership` proposes changes of the members and of the leader, and keeps the state that spans an epoch change.

mod automatic_changes;
mod backoff;
mod failback;
mod future_epoch_buffer;
mod leader_tenure;
mod preferred_leader;
mod reconfiguration;
mod slow_leader;
mod stalls;
mod term;
mod tie_break;

use crate::api::Output;
use crate::context::Context;
use crate::peers::group_view::GroupView;
use crate::proposer::Proposer;
use crate::replication::Replication;
use crate::slow_members::SlowMembers;
use crate::storage::Storage;
use concur_base::{ReplicaSet, Time};
use concur_peers::Configuration;
use failback::Failback;
use future_epoch_buffer::FutureEpochBuffer;
use leader_tenure::LeaderTenure;
use std::time::Duration;
use term::TermTracker;
use tie_break::TieBreak;
pub(crate) use tie_break::announce_stop;

/// A replica's local state about epochs, members and leaders.
#[derive(Debug)]
pub(crate) struct Membership {
    /// When this replica first noticed that a member can be promoted.
    promotable_since: Option<Time>,
    /// When this replica first noticed that the feature level can be raised, or that the configuration needs confirmation.
    auto_change_due_since: Option<Time>,
    /// Another initial member has derived a different cluster id.
    needs_confirmation: bool,
    tenure: LeaderTenure,
    /// The voters to which leadership is not transferred automatically.
    slow_voters: ReplicaSet,
    pub(crate) terms: TermTracker,
    pub(crate) tie_break: TieBreak,
    failback: Failback,
    /// Messages of epochs that this replica has not entered yet.
    pub(crate) future_messages: FutureEpochBuffer,
    /// The configuration has changed and has not yet been passed to the driver.
    has_unreported_configuration: bool,
    epoch_change_duration: Option<Duration>,
}

/// The other components that proposing a change needs.
pub(crate) struct ChangeComponents<'a> {
    pub(crate) group: GroupView<'a>,
    pub(crate) storage: &'a Storage,
    pub(crate) slow_members: &'a SlowMembers,
    pub(crate) proposer: &'a mut Proposer,
    pub(crate) replication: &'a mut Replication,
}

impl Membership {
    pub(crate) fn new(now: Time) -> Self {
        Self {
            promotable_since: None,
            auto_change_due_since: None,
            needs_confirmation: false,
            tenure: LeaderTenure::new(now),
            slow_voters: ReplicaSet::EMPTY,
            terms: TermTracker::default(),
            tie_break: TieBreak::default(),
            failback: Failback::default(),
            future_messages: FutureEpochBuffer::default(),
            has_unreported_configuration: true,
            epoch_change_duration: None,
        }
    }

    /// Makes `configuration` the current configuration. `is_fresh_start` is whether this replica applied the entry that started its epoch.
    pub(crate) fn adopt_configuration(&mut self, configuration: Configuration, is_fresh_start: bool, cx: &mut Context) {
        self.terms.leave_epoch(cx);
        let previous = cx.settings.configuration.clone();
        if let Err(error) = cx.settings.adopt_configuration(configuration) {
            panic!("{error}: a configuration must be checked before it is proposed");
        }
        self.begin_epoch_tenure(is_fresh_start, cx);
        self.tie_break.leave_epoch(&previous, cx);
        self.failback.record_epoch(&previous, tie_break::has_tie_break(cx), cx);
        self.promotable_since = None;
        self.has_unreported_configuration = true;
    }

    /// Passes the configuration to the driver if it has changed.
    pub(crate) fn report_configuration(&mut self, cx: &Context, out: &mut Output) {
        if std::mem::take(&mut self.has_unreported_configuration) {
            out.configuration = Some(cx.settings.configuration.clone());
        }
    }

    /// Makes the voters agree on one configuration, because another initial member has derived a different cluster id.
    pub(crate) fn request_confirmation(&mut self) {
        self.needs_confirmation = true;
    }

    pub(crate) fn record_epoch_change(&mut self, duration: Duration) {
        self.epoch_change_duration = Some(duration);
    }

    /// How long the last epoch change took.
    pub(crate) fn epoch_change_duration(&self) -> Option<Duration> {
        self.epoch_change_duration
    }
}
