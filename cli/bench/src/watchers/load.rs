//! Generates HTTP load for `convoy bench watchers`: event streams, and requests at a fixed rate.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::ensure;
use http_body_util::{BodyExt, Empty};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use prost::bytes::Bytes;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tonic::body::Body;
use tonic::codegen::http::{Request, header::ACCEPT};

use crate::arguments::developer::WatchersArguments;

/// The number of simulated clients; each sends its requests sequentially.
const POLLERS: u32 = 32;

#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct LoadStats {
    pub(super) answers_per_second: f64,
    pub(super) latency_seconds: Vec<f64>,
    pub(super) messages_per_second: f64,
    pub(super) failures: u64,
}

/// What the clients have seen since recording started.
#[derive(Debug, Default)]
struct Counters {
    latency_seconds: Vec<f64>,
    messages: u64,
    failures: u64,
}

#[derive(Clone, Default)]
struct SharedCounters(Arc<Mutex<Counters>>);

impl SharedCounters {
    fn lock(&self) -> MutexGuard<'_, Counters> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Owns the client tasks; dropping it aborts them.
pub(super) struct LoadGenerator {
    tasks: JoinSet<()>,
    counters: SharedCounters,
}

#[derive(Clone)]
struct LoadClient {
    client: Client<HttpConnector, Empty<Bytes>>,
    address: SocketAddr,
    counters: SharedCounters,
}

impl LoadGenerator {
    pub(super) fn start(address: SocketAddr, job: &str, arguments: &WatchersArguments) -> Self {
        let counters = SharedCounters::default();
        let client = LoadClient {
            client: Client::builder(TokioExecutor::new()).build_http(),
            address,
            counters: counters.clone(),
        };
        let mut tasks = JoinSet::new();
        let live = format!("/v1/jobs/{job}/live");
        for number in 0..arguments.streams {
            let path = match number % 2 {
                0 => "/v1/events".to_owned(),
                _ => live.clone(),
            };
            tasks.spawn(client.clone().read_stream(path));
        }
        let paths =
            ["", "/curve", "/events", "/history"].map(|part| format!("/v1/jobs/{job}{part}"));
        let lists = ["/v1/jobs", "/v1/nodes", "/v1/cluster", "/v1/events"].map(str::to_owned);
        let paths: Arc<[String]> = paths.into_iter().chain(lists).collect();
        let rate_per_poller = f64::from(arguments.requests_per_second) / f64::from(POLLERS);
        if rate_per_poller > 0.0 {
            for poller in 0..POLLERS {
                // Stagger the pollers evenly over one period.
                let initial_delay = Duration::from_secs_f64(
                    f64::from(poller) / f64::from(POLLERS) / rate_per_poller,
                );
                let period = Duration::from_secs_f64(1.0 / rate_per_poller);
                tasks.spawn(
                    client
                        .clone()
                        .poll_paths(Arc::clone(&paths), initial_delay, period),
                );
            }
        }
        Self { tasks, counters }
    }

    pub(super) fn start_recording(&self) {
        *self.counters.lock() = Counters::default();
    }

    /// Stops the load and returns statistics for the `seconds` since recording started.
    pub(super) fn finish(mut self, seconds: f64) -> LoadStats {
        self.tasks.abort_all();
        let counters = std::mem::take(&mut *self.counters.lock());
        LoadStats {
            answers_per_second: counters.latency_seconds.len() as f64 / seconds,
            latency_seconds: counters.latency_seconds,
            messages_per_second: counters.messages as f64 / seconds,
            failures: counters.failures,
        }
    }
}

impl LoadClient {
    /// Returns the body of a successful response.
    async fn get(&self, path: &str, accept: &str) -> anyhow::Result<Body> {
        let request = Request::get(format!("http://{}{path}", self.address));
        let request = request.header(ACCEPT, accept).body(Empty::new())?;
        let response = self.client.request(request).await?;
        let status = response.status();
        ensure!(
            status.is_success(),
            "the request failed with status {status}"
        );
        Ok(Body::new(response.into_body()))
    }

    /// Counts the frames of an endless event stream.
    async fn read_stream(self, path: String) {
        if let Ok(mut body) = self.get(&path, "text/event-stream").await {
            while let Some(Ok(_)) = body.frame().await {
                self.counters.lock().messages += 1;
            }
        }
        // The stream should never end, so even a clean end is a failure.
        self.counters.lock().failures += 1;
    }

    /// Requests `paths` in a cycle. Missed ticks are not made up, so a slow server lowers the
    /// response rate.
    async fn poll_paths(self, paths: Arc<[String]>, initial_delay: Duration, period: Duration) {
        let mut ticks = interval_at(Instant::now() + initial_delay, period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for path in paths.iter().cycle() {
            let due = ticks.tick().await;
            let is_answered = match self.get(path, "application/json").await {
                Ok(body) => body.collect().await.is_ok(),
                Err(_) => false,
            };
            let (latency, mut counters) = (due.elapsed(), self.counters.lock());
            match is_answered {
                true => counters.latency_seconds.push(latency.as_secs_f64()),
                false => counters.failures += 1,
            }
        }
    }
}
