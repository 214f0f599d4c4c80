//! [`Retrier`] limits the time of each request, and repeats it after a transient failure.
//!
//! An outage and a wrong address look alike, so the long limit applies only once the endpoint has responded to any request.
//! The retries of `object_store` are off: they cannot tell these cases apart, and cannot fit a timeout to the size of an upload.

use crate::failure::{Cause, Failure};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const UPLOAD_BYTES_PER_S_MIN: usize = 32 << 10;

#[derive(Debug, Clone, Copy)]
pub(crate) struct RetryLimits {
    /// The limit on one attempt, apart from the time for its payload.
    pub(crate) attempt_timeout: Duration,
    /// How long to try an endpoint that has never responded.
    pub(crate) first_response_wait: Duration,
    /// The longest outage that a request outlasts.
    pub(crate) outage_max: Duration,
    pub(crate) backoff_max: Duration,
}

impl RetryLimits {
    pub(crate) const DEFAULT: Self = Self {
        attempt_timeout: Duration::from_secs(15),
        first_response_wait: Duration::from_secs(3),
        outage_max: Duration::from_secs(120),
        backoff_max: Duration::from_secs(5),
    };
}

/// The limits of one bucket's requests.
pub(crate) struct Retrier {
    limits: RetryLimits,
    has_responded: AtomicBool,
}

impl Retrier {
    pub(crate) fn new(limits: RetryLimits) -> Self {
        Self { limits, has_responded: AtomicBool::new(false) }
    }

    /// Sends a request until it succeeds or fails permanently. Any attempt may take effect, so the request must be safe to repeat.
    pub(crate) async fn run<T, F>(&self, payload_bytes: usize, request: impl Fn() -> F) -> Result<T, Failure>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let mut attempts = self.begin();
        loop {
            if let Some(response) = attempts.attempt(payload_bytes, request()).await? {
                return Ok(response);
            }
        }
    }

    /// Sends a request once.
    pub(crate) async fn run_once<T>(
        &self,
        payload_bytes: usize,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, Failure> {
        let timeout = self.limits.attempt_timeout + Duration::from_secs((payload_bytes / UPLOAD_BYTES_PER_S_MIN) as u64);
        let Ok(result) = tokio::time::timeout(timeout, request).await else {
            let details = format!("the storage endpoint did not respond within {} s", timeout.as_secs());
            return Err(Failure { cause: Cause::NoResponse, details });
        };

        let result = result.map_err(Failure::from);
        if !result.as_ref().is_err_and(|failure| failure.cause == Cause::NoResponse) {
            self.has_responded.store(true, Ordering::Relaxed);
        }
        result
    }

    /// Begins a request whose attempts differ.
    pub(crate) fn begin(&self) -> Attempts<'_> {
        Attempts { retrier: self, began_at: Instant::now(), first_failed_at: None, count: 0, backoff: BACKOFF_MIN }
    }
}

/// The attempts of one request.
pub(crate) struct Attempts<'a> {
    retrier: &'a Retrier,
    began_at: Instant,
    first_failed_at: Option<Instant>,
    count: u32,
    backoff: Duration,
}

impl Attempts<'_> {
    /// Makes one attempt. If another is due, it waits for the backoff and returns `None`.
    pub(crate) async fn attempt<T>(
        &mut self,
        payload_bytes: usize,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<Option<T>, Failure> {
        let sent_at = Instant::now();
        let failure = match self.retrier.run_once(payload_bytes, request).await {
            Ok(response) => return Ok(Some(response)),
            Err(failure) if matches!(failure.cause, Cause::NoResponse | Cause::Unavailable) => failure,
            Err(failure) => return Err(failure),
        };
        self.count += 1;

        // The last attempt begins after the limit, so an attempt that stalls cannot use up the time.
        let limits = self.retrier.limits;
        let first_failed_at = *self.first_failed_at.get_or_insert_with(Instant::now);
        let (last_attempt_at, remedy) = if self.retrier.has_responded.load(Ordering::Relaxed) {
            (first_failed_at + limits.outage_max, "")
        } else {
            (self.began_at + limits.first_response_wait, "; check the endpoint's address")
        };
        if sent_at >= last_attempt_at {
            let details = format!("{} ({} attempts in {} s){remedy}", failure.details, self.count, self.began_at.elapsed().as_secs());
            return Err(Failure { details, ..failure });
        }

        let backoff = self.backoff.min(limits.backoff_max);
        tokio::time::sleep(backoff).await;
        self.backoff = backoff * 2;
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::client::{HttpError, HttpErrorKind};
    use std::cell::Cell;

    const MINUTE: Duration = Duration::from_secs(60);

    fn refusal() -> object_store::Result<()> {
        let error = HttpError::new(HttpErrorKind::Connect, std::io::Error::from(std::io::ErrorKind::ConnectionRefused));
        Err(object_store::Error::Generic { store: "S3", source: error.into() })
    }

    async fn retrier_with_response() -> Retrier {
        let retrier = Retrier::new(RetryLimits::DEFAULT);
        retrier.run(0, || async { Ok(()) }).await.unwrap();
        retrier
    }

    #[tokio::test(start_paused = true)]
    async fn request_outlasts_a_minute_of_refused_connections() {
        let retrier = retrier_with_response().await;
        let began_at = Instant::now();

        retrier.run(0, || async { if began_at.elapsed() < MINUTE { refusal() } else { Ok(()) } }).await.unwrap();
        assert!(began_at.elapsed() <= MINUTE + RetryLimits::DEFAULT.backoff_max);
    }

    #[tokio::test(start_paused = true)]
    async fn lasting_outage_fails_after_two_minutes() {
        let retrier = retrier_with_response().await;
        let began_at = Instant::now();

        let failure = retrier.run(0, || async { refusal() }).await.unwrap_err();
        assert!((120..=125).contains(&began_at.elapsed().as_secs()), "{failure}");
    }

    #[tokio::test(start_paused = true)]
    async fn wrong_address_fails_quickly() {
        let retrier = Retrier::new(RetryLimits::DEFAULT);
        let began_at = Instant::now();
        let failure = retrier.run(0, || async { refusal() }).await.unwrap_err();
        assert!(failure.to_string().ends_with("attempts in 3 s); check the endpoint's address"), "{failure}");
        assert_eq!(began_at.elapsed().as_secs(), 3);

        let failure = retrier.run(0, std::future::pending::<object_store::Result<()>>).await.unwrap_err();
        assert!(failure.to_string().contains("did not respond within 15 s (2 attempts in 30 s)"), "{failure}");
    }

    #[tokio::test(start_paused = true)]
    async fn large_upload_that_stalls_during_an_outage_is_repeated() {
        let retrier = retrier_with_response().await;
        let count = Cell::new(0);

        let upload = || async {
            count.set(count.get() + 1);
            match count.get() {
                1 => refusal(),
                2 => std::future::pending().await,
                _ => Ok(()),
            }
        };
        retrier.run(8 << 20, upload).await.unwrap();
        assert_eq!(count.get(), 3);
    }
}
