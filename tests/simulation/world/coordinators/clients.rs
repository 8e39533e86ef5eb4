//! Clients: one command at a time each, repeated until it is acknowledged; and reads, which see all that was acknowledged before.

use std::collections::BTreeMap;

use convoy_client::is_connection_loss;
use convoy_common::ids::JobId;
use convoy_consensus::ReplicaId;
use convoy_coordinator::simulation::{Call, Redirect, coordinator_at};
use convoy_proto::v1;
use convoy_state_machine::Command;
use convoy_state_machine::version::ClusterVersion;
use tonic::{Code, Status};

use super::history::Applied;
use super::{Step, World};
use crate::record::{Checked, violated};
use crate::world::plan::{LARGE_WORKERS, Plan};

/// The client that submits the schedule's job. All others write and read about that.
pub(crate) const OWNER: u64 = 0;

/// A client asks another coordinator when it has waited so long.
const PATIENCE_US: u64 = 400_000;
/// And so long after a rejection.
const BACKOFF_US: u64 = 60_000;
/// Between two looks of the owner at its job.
const WATCH_US: u64 = 500_000;
/// Commands that a client begins when faults are over, before it rests.
const CALM_COMMANDS: u64 = 2;

/// Somebody who writes.
pub(crate) struct Client {
    id: u64,
    sequence: u64,
    /// What it wants done, until it was.
    wanted: Option<Wish>,
    /// Whom it asks next.
    asks: u64,
    attempt: u64,
    /// A job of its own that nobody has room for.
    job: Option<JobId>,
    /// Commands that it began and finished in the calm.
    finished_in_calm: u64,
    began_in_calm: bool,
}

/// What a client wants done.
#[derive(Clone, Debug)]
pub(crate) enum Wish {
    /// The schedule's job, or one of its own.
    Submit,
    Cancel(JobId),
    /// Writes its sequence beside its name into the schedule's job.
    Write,
}

/// What a coordinator tells a client.
#[derive(Clone, Debug)]
pub(crate) enum Answer {
    Done(Option<JobId>),
    /// It is not done, and that is final.
    Refused(Code),
    /// Ask this one.
    Elsewhere(u64),
    /// Ask somebody.
    Retry,
}

/// A call that was not answered yet.
pub(crate) enum Open {
    /// Of a client; with what it wants, and its number.
    Wish {
        client: u64,
        sequence: u64,
        call: WishCall,
    },
    /// With what each client knew to be written when it came.
    Read {
        known: BTreeMap<u64, u64>,
        call: Call<v1::JobView>,
    },
    /// Nobody waits for the answer.
    Heard(Box<dyn FnMut() -> bool + Send>),
}

pub(crate) enum WishCall {
    Submit(Call<v1::SubmitReply>),
    Cancel(Call<v1::CancelReply>),
    Write(Call<v1::AnnotateReply>),
}

/// What became of a call.
enum Closed {
    Wish(u64, u64, Result<Option<JobId>, Status>),
    Read(BTreeMap<u64, u64>, Box<Result<v1::JobView, Status>>),
    Heard,
}

impl<T: 'static> From<Call<T>> for Open {
    fn from(mut call: Call<T>) -> Self {
        Self::Heard(Box::new(move || call.poll_response().is_some()))
    }
}

impl Open {
    fn close(&mut self) -> Option<Closed> {
        match self {
            Self::Wish {
                client,
                sequence,
                call,
            } => Some(Closed::Wish(*client, *sequence, call.answer()?)),
            Self::Read { known, call } => {
                let answer = Box::new(call.poll_response()?);
                Some(Closed::Read(std::mem::take(known), answer))
            }
            Self::Heard(is_answered) => is_answered().then_some(Closed::Heard),
        }
    }
}

impl WishCall {
    fn answer(&mut self) -> Option<Result<Option<JobId>, Status>> {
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

impl Answer {
    fn of(answer: Result<Option<JobId>, Status>) -> Self {
        let status = match answer {
            Ok(job) => return Self::Done(job),
            Err(status) => status,
        };
        let leader = Redirect::from_status(&status).and_then(|redirect| redirect.leader);
        match leader.as_ref().and_then(coordinator_at) {
            Some(ReplicaId(leader)) => Self::Elsewhere(leader),
            None if is_connection_loss(&status) => Self::Retry,
            None => Self::Refused(status.code()),
        }
    }
}

impl Client {
    pub(crate) fn new(id: u64) -> Self {
        Self {
            id,
            sequence: 0,
            wanted: None,
            asks: 1,
            attempt: 0,
            job: None,
            finished_in_calm: 0,
            began_in_calm: false,
        }
    }

    /// As it calls itself.
    fn name(id: u64) -> String {
        format!("client-{id}")
    }

    pub(crate) fn is_content(&self) -> bool {
        match self.id {
            OWNER => self.sequence > 0 && self.wanted.is_none(),
            _ => self.finished_in_calm >= CALM_COMMANDS,
        }
    }

    /// What it wanted, which was done.
    fn has_got(&mut self, job: Option<JobId>, is_calm: bool) -> Option<Wish> {
        if is_calm && self.began_in_calm {
            self.finished_in_calm += 1;
        }
        let wish = self.wanted.take();
        match wish {
            Some(Wish::Submit) => self.job = job,
            Some(Wish::Cancel(_)) => self.job = None,
            Some(Wish::Write) | None => {}
        }
        wish
    }

    /// It is told that a disk is full, and does something else later. The schedule's job is wanted even so, and there must not be two.
    fn give_up(&mut self) {
        if self.id != OWNER
            && let Some(Wish::Cancel(_)) = self.wanted.take()
        {
            // An earlier try may have been carried out.
            self.job = None;
        }
    }

    fn next_wish(&self, kind: u64) -> Wish {
        match (&self.job, kind) {
            _ if self.id == OWNER => Wish::Submit,
            (None, 0 | 1) => Wish::Submit,
            (Some(job), 0 | 1) => Wish::Cancel(job.clone()),
            (Some(_) | None, _) => Wish::Write,
        }
    }
}

impl World {
    /// A client begins a command, or repeats the one it has.
    pub(crate) fn ask(&mut self, id: u64) -> Checked {
        let is_too_old = self.coordinators.state().version() < ClusterVersion::RESUMABLE;
        let is_early = (self.plan.has_own_disks && is_too_old) || !self.prepare_submission();
        if is_early || (self.job.is_none() && id != OWNER) {
            // There is nothing to write about yet.
            self.step_after(BACKOFF_US, Step::Ask { client: id });
            return Ok(());
        }
        let is_calm = self.coordinators.is_calm;
        let kind = self.random.below(12);
        let Some(client) = self.coordinators.clients.get_mut(&id) else {
            return Ok(());
        };
        if client.wanted.is_none() {
            if client.is_content() {
                return Ok(());
            }
            client.sequence += 1;
            client.began_in_calm = is_calm;
            client.wanted = Some(client.next_wish(kind));
        }
        client.attempt += 1;
        let (attempt, sequence, asked) = (client.attempt, client.sequence, client.asks);
        let wish = client.wanted.clone().expect("it was set above");
        let delay_us = self.coordinators.network.delay(&mut self.random);
        let request = Step::Request {
            client: id,
            sequence,
            id: asked,
            wish,
        };
        self.step_after(delay_us, request);
        let client = id;
        self.step_after(PATIENCE_US, Step::LosePatience { client, attempt });
        if id != OWNER && self.random.chance(400) {
            let id = self.somebody();
            let delay_us = self.coordinators.network.delay(&mut self.random);
            self.step_after(delay_us, Step::Read { id });
        }
        Ok(())
    }

    /// The request reaches a coordinator; it may be an old one, of a command that is done.
    pub(crate) fn request(&mut self, client: u64, sequence: u64, id: u64, wish: Wish) -> Checked {
        let is_jobs = client == OWNER && self.plan.has_job;
        let (spec_json, workers) = if is_jobs {
            (self.plan.spec_json(), self.plan.workers)
        } else {
            (Plan::large_spec_json(), LARGE_WORKERS)
        };
        let (job, client_id) = (self.job.clone(), Client::name(client));
        let Some((running, now)) = self.coordinators.process(id, self.now_us) else {
            return Ok(());
        };
        let coordinator = &mut running.coordinator;
        let call = match wish {
            Wish::Submit => {
                let request = v1::SubmitRequest {
                    request: None,
                    client_id,
                    sequence,
                    spec_json,
                    workers,
                };
                WishCall::Submit(coordinator.submit(request, now))
            }
            Wish::Cancel(job) => {
                let request = v1::CancelRequest {
                    job_id: job.to_string(),
                    reason: "nobody has room for it".to_owned(),
                    client_id,
                    sequence,
                };
                WishCall::Cancel(coordinator.cancel(request, now))
            }
            Wish::Write => {
                let request = v1::AnnotateRequest {
                    job_id: job.expect("clients wait for it").to_string(),
                    key: client_id.clone(),
                    value: Some(sequence.to_string()),
                    client_id,
                    sequence,
                };
                WishCall::Write(coordinator.annotate(request, now))
            }
        };
        running.open.push(Open::Wish {
            client,
            sequence,
            call,
        });
        self.after_turn(id)
    }

    /// Submits a job that nobody has room for, which happens once however often it is asked for.
    pub(crate) fn submit_large_job(&mut self, spec_json: String) -> Checked {
        let Some(leader) = self.coordinators.leader() else {
            return Ok(());
        };
        let request = v1::SubmitRequest {
            request: None,
            client_id: "uploader".to_owned(),
            sequence: 1,
            spec_json,
            workers: LARGE_WORKERS,
        };
        if let Some((running, now)) = self.coordinators.process(leader, self.now_us) {
            let call = running.coordinator.submit(request, now);
            running.open.push(call.into());
        }
        self.after_turn(leader)
    }

    pub(crate) fn watch(&mut self) -> Checked {
        self.step_after(WATCH_US, Step::Watch);
        match self.coordinators.leader() {
            Some(leader) => self.begin_read(leader),
            None => Ok(()),
        }
    }

    /// The owner has its job cancelled, which may be over by then.
    pub(crate) fn cancel_job(&mut self) -> Checked {
        let owner = self.coordinators.clients.get_mut(&OWNER);
        let (Some(owner), Some(job)) = (owner, self.job.clone()) else {
            return Ok(());
        };
        if owner.wanted.is_some() {
            self.step_after(BACKOFF_US, Step::Cancel);
            return Ok(());
        }
        owner.sequence += 1;
        owner.wanted = Some(Wish::Cancel(job));
        self.ask(OWNER)
    }

    pub(crate) fn begin_read(&mut self, id: u64) -> Checked {
        let known = self.coordinators.written.clone();
        let Some(job) = self.job.clone() else {
            return Ok(());
        };
        let Some((running, now)) = self.coordinators.process(id, self.now_us) else {
            return Ok(());
        };
        let job_id = job.to_string();
        let call = running
            .coordinator
            .describe(v1::DescribeRequest { job_id }, now);
        running.open.push(Open::Read { known, call });
        self.after_turn(id)
    }

    /// Passes on what a coordinator has answered.
    pub(crate) fn answer_calls(&mut self, id: u64) -> Checked {
        let Some((running, now)) = self.coordinators.process(id, self.now_us) else {
            return Ok(());
        };
        if running.open.is_empty() {
            return Ok(());
        }
        let mut closed = Vec::new();
        running.open.retain_mut(|open| {
            let answer = open.close();
            let is_open = answer.is_none();
            closed.extend(answer);
            is_open
        });
        // Some ask for one thing after another.
        running.coordinator.process_calls(now);
        for closed in closed {
            match closed {
                Closed::Wish(client, sequence, answer) => {
                    self.reply(id, client, sequence, answer)?;
                }
                Closed::Read(known, view) => {
                    if let Ok(view) = *view {
                        self.check_read(id, &known, &view)?;
                    }
                }
                Closed::Heard => {}
            }
        }
        Ok(())
    }

    fn reply(
        &mut self,
        from: u64,
        client: u64,
        sequence: u64,
        answer: Result<Option<JobId>, Status>,
    ) -> Checked {
        if let Err(status) = &answer
            && matches!(status.code(), Code::Internal | Code::Unknown)
        {
            return violated(format!("coordinator {from} answers {status}"));
        }
        self.tell(|| match &answer {
            Ok(_) => format!("coordinator {from} has done {sequence} of client {client}"),
            Err(status) => {
                let why = status.message();
                format!("coordinator {from} refuses {sequence} of client {client}: {why}")
            }
        });
        let answer = Answer::of(answer);
        if self.coordinators.network.loses(&mut self.random) {
            return Ok(());
        }
        let delay_us = self.coordinators.network.delay(&mut self.random);
        let answer = Step::Answer {
            client,
            sequence,
            answer,
        };
        self.step_after(delay_us, answer);
        Ok(())
    }

    /// A read sees everything that was known to be written when it began, and a reason for whatever the job does or waits for.
    fn check_read(&mut self, from: u64, known: &BTreeMap<u64, u64>, view: &v1::JobView) -> Checked {
        self.see("reads served");
        if view.reason.is_empty() {
            return violated(format!(
                "coordinator {from} gives no reason for a job that is {:?}",
                view.state()
            ));
        }
        for (client, written) in known {
            let seen = view.annotations.get(&Client::name(*client));
            let seen = seen.map_or(0, |seen| seen.parse().expect("clients write numbers"));
            // Who reads later sees no less.
            let shown = self.coordinators.written.entry(*client).or_default();
            *shown = seen.max(*shown);
            if seen < *written {
                return violated(format!(
                    "coordinator {from} shows {seen} for client {client}, who knew before the read that {written} was written"
                ));
            }
        }
        Ok(())
    }

    pub(crate) fn answered(&mut self, id: u64, sequence: u64, answer: Answer) -> Checked {
        let think_us = self.random.below(self.plan.coordinators.think_us + 1);
        let backoff_us = 1 + self.random.below(BACKOFF_US);
        let somebody = self.somebody();
        let is_job_over = self.known_job().is_some_and(|job| job.phase.is_over());
        let coordinators = &mut self.coordinators;
        let is_calm = coordinators.is_calm;
        let Some(client) = coordinators.clients.get_mut(&id) else {
            return Ok(());
        };
        if client.sequence != sequence || client.wanted.is_none() {
            return Ok(());
        }
        let wait_us = match answer {
            Answer::Refused(Code::ResourceExhausted) => {
                client.give_up();
                self.see("commands refused on full disks");
                backoff_us
            }
            Answer::Refused(_) if id == OWNER && is_job_over => {
                client.wanted = None;
                self.see("jobs that were over before they were cancelled");
                think_us
            }
            Answer::Refused(_) => {
                return violated(format!(
                    "what client {id} may well ask for in {sequence} is refused for good"
                ));
            }
            Answer::Done(job) => {
                if let Some(Wish::Write) = client.has_got(job, is_calm) {
                    coordinators.written.insert(id, sequence);
                }
                let name = Client::name(id);
                coordinators.history.acknowledges(&name, sequence)?;
                self.see("commands acknowledged");
                think_us
            }
            Answer::Elsewhere(leader) => {
                client.asks = leader;
                backoff_us / 10
            }
            Answer::Retry => {
                client.asks = somebody;
                backoff_us
            }
        };
        // It waits for no other answer.
        if let Some(client) = self.coordinators.clients.get_mut(&id) {
            client.attempt += 1;
        }
        self.step_after(wait_us, Step::Ask { client: id });
        Ok(())
    }

    pub(crate) fn lose_patience(&mut self, id: u64, attempt: u64) -> Checked {
        let somebody = self.somebody();
        match self.coordinators.clients.get_mut(&id) {
            Some(client) if client.attempt == attempt && client.wanted.is_some() => {
                client.asks = somebody;
                self.ask(id)
            }
            Some(_) | None => Ok(()),
        }
    }

    fn somebody(&mut self) -> u64 {
        let ids = self.coordinators.ids();
        self.random.pick(&ids)
    }

    /// A command was committed, for the first time in a coordinator's eyes.
    pub(crate) fn committed(&mut self, applied: Applied) -> Checked {
        let Applied {
            envelope,
            answer,
            is_repeated,
        } = applied;
        let command = envelope.command;
        if is_repeated {
            self.see("repeated commands");
        }
        let is_owner = |name: &str| name == Client::name(OWNER);
        let is_owners = envelope
            .origin
            .is_some_and(|origin| is_owner(&origin.client_id));
        if is_owners && let Ok(convoy_state_machine::Outcome::Submitted(job)) = &answer {
            self.job = Some(job.clone());
            if self.plan.has_job {
                self.step_after(WATCH_US, Step::Watch);
                if let Some(after_us) = self.plan.cancelled_after_us {
                    self.step_after(after_us, Step::Cancel);
                }
            }
        }
        self.tell(|| match &answer {
            Ok(outcome) => format!("committed: {command:?} -> {outcome:?}"),
            Err(refusal) => format!("refused: {command:?}: {refusal}"),
        });
        self.job_command(&command, &answer)
    }

    /// Tells the leader to let all workers leave a node, or to end that. It may be lost with the leader.
    pub(crate) fn ask_to_drain(&mut self, node: u64, reason: Option<String>) -> Checked {
        let Some(leader) = self.coordinators.leader() else {
            return Ok(());
        };
        let request = v1::DrainNodeRequest {
            node_id: format!("n{node}"),
            reason,
            ..v1::DrainNodeRequest::default()
        };
        if let Some((running, now)) = self.coordinators.process(leader, self.now_us) {
            let call = running.coordinator.drain_node(request, now);
            running.open.push(call.into());
        }
        self.after_turn(leader)
    }

    pub(crate) fn ask_for_nodes(
        &mut self,
    ) -> Result<Option<Call<v1::ListNodesReply>>, crate::record::Violation> {
        let Some(leader) = self.coordinators.leader() else {
            return Ok(None);
        };
        let process = self.coordinators.process(leader, self.now_us);
        let call = process.map(|(running, now)| running.coordinator.list_nodes(now));
        self.after_turn(leader).map(|()| call)
    }

    /// As `convoy resume --from-start`.
    pub(crate) fn ask_to_start_again(&mut self) -> Checked {
        let Some(leader) = self.coordinators.leader() else {
            return Ok(());
        };
        let request = v1::ResumeRequest {
            job_id: self.job().id.to_string(),
            from_start: true,
            ..v1::ResumeRequest::default()
        };
        if let Some((running, now)) = self.coordinators.process(leader, self.now_us) {
            let call = running.coordinator.resume(request, now);
            running.open.push(call.into());
        }
        self.after_turn(leader)
    }

    /// Proposes something that no coordinator decided.
    pub(crate) fn propose_by_nobody(&mut self, command: Command) {
        let Some(leader) = self.coordinators.leader() else {
            return;
        };
        let machine = self.coordinators.machines.get_mut(&leader);
        if let Some(running) = machine.and_then(|machine| machine.running.as_mut()) {
            running.coordinator.propose(command);
            self.due(leader);
        }
    }
}
