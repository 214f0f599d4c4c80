//! The in-flight batches of this replica's clients.

use super::lane::Lane;
use crate::api::RequestId;
use crate::context::{Context, RETRY_DELAY_MIN};
use concur_base::{BatchId, ReplicaId, Time, Value};
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of times that a retry delay doubles.
pub(crate) const BACKOFF_DOUBLINGS_MAX: u32 = 3;

/// The batches of this replica's clients that are not applied yet.
#[derive(Debug, Default)]
pub(crate) struct InflightBatches {
    pub(crate) by_number: BTreeMap<u64, InflightBatch>,
    /// The number and description of the in-flight reconfiguration entry, if any.
    reconfig: Option<(u64, String)>,
    next_number: u64,
}

/// One in-flight batch.
#[derive(Debug)]
pub(crate) struct InflightBatch {
    pub(crate) value: Value,
    pub(crate) lane: Lane,
    pub(crate) proposed_at: Time,
    /// The bytes that its lane had in flight when it was proposed, including its own.
    pub(crate) bytes_in_flight: usize,
    /// When it was last submitted or forwarded.
    pub(crate) sent_at: Time,
    /// The client that waits for each command.
    pub(crate) waiting_clients: Vec<Option<(RequestId, Time)>>,
    /// The replica to which it was last forwarded, if any.
    pub(crate) forwarded_to: Option<ReplicaId>,
    /// When to resubmit it.
    pub(crate) retry_at: Time,
    /// The number of resubmissions since a replica last appeared to accept it.
    pub(crate) retry_count: u32,
    /// The number of leader hints followed since the last submission.
    pub(crate) redirect_count: u32,
    /// The protocol knows no replica that could propose it.
    pub(crate) awaits_leader: bool,
    /// It was rejected, lost or committed out of order. No other batch is proposed until it is applied.
    pub(crate) is_retrying: bool,
    /// It was rejected and has not been resubmitted since.
    pub(crate) is_rejected: bool,
    /// It is due for resubmission, but the earlier batches fill the congestion window.
    is_held: bool,
}

impl InflightBatch {
    pub(crate) fn new(
        value: Value,
        lane: Lane,
        waiting_clients: Vec<Option<(RequestId, Time)>>,
        proposed_at: Time,
        retry_at: Time,
    ) -> Self {
        let (awaits_leader, is_retrying, is_rejected) = (false, false, false);
        Self {
            value,
            lane,
            proposed_at,
            bytes_in_flight: 0,
            sent_at: proposed_at,
            waiting_clients,
            forwarded_to: None,
            retry_at,
            retry_count: 0,
            redirect_count: 0,
            awaits_leader,
            is_retrying,
            is_rejected,
            is_held: false,
        }
    }
}

impl InflightBatches {
    /// The number of in-flight batches. A reconfiguration entry does not count, so it delays no batch.
    pub(crate) fn len(&self) -> usize {
        self.by_number.len() - usize::from(self.reconfig.is_some())
    }

    /// A description of the in-flight change, if any.
    pub(crate) fn pending_change(&self) -> Option<String> {
        self.reconfig.as_ref().map(|(_, description)| description.clone())
    }

    /// Allocates the number of the next batch or reconfiguration entry.
    pub(crate) fn allocate_number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number - 1
    }

    /// Adds a proposed reconfiguration entry.
    pub(crate) fn insert_reconfig(&mut self, number: u64, batch: InflightBatch, description: String) {
        assert!(self.reconfig.is_none(), "a replica must propose one change at a time");
        self.reconfig = Some((number, description));
        self.by_number.insert(number, batch);
    }

    /// Removes an applied reconfiguration entry if this replica proposed it, and returns its waiting client.
    pub(crate) fn complete_reconfig(&mut self, id: BatchId) -> Option<RequestId> {
        let (number, _) =
            self.reconfig.take_if(|(number, _)| self.by_number.get(number).is_some_and(|batch| batch.value.id() == Some(id)))?;
        let batch = self.by_number.remove(&number)?;
        batch.waiting_clients.into_iter().flatten().map(|(request_id, _)| request_id).next()
    }

    /// Removes the unapplied reconfiguration entries, and returns the waiting client of each.
    pub(crate) fn take_unapplied_reconfigs(&mut self) -> Vec<Option<RequestId>> {
        let Some((number, _)) = self.reconfig.take() else { return Vec::new() };
        let batch = self.by_number.remove(&number);
        batch.into_iter().map(|batch| batch.waiting_clients.into_iter().flatten().map(|(request_id, _)| request_id).next()).collect()
    }

    /// Schedules all batches for immediate resubmission, and returns whether there are any.
    pub(crate) fn resubmit_all(&mut self, now: Time) -> bool {
        for batch in self.by_number.values_mut() {
            (batch.retry_at, batch.retry_count, batch.sent_at) = (now, 0, now);
        }
        !self.by_number.is_empty()
    }

    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.by_number.values().map(|batch| batch.retry_at).min()
    }

    /// Removes an applied batch.
    pub(crate) fn remove(&mut self, number: u64) -> Option<InflightBatch> {
        self.by_number.remove(&number)
    }

    /// The in-flight batches of a lane, by number, without the reconfiguration entry.
    pub(crate) fn batches(&self, lane: Lane) -> impl DoubleEndedIterator<Item = (u64, &InflightBatch)> {
        self.by_number
            .iter()
            .filter(move |(_, batch)| batch.lane == lane && !batch.value.is_reconfig())
            .map(|(&number, batch)| (number, batch))
    }

    /// The size of a lane's in-flight batches.
    pub(crate) fn bytes(&self, lane: Lane) -> usize {
        self.batches(lane).map(|(_, batch)| batch.value.size_bytes()).sum()
    }

    /// The number of commands in a lane's in-flight batches.
    pub(crate) fn command_count(&self, lane: Lane) -> usize {
        self.batches(lane).map(|(_, batch)| batch.waiting_clients.len()).sum()
    }

    /// Postpones the resubmission of batches that have timed out but may still be waiting on a saturated link.
    pub(crate) fn postpone_timeouts(&mut self, cx: &Context) {
        for batch in self.by_number.values_mut().filter(|batch| batch.retry_at <= cx.now && !batch.is_rejected) {
            let link_allowance = batch.forwarded_to.map_or(Duration::ZERO, |to| cx.link_delays.allowance_for(to));
            let has_timed_out = batch.retry_at >= batch.sent_at + retry_timeout(0, cx);
            let allowance = link_allowance + cx.link_delays.group_allowance();
            if has_timed_out && cx.now < batch.sent_at + retry_timeout(0, cx) + allowance {
                batch.retry_at = cx.now + cx.settings.config.heartbeat.max(RETRY_DELAY_MIN);
            }
        }
    }

    /// The numbers of the batches to resubmit now. Those beyond the congestion window are held: after a change of leader or epoch, they
    /// would all saturate the links at once, and be lost again with the next change.
    pub(crate) fn take_overdue(&mut self, window_bytes: usize, cx: &Context) -> Vec<u64> {
        let (mut numbers, mut earlier_bytes) = (Vec::new(), 0);
        for (&number, batch) in &mut self.by_number {
            let is_limited = batch.lane == Lane::Normal && !batch.value.is_reconfig();
            if batch.is_held || batch.retry_at <= cx.now {
                batch.is_held = is_limited && earlier_bytes >= window_bytes;
                if batch.is_held {
                    batch.retry_at = cx.now + retry_timeout(0, cx);
                } else {
                    numbers.push(number);
                }
            }
            earlier_bytes += if is_limited { batch.value.size_bytes() } else { 0 };
        }
        numbers
    }

    /// Whether a batch of this lane was rejected, lost or committed out of order, and is not applied yet.
    pub(crate) fn has_retrying_batch(&self, lane: Lane) -> bool {
        self.batches(lane).any(|(_, batch)| batch.is_retrying)
    }

    /// Resubmits a batch that committed before a predecessor, together with the earlier batches, which may be lost.
    pub(crate) fn resubmit_out_of_order(&mut self, number: u64, now: Time) {
        let Some(lane) = self.by_number.get(&number).map(|batch| batch.lane) else { return };
        let mut retry_at = now;
        for (&earlier_number, batch) in
            self.by_number.range_mut(..=number).filter(|(_, batch)| batch.lane == lane && !batch.value.is_reconfig())
        {
            if batch.is_rejected {
                retry_at = retry_at.max(batch.retry_at);
            } else if !batch.is_retrying || earlier_number == number {
                (batch.retry_at, batch.retry_count, batch.is_retrying) = (retry_at, 0, true);
            }
        }
    }

    /// The ids of the in-flight batches.
    pub(crate) fn ids(&self) -> Vec<BatchId> {
        self.by_number.values().filter_map(|batch| batch.value.id()).collect()
    }

    /// Removes the clients whose deadline has passed. Their commands may still be applied.
    pub(crate) fn expire(&mut self, now: Time, mut on_expired: impl FnMut(RequestId)) {
        for waiting_client in self.by_number.values_mut().flat_map(|batch| &mut batch.waiting_clients) {
            if let Some((request_id, deadline)) = *waiting_client
                && deadline <= now
            {
                on_expired(request_id);
                *waiting_client = None;
            }
        }
    }

    /// Resubmits the batches for which no leader was known.
    pub(crate) fn retry_leaderless(&mut self, now: Time) {
        for batch in self.by_number.values_mut().filter(|batch| batch.awaits_leader) {
            batch.retry_at = batch.retry_at.min(now);
        }
    }

    /// Schedules an early resubmission of the batches forwarded to a peer that is probably down.
    pub(crate) fn handle_peer_down(&mut self, id: ReplicaId, retry_at: Time) {
        for batch in self.by_number.values_mut().filter(|batch| batch.forwarded_to == Some(id)) {
            batch.retry_at = batch.retry_at.min(retry_at);
        }
    }
}

/// An election timeout, doubled for each retry, plus the time for which a decided batch stays in flight.
pub(super) fn retry_timeout(retry_count: u32, cx: &Context) -> Duration {
    cx.settings.config.election.max(RETRY_DELAY_MIN) * (1 << retry_count.min(BACKOFF_DOUBLINGS_MAX)) + cx.decision_delay()
}
