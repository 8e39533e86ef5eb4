//! The clients of the chaos test. They randomly read and write a job's annotations and submit jobs,
//! recording every call for the linearizability check.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use convoy_client::{ClientError, JobsClient};
use convoy_common::ids::JobId;
use convoy_proto::v1;
use harness::linearizability::{Action, NEVER, Operation, Value};
use harness::random::Random;
use tokio::sync::watch;
use tokio::time::timeout;

use super::history::{History, KEYS, OperationId, Submissions, Values};
use crate::cluster::spec;

/// So short that an abandoned call may be at any stage: unsent, sent, logged or completed.
const MAX_CALL_TIMEOUT_US: u64 = 4_000;

/// Attempts, of ten seconds each, before a client considers the cluster dead.
const MAX_SETTLE_ATTEMPTS: u32 = 6;

/// State shared by all clients.
pub(crate) struct SharedState {
    /// The job whose annotations serve as registers.
    pub(crate) job: JobId,
    /// A logical clock that orders all calls and responses.
    clock: AtomicU64,
    /// Makes every written value unique.
    next_value: AtomicU64,
    /// The number of responses so far.
    responses: watch::Sender<u64>,
    stopping: watch::Sender<bool>,
}

impl SharedState {
    pub(crate) fn new(job: JobId) -> Arc<Self> {
        Arc::new(Self {
            job,
            clock: AtomicU64::new(0),
            next_value: AtomicU64::new(0),
            responses: watch::Sender::new(0),
            stopping: watch::Sender::new(false),
        })
    }

    fn now(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::SeqCst)
    }

    pub(crate) fn responses(&self) -> u64 {
        *self.responses.borrow()
    }

    /// Waits for `count` more responses.
    pub(crate) async fn wait_for_responses(&self, count: u64) {
        let expected = self.responses() + count;
        let mut responses = self.responses.subscribe();
        // Cannot fail, because `self` owns the sender.
        let _ = responses.wait_for(|responses| *responses >= expected).await;
    }

    /// While this is set, clients finish their current operation and return.
    pub(crate) fn set_stopping(&self, stopping: bool) {
        self.stopping.send_replace(stopping);
    }
}

enum CallOutcome<T> {
    Success(T),
    /// No response: the command may or may not have been applied.
    Unknown,
    /// The command was definitely not applied.
    NotApplied,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClientStats {
    pub(crate) responses: u64,
    pub(crate) unknown_outcomes: u64,
    pub(crate) reads: u64,
    pub(crate) submissions: u64,
}

/// A client that issues one call at a time.
pub(crate) struct Client {
    number: u64,
    jobs: JobsClient,
    random: Random,
    shared: Arc<SharedState>,
    history: History,
    /// Writes without a response. They may still take effect until a later command is acknowledged.
    unresolved_writes: Vec<OperationId>,
    has_unresolved_submission: bool,
    submissions: Submissions,
    submitted: u64,
    pub(crate) stats: ClientStats,
}

impl Client {
    pub(crate) fn new(
        number: u64,
        jobs: JobsClient,
        random: Random,
        shared: &Arc<SharedState>,
    ) -> Self {
        Self {
            number,
            jobs,
            random,
            shared: Arc::clone(shared),
            history: History::default(),
            unresolved_writes: Vec::new(),
            has_unresolved_submission: false,
            submissions: Submissions::default(),
            submitted: 0,
            stats: ClientStats::default(),
        }
    }

    /// Issues random operations until stopped, then waits until none can still take effect.
    pub(crate) async fn run(mut self) -> Self {
        while !*self.shared.stopping.borrow() {
            self.step().await;
        }
        self.settle().await;
        self
    }

    async fn step(&mut self) {
        match self.random.below(100) {
            0..45 => {
                self.read().await;
            }
            45..78 => self.write(true, None).await,
            78..86 => self.write(false, None).await,
            86..94 => {
                let call_timeout = self.random_timeout();
                self.write(true, Some(call_timeout)).await;
            }
            94..98 => self.submit(None).await,
            _ => {
                let call_timeout = self.random_timeout();
                self.submit(Some(call_timeout)).await;
            }
        }
    }

    fn random_timeout(&mut self) -> Duration {
        Duration::from_micros(self.random.below(MAX_CALL_TIMEOUT_US))
    }

    pub(crate) async fn write_times(&mut self, times: u64) {
        for _ in 0..times {
            self.write(true, None).await;
        }
    }

    /// Writes a unique value to a random register, or deletes it if `has_value` is false.
    async fn write(&mut self, has_value: bool, call_timeout: Option<Duration>) {
        let key = self.random.pick(&KEYS);
        let value: Value = has_value.then(|| self.shared.next_value.fetch_add(1, Ordering::SeqCst));
        let text = value.map(|value| value.to_string());
        let called_at = self.shared.now();
        let call = self.jobs.annotate(&self.shared.job, key, text.as_deref());
        let outcome = await_outcome(call_timeout, call).await;
        let (ended_at, has_response) = match outcome {
            CallOutcome::Success(()) => (self.shared.now(), true),
            CallOutcome::Unknown => (NEVER, false),
            CallOutcome::NotApplied => return,
        };
        let operation = Operation {
            client: self.number,
            action: Action::Write(value),
            called_at,
            ended_at,
            has_response,
        };
        let id = self.history.push(key, operation);
        if has_response {
            self.on_command_acknowledged(ended_at);
        } else {
            self.unresolved_writes.push(id);
            self.stats.unknown_outcomes += 1;
        }
    }

    /// Once a command is acknowledged, the client's earlier commands can no longer take effect.
    fn on_command_acknowledged(&mut self, now: u64) {
        for id in self.unresolved_writes.drain(..) {
            self.history.seal(id, now);
        }
        self.has_unresolved_submission = false;
        self.count_response();
    }

    fn count_response(&mut self) {
        self.stats.responses += 1;
        self.shared
            .responses
            .send_modify(|responses| *responses += 1);
    }

    /// Reads all registers. Returns `None` if there is no response.
    pub(crate) async fn read(&mut self) -> Option<Values> {
        let called_at = self.shared.now();
        let result = self.jobs.describe(&self.shared.job).await;
        let view = match classify(result) {
            CallOutcome::Success(view) => view,
            CallOutcome::Unknown | CallOutcome::NotApplied => return None,
        };
        let ended_at = self.shared.now();
        let values = register_values(&view);
        for key in KEYS {
            let operation = Operation {
                client: self.number,
                action: Action::Read(values.get(key).copied()),
                called_at,
                ended_at,
                has_response: true,
            };
            self.history.push(key, operation);
        }
        self.stats.reads += 1;
        self.count_response();
        Some(values)
    }

    /// Submits a job with a unique name, and cancels it.
    async fn submit(&mut self, call_timeout: Option<Duration>) {
        self.submitted += 1;
        let name = format!("of-{}-{}", self.number, self.submitted);
        let outcome = await_outcome(call_timeout, self.jobs.submit(spec(&name), 1)).await;
        let job = match outcome {
            CallOutcome::Success(job) => job,
            CallOutcome::Unknown => {
                self.stats.unknown_outcomes += 1;
                self.has_unresolved_submission = true;
                self.submissions.by_name.insert(name, None);
                return;
            }
            CallOutcome::NotApplied => return,
        };
        self.submissions.by_name.insert(name, Some(job.to_string()));
        self.stats.submissions += 1;
        let now = self.shared.now();
        self.on_command_acknowledged(now);
        let cancelled = self.jobs.cancel(&job, "it was only a test").await;
        if let CallOutcome::Success(()) = classify(cancelled) {
            self.count_response();
        }
    }

    /// Writes until a command is acknowledged, so that no earlier one can still take effect.
    async fn settle(&mut self) {
        let mut attempts = 0;
        while self.has_unresolved_submission || !self.unresolved_writes.is_empty() {
            assert!(
                attempts < MAX_SETTLE_ATTEMPTS,
                "client {} was not answered any more",
                self.number
            );
            attempts += 1;
            self.write(true, None).await;
        }
    }

    pub(crate) fn take_history(&mut self) -> History {
        std::mem::take(&mut self.history)
    }

    pub(crate) fn take_submissions(&mut self) -> Submissions {
        std::mem::take(&mut self.submissions)
    }
}

/// Parses the registers from a job's annotations.
pub(crate) fn register_values(view: &v1::JobView) -> Values {
    let value = |key: &'static str| {
        let text = view.annotations.get(key)?;
        let value = text.parse();
        Some((
            key,
            value.unwrap_or_else(|_| panic!("nobody wrote {text:?} as note {key}")),
        ))
    };
    KEYS.into_iter().filter_map(value).collect()
}

async fn await_outcome<T>(
    call_timeout: Option<Duration>,
    call: impl Future<Output = Result<T, ClientError>>,
) -> CallOutcome<T> {
    match call_timeout {
        None => classify(call.await),
        Some(call_timeout) => match timeout(call_timeout, call).await {
            Ok(response) => classify(response),
            Err(_) => CallOutcome::Unknown,
        },
    }
}

/// # Panics
/// On any error other than an unreachable cluster: all requests in this test are valid.
fn classify<T>(response: Result<T, ClientError>) -> CallOutcome<T> {
    match response {
        Ok(response) => CallOutcome::Success(response),
        Err(ClientError::Unreachable(unreachable)) if unreachable.may_have_run => {
            CallOutcome::Unknown
        }
        Err(ClientError::Unreachable(_)) => CallOutcome::NotApplied,
        Err(
            error @ (ClientError::Rejected { .. }
            | ClientError::ConnectionLost { .. }
            | ClientError::Untrusted { .. }
            | ClientError::Malformed { .. }),
        ) => panic!("{error}"),
    }
}
