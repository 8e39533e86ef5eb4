//! A fake coordinator for agent tests. Each test scripts the directives it sends and checks the
//! reports it receives.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use convoy_access::ClusterKey;
use convoy_access::grpc::AccessLayer;
use convoy_proto::v1;
use convoy_proto::v1::agent_directive::Directive;
use convoy_proto::v1::agent_report::Report;
use convoy_proto::v1::agents_server::{Agents, AgentsServer};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Request, Response, Status, Streaming};

/// Much longer than any step takes, even on a busy machine.
pub(crate) const DEADLINE: Duration = Duration::from_secs(60);

/// A coordinator on a port of its own.
pub(crate) struct Coordinator {
    pub(crate) url: String,
    sessions: mpsc::UnboundedReceiver<Session>,
    rejection: Arc<Mutex<Option<Status>>>,
    server: JoinHandle<()>,
}

/// A session with one agent. Dropping it closes the stream.
pub(crate) struct Session {
    pub(crate) hello: v1::AgentHello,
    reports: Streaming<v1::AgentReport>,
    /// Reports that arrived while waiting for a different message.
    buffered: VecDeque<Report>,
    directives: mpsc::Sender<Result<v1::AgentDirective, Status>>,
}

struct Service {
    sessions: mpsc::UnboundedSender<Session>,
    rejection: Arc<Mutex<Option<Status>>>,
}

#[tonic::async_trait]
impl Agents for Service {
    type SessionStream = ReceiverStream<Result<v1::AgentDirective, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<v1::AgentReport>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        if let Some(rejection) = self.rejection.lock().unwrap().clone() {
            return Err(rejection);
        }
        let mut reports = request.into_inner();
        let first = reports.message().await?.and_then(|message| message.report);
        let Some(Report::Hello(hello)) = first else {
            panic!("{first:?} instead of a hello")
        };
        let (directives, stream) = mpsc::channel(8);
        let session = Session {
            hello,
            reports,
            buffered: VecDeque::new(),
            directives,
        };
        session
            .send(Directive::Welcome(v1::Welcome {
                coordinators: Vec::new(),
                slowdown: 1,
                term: 1,
                ..Default::default()
            }))
            .await;
        // Fails once the test has ended.
        let _ = self.sessions.send(session);
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

impl Coordinator {
    pub(crate) async fn start() -> Self {
        Self::start_with_key(None).await
    }

    pub(crate) async fn start_with_key(key: Option<ClusterKey>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (sender, sessions) = mpsc::unbounded_channel();
        let rejection = Arc::default();
        let service = Service {
            sessions: sender,
            rejection: Arc::clone(&rejection),
        };
        let server = tonic::transport::Server::builder()
            .layer(AccessLayer::new(key))
            .add_service(AgentsServer::new(service));
        let server = tokio::spawn(async {
            server
                .serve_with_incoming(TcpListenerStream::new(listener))
                .await
                .unwrap()
        });
        Self {
            url,
            sessions,
            rejection,
            server,
        }
    }

    pub(crate) fn reject_all(&self, rejection: Status) {
        *self.rejection.lock().unwrap() = Some(rejection);
    }

    pub(crate) fn accept_all(&self) {
        *self.rejection.lock().unwrap() = None;
    }

    /// The next session that an agent opens.
    pub(crate) async fn session(&mut self) -> Session {
        timeout(DEADLINE, self.sessions.recv())
            .await
            .expect("no agent came")
            .unwrap()
    }

    /// Closes the port.
    pub(crate) fn shut_down(self) {
        self.server.abort();
    }
}

impl Session {
    pub(crate) async fn send(&self, directive: Directive) {
        let message = v1::AgentDirective {
            directive: Some(directive),
        };
        self.directives.send(Ok(message)).await.unwrap();
    }

    pub(crate) async fn set_workers(&self, workers: Vec<v1::Assignment>) {
        let order = |assignment: &v1::Assignment| v1::JobInputOrder {
            job_id: assignment.worker.clone().unwrap_or_default().job_id,
            ..Default::default()
        };
        let jobs = workers.iter().map(order).collect();
        self.send(Directive::Inputs(v1::InputOrders {
            jobs,
            ..Default::default()
        }))
        .await;
        let departing = Vec::new();
        self.send(Directive::Desired(v1::DesiredWorkers {
            workers,
            departing,
            may_go: true,
        }))
        .await;
    }

    /// Waits for the next heartbeat that includes the node's load.
    pub(crate) async fn load(&mut self) -> v1::NodeLoad {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let message = timeout_at(deadline, self.reports.message())
                .await
                .expect("no report came");
            match message.unwrap().expect("the session goes on").report {
                Some(Report::Heartbeat(v1::Heartbeat {
                    load: Some(load), ..
                })) => return load,
                Some(Report::Heartbeat(_) | Report::Inputs(_)) => {}
                report => self.buffered.extend(report),
            }
        }
    }

    /// Waits for the next heartbeat that includes the withheld slots.
    pub(crate) async fn withheld(&mut self) -> v1::Withheld {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let message = timeout_at(deadline, self.reports.message())
                .await
                .expect("no report came");
            match message.unwrap().expect("the session goes on").report {
                Some(Report::Heartbeat(heartbeat)) => {
                    if let Some(withheld) = heartbeat.withheld {
                        return withheld;
                    }
                }
                Some(Report::Inputs(_)) => {}
                report => self.buffered.extend(report),
            }
        }
    }

    /// The next report other than a heartbeat or one about inputs, or `None` when the session ends.
    pub(crate) async fn report(&mut self) -> Option<Report> {
        match self.buffered.pop_front() {
            Some(buffered) => Some(buffered),
            None => self.next_report().await,
        }
    }

    async fn next_report(&mut self) -> Option<Report> {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let message = timeout_at(deadline, self.reports.message())
                .await
                .expect("no report came");
            match message.ok().flatten()?.report {
                Some(Report::Heartbeat(_) | Report::Inputs(_)) => {}
                report => return Some(report.expect("a report of a known kind")),
            }
        }
    }

    pub(crate) async fn started(&mut self) -> v1::WorkerStarted {
        match self.report().await {
            Some(Report::WorkerStarted(started)) => started,
            other => panic!("{other:?} instead of a start"),
        }
    }

    pub(crate) async fn exited(&mut self) -> v1::WorkerExited {
        match self.report().await {
            Some(Report::WorkerExited(exited)) => exited,
            other => panic!("{other:?} instead of an exit"),
        }
    }

    /// Asks for part of a log, and waits for the answer.
    pub(crate) async fn read_log(&mut self, request: v1::ReadLogRequest) -> v1::log_read::Outcome {
        let request = Some(request);
        self.read(v1::ReadLog {
            what: request,
            owner: Some(v1::JobOwner::default()),
            ..v1::ReadLog::default()
        })
        .await
    }

    /// Asks for part of a slice, and waits for the answer.
    pub(crate) async fn read_slice(&mut self, slice: v1::SliceWanted) -> v1::log_read::Outcome {
        let slice = Some(slice);
        self.read(v1::ReadLog {
            slice,
            ..v1::ReadLog::default()
        })
        .await
    }

    pub(crate) async fn read(&mut self, read: v1::ReadLog) -> v1::log_read::Outcome {
        let request = 77;
        self.send(Directive::ReadLog(v1::ReadLog { request, ..read }))
            .await;
        match self.report().await {
            Some(Report::LogRead(read)) => {
                assert_eq!(read.request, request);
                read.outcome.expect("an outcome")
            }
            other => panic!("{other:?} instead of part of a log"),
        }
    }

    /// Asks the agent to inject a fault and waits for the outcome.
    pub(crate) async fn inject_fault(
        &mut self,
        fault: v1::node_fault::Fault,
        key: u64,
    ) -> v1::disturbed::Outcome {
        let request = 78;
        let fault = Some(v1::NodeFault {
            fault: Some(fault),
            key,
        });
        self.send(Directive::Disturb(v1::Disturb { request, fault }))
            .await;
        loop {
            let report = self.next_report().await.expect("an answer");
            let Report::Disturbed(disturbed) = report else {
                self.buffered.push_back(report);
                continue;
            };
            assert_eq!(disturbed.request, request);
            return disturbed.outcome.expect("an outcome");
        }
    }

    pub(crate) async fn leaving(&mut self) -> String {
        match self.report().await {
            Some(Report::Leaving(leaving)) => leaving.reason,
            other => panic!("{other:?} instead of leaving"),
        }
    }
}
