//! Asks one coordinator after the other until one answers as the leader, or the time is up.

use std::future::Future;
use std::time::Duration;

use convoy_common::address::CoordinatorAddress;
use convoy_wire::redirect::Redirect;
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::Status;

use crate::endpoints::Endpoints;
use crate::error::{ClientError, Unreachable};
use crate::random::random_u64;
use crate::search::{Answer, Search, Step};

/// What is asked for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Operation {
    /// In words, after "to": "submit the job".
    pub(crate) what: &'static str,
    /// Whether something is different once it was carried out.
    pub(crate) changes: bool,
    /// Whether nobody sees the answer: then the log says what is in the way while it is tried for.
    is_unseen: bool,
}

/// Between two lines of the log about one search.
const TELL_PERIOD: Duration = Duration::from_secs(60);

/// An election that takes longer is worth a line.
const ELECTION: Duration = Duration::from_secs(2);

impl Operation {
    pub(crate) const fn reading(what: &'static str) -> Self {
        Self {
            what,
            changes: false,
            is_unseen: false,
        }
    }

    /// What a program does that nobody waits for.
    pub(crate) const fn unseen(what: &'static str) -> Self {
        Self {
            is_unseen: true,
            ..Self::reading(what)
        }
    }

    pub(crate) const fn changing(what: &'static str) -> Self {
        Self {
            what,
            changes: true,
            is_unseen: false,
        }
    }
}

/// Why one try at one coordinator did not do.
#[derive(Debug)]
pub(crate) enum Failure {
    /// It does not lead; `sent` if it did when the request came, which may be carried out by its successor.
    Follower {
        leader: Option<CoordinatorAddress>,
        sent: bool,
    },
    /// Its host says that nobody listens there.
    Deserted { message: String },
    /// The connection could not be made, or broke; `sent` if the request may have arrived before.
    Lost { message: String, sent: bool },
    /// The answer is no, and would be the same anywhere.
    Final(ClientError),
}

impl Failure {
    pub(crate) fn of(
        address: &CoordinatorAddress,
        operation: &'static str,
        status: &Status,
    ) -> Self {
        if let Some(Redirect { leader }) = Redirect::from_status(status) {
            let sent = Redirect::is_undecided(status);
            return Self::Follower { leader, sent };
        }
        match ClientError::from_status(address, operation, status) {
            ClientError::Lost { message, .. } => Self::Lost {
                message,
                sent: true,
            },
            error @ (ClientError::Unreachable(_)
            | ClientError::Refused { .. }
            | ClientError::Untrusted { .. }
            | ClientError::Malformed { .. }) => Self::Final(error),
        }
    }

    /// What the search has to know of it, and whether the request may have arrived.
    ///
    /// # Errors
    /// The answer that would be the same anywhere.
    fn into_answer(self) -> Result<(Answer, bool), ClientError> {
        Ok(match self {
            Self::Final(error) => return Err(error),
            Self::Follower { leader, sent } => (Answer::Follower { leader }, sent),
            Self::Deserted { message } => (Answer::Deserted { message }, false),
            Self::Lost { message, sent } => (Answer::Lost { message }, sent),
        })
    }
}

/// Runs `attempt` at one coordinator after the other until it succeeds at one, which is then known as the leader, or fails
/// for good; at most for `limit`.
pub(crate) async fn find<T, Attempt>(
    endpoints: &Endpoints,
    operation: Operation,
    limit: Duration,
    attempt: impl Fn(CoordinatorAddress) -> Attempt,
) -> Result<(CoordinatorAddress, T), ClientError>
where
    Attempt: Future<Output = Result<T, Failure>>,
{
    let mut telling = Telling::from_now();
    let deadline = telling.began + limit;
    let mut search = Search::new(&endpoints.in_turn(), endpoints.leader());
    let mut sent_any = false;
    loop {
        match search.next(random_u64()) {
            Step::Ask { address, patience } => {
                let patience = patience.map(|time| time * endpoints.slowdown());
                let until = patience.map_or(deadline, |time| deadline.min(Instant::now() + time));
                let (answer, sent) = match timeout_at(until, attempt(address.clone())).await {
                    Ok(Ok(done)) => {
                        endpoints.remember(&address);
                        return Ok((address, done));
                    }
                    Ok(Err(failure)) => match failure.into_answer() {
                        Ok(answered) => answered,
                        Err(error) => {
                            endpoints.meet();
                            let is_repeated = operation.changes && sent_any;
                            return Err(match is_repeated {
                                true => error.after_a_lost_try(),
                                false => error,
                            });
                        }
                    },
                    Err(_) => (Answer::Silence, true),
                };
                let answer = through_forwarded_port(endpoints, &address, answer);
                tracing::debug!(%address, ?answer, operation = operation.what, "asked in vain");
                remember(endpoints, &address, &answer);
                search.answered(&address, answer);
                sent_any |= sent;
                if Instant::now() >= deadline {
                    break;
                }
            }
            Step::Wait(wait) => {
                if operation.is_unseen {
                    telling.of_vain_round(&search, endpoints, operation);
                }
                let next = Instant::now() + wait;
                if is_deserted(&search, endpoints) || next >= deadline {
                    break;
                }
                sleep_until(next).await;
            }
        }
    }
    let why = unreachable(search, endpoints, operation, limit, sent_any);
    Err(ClientError::Unreachable(Box::new(why)))
}

/// A follower on loopback whose leader is not is probably behind a forwarded port. It is then asked
/// again at once, to pass the call on, so that nobody waits for an address that drops packets.
fn through_forwarded_port(
    endpoints: &Endpoints,
    address: &CoordinatorAddress,
    answer: Answer,
) -> Answer {
    if let Answer::Follower {
        leader: Some(leader),
    } = &answer
        && address.is_loopback()
        && !leader.is_loopback()
        && !endpoints.is_forwarding()
    {
        endpoints.doubt(leader);
        if endpoints.is_forwarding() {
            return Answer::Follower { leader: None };
        }
    }
    answer
}

/// Whether no coordinator is there, and none is expected.
fn is_deserted(search: &Search, endpoints: &Endpoints) -> bool {
    search.is_deserted() && !endpoints.may_start()
}

/// What the log says of a search while it goes on: at once, and then now and then.
struct Telling {
    began: Instant,
    next: Instant,
}

impl Telling {
    fn from_now() -> Self {
        let began = Instant::now();
        Self { began, next: began }
    }

    fn of_vain_round(&mut self, search: &Search, endpoints: &Endpoints, operation: Operation) {
        let now = Instant::now();
        let patience = match search.has_follower() {
            true => ELECTION,
            false => Duration::ZERO,
        };
        if now >= self.next + patience {
            let tried = now - self.began;
            let why = unreachable(search.clone(), endpoints, operation, tried, false);
            tracing::warn!("{why}; goes on trying");
            self.next = now + TELL_PERIOD;
        }
    }
}

fn unreachable(
    search: Search,
    endpoints: &Endpoints,
    operation: Operation,
    limit: Duration,
    sent_any: bool,
) -> Unreachable {
    Unreachable {
        endpoints: endpoints.to_string(),
        operation: operation.what,
        limit,
        is_leaderless: search.has_follower(),
        is_deserted: is_deserted(&search, endpoints),
        may_have_run: operation.changes && sent_any,
        answers: search.into_answers(),
    }
}

/// What others who search are spared.
fn remember(endpoints: &Endpoints, address: &CoordinatorAddress, answer: &Answer) {
    match answer {
        Answer::Follower { .. } => {
            endpoints.meet();
            endpoints.forget(address);
        }
        Answer::Deserted { .. } | Answer::Lost { .. } | Answer::Silence => endpoints.lost(address),
    }
}
