//! Bounds the memory that incomplete requests hold.
//!
//! A request's first bytes are free. Further bytes count against one budget that all connections share, and must arrive in time. So neither
//! many large requests nor unfinished ones fill the memory. A request releases its share once it has been read.

use super::limits::ServeLimits;
use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Sleep;
use tonic::Status;

/// So much of each request is free.
pub(super) const FREE_BYTES: usize = 64 << 10;
/// The budget is counted in such units.
const UNIT_BYTES: usize = 1 << 10;

/// The budget.
#[derive(Debug, Clone)]
pub struct Intake {
    units: Arc<Semaphore>,
    time_max: Duration,
}

impl Default for Intake {
    fn default() -> Self {
        Self::new(&ServeLimits::default())
    }
}

impl Intake {
    /// A budget of its own.
    pub fn new(limits: &ServeLimits) -> Self {
        let units = (limits.unread_bytes_max / UNIT_BYTES).min(Semaphore::MAX_PERMITS);
        Self { units: Arc::new(Semaphore::new(units)), time_max: limits.body_time_max }
    }

    /// A request's body, within the budget.
    pub fn take(&self, body: tonic::body::Body) -> Taken {
        Taken { body, intake: self.clone(), came: 0, held: None, late: None }
    }
}

/// A body whose bytes count against the budget as they arrive.
#[derive(Debug)]
pub struct Taken {
    body: tonic::body::Body,
    intake: Intake,
    came: usize,
    held: Option<OwnedSemaphorePermit>,
    late: Option<Pin<Box<Sleep>>>,
}

impl Taken {
    /// Charges the received bytes to the budget.
    fn pay(&mut self) -> Result<(), Status> {
        let owed = self.came.saturating_sub(FREE_BYTES).div_ceil(UNIT_BYTES);
        let paid = self.held.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        if owed <= paid {
            return Ok(());
        }
        let units = u32::try_from(owed - paid).unwrap_or(u32::MAX);
        let more = self.intake.units.clone().try_acquire_many_owned(units);
        let more = more.map_err(|_| Status::resource_exhausted("etcdserver: too many requests"))?;
        match &mut self.held {
            Some(held) => held.merge(more),
            None => self.held = Some(more),
        }
        Ok(())
    }
}

impl Body for Taken {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let own = self.get_mut();
        match Pin::new(&mut own.body).poll_frame(cx) {
            Poll::Ready(Some(Ok(frame))) => {
                own.came += frame.data_ref().map_or(0, Bytes::len);
                Poll::Ready(Some(own.pay().map(|()| frame)))
            }
            Poll::Ready(ended) => Poll::Ready(ended),
            Poll::Pending if own.came <= FREE_BYTES => Poll::Pending,
            Poll::Pending => {
                let time_max = own.intake.time_max;
                let late = own.late.get_or_insert_with(|| Box::pin(tokio::time::sleep(time_max)));
                late.as_mut().poll(cx).map(|()| Some(Err(Status::deadline_exceeded("the request did not come whole in time"))))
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
