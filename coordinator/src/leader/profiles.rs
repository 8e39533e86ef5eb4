//! Asks workers to record a profile, and keeps their recordings for clients to read.
//!
//! Nothing here waits or has a timer: a client reads the profile until it is complete, and each
//! read notices the workers that will not answer.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{JobId, NodeId, WorkerId, WorkerRef};
use convoy_common::profile::MAX_WORKERS;
use convoy_common::spec::PORTING_HINT;
use convoy_state_machine::job::PhaseName;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::view::{JobView, WorkerView};

use super::{Leader, LeaderError, SessionId, WorkerDirective};
use crate::command_log::Log;

/// The number of jobs whose newest profile is kept. Each takes a few MiB.
const MAX_PROFILES: usize = 8;
/// How long a worker may take. It first has to finish its evaluation, if it is in one.
const TIMEOUT_MINUTES: u64 = 15;

/// What a client wants recorded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProfileRequest {
    pub(crate) job: JobId,
    /// If empty, the slowest workers are chosen.
    pub(crate) workers: BTreeSet<WorkerId>,
    pub(crate) steps: u32,
}

/// A worker's encoded recording, which the leader only passes on. The timeline is apart, since it
/// is large and most reads don't need it.
#[derive(Debug)]
pub(crate) struct WireRecording {
    /// The [`Profile::started_unix_ms`] that it belongs to.
    pub(crate) profile: u64,
    pub(crate) summary: Vec<u8>,
    pub(crate) timeline: Vec<u8>,
}

#[derive(Clone, Debug)]
pub(crate) struct Profile {
    pub(crate) started_unix_ms: u64,
    pub(crate) workers: Vec<ProfiledWorker>,
    request: ProfileRequest,
    started: MonotonicTime,
}

#[derive(Clone, Debug)]
pub(crate) struct ProfiledWorker {
    pub(crate) worker: WorkerRef,
    pub(crate) node: NodeId,
    pub(crate) state: RecordingState,
}

#[derive(Clone, Debug)]
pub(crate) enum RecordingState {
    /// The worker was asked in this session.
    Requested(SessionId),
    Received(Arc<WireRecording>),
    Failed(String),
}

/// The newest profile of each job that was profiled recently, oldest first.
#[derive(Debug, Default)]
pub(super) struct Profiles(VecDeque<Profile>);

impl Profiles {
    /// Stores a recording, unless nobody has asked for it.
    pub(super) fn record(&mut self, worker: &WorkerRef, recording: Arc<WireRecording>) {
        let profiles = self.0.iter_mut();
        let profiles = profiles.filter(|profile| profile.started_unix_ms == recording.profile);
        let mut workers = profiles.flat_map(|profile| &mut profile.workers);
        if let Some(asked) = workers.find(|asked| asked.worker == *worker) {
            asked.state = RecordingState::Received(Arc::clone(&recording));
        }
    }

    fn remove(&mut self, job: &JobId) {
        self.0.retain(|profile| profile.request.job != *job);
    }
}

impl Profile {
    fn is_complete(&self) -> bool {
        let is_pending = |one: &ProfiledWorker| matches!(one.state, RecordingState::Requested(_));
        !self.workers.iter().any(is_pending)
    }
}

impl<L: Log> Leader<L> {
    /// Starts a profile. Repeating the request while it is being recorded returns the same one.
    pub(super) fn start_profile(
        &mut self,
        request: ProfileRequest,
    ) -> Result<Profile, LeaderError> {
        let view = self.latest_view(&request.job)?;
        require_training(&view)?;
        let previous = self.read_profile(&request.job).ok();
        if let Some(running) = previous.as_ref().filter(|profile| !profile.is_complete()) {
            if running.request == request {
                return Ok(running.clone());
            }
            let headline = format!("another profile of job {} is being recorded", view.id);
            let error = Diagnostic::error(Code::JOB_STATE, headline);
            return Err(refusal(error.hint("try again when it is complete")));
        }
        let after_previous = previous.map_or(0, |profile| profile.started_unix_ms + 1);
        let mut profile = Profile {
            started_unix_ms: self.proposals.unix_ms().max(after_previous),
            workers: Vec::new(),
            request,
            started: self.clock.now(),
        };
        for chosen in choose_workers(&view, &profile.request.workers)? {
            let worker = WorkerRef {
                job: view.id.clone(),
                worker: chosen.worker,
                incarnation: chosen.incarnation,
            };
            let state = self.request_recording(&worker, &profile);
            let node = chosen.node.clone();
            profile.workers.push(ProfiledWorker {
                worker,
                node,
                state,
            });
        }
        self.profiles.remove(&view.id);
        if self.profiles.0.len() == MAX_PROFILES {
            let oldest_complete = self.profiles.0.iter().position(Profile::is_complete);
            self.profiles.0.remove(oldest_complete.unwrap_or(0));
        }
        self.profiles.0.push_back(profile.clone());
        Ok(profile)
    }

    /// The job's newest profile.
    pub(super) fn read_profile(&mut self, job: &JobId) -> Result<Profile, LeaderError> {
        let view = self.latest_view(job)?;
        let mut profiles = self.profiles.0.iter_mut();
        let profile = profiles.find(|profile| profile.request.job == *job);
        let profile = profile.ok_or_else(|| LeaderError::NoProfile { job: job.clone() })?;
        let is_overdue = self.clock.now().ms_since(profile.started) > TIMEOUT_MINUTES * 60_000;
        for asked in &mut profile.workers {
            let RecordingState::Requested(session) = asked.state else {
                continue;
            };
            let session = self.sessions.worker_with_session(&asked.worker, session);
            let failure = if session.is_none() {
                "it exited or lost its connection before it was done".to_owned()
            } else if view.stall.is_some() {
                format!("the job is stalled; run `convoy stack {job}` to see where")
            } else if is_overdue {
                format!("it sent no recording within {TIMEOUT_MINUTES} minutes")
            } else {
                continue;
            };
            asked.state = RecordingState::Failed(failure);
        }
        Ok(profile.clone())
    }

    fn latest_view(&mut self, job: &JobId) -> Result<Arc<JobView>, LeaderError> {
        self.with_latest_view(job.clone(), |views| Arc::clone(&views.borrow().view))
    }

    fn request_recording(&mut self, worker: &WorkerRef, profile: &Profile) -> RecordingState {
        let Some(session) = self.sessions.worker(worker) else {
            return RecordingState::Failed("it is not connected".to_owned());
        };
        let state = RecordingState::Requested(session.id);
        let directive = WorkerDirective::RecordProfile {
            profile: profile.started_unix_ms,
            steps: profile.request.steps,
        };
        if let Some((job, mut cx)) = self.job_context(&worker.job) {
            job.send(&mut cx, worker, directive);
        }
        state
    }
}

/// Fails with what to do instead, unless the job is making steps.
fn require_training(view: &JobView) -> Result<(), LeaderError> {
    let job = &view.id;
    if view.command.is_some() {
        let headline = format!("job {job} is a plain command, which Convoy can't profile");
        let error = Diagnostic::error(Code::WRONG_JOB_KIND, headline)
            .hint("use torch.profiler in its program")
            .hint(PORTING_HINT);
        return Err(refusal(error));
    }
    let replay = format!("for a script, `convoy replay {job} --profile --step N` needs no workers");
    let hints = match view.state {
        _ if view.stall.is_some() => vec![format!("run `convoy stack {job}` to see where it is")],
        PhaseName::Training | PhaseName::Running => return Ok(()),
        PhaseName::Waiting | PhaseName::Forming => vec!["try again once it trains".to_owned()],
        PhaseName::Paused => vec!["resume it first".to_owned(), replay],
        PhaseName::Finished | PhaseName::Failed | PhaseName::Cancelled => vec![replay],
    };
    let reason = view
        .stall
        .as_ref()
        .map_or(&view.reason, |stall| &stall.reason);
    let reason = reason.lines().next().unwrap_or_default();
    let headline = format!("job {job} is making no steps ({reason})");
    let error = Diagnostic::error(Code::JOB_STATE, headline);
    Err(refusal(error.hints(hints)))
}

/// The `wanted` workers in ascending order, or without any the slowest.
fn choose_workers<'a>(
    view: &'a JobView,
    wanted: &BTreeSet<WorkerId>,
) -> Result<Vec<&'a WorkerView>, LeaderError> {
    let mut workers = Vec::from_iter(
        view.workers
            .iter()
            .filter(|worker| worker.stage.is_member()),
    );
    let is_absent = |id: &&WorkerId| workers.iter().all(|worker| worker.worker != **id);
    if let Some(absent) = wanted.iter().find(is_absent) {
        let headline = format!("job {} has no training worker {absent}", view.id);
        let hint = format!("`convoy describe {}` lists its workers", view.id);
        return Err(refusal(
            Diagnostic::error(Code::JOB_STATE, headline).hint(hint),
        ));
    }
    workers.retain(|worker| wanted.is_empty() || wanted.contains(&worker.worker));
    workers.sort_by_key(|worker| Reverse(worker.pace.shard_us));
    workers.truncate(MAX_WORKERS);
    workers.sort_by_key(|worker| worker.worker);
    Ok(workers)
}

fn refusal(error: Diagnostic) -> LeaderError {
    LeaderError::ProfileNotStarted(Box::new(error))
}
