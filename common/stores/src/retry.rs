//! Retries failed HTTP requests with exponential backoff, honoring waits that the server requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use ureq::http::{HeaderMap, StatusCode};

use crate::client::header_text;
use crate::error::AttemptError;
use crate::outages::Retry;
use crate::{StoreError, redacted};

/// The limit on consecutive attempts without progress. With the delays below they take 25 to 50
/// seconds.
pub(crate) const MAX_ATTEMPTS: usize = 9;
/// The attempt limit until a server has responded for the first time. These attempts take 1.5 to 3
/// seconds.
const MAX_INITIAL_ATTEMPTS: usize = 5;
/// The first delay, which doubles with each attempt. Up to 100% jitter is added, so that a
/// cluster's nodes don't all retry at the same moment.
const INITIAL_DELAY: Duration = Duration::from_millis(100);
/// Delays of this length or more are logged as warnings.
const WARN_DELAY: Duration = Duration::from_secs(2);
/// The longest wait that a server can ask for. The Hugging Face Hub counts requests in windows of 5
/// minutes.
const MAX_REQUESTED_WAIT: Duration = Duration::from_secs(310);
/// The longest delay, before jitter, when retrying without limit. It bounds how long a job stays
/// idle after its store is back.
const MAX_UNLIMITED_DELAY: Duration = Duration::from_secs(2);
/// Waits are cut into slices of this length, so that they can be cancelled.
const SLEEP_SLICE: Duration = Duration::from_millis(250);

/// A callback that receives the reason for a wait, and returns whether to keep retrying.
pub(crate) type OnRetry<'a> = &'a dyn Fn(&str) -> bool;

static ACTIVITY: AtomicU64 = AtomicU64::new(0);

/// A process-wide counter that grows with successful requests and during server-requested waits. It
/// distinguishes a long listing or a rate limit from a stall.
#[must_use]
pub fn activity() -> u64 {
    ACTIVITY.load(Ordering::Relaxed)
}

impl StoreError {
    /// Whether the store is unavailable but has responded, which rules out a wrong host or port.
    #[must_use]
    pub fn is_outage(&self) -> bool {
        // A store that has never responded is given up after `MAX_INITIAL_ATTEMPTS`.
        matches!(self, Self::Unreachable { attempts, .. } if *attempts > MAX_INITIAL_ATTEMPTS)
    }
}

/// The retry state of one operation.
pub(crate) struct Retrier<'a> {
    address: &'a str,
    max_attempts: usize,
    max_initial_attempts: usize,
    on_retry: OnRetry<'a>,
    failures: usize,
    /// How long attempts may keep failing, not counting the waits that the server asks for.
    time_limit: Option<Duration>,
    first_failure: Option<Instant>,
    delays: ExponentialBackoff,
    is_uploaded_part: bool,
}

impl<'a> Retrier<'a> {
    pub(crate) fn new(address: &'a str, max_attempts: usize) -> Self {
        let delays = ExponentialBuilder::new()
            .with_min_delay(INITIAL_DELAY)
            .with_max_times(max_attempts)
            .with_jitter();
        Self {
            address,
            max_attempts,
            max_initial_attempts: max_attempts.min(MAX_INITIAL_ATTEMPTS),
            on_retry: &|_| true,
            failures: 0,
            time_limit: None,
            first_failure: None,
            is_uploaded_part: false,
            delays: delays.build(),
        }
    }

    /// Retries for as long as `on_retry` returns true.
    pub(crate) fn unlimited(address: &'a str, on_retry: OnRetry<'a>) -> Self {
        let delays = ExponentialBuilder::new()
            .with_min_delay(INITIAL_DELAY)
            .with_max_delay(MAX_UNLIMITED_DELAY)
            .without_max_times()
            .with_jitter();
        Self {
            max_initial_attempts: usize::MAX,
            on_retry,
            delays: delays.build(),
            ..Self::new(address, usize::MAX)
        }
    }

    /// Publishes the reason of each retry to [`crate::upload_retry_reason`].
    pub(crate) fn for_uploaded_part(self) -> Self {
        Self {
            is_uploaded_part: true,
            ..self
        }
    }

    /// Gives up as soon as `on_retry` returns false.
    pub(crate) fn with_on_retry(self, on_retry: OnRetry<'a>) -> Self {
        Self { on_retry, ..self }
    }

    /// Also gives up after `time_limit`, which matters when every attempt runs into a timeout.
    pub(crate) fn with_time_limit(self, time_limit: Duration) -> Self {
        Self {
            time_limit: Some(time_limit),
            ..self
        }
    }

    /// Calls `attempt` until it succeeds, fails permanently, or runs out of attempts.
    pub(crate) fn run<T>(
        mut self,
        mut attempt: impl FnMut() -> Result<T, AttemptError>,
    ) -> Result<T, StoreError> {
        // Holding this keeps the retry's reason visible in progress messages during the next
        // attempt, which may last until a timeout.
        let mut _retry;
        loop {
            match attempt() {
                Ok(value) => {
                    ACTIVITY.fetch_add(1, Ordering::Relaxed);
                    return Ok(value);
                }
                Err(attempt_error) => _retry = self.back_off(attempt_error)?,
            }
        }
    }

    /// Sleeps until the next attempt, or returns the error if it must not be retried.
    pub(crate) fn back_off(
        &mut self,
        attempt_error: AttemptError,
    ) -> Result<Arc<Retry>, StoreError> {
        self.failures += 1;
        // Permanent errors get a limit of 0 attempts, so they are returned at once.
        let (reason, wait, max_attempts) = match &attempt_error {
            AttemptError::Transient { reason, wait } => (&**reason, *wait, self.max_attempts),
            AttemptError::NeverConnected(reason) => (&**reason, None, self.max_initial_attempts),
            AttemptError::Settings(_)
            | AttemptError::Missing
            | AttemptError::Forbidden(_)
            | AttemptError::TemporaryDenial(_)
            | AttemptError::NotImplemented(_)
            | AttemptError::NotStored(_)
            | AttemptError::InvalidResponse(_)
            | AttemptError::Changed(_)
            | AttemptError::Sink(_) => ("", None, 0),
        };
        let failing_for = self
            .first_failure
            .get_or_insert_with(Instant::now)
            .elapsed();
        let is_overdue = self.time_limit.is_some_and(|limit| failing_for >= limit);
        if self.failures >= max_attempts || is_overdue {
            return Err(attempt_error.into_error(self.address, self.failures));
        }
        // A wait that the server asks for does not count against the time limit.
        if let Some(limit) = &mut self.time_limit {
            *limit += wait.unwrap_or_default();
        }
        let retry = Retry::publish(self.address, reason, self.is_uploaded_part);
        let delay = self.delays.next().unwrap_or(INITIAL_DELAY) + wait.unwrap_or_default();
        let (address, delay_ms) = (redacted(self.address), delay.as_millis());
        // Warn only for the first few long delays, so that a long outage does not fill the log.
        match delay >= WARN_DELAY && self.failures < MAX_ATTEMPTS {
            true => {
                tracing::warn!(%address, reason, delay_ms, "a request failed and will be retried")
            }
            false => {
                tracing::debug!(%address, reason, delay_ms, "a request failed and will be retried")
            }
        }
        #[cfg(test)]
        crate::tests::DELAYS.with_borrow_mut(|delays| delays.push(delay));
        // Sleep in slices, so that `on_retry` can cancel the wait, and `activity` keeps growing
        // during a server-requested wait.
        let slices = delay.div_duration_f32(SLEEP_SLICE).ceil() as u32;
        for _ in 0..slices {
            if !(self.on_retry)(reason) {
                return Err(attempt_error.into_error(self.address, self.failures));
            }
            #[cfg(not(test))]
            std::thread::sleep(delay / slices);
            ACTIVITY.fetch_add(wait.is_some().into(), Ordering::Relaxed);
        }
        Ok(retry)
    }
}

/// The wait that the server requests, from `Retry-After` (RFC 9110, 10.2.3) or from the `t`
/// parameter of `RateLimit`, which is the time left in the Hugging Face Hub's window.
#[must_use]
pub fn requested_wait(
    status: StatusCode,
    headers: &HeaderMap,
    now: SystemTime,
) -> Option<Duration> {
    let seconds = |text: &str| text.trim().parse().ok().map(Duration::from_secs);
    let retry_after = header_text(headers, "retry-after").and_then(|text| {
        seconds(text).or_else(|| {
            httpdate::parse_http_date(text)
                .ok()?
                .duration_since(now)
                .ok()
        })
    });
    // The Hub sends this header with every response, even far below the limit.
    let rate_limit =
        header_text(headers, "ratelimit").filter(|_| status == StatusCode::TOO_MANY_REQUESTS);
    let window = rate_limit.and_then(|text| {
        let mut parameters = text.split([';', ',']);
        parameters.find_map(|parameter| seconds(parameter.trim().strip_prefix("t=")?))
    });
    Some(retry_after.or(window)?.min(MAX_REQUESTED_WAIT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_end_at_the_time_limit() {
        let attempts = |limit| {
            let retrier = Retrier::new("s3://b/a", MAX_ATTEMPTS).with_time_limit(limit);
            match retrier.run::<()>(|| Err(AttemptError::transient("timeout"))) {
                Err(StoreError::Unreachable { attempts, .. }) => attempts,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(attempts(Duration::ZERO), 1);
        assert_eq!(attempts(Duration::from_secs(3_600)), MAX_ATTEMPTS);
    }
}
