//! The term that clients see. It never decreases, and all members report the same value: clients such as Patroni reject a member with a
//! lower term.
//!
//! A protocol's ballots restart in every epoch, so the term is the sum of the configuration's base, the epoch, and the ballot of a
//! leader-based protocol. All three are durable. Non-voters know no ballot, so the voters send them the term.

use crate::api::Output;
use crate::replica::Replica;
use concur_core::StateMachine;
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

impl<M: StateMachine> Replica<M> {
    /// The term to report to clients.
    pub fn term(&self) -> u64 {
        self.terms.highest.max(self.derived_term())
    }

    fn derived_term(&self) -> u64 {
        let configuration = &self.settings.configuration;
        let ballot = if self.settings.strategy.traits.has_leader { self.inspect().ballot } else { 0 };
        let epochs = configuration.epoch.0 + 1;
        // Releases below that level report one of the two summands, depending on the member's role.
        let offset = if configuration.level < SHARED_TERM_LEVEL { epochs.max(ballot) } else { epochs.saturating_add(ballot) };
        configuration.term_base.saturating_add(offset)
    }

    /// The base of the next epoch's terms.
    pub(crate) fn next_term_base(&self) -> u64 {
        let configuration = &self.settings.configuration;
        let base = configuration.term_base + self.inspect().ballot + 1;
        if configuration.level < SHARED_TERM_LEVEL {
            return base;
        }
        base.max(self.term() - configuration.epoch.0) + BALLOT_MARGIN
    }

    pub(crate) fn handle_term(&mut self, term: u64) {
        if term < TERM_MAX {
            self.terms.highest = self.terms.highest.max(term);
        }
    }

    /// Sends the term to the members that cannot derive it.
    pub(crate) fn share_term(&mut self, out: &mut Output) {
        let (configuration, derived) = (&self.settings.configuration, self.derived_term());
        let term = self.terms.highest.max(derived);
        self.terms.highest = term;
        let is_due = term != self.terms.sent || self.now >= self.terms.resend_at;
        if configuration.level < SHARED_TERM_LEVEL || !self.lifecycle.is_voter() || !is_due {
            return;
        }
        let to = if term > derived { self.other_members() } else { self.other_members().minus(configuration.voters()) };
        (self.terms.sent, self.terms.resend_at) = (term, self.now + self.settings.config.heartbeat * RESEND_HEARTBEATS);
        self.send_body(to, true, Body::Term { term }, out);
    }

    /// Sends the term to a member that has just connected, ahead of the read barrier that completes its startup.
    pub(crate) fn share_term_now(&mut self, out: &mut Output) {
        self.terms.resend_at = self.now;
        self.share_term(out);
    }
}
