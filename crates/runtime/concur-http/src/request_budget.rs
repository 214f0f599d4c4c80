//! `RequestMemoryBudget` bounds the memory that partially received requests hold.
//!
//! The first [`EXEMPT_BYTES`] of a request are exempt. Further bytes count against a budget that all connections share, and must arrive
//! within a timeout, so neither many large requests nor stalled ones can exhaust memory. A request releases its share once it has been
//! read.

use super::limits::ServeLimits;
use crate::overload::{OverloadCause, TOO_MANY_REQUESTS, overload_status};
use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Sleep;
use tonic::Status;

/// The bytes of each request that do not count against the budget.
pub(super) const EXEMPT_BYTES: usize = 64 << 10;
/// The granularity of the budget.
const UNIT_BYTES: usize = 1 << 10;

/// A memory budget for partially received requests. Clones share it.
#[derive(Debug, Clone)]
pub struct RequestMemoryBudget {
    units: Arc<Semaphore>,
    body_timeout: Duration,
}

impl Default for RequestMemoryBudget {
    fn default() -> Self {
        Self::new(&ServeLimits::default())
    }
}

impl RequestMemoryBudget {
    /// Creates a budget from [`ServeLimits::unread_bytes_max`].
    pub fn new(limits: &ServeLimits) -> Self {
        let units = (limits.unread_bytes_max / UNIT_BYTES).min(Semaphore::MAX_PERMITS);
        Self { units: Arc::new(Semaphore::new(units)), body_timeout: limits.body_time_max }
    }

    /// Wraps a request body so that it counts against the budget.
    pub fn wrap_body(&self, body: tonic::body::Body) -> BudgetedBody {
        BudgetedBody { body, budget: self.clone(), received_bytes: 0, permit: None, timeout: None }
    }
}

/// A body whose bytes count against the budget as they arrive.
#[derive(Debug)]
pub struct BudgetedBody {
    body: tonic::body::Body,
    budget: RequestMemoryBudget,
    received_bytes: usize,
    permit: Option<OwnedSemaphorePermit>,
    timeout: Option<Pin<Box<Sleep>>>,
}

impl BudgetedBody {
    /// Charges the received bytes to the budget.
    fn charge(&mut self) -> Result<(), Status> {
        let needed_units = self.received_bytes.saturating_sub(EXEMPT_BYTES).div_ceil(UNIT_BYTES);
        let acquired_units = self.permit.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        if needed_units <= acquired_units {
            return Ok(());
        }
        let units = u32::try_from(needed_units - acquired_units).unwrap_or(u32::MAX);
        let extra_permit = self.budget.units.clone().try_acquire_many_owned(units);
        let extra_permit = extra_permit.map_err(|_| overload_status(OverloadCause::RequestMemory, TOO_MANY_REQUESTS))?;
        match &mut self.permit {
            Some(permit) => permit.merge(extra_permit),
            None => self.permit = Some(extra_permit),
        }
        Ok(())
    }
}

impl Body for BudgetedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        match Pin::new(&mut this.body).poll_frame(cx) {
            Poll::Ready(Some(Ok(frame))) => {
                this.received_bytes += frame.data_ref().map_or(0, Bytes::len);
                Poll::Ready(Some(this.charge().map(|()| frame)))
            }
            Poll::Ready(last_item) => Poll::Ready(last_item),
            Poll::Pending if this.received_bytes <= EXEMPT_BYTES => Poll::Pending,
            Poll::Pending => {
                let body_timeout = this.budget.body_timeout;
                let timeout = this.timeout.get_or_insert_with(|| Box::pin(tokio::time::sleep(body_timeout)));
                timeout
                    .as_mut()
                    .poll(cx)
                    .map(|()| Some(Err(Status::deadline_exceeded("timed out waiting for the rest of the request body"))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
