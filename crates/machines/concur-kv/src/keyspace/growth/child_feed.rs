//! `ChildFeed` holds the imports that are on their way to one child, and what the [driver](super::GrowthDriver) knows of that child.
//!
//! One request is in flight at a time, so imports cannot overtake each other. It carries all the imports that were read meanwhile, and
//! the child proposes them together. A distant child therefore gets larger requests than a near one.

use super::command::{Import, ImportPosition};
use super::state::{GrowthPhase, GrowthStatus};
use crate::Revision;
use crate::cross_txn::{CrossError, CrossReply};
use concur_base::Time;
use std::time::Duration;

/// The pause after a failed request.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The pause after a refusal, such as that of a full disk. It lasts, and each attempt costs a page.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);
/// A request that takes longer is also delaying other groups' messages, so the next ones are smaller.
const SLOW_REQUEST: Duration = Duration::from_millis(500);
/// The most imports in one request.
const WINDOW_MAX: usize = 4;

#[derive(Debug)]
pub(super) struct ChildFeed {
    /// The child's index in the new route.
    pub(super) index: u32,
    state: ChildState,
    queue: Vec<Import>,
    /// When the last queued import was read, if its page had all of the parent's changes.
    queue_complete_at: Option<Time>,
    /// The number of imports that may wait.
    window: usize,
    request: Option<Request>,
    retry_at: Time,

    /// The revision that the child has confirmed.
    copied_revision: Revision,
    /// The child has confirmed all changes that the parent had at this time.
    pub(super) complete_at: Option<Time>,
    /// Why the last request has failed, until an import succeeds.
    pub(super) failure: Option<FeedFailure>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ChildState {
    /// The next request only asks for the child's status.
    Unknown,
    /// `end` is the child's position once it has applied every import that was sent or queued.
    Closed {
        end: Option<ImportPosition>,
    },
    Open,
}

#[derive(Debug, Clone, Copy)]
struct Request {
    sent_at: Time,
    /// The position to which its imports lead; `None` if it only asks for the status.
    end: Option<ImportPosition>,
    complete_at: Option<Time>,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum FeedFailure {
    NoReply,
    Refused(CrossError),
}

impl ChildFeed {
    pub(super) fn new(index: u32) -> Self {
        Self {
            index,
            state: ChildState::Unknown,
            queue: Vec::new(),
            queue_complete_at: None,
            window: 1,
            request: None,
            retry_at: Time::default(),
            copied_revision: Revision(0),
            complete_at: None,
            failure: None,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.state == ChildState::Open
    }

    /// Whether the child has neither answered nor failed yet.
    pub(super) fn is_unheard(&self) -> bool {
        self.state == ChildState::Unknown && self.failure.is_none()
    }

    pub(super) fn refusal(&self) -> Option<CrossError> {
        if let Some(FeedFailure::Refused(error)) = self.failure { Some(error) } else { None }
    }

    /// The position from which the child's next import must continue, if it is known to be closed.
    pub(super) fn next_position(&self) -> Option<Option<ImportPosition>> {
        if let ChildState::Closed { end } = self.state { Some(end) } else { None }
    }

    /// Whether another import may wait. A sealed parent's last page never waits for a full queue, because clients wait for that page.
    pub(super) fn has_room(&self, window_max: usize, is_sealed: bool) -> bool {
        self.queue.len() < self.window.min(window_max) + usize::from(is_sealed)
    }

    /// The share of the revisions up to `revision` that the child has confirmed.
    pub(super) fn copied_percent(&self, revision: Revision) -> u32 {
        let percent = i128::from(self.copied_revision.0) * 100 / i128::from(revision.0.max(1));
        if self.is_open() { 100 } else { percent.clamp(0, 100) as u32 }
    }

    /// `complete_at` is the time of the page, if that had all of the parent's changes.
    pub(super) fn push(&mut self, import: Import, end: ImportPosition, complete_at: Option<Time>) {
        self.state = ChildState::Closed { end: Some(end) };
        self.queue.push(import);
        self.queue_complete_at = complete_at;
    }

    /// Records that the parent has nothing beyond the child's [next position](Self::next_position).
    pub(super) fn note_no_changes(&mut self, now: Time) {
        if self.queue.is_empty() && self.request.is_none() {
            self.complete_at = Some(now);
            self.failure = None;
        }
    }

    /// The imports of the next request, if one is due.
    pub(super) fn take_request(&mut self, now: Time) -> Option<Vec<Import>> {
        if self.request.is_some() || now < self.retry_at {
            return None;
        }
        let end = match self.state {
            ChildState::Unknown => None,
            ChildState::Closed { end } if !self.queue.is_empty() => end,
            ChildState::Closed { .. } | ChildState::Open => return None,
        };

        self.request = Some(Request { sent_at: now, end, complete_at: self.queue_complete_at.take() });
        Some(std::mem::take(&mut self.queue))
    }

    pub(super) fn handle_reply(&mut self, reply: Option<CrossReply>, now: Time) {
        let Some(request) = self.request.take() else { return };
        match reply {
            Some(CrossReply::Growth(status)) => self.handle_status(status, request, now),
            Some(CrossReply::Refused(error)) => self.handle_failure(FeedFailure::Refused(error), now),
            _ => self.handle_failure(FeedFailure::NoReply, now),
        }
    }

    fn handle_status(&mut self, status: GrowthStatus, request: Request, now: Time) {
        if status.opened_at.is_some() {
            self.failure = None;
            return self.restart_at(ChildState::Open);
        }

        let position = if let GrowthPhase::Closed { position } = status.phase { position } else { None };
        self.copied_revision = position.map_or(Revision(0), ImportPosition::revision);
        // Another leader's imports may have overtaken these, or the child is still removing the keys of an earlier copy.
        if request.end.is_none() || position != request.end {
            return self.restart_at(ChildState::Closed { end: position });
        }

        self.failure = None;
        self.complete_at = request.complete_at.or(self.complete_at);
        self.window = if now.since(request.sent_at) < SLOW_REQUEST { (self.window + 1).min(WINDOW_MAX) } else { self.window.div_ceil(2) };
    }

    /// The imports may still be applied, so only the child can tell where to continue.
    fn handle_failure(&mut self, failure: FeedFailure, now: Time) {
        self.restart_at(ChildState::Unknown);
        self.failure = Some(failure);
        self.complete_at = None;
        self.window = 1;
        self.retry_at = now + if self.refusal().is_some() { REFUSAL_DELAY } else { RETRY_DELAY };
    }

    fn restart_at(&mut self, state: ChildState) {
        self.state = state;
        self.queue.clear();
        self.queue_complete_at = None;
    }
}
