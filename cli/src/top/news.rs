//! What the cluster says: lists once in a while, the job that is looked at and events as they come.

use std::any::Any;
use std::time::Duration;

use convoy_cli::formatting::one_line;
use convoy_client::{Caller, CoordinatorsClient, EventBatch, EventReader, EventsFrom, JobsClient};
use convoy_common::ids::JobId;
use convoy_proto::v1;
use convoy_status::{Cluster, Event, Job, JobSummary, Node};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

/// Between two looks at lists, and before something that failed is tried again.
const LOOK_PERIOD: Duration = Duration::from_secs(1);

/// As many as are worth scrolling through.
const FIRST_EVENTS: u32 = 200;

/// News that are not shown yet; who tells more waits.
const QUEUED: usize = 16;

/// Something that is to be shown.
#[derive(Debug)]
pub(super) enum News {
    Cluster(Cluster),
    Lists {
        nodes: Vec<Node>,
        /// Those that are not over.
        jobs: Vec<JobSummary>,
    },
    Job(Box<Job>),
    /// Oldest first.
    Events(Vec<Event>),
    /// Nobody answers, and why.
    Silence(String),
    /// What came of something that was asked for.
    Said(String),
}

/// Asks the cluster for news.
pub(super) struct Newsroom {
    caller: Caller,
    reporters: JoinSet<()>,
    /// Of the job that is looked at.
    watcher: Option<AbortHandle>,
    desk: mpsc::Sender<News>,
    news: mpsc::Receiver<News>,
}

impl Newsroom {
    pub(super) fn open(caller: Caller) -> Self {
        let (desk, news) = mpsc::channel(QUEUED);
        let mut reporters = JoinSet::new();
        reporters.spawn(coordinators(caller.clone(), desk.clone()));
        reporters.spawn(lists(caller.clone(), desk.clone()));
        reporters.spawn(events(caller.clone(), desk.clone()));
        Self {
            caller,
            reporters,
            watcher: None,
            desk,
            news,
        }
    }

    /// The next news, or how whoever should have told them failed.
    pub(super) async fn next(&mut self) -> Result<News, Box<dyn Any + Send>> {
        loop {
            tokio::select! {
                Some(news) = self.news.recv() => return Ok(news),
                Some(ended) = self.reporters.join_next() => match ended {
                    Err(error) if error.is_panic() => return Err(error.into_panic()),
                    // It had nothing more to do, or was told to end.
                    Ok(()) | Err(_) => {}
                },
            }
        }
    }

    /// Tells about this job from now on, and no other.
    pub(super) fn watch(&mut self, job: &str) {
        if let Some(before) = self.watcher.take() {
            before.abort();
        }
        let (jobs, desk) = (JobsClient::new(self.caller.clone()), self.desk.clone());
        if let Ok(job) = JobId::try_from(job.to_owned()) {
            self.watcher = Some(self.reporters.spawn(watch(jobs, job, desk)));
        }
    }

    /// Cancels a job, and tells what came of it.
    pub(super) fn cancel(&mut self, job: &str) {
        let (jobs, desk) = (
            JobsClient::new(self.caller.with_new_client_id()),
            self.desk.clone(),
        );
        let Ok(job) = JobId::try_from(job.to_owned()) else {
            return;
        };
        self.reporters.spawn(async move {
            let said = match jobs.cancel(&job, "as `convoy top` asked").await {
                Ok(()) => format!("job {job} is cancelled"),
                Err(error) => format!("job {job} was not cancelled: {error}"),
            };
            tell(&desk, News::Said(said)).await;
        });
    }
}

/// Fails only where nobody listens any more, and then this task ends too.
async fn tell(desk: &mpsc::Sender<News>, news: News) {
    let _ = desk.send(news).await;
}

async fn coordinators(caller: Caller, desk: mpsc::Sender<News>) {
    let coordinators = CoordinatorsClient::new(caller);
    loop {
        // Whoever asks for the lists tells why nobody answers.
        if let Ok(status) = coordinators.status().await {
            tell(&desk, News::Cluster(status.into())).await;
        }
        sleep(LOOK_PERIOD).await;
    }
}

async fn lists(caller: Caller, desk: mpsc::Sender<News>) {
    let jobs = JobsClient::new(caller);
    loop {
        let looked = async {
            let (nodes, jobs) = (jobs.list_nodes().await?, jobs.list_jobs(true).await?);
            Ok::<_, convoy_client::ClientError>(News::Lists {
                nodes: nodes.into_iter().map(Node::from).collect(),
                jobs: jobs.into_iter().map(JobSummary::from).collect(),
            })
        };
        let news = looked.await;
        let news = news.unwrap_or_else(|error| News::Silence(one_line(&error.to_string())));
        tell(&desk, news).await;
        sleep(LOOK_PERIOD).await;
    }
}

async fn events(caller: Caller, desk: mpsc::Sender<News>) {
    let jobs = JobsClient::new(caller);
    let mut reader = EventReader::new(jobs, None, EventsFrom::Newest(FIRST_EVENTS));
    loop {
        match reader.next().await {
            Ok(EventBatch { events, .. }) => {
                let events = events.into_iter().map(Event::from).collect();
                tell(&desk, News::Events(events)).await;
            }
            // Told with the lists.
            Err(_) => sleep(LOOK_PERIOD).await,
        }
    }
}

async fn watch(jobs: JobsClient, job: JobId, desk: mpsc::Sender<News>) {
    loop {
        match jobs.watch(&job).await {
            Ok(mut views) => {
                while let Ok(Some(view)) = views.next().await {
                    let is_over = is_over(&view);
                    tell(&desk, News::Job(Box::new(view.into()))).await;
                    if is_over {
                        return;
                    }
                }
            }
            Err(error) if error.is_not_found() => {
                return tell(&desk, News::Said(format!("there is no job {job}"))).await;
            }
            Err(_) => {}
        }
        sleep(LOOK_PERIOD).await;
    }
}

fn is_over(view: &v1::JobView) -> bool {
    convoy_status::JobState::from(view.state()).has_ended()
}
