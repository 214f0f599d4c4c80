//! A leader that is [flagged as slow](crate::slow_members) or has [diverged](crate::divergence) transfers its leadership,
//! even if it is preferred or an operator chose it.

use super::preferred_leader::preference_rank;
use super::{ChangeComponents, Membership};
use crate::api::Output;
use concur_peers::Change;

impl Membership {
    /// Proposes a transfer to the most preferred voter that is caught up. A leader must send snapshots, and run its kind's background tasks.
    pub(crate) fn transfer_from_diverged_leader(&self, components: &mut ChangeComponents<'_>, out: &mut Output) {
        let cx = components.group.cx;
        if !cx.is_diverged() || !cx.settings.strategy.traits.has_leader || cx.is_stopping || cx.inspect().leader != Some(cx.me()) {
            return;
        }
        let candidates = components.group.caught_up_members().intersection(cx.settings.config.others());
        let successor = candidates.minus(cx.divergence.diverged_members).iter().min_by_key(|&id| preference_rank(id, cx));
        if successor.is_some_and(|id| self.propose_change(Change::Lead { id }, None, components, out).is_ok()) {
            out.trace_notes.push(("transfer from diverged leader proposed", None));
        }
    }

    /// Proposes a transfer to a voter that is caught up and was fast in the recent rounds: the most preferred, and then the fastest.
    pub(crate) fn transfer_from_slow_leader(&mut self, components: &mut ChangeComponents<'_>, out: &mut Output) {
        let (cx, slow_members) = (components.group.cx, components.slow_members);
        self.slow_voters = slow_members.suspects().union(cx.divergence.diverged_members);
        let is_slow = slow_members.flagged().any(|(id, _)| id == cx.me());
        if !is_slow || !cx.settings.strategy.traits.has_leader || cx.is_stopping || cx.inspect().leader != Some(cx.me()) {
            return;
        }
        let candidates = components.group.caught_up_members().intersection(cx.settings.config.others()).minus(self.slow_voters);
        let successor = candidates.iter().filter_map(|id| Some((preference_rank(id, cx), slow_members.slowness_ms(id)?, id))).min();
        if successor.is_some_and(|(_, _, id)| self.propose_change(Change::Lead { id }, None, components, out).is_ok()) {
            out.trace_notes.push(("transfer from slow leader proposed", None));
        }
    }
}
