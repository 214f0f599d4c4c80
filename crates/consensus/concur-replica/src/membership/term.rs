//! The term that clients see. It never decreases, and all members report the same value: clients such as Patroni reject a member with a
//! lower term.
//!
//! A protocol's ballots restart in every epoch, so the term is the sum of the configuration's base, the epoch, and the ballot of a
//! leader-based protocol. All three are durable. Non-voters know no ballot, so the voters send them the term.

use crate::api::Output;
use crate::context::Context;
use concur_base::Time;
use concur_network::Body;

/// The feature level from which members send terms, and a ballot always adds to the term.
const SHARED_TERM_LEVEL: u32 = 4;
/// The number of elections that may happen between the proposal and the commit of a reconfiguration entry without making the next epoch's
/// base too low.
const BALLOT_MARGIN: u64 = 8;
/// The number of heartbeats after which an unchanged term is resent.
const RESEND_HEARTBEATS: u32 = 16;
/// A higher term from a peer is ignored, since no configuration could encode it.
const TERM_MAX: u64 = 1 << 60;

/// The term that a replica reports to clients and shares with its peers.
#[derive(Debug, Default)]
pub(crate) struct TermTracker {
    /// The highest term that this replica or a peer has reported.
    highest_term: u64,
    /// The last term sent, and when to resend it.
    last_sent_term: u64,
    resend_at: Time,
}

impl TermTracker {
    /// The term to report to clients.
    pub(crate) fn current_term(&self, cx: &Context) -> u64 {
        self.highest_term.max(derived_term(cx))
    }

    /// Remembers the current term, because the next epoch's ballots restart.
    pub(super) fn leave_epoch(&mut self, cx: &Context) {
        self.highest_term = self.current_term(cx);
    }

    /// The base of the next epoch's terms.
    pub(super) fn next_base(&self, cx: &Context) -> u64 {
        let configuration = &cx.settings.configuration;
        let base = configuration.term_base + cx.inspect().ballot + 1;
        if configuration.level < SHARED_TERM_LEVEL {
            return base;
        }
        base.max(self.current_term(cx) - configuration.epoch.0) + BALLOT_MARGIN
    }

    pub(crate) fn handle_term(&mut self, term: u64) {
        if term < TERM_MAX {
            self.highest_term = self.highest_term.max(term);
        }
    }

    /// Sends the term to the members that cannot derive it.
    pub(crate) fn send_term_if_due(&mut self, cx: &Context, out: &mut Output) {
        let (configuration, own_term) = (&cx.settings.configuration, derived_term(cx));
        let term = self.highest_term.max(own_term);
        self.highest_term = term;
        let is_due = term != self.last_sent_term || cx.now >= self.resend_at;
        if configuration.level < SHARED_TERM_LEVEL || !cx.lifecycle.is_voter() || !is_due {
            return;
        }
        let to = if term > own_term { cx.other_members() } else { cx.other_members().minus(configuration.voters()) };
        (self.last_sent_term, self.resend_at) = (term, cx.now + cx.settings.config.heartbeat * RESEND_HEARTBEATS);
        cx.send_body(to, true, Body::Term { term }, out);
    }

    /// Sends the term to a member that has just connected, ahead of the read barrier that completes its startup.
    pub(crate) fn send_term_now(&mut self, cx: &Context, out: &mut Output) {
        self.resend_at = cx.now;
        self.send_term_if_due(cx, out);
    }
}

fn derived_term(cx: &Context) -> u64 {
    let configuration = &cx.settings.configuration;
    let ballot = if cx.settings.strategy.traits.has_leader { cx.inspect().ballot } else { 0 };
    let epoch_count = configuration.epoch.0 + 1;
    // Releases below that level report one of the two summands, depending on the member's role.
    let offset = if configuration.level < SHARED_TERM_LEVEL { epoch_count.max(ballot) } else { epoch_count.saturating_add(ballot) };
    configuration.term_base.saturating_add(offset)
}
