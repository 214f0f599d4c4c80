//! `Shared` is the state that all connections use, and `Context` lends it to one of them for one call.

use super::pending_logins::PendingLogins;
use super::statistics::Counters;
use super::watches::Watches;
use crate::{ConnectionId, Effect, MemberInfo, ProposalId, ServerConfig};
use concur_base::Time;
use concur_base::wire::Wire;
use concur_tree::{Command, Generation, JournalPosition, SessionId, Tree, Zxid};
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Context<'a> {
    pub(super) shared: &'a mut Shared,
    pub(super) tree: &'a Tree,
    pub(super) now: Time,
    pub(super) out: &'a mut Vec<Effect>,
}

pub(super) struct Shared {
    pub(super) config: ServerConfig,
    pub(super) member: MemberInfo,
    /// The established connections, by session.
    pub(super) sessions: BTreeMap<SessionId, (Generation, ConnectionId)>,
    pub(super) pending_logins: PendingLogins,
    pub(super) watches: Watches,
    /// The end of the journal entries whose events have been queued.
    pub(super) cursor: JournalPosition,
    /// The zxid up to which events have been queued. While a step's replies are handled, it is behind the tree's.
    pub(super) zxid: Zxid,
    /// The cost of the events in the current call of `emit_events`.
    pub(super) event_cost: usize,
    /// The connections that continue in the next `after_apply`.
    pub(super) deferred: BTreeSet<ConnectionId>,
    pub(super) renewals: Renewals,
    pub(super) proposals: BTreeMap<ProposalId, Proposal>,
    pub(super) counters: Counters,
    next_proposal: u64,
}

/// The purpose of an unanswered proposal.
pub(super) enum Proposal {
    Connection { connection: ConnectionId, proposed_at: Time },
    Renewal { connections: Vec<ConnectionId>, proposed_at: Time },
    Maintenance(MaintenanceTask),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MaintenanceTask {
    History,
    Settings,
    Ensemble,
}

/// The sessions that the next `RenewSessions` lists.
#[derive(Default)]
pub(super) struct Renewals {
    pub(super) due: BTreeSet<ConnectionId>,
    /// The sessions of closed connections whose last requests have not been counted as life yet.
    pub(super) departed: Vec<(SessionId, Generation)>,
    /// Whether a client waits for the renewal, so that it should not wait for a tick too.
    pub(super) is_urgent: bool,
    pub(super) inflight_count: usize,
}

impl Shared {
    pub(super) fn new(config: ServerConfig, tree: &Tree) -> Self {
        Self {
            config,
            member: MemberInfo::default(),
            sessions: BTreeMap::new(),
            pending_logins: PendingLogins::default(),
            watches: Watches::default(),
            cursor: tree.journal_end(),
            zxid: Zxid(tree.zxid().0 - u64::from(tree.is_applying())),
            event_cost: 0,
            deferred: BTreeSet::new(),
            renewals: Renewals::default(),
            proposals: BTreeMap::new(),
            counters: Counters::default(),
            next_proposal: 0,
        }
    }

    pub(super) fn is_serving(&self, tree: &Tree) -> bool {
        self.member.is_serving && tree.history() == Some(self.member.history)
    }

    pub(super) fn register(&mut self, proposal: Proposal) -> ProposalId {
        let id = ProposalId(self.next_proposal);
        self.next_proposal += 1;
        self.proposals.insert(id, proposal);
        id
    }

    pub(super) fn propose(&mut self, command: &Command, proposal: Proposal, out: &mut Vec<Effect>) -> ProposalId {
        let connection = if let Proposal::Connection { connection, .. } = proposal { Some(connection) } else { None };
        let id = self.register(proposal);
        out.push(Effect::Propose { id, command: command.to_bytes(), connection });
        id
    }
}

impl Context<'_> {
    pub(super) fn propose(&mut self, connection: ConnectionId, command: &Command) -> ProposalId {
        self.shared.propose(command, Proposal::Connection { connection, proposed_at: self.now }, self.out)
    }

    /// Whether all events of the tree's state have been queued, so that a client may see that state.
    pub(super) fn is_current(&self) -> bool {
        self.shared.cursor == self.tree.journal_end() && !self.tree.is_applying()
    }
}
