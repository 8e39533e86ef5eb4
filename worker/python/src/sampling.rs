//! Samples the lines that a script and its loader processes execute, for `convoy profile`.
//!
//! In each process, a thread takes the GIL at intervals and lets `faulthandler` print the stacks.
//! Unlike frame objects, such a dump keeps none of the script's tensors alive. A sample stands for
//! all the time since the one before, so a long call that holds the GIL counts in full.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::sync::{Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use convoy_common::stacks::sample::{SampledLine, describe_frame, find_line};
use convoy_engine::{IsWaiting, LineSampler};
use convoy_replay::profile::{SampledLines, Span};
use convoy_step::activity;
use pyo3::prelude::*;
use rustix::fs::{MemfdFlags, memfd_create};

use crate::stacks::{code_folder, locked, read_source_line};

/// The pause after a sample is this many times as long as the sample held the GIL, within the two
/// limits below. That keeps sampling cheap for scripts with many threads.
const PAUSE_FACTOR: u32 = 20;
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(50);
/// Sampling ends with this many changes of the line, even if a step never does.
const MAX_SPANS: usize = 10_000;
/// The time that all processes together have to deliver their samples.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// More than [`MAX_SPANS`] of the longest lines take.
const MAX_ANSWER_BYTES: u64 = 16 << 20;

/// What a worker sends to a loader. The loader answers `STOP` with one line of JSON.
const START: u8 = 1;
const STOP: u8 = 2;

const WAITING_FOR_WORKERS: &str = "(waiting for other workers)";
const WAITING_FOR_BATCH: &str = "(waiting for a batch)";
const IDLE: &str = "(idle)";
const OWN_CODE: &str = "(Convoy's own code)";

/// A connection to each loader.
static LOADERS: Mutex<Vec<UnixStream>> = Mutex::new(Vec::new());

/// Which process is sampled.
enum Role {
    Worker(IsWaiting),
    Loader,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Sample {
    Line(SampledLine),
    /// A worker waits for other workers, or a loader for a request.
    Waiting,
}

struct ScriptSampler {
    /// Dropping it stops the sampling of this process.
    running: Option<mpsc::Sender<()>>,
    own_spans: mpsc::Receiver<Vec<Span>>,
}

/// See [`convoy_engine::EngineLoader::sample_lines`].
pub(crate) fn start(is_waiting: IsWaiting) -> io::Result<Box<dyn LineSampler>> {
    let (running, stopped) = mpsc::channel::<()>();
    let (deliver, own_spans) = mpsc::channel();
    let sample_worker = move || {
        let pause = |time| stopped.recv_timeout(time) == Err(mpsc::RecvTimeoutError::Timeout);
        // The receiver is gone if it has stopped waiting.
        let _ = deliver.send(sample(&Role::Worker(is_waiting), pause));
    };
    let builder = thread::Builder::new().name("sampler".to_owned());
    builder.spawn(sample_worker)?;
    send_to_loaders(START);
    Ok(Box::new(ScriptSampler {
        running: Some(running),
        own_spans,
    }))
}

impl LineSampler for ScriptSampler {
    fn stop(&mut self) {
        self.running = None;
        send_to_loaders(STOP);
    }

    fn collect(self: Box<Self>) -> SampledLines {
        let deadline = Instant::now() + ANSWER_TIMEOUT;
        let mut lines = SampledLines::default();
        for loader in locked(&LOADERS).iter() {
            match read_answer(loader, deadline) {
                Ok(spans) => lines.loaders.push(spans),
                Err(_) => lines.silent_loaders += 1,
            }
        }
        let own_spans = self.own_spans.recv_timeout(ANSWER_TIMEOUT);
        lines.worker = own_spans.unwrap_or_default();
        lines
    }
}

/// Never blocks. A loader that misses the message is reported as silent.
fn send_to_loaders(message: u8) {
    for mut loader in locked(&LOADERS).iter() {
        if loader.set_nonblocking(true).is_err() {
            continue;
        }
        if message == START {
            // Discard a late answer to an earlier profile. This ends with `WouldBlock`.
            let _ = io::copy(&mut loader.take(MAX_ANSWER_BYTES), &mut io::sink());
        }
        let _ = loader.write_all(&[message]);
    }
}

fn read_answer(loader: &UnixStream, deadline: Instant) -> io::Result<Vec<Span>> {
    let remaining = deadline.saturating_duration_since(Instant::now());
    loader.set_nonblocking(false)?;
    loader.set_read_timeout(Some(remaining.max(MIN_PAUSE)))?;
    let mut answer = String::new();
    BufReader::new(loader.take(MAX_ANSWER_BYTES)).read_line(&mut answer)?;
    Ok(serde_json::from_str(&answer)?)
}

/// The connection over which a worker has one loader sampled. Create it before the fork.
pub(crate) struct SampleChannel {
    worker_end: UnixStream,
    loader_end: UnixStream,
}

impl SampleChannel {
    pub(crate) fn new() -> io::Result<Self> {
        let (worker_end, loader_end) = UnixStream::pair()?;
        Ok(Self {
            worker_end,
            loader_end,
        })
    }

    /// Call in the worker process, without holding the GIL.
    pub(crate) fn register(&self) -> io::Result<()> {
        locked(&LOADERS).push(self.worker_end.try_clone()?);
        Ok(())
    }

    /// Starts the thread that samples on request. Call in the loader process.
    pub(crate) fn serve(&self) -> io::Result<()> {
        let worker = self.loader_end.try_clone()?;
        let builder = thread::Builder::new().name("sampler".to_owned());
        builder.spawn(move || answer_requests(&worker)).map(drop)
    }
}

fn answer_requests(mut worker: &UnixStream) -> io::Result<()> {
    loop {
        let mut message = [0];
        worker.set_read_timeout(None)?;
        worker.read_exact(&mut message)?;
        if message != [START] {
            continue;
        }
        // The pause is a read that times out. Any message ends the sampling.
        let pause = move |time| {
            let read = worker.set_read_timeout(Some(time));
            let read = read.and_then(|()| worker.read_exact(&mut [0]));
            read.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
        };
        let mut answer = serde_json::to_vec(&sample(&Role::Loader, pause))?;
        answer.push(b'\n');
        worker.write_all(&answer)?;
    }
}

/// Samples this process until `pause` returns false instead of waiting for the given time. Equal
/// samples in a row become one span.
fn sample(role: &Role, mut pause: impl FnMut(Duration) -> bool) -> Vec<Span> {
    let Ok(mut file) = memfd_create("convoy-sample", MemfdFlags::CLOEXEC).map(File::from) else {
        return Vec::new();
    };
    let unix_time = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let start_unix_ns = unix_time.unwrap_or_default().as_nanos() as u64;
    let start = Instant::now();
    // Each sample with the time after `start` at which its span ends.
    let mut samples: Vec<(Sample, Duration)> = Vec::new();
    let mut next_pause = MIN_PAUSE;
    while samples.len() < MAX_SPANS && pause(next_pause) {
        let Ok((sample, gil_time)) = take_sample(role, &mut file) else {
            break;
        };
        next_pause = (gil_time * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE);
        samples.pop_if(|(previous, _)| *previous == sample);
        samples.push((sample, start.elapsed()));
    }
    let mut names = BTreeMap::new();
    let mut spans = Vec::new();
    let mut previous_end = Duration::ZERO;
    for (sample, end) in &samples {
        let name = names
            .entry(sample)
            .or_insert_with(|| describe(sample, role));
        spans.push(Span {
            name: name.clone(),
            start_unix_ns: start_unix_ns + previous_end.as_nanos() as u64,
            duration_ns: end.saturating_sub(previous_end).as_nanos() as u64,
        });
        previous_end = *end;
    }
    spans
}

/// Also returns the time for which it held the GIL. `file` is scratch space.
fn take_sample(role: &Role, file: &mut File) -> io::Result<(Sample, Duration)> {
    file.set_len(0)?;
    file.rewind()?;
    let (is_waiting, gil_time) = Python::attach(|py| -> PyResult<_> {
        let start = Instant::now();
        let is_waiting = match role {
            Role::Worker(is_waiting) => is_waiting(),
            Role::Loader => activity::current().is_empty(),
        };
        if !is_waiting {
            let faulthandler = py.import("faulthandler")?;
            faulthandler.call_method1("dump_traceback", (file.as_raw_fd(),))?;
        }
        Ok((is_waiting, start.elapsed()))
    })?;
    if is_waiting {
        return Ok((Sample::Waiting, gil_time));
    }
    let mut dump = String::new();
    file.rewind()?;
    file.read_to_string(&mut dump)?;
    let line = find_line(&dump, &code_folder().to_string_lossy());
    Ok((Sample::Line(line), gil_time))
}

fn describe(sample: &Sample, role: &Role) -> String {
    let label = match (sample, role) {
        (Sample::Line(SampledLine::Frame(frame)), _) => {
            let line = describe_frame(frame, &code_folder().to_string_lossy(), read_source_line);
            return line.unwrap_or_else(|| OWN_CODE.to_owned());
        }
        (Sample::Waiting, Role::Worker(_)) => WAITING_FOR_WORKERS,
        (Sample::Waiting, Role::Loader) => IDLE,
        (Sample::Line(SampledLine::BatchTransfer), Role::Worker(_)) => WAITING_FOR_BATCH,
        (Sample::Line(SampledLine::BatchTransfer | SampledLine::Convoy), _) => OWN_CODE,
    };
    label.to_owned()
}
