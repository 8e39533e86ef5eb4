//! The background tasks of `convoy top`. They poll the cluster's status, nodes and jobs, stream
//! events and the watched job, and send the results to the UI.

use std::any::Any;
use std::time::Duration;

use convoy_cli::formatting::one_line;
use convoy_client::{Caller, CoordinatorsClient, EventBatch, EventReader, EventsFrom, JobsClient};
use convoy_common::ids::JobId;
use convoy_status::{Cluster, Event, Job, JobState, JobSummary, Node};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

/// The time between polls, and also the delay before a failed request is retried.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The number of past events loaded at startup.
const INITIAL_EVENTS: u32 = 200;

/// Senders wait when this many updates are pending.
const CHANNEL_CAPACITY: usize = 16;

#[derive(Debug)]
pub(super) enum Update {
    Cluster(Cluster),
    Lists {
        nodes: Vec<Node>,
        /// Only jobs that have not ended.
        jobs: Vec<JobSummary>,
    },
    Job(Box<Job>),
    /// Oldest first.
    Events(Vec<Event>),
    /// Listing nodes and jobs failed with this error.
    Unreachable(String),
    /// The result of a user action, shown in a dialog.
    Message(String),
}

/// Owns the background tasks and receives their updates.
pub(super) struct Updater {
    caller: Caller,
    tasks: JoinSet<()>,
    /// The task that watches the current job.
    watcher: Option<AbortHandle>,
    sender: mpsc::Sender<Update>,
    receiver: mpsc::Receiver<Update>,
}

impl Updater {
    pub(super) fn start(caller: Caller) -> Self {
        let (sender, receiver) = mpsc::channel(CHANNEL_CAPACITY);
        let mut tasks = JoinSet::new();
        tasks.spawn(poll_cluster_status(caller.clone(), sender.clone()));
        tasks.spawn(poll_lists(caller.clone(), sender.clone()));
        tasks.spawn(stream_events(caller.clone(), sender.clone()));
        Self {
            caller,
            tasks,
            watcher: None,
            sender,
            receiver,
        }
    }

    /// Returns the next update, or the panic payload of a task.
    pub(super) async fn next(&mut self) -> Result<Update, Box<dyn Any + Send>> {
        loop {
            tokio::select! {
                Some(update) = self.receiver.recv() => return Ok(update),
                Some(result) = self.tasks.join_next() => match result {
                    Err(error) if error.is_panic() => return Err(error.into_panic()),
                    // The task finished or was aborted.
                    Ok(()) | Err(_) => {}
                },
            }
        }
    }

    /// Watches `job` instead of the previous one.
    pub(super) fn watch(&mut self, job: &str) {
        if let Some(previous) = self.watcher.take() {
            previous.abort();
        }
        let (jobs, sender) = (JobsClient::new(self.caller.clone()), self.sender.clone());
        if let Ok(job) = JobId::try_from(job.to_owned()) {
            self.watcher = Some(self.tasks.spawn(watch_job(jobs, job, sender)));
        }
    }

    /// Cancels a job in the background and reports the result as [`Update::Message`].
    pub(super) fn cancel(&mut self, job: &str) {
        let (jobs, sender) = (
            JobsClient::new(self.caller.with_new_client_id()),
            self.sender.clone(),
        );
        let Ok(job) = JobId::try_from(job.to_owned()) else {
            return;
        };
        self.tasks.spawn(async move {
            let message = match jobs.cancel(&job, "requested with `convoy top`").await {
                Ok(()) => format!("job {job} is cancelled"),
                Err(error) => format!("job {job} was not cancelled: {error}"),
            };
            send(&sender, Update::Message(message)).await;
        });
    }
}

/// Sends an update to the UI. An error is ignored: it means that the [`Updater`] was dropped, which
/// also aborts the calling task.
async fn send(sender: &mpsc::Sender<Update>, update: Update) {
    let _ = sender.send(update).await;
}

async fn poll_cluster_status(caller: Caller, sender: mpsc::Sender<Update>) {
    let coordinators = CoordinatorsClient::new(caller);
    loop {
        // `poll_lists` reports connection errors.
        if let Ok(status) = coordinators.status().await {
            send(&sender, Update::Cluster(status.into())).await;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn poll_lists(caller: Caller, sender: mpsc::Sender<Update>) {
    let jobs = JobsClient::new(caller);
    loop {
        let fetch = async {
            let (nodes, jobs) = (jobs.list_nodes().await?, jobs.list_jobs(true).await?);
            Ok::<_, convoy_client::ClientError>(Update::Lists {
                nodes: nodes.into_iter().map(Node::from).collect(),
                jobs: jobs.into_iter().map(JobSummary::from).collect(),
            })
        };
        let update = fetch.await;
        let update =
            update.unwrap_or_else(|error| Update::Unreachable(one_line(&error.to_string())));
        send(&sender, update).await;
        sleep(POLL_INTERVAL).await;
    }
}

async fn stream_events(caller: Caller, sender: mpsc::Sender<Update>) {
    let jobs = JobsClient::new(caller);
    let mut reader = EventReader::new(jobs, None, EventsFrom::Newest(INITIAL_EVENTS));
    loop {
        match reader.next().await {
            Ok(EventBatch { events, .. }) => {
                let events = events.into_iter().map(Event::from).collect();
                send(&sender, Update::Events(events)).await;
            }
            // `poll_lists` reports connection errors.
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

async fn watch_job(jobs: JobsClient, job: JobId, sender: mpsc::Sender<Update>) {
    loop {
        match jobs.watch(&job).await {
            Ok(mut views) => {
                while let Ok(Some(view)) = views.next().await {
                    let is_over = JobState::from(view.state()).has_ended();
                    send(&sender, Update::Job(Box::new(view.into()))).await;
                    if is_over {
                        return;
                    }
                }
            }
            Err(error) if error.is_not_found() => {
                return send(&sender, Update::Message(format!("there is no job {job}"))).await;
            }
            // Any other failure is retried below; `poll_lists` reports connection errors.
            Err(_) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}
