//! The retry loop behind every call: tries coordinators in the order chosen by `search` until one
//! responds as the leader or the deadline passes.

use std::future::Future;
use std::time::Duration;

use convoy_common::address::CoordinatorAddress;
use convoy_wire::redirect::Redirect;
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::Status;

use crate::endpoints::Endpoints;
use crate::error::{ClientError, UnreachableError};
use crate::random::random_u64;
use crate::search::{LeaderSearch, RetryReason, Step};

/// Describes a request, for errors and logs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Operation {
    /// A verb phrase, such as "submit the job".
    pub(crate) description: &'static str,
    /// Whether the request changes cluster state.
    pub(crate) mutates: bool,
    /// No user is waiting for the result, so failures are logged while retrying.
    is_background: bool,
}

/// The minimum interval between warnings about one search.
const LOG_PERIOD: Duration = Duration::from_secs(60);

/// Elections shorter than this are not logged.
const ELECTION_GRACE: Duration = Duration::from_secs(2);

impl Operation {
    pub(crate) const fn query(description: &'static str) -> Self {
        Self {
            description,
            mutates: false,
            is_background: false,
        }
    }

    pub(crate) const fn background(description: &'static str) -> Self {
        Self {
            is_background: true,
            ..Self::query(description)
        }
    }

    pub(crate) const fn command(description: &'static str) -> Self {
        Self {
            description,
            mutates: true,
            is_background: false,
        }
    }
}

/// Why one attempt at one coordinator failed.
#[derive(Debug)]
pub(crate) enum AttemptError {
    /// The coordinator is not the leader. `sent` is set if it was still the leader when the request
    /// arrived, in which case its successor may apply the request.
    Follower {
        leader: Option<CoordinatorAddress>,
        sent: bool,
    },
    /// The host refused the connection.
    NotListening { message: String },
    /// The connection failed or broke. `sent` is set if the request may have arrived.
    ConnectionLost { message: String, sent: bool },
    /// Retrying would not help, at any coordinator, unless this one speaks another protocol.
    Fatal(ClientError),
}

impl AttemptError {
    pub(crate) fn from_status(
        address: &CoordinatorAddress,
        operation: &'static str,
        status: &Status,
    ) -> Self {
        if let Some(Redirect { leader }) = Redirect::from_status(status) {
            let sent = Redirect::is_undecided(status);
            return Self::Follower { leader, sent };
        }
        match ClientError::from_status(address, operation, status) {
            ClientError::ConnectionLost { message, .. } => Self::ConnectionLost {
                message,
                sent: true,
            },
            error @ (ClientError::Unreachable(_)
            | ClientError::Rejected { .. }
            | ClientError::Untrusted { .. }
            | ClientError::Malformed { .. }) => Self::Fatal(error),
        }
    }

    /// Returns the reason to retry, and whether the request may have arrived. The error of a
    /// coordinator with another protocol is stored in `mismatch`.
    ///
    /// # Errors
    /// If the failure is fatal.
    fn into_retry_reason(
        self,
        mismatch: &mut Option<ClientError>,
    ) -> Result<(RetryReason, bool), ClientError> {
        Ok(match self {
            Self::Fatal(error) if error.is_protocol_mismatch() => {
                let message = error.to_string();
                *mismatch = Some(error);
                (RetryReason::ConnectionLost { message }, false)
            }
            Self::Fatal(error) => return Err(error),
            Self::Follower { leader, sent } => (RetryReason::Follower { leader }, sent),
            Self::NotListening { message } => (RetryReason::NotListening { message }, false),
            Self::ConnectionLost { message, sent } => {
                (RetryReason::ConnectionLost { message }, sent)
            }
        })
    }
}

/// Runs `attempt` against each coordinator in turn until it succeeds, fails fatally or `timeout`
/// expires. The coordinator at which it succeeds is recorded as the leader.
///
/// A coordinator with another protocol is passed over. Its error is returned if no leader is found:
/// after one round, or at the timeout if others may still elect one.
pub(crate) async fn try_until_leader<T, Attempt>(
    endpoints: &Endpoints,
    operation: Operation,
    timeout: Duration,
    attempt: impl Fn(CoordinatorAddress) -> Attempt,
) -> Result<(CoordinatorAddress, T), ClientError>
where
    Attempt: Future<Output = Result<T, AttemptError>>,
{
    let mut logger = RetryLogger::new();
    let deadline = logger.started + timeout;
    let mut search = LeaderSearch::new(&endpoints.in_try_order(), endpoints.leader());
    // Whether the request changes state, and an attempt may have reached a leader that applied it.
    let mut may_have_run = false;
    let mut mismatch = None;
    loop {
        match search.next(random_u64()) {
            Step::Try { address, timeout } => {
                let until = attempt_deadline(endpoints, timeout, deadline);
                let (retry_reason, sent) = match timeout_at(until, attempt(address.clone())).await {
                    Ok(Ok(response)) => {
                        endpoints.set_leader(&address);
                        return Ok((address, response));
                    }
                    Ok(Err(attempt_error)) => attempt_error
                        .into_retry_reason(&mut mismatch)
                        .map_err(|error| on_fatal(endpoints, error, may_have_run))?,
                    // The request may have arrived before the timeout.
                    Err(_) => (RetryReason::TimedOut, true),
                };
                let retry_reason = detect_forwarded_port(endpoints, &address, retry_reason);
                tracing::debug!(%address, answer = ?retry_reason, operation = operation.description, "attempt failed");
                record_failure(endpoints, &address, &retry_reason);
                search.on_failure(&address, retry_reason);
                may_have_run |= operation.mutates && sent;
                if may_have_run {
                    // A refusal would hide that the request may have taken effect.
                    mismatch = None;
                }
                if Instant::now() >= deadline {
                    break;
                }
            }
            Step::Wait(_) if is_mismatch_final(&search, mismatch.as_ref()) => break,
            Step::Wait(wait) => {
                if operation.is_background {
                    logger.on_failed_round(&search, endpoints, operation);
                }
                // Give up now if the deadline would pass during the wait.
                let next_round = Instant::now() + wait;
                if should_fail_fast(&search, endpoints) || next_round >= deadline {
                    break;
                }
                sleep_until(next_round).await;
            }
        }
    }
    let details = unreachable_error(search, endpoints, operation, timeout, may_have_run);
    Err(mismatch.unwrap_or_else(|| ClientError::Unreachable(Box::new(details))))
}

/// When an attempt with this `timeout` ends, in a search that ends at `deadline`.
fn attempt_deadline(
    endpoints: &Endpoints,
    timeout: Option<Duration>,
    deadline: Instant,
) -> Instant {
    let timeout = timeout.map(|time| time * endpoints.timeout_multiplier());
    timeout.map_or(deadline, |time| deadline.min(Instant::now() + time))
}

/// Whether a coordinator speaks another protocol, and no follower of any other has responded.
fn is_mismatch_final(search: &LeaderSearch, mismatch: Option<&ClientError>) -> bool {
    let Some(ClientError::Rejected { address, .. }) = mismatch else {
        return false;
    };
    !search.may_find_leader_besides(address)
}

/// Records a response that ends the search, and returns the error to report.
fn on_fatal(endpoints: &Endpoints, error: ClientError, may_have_run: bool) -> ClientError {
    endpoints.mark_responded();
    if may_have_run {
        error.after_lost_attempt()
    } else {
        error
    }
}

/// A follower on loopback that redirects to a non-loopback leader is probably behind a forwarded
/// port. In that case this turns forwarding on and drops the redirect, to avoid waiting on an
/// address that drops packets.
fn detect_forwarded_port(
    endpoints: &Endpoints,
    address: &CoordinatorAddress,
    reason: RetryReason,
) -> RetryReason {
    if let RetryReason::Follower {
        leader: Some(leader),
    } = &reason
        && address.is_loopback()
        && !leader.is_loopback()
        && !endpoints.is_forwarding()
    {
        endpoints.forward_if_unlisted(leader);
        if endpoints.is_forwarding() {
            return RetryReason::Follower { leader: None };
        }
    }
    reason
}

/// Whether no coordinator is listening and none is expected to start.
fn should_fail_fast(search: &LeaderSearch, endpoints: &Endpoints) -> bool {
    search.none_listening() && !endpoints.should_await_startup()
}

/// Logs rate-limited warnings while a background search keeps failing.
struct RetryLogger {
    started: Instant,
    next_log_at: Instant,
}

impl RetryLogger {
    fn new() -> Self {
        let started = Instant::now();
        Self {
            started,
            next_log_at: started,
        }
    }

    fn on_failed_round(
        &mut self,
        search: &LeaderSearch,
        endpoints: &Endpoints,
        operation: Operation,
    ) {
        let now = Instant::now();
        let grace = match search.has_follower() {
            true => ELECTION_GRACE,
            false => Duration::ZERO,
        };
        if now >= self.next_log_at + grace {
            let elapsed = now - self.started;
            let details = unreachable_error(search.clone(), endpoints, operation, elapsed, false);
            tracing::warn!("{details}; still trying");
            self.next_log_at = now + LOG_PERIOD;
        }
    }
}

fn unreachable_error(
    search: LeaderSearch,
    endpoints: &Endpoints,
    operation: Operation,
    timeout: Duration,
    may_have_run: bool,
) -> UnreachableError {
    UnreachableError {
        endpoints: endpoints.to_string(),
        operation: operation.description,
        timeout,
        is_leaderless: search.has_follower(),
        none_listening: should_fail_fast(&search, endpoints),
        may_have_run,
        failures: search.into_failures(),
    }
}

/// Updates the shared endpoint state, so that other searches avoid this coordinator.
fn record_failure(endpoints: &Endpoints, address: &CoordinatorAddress, reason: &RetryReason) {
    match reason {
        RetryReason::Follower { .. } => {
            endpoints.mark_responded();
            endpoints.clear_leader(address);
        }
        RetryReason::NotListening { .. }
        | RetryReason::ConnectionLost { .. }
        | RetryReason::TimedOut => endpoints.mark_unreachable(address),
    }
}
