//! `LockWaiters` holds this replica's requests that have met a [lock](KeyLocks) in the state machine, so that clients need no retry logic.
//!
//! A blocked request has had no effect. Once its keys are free it is tried again, and may be blocked again. It keeps its age until it is
//! answered, and the replica holds one reservation for all requests above [`RESERVATION_DELAY`]. Later commands may overtake a blocked one.

use crate::api::{Output, Refused, RequestId};
use crate::batch_item::Item;
use crate::context::{Context, RETRY_DELAY_MIN};
use bytes::Bytes;
use concur_base::{Footprint, KeyLocks, RESERVATION_DELAY, Time, Wire};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time for a client's retry to arrive, and to wait for [`RESERVATION_DELAY`].
const RETRY_GRACE: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(crate) struct LockWaiters {
    waiters: BTreeMap<RequestId, Waiter>,
    bytes: usize,
    arrival_count: u64,
    /// The version of the locks at which all waiters were last checked.
    checked_version: u64,
    /// The last proposed reservation, and when to renew it.
    reservation: Option<(Bytes, Time)>,
    /// When the reservation may have to change.
    review_at: Option<Time>,
    /// The reservation outlasts a write that has timed out until then, so that the client's retry keeps its rank.
    kept_until: Time,
}

/// The way to try a request again.
#[derive(Debug)]
pub(crate) enum Retry {
    /// Commit this item.
    Propose(Item),
    /// Serve this query, whose barrier is applied.
    Read(Option<Bytes>),
}

#[derive(Debug)]
pub(crate) struct BlockedRequest {
    pub(crate) request_id: RequestId,
    pub(crate) deadline: Time,
    pub(crate) keys: Footprint,
    pub(crate) retry: Retry,
}

#[derive(Debug)]
struct Waiter {
    arrival: u64,
    reserve_at: Time,
    deadline: Time,
    keys: Footprint,
    bytes: usize,
    /// `None` while another component has the request.
    retry: Option<Retry>,
}

impl LockWaiters {
    pub(crate) fn is_idle(&self) -> bool {
        self.waiters.is_empty()
    }

    /// Holds a request, or rejects it if too many wait.
    pub(crate) fn hold(&mut self, BlockedRequest { request_id, deadline, keys, retry }: BlockedRequest, cx: &Context, out: &mut Output) {
        let (bytes, note, retry) = match retry {
            Retry::Propose(item) => (item.size_bytes(), "command waits for a lock", Retry::Propose(detach(&item))),
            Retry::Read(query) => (query.as_ref().map_or(0, Bytes::len), "read waits for a lock", Retry::Read(query)),
        };
        out.trace_notes.push((note, None));
        if let Some(waiter) = self.waiters.get_mut(&request_id) {
            waiter.retry = Some(retry);
            return;
        }
        let (bytes, reserve_at) = (bytes + keys.size_bytes(), cx.now + RESERVATION_DELAY);
        // The driver limits all requests in flight, so waiters must leave room for other keys.
        if self.waiters.len() > cx.settings.pending_commands_max / 4 || self.bytes > cx.settings.pending_bytes_max / 4 {
            return out.replies.push((request_id, Err(Refused::Busy)));
        }
        let waiter = Waiter { arrival: self.arrival_count, reserve_at, deadline, keys: detach(&keys), bytes, retry: Some(retry) };
        self.waiters.insert(request_id, waiter);
        (self.bytes, self.arrival_count) = (self.bytes + bytes, self.arrival_count + 1);
        self.review_at = Some(self.review_at.map_or(reserve_at, |at| at.min(reserve_at)));
    }

    /// Takes the requests whose keys are free, in arrival order.
    pub(crate) fn take_released(&mut self, locks: &dyn KeyLocks) -> Vec<BlockedRequest> {
        if std::mem::replace(&mut self.checked_version, locks.version()) == locks.version() {
            return Vec::new();
        }
        let mut released = BTreeMap::new();
        for (&request_id, waiter) in &mut self.waiters {
            if let Some(retry) = waiter.retry.take_if(|_| !locks.is_locked(&waiter.keys)) {
                released.insert(waiter.arrival, BlockedRequest { request_id, deadline: waiter.deadline, keys: waiter.keys.clone(), retry });
            }
        }
        released.into_values().collect()
    }

    /// The command that changes, renews or ends this replica's reservation, if one is due.
    pub(crate) fn take_reservation_command(&mut self, locks: &dyn KeyLocks, cx: &Context) -> Option<Bytes> {
        self.review_at.take_if(|at| *at <= cx.now)?;
        let (holder, renewal_interval) = (cx.me().0.into(), cx.settings.config.election.max(RETRY_DELAY_MIN));
        self.review_at = (!self.waiters.is_empty()).then(|| cx.now + (RESERVATION_DELAY / 4).min(renewal_interval));
        let mut starved_keys = self.waiters.values().filter(|waiter| waiter.reserve_at <= cx.now).map(|waiter| &waiter.keys);
        let Some(command) = locks.reserve_command(holder, &mut starved_keys) else {
            if cx.now < self.kept_until {
                self.review_at.get_or_insert(self.kept_until);
                return None;
            }
            return self.reservation.take().map(|_| locks.release_command(holder));
        };
        if self.reservation.as_ref().is_some_and(|(proposed, renew_at)| *proposed == command && cx.now < *renew_at) {
            return None;
        }
        self.reservation = Some((command.clone(), cx.now + renewal_interval));
        Some(command)
    }

    /// Rejects the held requests whose deadline is at or before `until`.
    pub(crate) fn reject(&mut self, until: Time, error: Refused, out: &mut Output) {
        for (&request_id, waiter) in self.waiters.iter_mut().filter(|(_, waiter)| waiter.deadline <= until) {
            out.replies.extend(waiter.retry.take().map(|_| (request_id, Err(error))));
        }
    }

    /// Forgets the requests that have a reply in `out.replies[first_reply..]`.
    pub(crate) fn remove_answered(&mut self, first_reply: usize, now: Time, out: &Output) {
        if self.waiters.is_empty() {
            return;
        }
        for waiter in out.replies[first_reply..].iter().filter_map(|(request_id, _)| self.waiters.remove(request_id)) {
            self.bytes -= waiter.bytes;
            if waiter.deadline <= now && matches!(waiter.keys, Footprint::Spans { writes, .. } if !writes.is_empty()) {
                self.kept_until = now + RETRY_GRACE;
            }
        }
        if self.waiters.is_empty() {
            self.review_at = self.reservation.as_ref().map(|_| now + RETRY_DELAY_MIN);
        }
    }

    /// `None` if there is neither a waiter nor a reservation.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.review_at
    }
}

/// Copies a value, so that it does not keep its whole batch in memory.
fn detach<T: Wire>(value: &T) -> T {
    T::from_bytes(&Bytes::copy_from_slice(&value.to_bytes())).expect("an encoded value decodes")
}
