//! Simulated clients. Each sends one command at a time and retries until it is acknowledged. Reads
//! must observe every write acknowledged before they started.

use std::collections::BTreeMap;

use convoy_client::is_connection_loss;
use convoy_common::ids::JobId;
use convoy_consensus::ReplicaId;
use convoy_coordinator::simulation::{Call, Redirect, coordinator_at};
use convoy_proto::v1;
use convoy_state_machine::Command;
use tonic::{Code, Status};

use super::history::AppliedCommand;
use super::{CoordinatorEvent, World};
use crate::record::{CheckResult, violated};
use crate::world::plan::{LARGE_WORKERS, Plan};

/// The client that submits the simulated job. The others write and read its annotations.
pub(crate) const OWNER: u64 = 0;

/// After this timeout a client tries another coordinator.
const REQUEST_TIMEOUT_US: u64 = 400_000;
/// Maximum delay before retrying a rejected request.
const BACKOFF_US: u64 = 60_000;
/// Interval at which the owner polls its job.
const WATCH_US: u64 = 500_000;
/// Commands that each client must complete after faults stop.
const FINAL_COMMANDS: u64 = 2;

pub(crate) struct Client {
    id: u64,
    sequence: u64,
    /// The operation awaiting acknowledgement.
    pending: Option<Operation>,
    /// The coordinator that gets the next request.
    target: u64,
    attempt: u64,
    /// The client's own job, which is too large to be scheduled.
    job: Option<JobId>,
    /// Commands both started and completed after faults stopped.
    completed_after_faults: u64,
    started_after_faults: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum Operation {
    /// Submits the simulated job (the owner) or an oversized job (other clients).
    Submit,
    Cancel(JobId),
    /// Annotates the simulated job with the client's name and sequence number.
    Write,
}

#[derive(Clone, Debug)]
pub(crate) enum ClientResponse {
    Done(Option<JobId>),
    /// The operation failed permanently.
    Rejected(Code),
    /// Retry at this coordinator.
    Redirect(u64),
    /// Retry at any coordinator.
    Retry,
}

/// An RPC awaiting its response.
pub(crate) enum PendingCall {
    Operation {
        client: u64,
        sequence: u64,
        call: OperationCall,
    },
    /// A read, with each client's last known write at the time it arrived.
    Read {
        known_writes: BTreeMap<u64, u64>,
        call: Call<v1::JobView>,
    },
    /// A call whose response is ignored. The closure returns whether it has completed.
    Detached(Box<dyn FnMut() -> bool + Send>),
}

pub(crate) enum OperationCall {
    Submit(Call<v1::SubmitReply>),
    Cancel(Call<v1::CancelReply>),
    Write(Call<v1::AnnotateReply>),
}

enum CompletedCall {
    Operation(u64, u64, Result<Option<JobId>, Status>),
    Read(BTreeMap<u64, u64>, Box<Result<v1::JobView, Status>>),
    Detached,
}

impl<T: 'static> From<Call<T>> for PendingCall {
    fn from(mut call: Call<T>) -> Self {
        Self::Detached(Box::new(move || call.poll_response().is_some()))
    }
}

impl PendingCall {
    fn poll(&mut self) -> Option<CompletedCall> {
        match self {
            Self::Operation {
                client,
                sequence,
                call,
            } => Some(CompletedCall::Operation(*client, *sequence, call.poll()?)),
            Self::Read { known_writes, call } => {
                let response = Box::new(call.poll_response()?);
                Some(CompletedCall::Read(std::mem::take(known_writes), response))
            }
            Self::Detached(is_answered) => is_answered().then_some(CompletedCall::Detached),
        }
    }
}

impl OperationCall {
    fn poll(&mut self) -> Option<Result<Option<JobId>, Status>> {
        Some(match self {
            Self::Submit(call) => call.poll_response()?.map(|reply| {
                let job = JobId::try_from(reply.job_id);
                Some(job.expect("coordinators name jobs"))
            }),
            Self::Cancel(call) => call.poll_response()?.map(|_| None),
            Self::Write(call) => call.poll_response()?.map(|_| None),
        })
    }
}

impl ClientResponse {
    fn from_result(response: Result<Option<JobId>, Status>) -> Self {
        let status = match response {
            Ok(job) => return Self::Done(job),
            Err(status) => status,
        };
        let leader = Redirect::from_status(&status).and_then(|redirect| redirect.leader);
        match leader.as_ref().and_then(coordinator_at) {
            Some(ReplicaId(leader)) => Self::Redirect(leader),
            None if is_connection_loss(&status) => Self::Retry,
            None => Self::Rejected(status.code()),
        }
    }
}

impl Client {
    pub(crate) fn new(id: u64) -> Self {
        Self {
            id,
            sequence: 0,
            pending: None,
            target: 1,
            attempt: 0,
            job: None,
            completed_after_faults: 0,
            started_after_faults: false,
        }
    }

    fn name(id: u64) -> String {
        format!("client-{id}")
    }

    pub(crate) fn is_done(&self) -> bool {
        match self.id {
            OWNER => self.sequence > 0 && self.pending.is_none(),
            _ => self.completed_after_faults >= FINAL_COMMANDS,
        }
    }

    /// Marks the pending operation as done and returns it.
    fn complete(&mut self, job: Option<JobId>, faults_stopped: bool) -> Option<Operation> {
        if faults_stopped && self.started_after_faults {
            self.completed_after_faults += 1;
        }
        let operation = self.pending.take();
        match operation {
            Some(Operation::Submit) => self.job = job,
            Some(Operation::Cancel(_)) => self.job = None,
            Some(Operation::Write) | None => {}
        }
        operation
    }

    /// Abandons the pending operation after a disk-full error. The owner keeps retrying, because
    /// its job must be submitted exactly once.
    fn give_up(&mut self) {
        if self.id != OWNER
            && let Some(Operation::Cancel(_)) = self.pending.take()
        {
            // An earlier attempt may have succeeded.
            self.job = None;
        }
    }

    fn next_operation(&self, kind: u64) -> Operation {
        match (&self.job, kind) {
            _ if self.id == OWNER => Operation::Submit,
            (None, 0 | 1) => Operation::Submit,
            (Some(job), 0 | 1) => Operation::Cancel(job.clone()),
            (Some(_) | None, _) => Operation::Write,
        }
    }
}

impl World {
    /// Sends a client's next command, or retries its pending one.
    pub(crate) fn send_request(&mut self, id: u64) -> CheckResult {
        let is_early = !self.prepare_submission();
        if is_early || (self.job.is_none() && id != OWNER) {
            // The cluster is not ready, or there is no job to annotate yet.
            self.enqueue(BACKOFF_US, CoordinatorEvent::SendRequest { client: id });
            return Ok(());
        }
        let faults_stopped = self.coordinators.faults_stopped;
        let kind = self.random.below(12);
        let Some(client) = self.coordinators.clients.get_mut(&id) else {
            return Ok(());
        };
        if client.pending.is_none() {
            if client.is_done() {
                return Ok(());
            }
            client.sequence += 1;
            client.started_after_faults = faults_stopped;
            client.pending = Some(client.next_operation(kind));
        }
        client.attempt += 1;
        let (attempt, sequence, target) = (client.attempt, client.sequence, client.target);
        let operation = client.pending.clone().expect("it was set above");
        let delay_us = self.coordinators.network.delay(&mut self.random);
        let request = CoordinatorEvent::Request {
            client: id,
            sequence,
            id: target,
            operation,
        };
        self.enqueue(delay_us, request);
        let client = id;
        self.enqueue(
            REQUEST_TIMEOUT_US,
            CoordinatorEvent::ClientTimeout { client, attempt },
        );
        if id != OWNER && self.random.chance(400) {
            let id = self.random_coordinator();
            let delay_us = self.coordinators.network.delay(&mut self.random);
            self.enqueue(delay_us, CoordinatorEvent::Read { id });
        }
        Ok(())
    }

    /// Delivers a request to coordinator `id`. It may be a stale retry of a completed command.
    pub(crate) fn on_request(
        &mut self,
        client: u64,
        sequence: u64,
        id: u64,
        operation: Operation,
    ) -> CheckResult {
        let is_main_job = client == OWNER && self.plan.has_job;
        let (spec_json, workers) = if is_main_job {
            (self.plan.spec_json(), self.plan.workers)
        } else {
            (Plan::large_spec_json(), LARGE_WORKERS)
        };
        let (job, client_id) = (self.job.clone(), Client::name(client));
        let Some((process, now)) = self.coordinators.process(id, self.now_us) else {
            return Ok(());
        };
        let coordinator = &mut process.coordinator;
        let call = match operation {
            Operation::Submit => {
                let request = v1::SubmitRequest {
                    request: None,
                    continues: Vec::new(),
                    client_id,
                    sequence,
                    spec_json,
                    workers,
                };
                OperationCall::Submit(coordinator.submit(request, now))
            }
            Operation::Cancel(job) => {
                let request = v1::CancelRequest {
                    job_id: job.to_string(),
                    reason: "nobody has room for it".to_owned(),
                    is_immediate: true,
                    client_id,
                    sequence,
                };
                OperationCall::Cancel(coordinator.cancel(request, now))
            }
            Operation::Write => {
                let request = v1::AnnotateRequest {
                    job_id: job.expect("clients wait for it").to_string(),
                    key: client_id.clone(),
                    value: Some(sequence.to_string()),
                    client_id,
                    sequence,
                };
                OperationCall::Write(coordinator.annotate(request, now))
            }
        };
        process.pending_calls.push(PendingCall::Operation {
            client,
            sequence,
            call,
        });
        self.flush_outputs(id)
    }

    /// Submits a job that is too large to be scheduled. Idempotent.
    pub(crate) fn submit_large_job(&mut self, spec_json: String) -> CheckResult {
        let Some(leader) = self.coordinators.leader() else {
            return Ok(());
        };
        let request = v1::SubmitRequest {
            request: None,
            continues: Vec::new(),
            client_id: "uploader".to_owned(),
            sequence: 1,
            spec_json,
            workers: LARGE_WORKERS,
        };
        if let Some((process, now)) = self.coordinators.process(leader, self.now_us) {
            let call = process.coordinator.submit(request, now);
            process.pending_calls.push(call.into());
        }
        self.flush_outputs(leader)
    }

    pub(crate) fn watch(&mut self) -> CheckResult {
        self.enqueue(WATCH_US, CoordinatorEvent::Watch);
        match self.coordinators.leader() {
            Some(leader) => self.begin_read(leader),
            None => Ok(()),
        }
    }

    /// Makes the owner cancel its job, which may have ended already.
    pub(crate) fn cancel_job(&mut self) -> CheckResult {
        let owner = self.coordinators.clients.get_mut(&OWNER);
        let (Some(owner), Some(job)) = (owner, self.job.clone()) else {
            return Ok(());
        };
        if owner.pending.is_some() {
            self.enqueue(BACKOFF_US, CoordinatorEvent::Cancel);
            return Ok(());
        }
        owner.sequence += 1;
        owner.pending = Some(Operation::Cancel(job));
        self.send_request(OWNER)
    }

    pub(crate) fn begin_read(&mut self, id: u64) -> CheckResult {
        let known_writes = self.coordinators.written.clone();
        let Some(job) = self.job.clone() else {
            return Ok(());
        };
        let Some((process, now)) = self.coordinators.process(id, self.now_us) else {
            return Ok(());
        };
        let job_id = job.to_string();
        let call = process
            .coordinator
            .describe(v1::DescribeRequest { job_id }, now);
        process
            .pending_calls
            .push(PendingCall::Read { known_writes, call });
        self.flush_outputs(id)
    }

    /// Handles the calls that coordinator `id` has completed.
    pub(crate) fn poll_calls(&mut self, id: u64) -> CheckResult {
        let Some((process, now)) = self.coordinators.process(id, self.now_us) else {
            return Ok(());
        };
        if process.pending_calls.is_empty() {
            return Ok(());
        }
        let mut completed = Vec::new();
        process.pending_calls.retain_mut(|call| {
            let response = call.poll();
            let is_pending = response.is_none();
            completed.extend(response);
            is_pending
        });
        // Polling a call may have queued a follow-up request.
        process.coordinator.process_calls(now);
        for completed in completed {
            match completed {
                CompletedCall::Operation(client, sequence, response) => {
                    self.reply(id, client, sequence, response)?;
                }
                CompletedCall::Read(known_writes, view) => {
                    if let Ok(view) = *view {
                        self.check_read(id, &known_writes, &view)?;
                    }
                }
                CompletedCall::Detached => {}
            }
        }
        Ok(())
    }

    fn reply(
        &mut self,
        from: u64,
        client: u64,
        sequence: u64,
        response: Result<Option<JobId>, Status>,
    ) -> CheckResult {
        if let Err(status) = &response
            && matches!(status.code(), Code::Internal | Code::Unknown)
        {
            return violated(format!("coordinator {from} answers {status}"));
        }
        self.trace(|| match &response {
            Ok(_) => format!("coordinator {from} has done {sequence} of client {client}"),
            Err(status) => {
                let error = status.message();
                format!("coordinator {from} refuses {sequence} of client {client}: {error}")
            }
        });
        let response = ClientResponse::from_result(response);
        if self.coordinators.network.drops_message(&mut self.random) {
            return Ok(());
        }
        let delay_us = self.coordinators.network.delay(&mut self.random);
        let response = CoordinatorEvent::Response {
            client,
            sequence,
            response,
        };
        self.enqueue(delay_us, response);
        Ok(())
    }

    /// Checks that a read observes all earlier writes and gives a reason for the job's state.
    fn check_read(
        &mut self,
        from: u64,
        known_writes: &BTreeMap<u64, u64>,
        view: &v1::JobView,
    ) -> CheckResult {
        self.cover("reads served");
        if view.reason.is_empty() {
            return violated(format!(
                "coordinator {from} gives no reason for a job that is {:?}",
                view.state()
            ));
        }
        for (client, written) in known_writes {
            let observed = view.annotations.get(&Client::name(*client));
            let observed = observed.map_or(0, |observed| {
                observed.parse().expect("clients write numbers")
            });
            // Later reads must not observe an older value.
            let latest = self.coordinators.written.entry(*client).or_default();
            *latest = observed.max(*latest);
            if observed < *written {
                return violated(format!(
                    "coordinator {from} shows {observed} for client {client}, who knew before the read that {written} was written"
                ));
            }
        }
        Ok(())
    }

    pub(crate) fn on_response(
        &mut self,
        id: u64,
        sequence: u64,
        response: ClientResponse,
    ) -> CheckResult {
        let think_us = self.random.below(self.plan.coordinators.think_us + 1);
        let backoff_us = 1 + self.random.below(BACKOFF_US);
        let fallback = self.random_coordinator();
        let is_job_over = self.try_job().is_some_and(|job| job.phase.is_over());
        let coordinators = &mut self.coordinators;
        let faults_stopped = coordinators.faults_stopped;
        let Some(client) = coordinators.clients.get_mut(&id) else {
            return Ok(());
        };
        if client.sequence != sequence || client.pending.is_none() {
            return Ok(());
        }
        let wait_us = match response {
            ClientResponse::Rejected(Code::ResourceExhausted) => {
                client.give_up();
                self.cover("commands refused on full disks");
                backoff_us
            }
            ClientResponse::Rejected(_) if id == OWNER && is_job_over => {
                client.pending = None;
                self.cover("jobs that were over before they were cancelled");
                think_us
            }
            ClientResponse::Rejected(_) => {
                return violated(format!(
                    "what client {id} may well ask for in {sequence} is refused for good"
                ));
            }
            ClientResponse::Done(job) => {
                if let Some(Operation::Write) = client.complete(job, faults_stopped) {
                    coordinators.written.insert(id, sequence);
                }
                let name = Client::name(id);
                coordinators.history.check_acknowledged(&name, sequence)?;
                self.cover("commands acknowledged");
                think_us
            }
            ClientResponse::Redirect(leader) => {
                client.target = leader;
                backoff_us / 10
            }
            ClientResponse::Retry => {
                client.target = fallback;
                backoff_us
            }
        };
        // Invalidate the pending timeout.
        if let Some(client) = self.coordinators.clients.get_mut(&id) {
            client.attempt += 1;
        }
        self.enqueue(wait_us, CoordinatorEvent::SendRequest { client: id });
        Ok(())
    }

    pub(crate) fn on_client_timeout(&mut self, id: u64, attempt: u64) -> CheckResult {
        let fallback = self.random_coordinator();
        match self.coordinators.clients.get_mut(&id) {
            Some(client) if client.attempt == attempt && client.pending.is_some() => {
                client.target = fallback;
                self.send_request(id)
            }
            Some(_) | None => Ok(()),
        }
    }

    fn random_coordinator(&mut self) -> u64 {
        let ids = self.coordinators.ids();
        self.random.pick(&ids)
    }

    /// Handles a command the first time that any coordinator sees it committed.
    pub(crate) fn on_committed(&mut self, applied: AppliedCommand) -> CheckResult {
        let AppliedCommand {
            envelope,
            result,
            is_duplicate,
        } = applied;
        let command = envelope.command;
        if is_duplicate {
            self.cover("repeated commands");
        }
        let is_owner = |name: &str| name == Client::name(OWNER);
        let is_from_owner = envelope
            .origin
            .is_some_and(|checkpoint_version| is_owner(&checkpoint_version.client_id));
        if is_from_owner && let Ok(convoy_state_machine::Outcome::Submitted(job)) = &result {
            self.job = Some(job.clone());
            if self.plan.has_job {
                self.enqueue(WATCH_US, CoordinatorEvent::Watch);
                if let Some(after_us) = self.plan.cancelled_after_us {
                    self.enqueue(after_us, CoordinatorEvent::Cancel);
                }
            }
        }
        self.trace(|| match &result {
            Ok(outcome) => format!("committed: {command:?} -> {outcome:?}"),
            Err(rejection) => format!("refused: {command:?}: {rejection}"),
        });
        self.on_job_command(&command, &result)
    }

    /// Asks the leader to drain a node, or to undrain it if `reason` is `None`. The request may be
    /// lost if the leader fails.
    pub(crate) fn request_drain(&mut self, node: u64, reason: Option<String>) -> CheckResult {
        let Some(leader) = self.coordinators.leader() else {
            return Ok(());
        };
        let request = v1::DrainNodeRequest {
            node_id: format!("n{node}"),
            reason,
            ..v1::DrainNodeRequest::default()
        };
        if let Some((process, now)) = self.coordinators.process(leader, self.now_us) {
            let call = process.coordinator.drain_node(request, now);
            process.pending_calls.push(call.into());
        }
        self.flush_outputs(leader)
    }

    pub(crate) fn request_nodes(
        &mut self,
    ) -> Result<Option<Call<v1::ListNodesReply>>, crate::record::Violation> {
        let Some(leader) = self.coordinators.leader() else {
            return Ok(None);
        };
        let process = self.coordinators.process(leader, self.now_us);
        let call = process.map(|(running, now)| running.coordinator.list_nodes(now));
        self.flush_outputs(leader).map(|()| call)
    }

    /// Equivalent to `convoy resume --from-start`.
    pub(crate) fn request_restart(&mut self) -> CheckResult {
        let Some(leader) = self.coordinators.leader() else {
            return Ok(());
        };
        let request = v1::ResumeRequest {
            job_id: self.job().id.to_string(),
            from_start: true,
            ..v1::ResumeRequest::default()
        };
        if let Some((process, now)) = self.coordinators.process(leader, self.now_us) {
            let call = process.coordinator.resume(request, now);
            process.pending_calls.push(call.into());
        }
        self.flush_outputs(leader)
    }

    /// Proposes a command on the leader, bypassing its decision logic.
    pub(crate) fn propose_directly(&mut self, command: Command) {
        let Some(leader) = self.coordinators.leader() else {
            return;
        };
        let machine = self.coordinators.machines.get_mut(&leader);
        if let Some(process) = machine.and_then(|machine| machine.process.as_mut()) {
            process.coordinator.propose(command);
            self.schedule_advance(leader);
        }
    }
}
