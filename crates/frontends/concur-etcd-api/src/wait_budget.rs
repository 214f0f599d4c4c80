//! `WaitBudget` bounds the memory of the calls that wait for a lock or observe an election.
//!
//! The quota does not: an observer writes no key, and any number of calls may wait with the same key.

use crate::errors::TOO_MANY_REQUESTS;
use concur_base::ErrorCause;
use concur_proto::cause::CauseMetadata;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

const WAITING_BYTES_MAX: usize = 512 << 20;
/// A call counts this much, and several copies of its request: its keys and ranges repeat the name.
const CALL_BYTES: usize = 8 << 10;
const REQUEST_COPIES: usize = 16;

#[derive(Debug, Clone)]
pub(crate) struct WaitBudget(Arc<Semaphore>);

impl Default for WaitBudget {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(WAITING_BYTES_MAX)))
    }
}

impl WaitBudget {
    /// Admits a call, which counts until the permit is dropped.
    pub(crate) fn reserve(&self, request: &impl prost::Message) -> Result<OwnedSemaphorePermit, Status> {
        let bytes = u32::try_from(CALL_BYTES + REQUEST_COPIES * request.encoded_len()).unwrap_or(u32::MAX);
        self.0.clone().try_acquire_many_owned(bytes).map_err(|_| ErrorCause::Overloaded.attach(TOO_MANY_REQUESTS.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_requests_are_rejected_until_others_end() {
        let (budget, request) = (WaitBudget::default(), "n".repeat(1 << 20));
        let mut permits: Vec<_> = std::iter::from_fn(|| budget.reserve(&request).ok()).collect();
        assert_eq!(permits.len(), 31);
        permits.pop();
        assert!(budget.reserve(&request).is_ok());
    }
}
