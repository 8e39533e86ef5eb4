//! Generates HTTP load for `convoy bench watchers`: event streams, and requests at a fixed rate.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::ensure;
use convoy_testbed::bench::arguments::developer::WatchersArguments;
use http_body_util::{BodyExt, Empty};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use prost::bytes::Bytes;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tonic::codegen::http::{Request, header::ACCEPT};

/// The number of simulated clients; each sends its requests sequentially.
const POLLERS: u32 = 32;

#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct LoadStats {
    pub(super) answers_per_second: f64,
    pub(super) latency_seconds: Vec<f64>,
    pub(super) messages_per_second: f64,
    pub(super) failures: u64,
}

#[derive(Debug, Default)]
struct Counters {
    is_recording: AtomicBool,
    latency_seconds: Mutex<Vec<f64>>,
    messages: AtomicU64,
    failures: AtomicU64,
}

/// Owns the client tasks; dropping it aborts them.
pub(super) struct LoadGenerator {
    tasks: JoinSet<()>,
    counters: Arc<Counters>,
}

#[derive(Clone)]
struct LoadClient {
    client: Client<HttpConnector, Empty<Bytes>>,
    address: SocketAddr,
    counters: Arc<Counters>,
}

impl LoadGenerator {
    pub(super) fn start(address: SocketAddr, job: &str, arguments: &WatchersArguments) -> Self {
        let counters = Arc::<Counters>::default();
        let client = LoadClient {
            client: Client::builder(TokioExecutor::new()).build_http(),
            address,
            counters: Arc::clone(&counters),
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
        self.counters.is_recording.store(true, Ordering::Relaxed);
    }

    /// Stops the load and returns statistics for the `seconds` since recording started.
    pub(super) fn finish(mut self, seconds: f64) -> LoadStats {
        self.tasks.abort_all();
        let latency = &self.counters.latency_seconds;
        let latency = std::mem::take(&mut *latency.lock().unwrap_or_else(PoisonError::into_inner));
        LoadStats {
            answers_per_second: latency.len() as f64 / seconds,
            latency_seconds: latency,
            messages_per_second: self.counters.messages.load(Ordering::Relaxed) as f64 / seconds,
            failures: self.counters.failures.load(Ordering::Relaxed),
        }
    }
}

impl Counters {
    fn increment(&self, count: &AtomicU64) {
        if self.is_recording.load(Ordering::Relaxed) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn record_response(&self, latency: Duration) {
        if self.is_recording.load(Ordering::Relaxed) {
            let mut latencies = self
                .latency_seconds
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            latencies.push(latency.as_secs_f64());
        }
    }
}

impl LoadClient {
    fn request(&self, path: &str, accept: &str) -> anyhow::Result<Request<Empty<Bytes>>> {
        let request = Request::get(format!("http://{}{path}", self.address));
        Ok(request.header(ACCEPT, accept).body(Empty::new())?)
    }

    /// Counts the frames of an endless event stream.
    async fn read_stream(self, path: String) {
        let stream = async {
            let request = self.request(&path, "text/event-stream")?;
            let mut response = self.client.request(request).await?;
            ensure!(
                response.status().is_success(),
                "refused: {}",
                response.status()
            );
            while let Some(frame) = response.frame().await {
                frame?;
                self.counters.increment(&self.counters.messages);
            }
            anyhow::Ok(())
        };
        // The stream should never end, so even a clean end is a failure.
        let _ = stream.await;
        self.counters.increment(&self.counters.failures);
    }

    /// Requests `paths` in a cycle. Missed ticks are not made up, so a slow server lowers the
    /// response rate.
    async fn poll_paths(self, paths: Arc<[String]>, initial_delay: Duration, period: Duration) {
        let mut ticks = interval_at(Instant::now() + initial_delay, period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for path in paths.iter().cycle() {
            let due = ticks.tick().await;
            let request = async {
                let response = self
                    .client
                    .request(self.request(path, "application/json")?)
                    .await?;
                ensure!(
                    response.status().is_success(),
                    "refused: {}",
                    response.status()
                );
                response.into_body().collect().await?;
                anyhow::Ok(())
            };
            match request.await {
                Ok(()) => self.counters.record_response(due.elapsed()),
                Err(_) => self.counters.increment(&self.counters.failures),
            }
        }
    }
}
