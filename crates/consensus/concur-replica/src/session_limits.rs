//! The limits on the session table: the number of sessions, their gaps, and their cached replies.

use crate::api::{Output, Priority, Refused, Request};
use crate::batch_item::Item;
use crate::context::Context;
use crate::proposer::Proposer;
use crate::proposer::command_queue::QueuedCommand;
use concur_base::Time;
use concur_execution::{AppliedTable, ReplyLimits};

/// The feature level from which every member evicts sessions and replies.
const EVICTION_LEVEL: u32 = 5;

const REPLY_LIMITS: ReplyLimits = ReplyLimits { session_bytes_max: 8 << 20, total_bytes_max: 64 << 20 };
/// The limits below [`EVICTION_LEVEL`]. Older releases have none, so these only prevent logged commands from exhausting the memory.
const LEGACY_REPLY_LIMITS: ReplyLimits = ReplyLimits { session_bytes_max: 32 << 20, total_bytes_max: 128 << 20 };

pub(crate) fn reply_limits(cx: &Context) -> ReplyLimits {
    if cx.settings.configuration.level >= EVICTION_LEVEL { REPLY_LIMITS } else { LEGACY_REPLY_LIMITS }
}

/// Rejects a request that would grow a full table. Only the requests in flight can exceed the limits.
pub(crate) fn check_request(request: &Request, table: &AppliedTable, cx: &Context) -> Result<(), Refused> {
    match *request {
        Request::OpenSession { .. } if table.session_count() >= cx.settings.sessions_max => Err(Refused::Busy),
        // Clients open another session, as they do after an expiry.
        Request::Command { session: Some(position), .. } | Request::CommandAfter { session: Some(position), .. }
            if !table.has_room_for(position) =>
        {
            Err(Refused::NoSession)
        }
        _ => Ok(()),
    }
}

/// Evicts sessions from a nearly full table, so that abandoned sessions do not lock out new clients.
#[derive(Debug, Default)]
pub(crate) struct SessionEvictor {
    next_proposal_at: Time,
}

impl SessionEvictor {
    /// Every voter proposes the eviction. A duplicate removes only as many sessions as were opened in between.
    pub(crate) fn propose_if_due(&mut self, table: &AppliedTable, proposer: &mut Proposer, cx: &Context, out: &mut Output) {
        let can_propose = cx.settings.configuration.level >= EVICTION_LEVEL && cx.lifecycle.is_voter() && !cx.is_stopping;
        if can_propose && cx.now >= self.next_proposal_at && table.session_count() > cx.settings.sessions_max / 10 * 9 {
            self.next_proposal_at = cx.now + cx.settings.config.election;
            let eviction = Item::EvictSessions { kept_count: cx.settings.sessions_max as u64 / 10 * 8 };
            let command = QueuedCommand::new(None, eviction, self.next_proposal_at);
            proposer.enqueue_command(QueuedCommand { priority: Priority::Maintenance, ..command }, cx, out);
        }
    }
}
