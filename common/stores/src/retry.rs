//! When a failed request is sent again.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use ureq::http::{HeaderMap, StatusCode};

use crate::client::header_text;
use crate::error::Failure;
use crate::{StoreError, redacted};

/// Attempts in a row that bring nothing. With the delays below they last 25 to 50 seconds.
pub(crate) const MAX_ATTEMPTS: usize = 9;
/// The same while no server has answered: 1.5 to 3 seconds.
const MAX_FIRST_ATTEMPTS: usize = 5;
/// It doubles with each attempt, and up to as much again is added at random, so that the nodes of
/// a cluster do not return together.
const FIRST_DELAY: Duration = Duration::from_millis(100);
/// From here on somebody wonders why nothing happens.
const NOTICEABLE_DELAY: Duration = Duration::from_secs(2);
/// The longest wait that a server can ask for. The Hub counts requests in windows of 5 minutes.
const MAX_REQUESTED_WAIT: Duration = Duration::from_secs(310);

static ACTIVITY: AtomicU64 = AtomicU64::new(0);

/// Grows with every request of this process that is answered, and during pauses that a server asks
/// for: a long listing and a rate limit can be told from a stall.
#[must_use]
pub fn activity() -> u64 {
    ACTIVITY.load(Ordering::Relaxed)
}

/// The attempts of one operation.
pub(crate) struct Attempts<'a> {
    address: &'a str,
    max: usize,
    failed: usize,
    delays: ExponentialBackoff,
}

impl<'a> Attempts<'a> {
    pub(crate) fn new(address: &'a str, max: usize) -> Self {
        let delays = ExponentialBuilder::new()
            .with_min_delay(FIRST_DELAY)
            .with_max_times(max)
            .with_jitter();
        Self {
            address,
            max,
            failed: 0,
            delays: delays.build(),
        }
    }

    /// Calls `attempt` until it succeeds, fails for good, or has failed too often.
    pub(crate) fn run<T>(
        mut self,
        mut attempt: impl FnMut() -> Result<T, Failure>,
    ) -> Result<T, StoreError> {
        loop {
            match attempt() {
                Ok(value) => {
                    ACTIVITY.fetch_add(1, Ordering::Relaxed);
                    return Ok(value);
                }
                Err(failure) => self.wait_after(failure)?,
            }
        }
    }

    /// Returns when the next attempt is due, or with the error if there is none.
    pub(crate) fn wait_after(&mut self, failure: Failure) -> Result<(), StoreError> {
        self.failed += 1;
        let (reason, wait, max) = match &failure {
            Failure::Transient { reason, wait } => (&**reason, *wait, self.max),
            Failure::NoContact(reason) => (&**reason, None, self.max.min(MAX_FIRST_ATTEMPTS)),
            Failure::Settings(_)
            | Failure::Missing
            | Failure::Forbidden(_)
            | Failure::Refused(_)
            | Failure::Changed(_)
            | Failure::Sink(_) => ("", None, 0),
        };
        if self.failed >= max {
            return Err(failure.at(self.address, self.failed));
        }
        let delay = self.delays.next().unwrap_or(FIRST_DELAY) + wait.unwrap_or_default();
        let (address, delay_ms) = (redacted(self.address), delay.as_millis());
        match delay >= NOTICEABLE_DELAY {
            true => tracing::warn!(%address, reason, delay_ms, "a request will be sent again"),
            false => tracing::debug!(%address, reason, delay_ms, "a request will be sent again"),
        }
        #[cfg(test)]
        crate::tests::DELAYS.with_borrow_mut(|delays| delays.push(delay));
        #[cfg(not(test))]
        for _ in 0..100 {
            std::thread::sleep(delay / 100);
            ACTIVITY.fetch_add(wait.is_some().into(), Ordering::Relaxed);
        }
        Ok(())
    }
}

/// How long the server wants to be left alone: by `Retry-After` (RFC 9110, 10.2.3), or by the `t`
/// of `RateLimit`, with which the Hub says when its window ends.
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
    // The Hub sends this header with every answer, also when the limit is far.
    let limit =
        header_text(headers, "ratelimit").filter(|_| status == StatusCode::TOO_MANY_REQUESTS);
    let window = limit.and_then(|text| {
        let mut parameters = text.split([';', ',']);
        parameters.find_map(|parameter| seconds(parameter.trim().strip_prefix("t=")?))
    });
    Some(retry_after.or(window)?.min(MAX_REQUESTED_WAIT))
}
