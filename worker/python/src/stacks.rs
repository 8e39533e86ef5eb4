//! Collects the Python stack traces of the worker and of its data loader processes, for `convoy
//! stack` and for reports of hangs.
//!
//! The sandbox forbids tracing another process. So each loader has a thread that, on request, sends
//! the worker the loader's stacks and its *activity* (a short description of its current work).

mod dump;

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use convoy_common::spec::{JobSpec, PythonSpec};
use convoy_common::stacks::ProcessStack;
use convoy_common::stacks::python::{PythonStack, parse_dump};
use convoy_engine::EngineError;
use convoy_step::activity;
use pyo3::prelude::*;

use crate::interface::with_python;
use crate::sampling::SampleChannel;
use dump::{Dumper, END};

/// The time that all loaders together have to answer. The leading coordinator waits slightly longer
/// than this for the worker.
const LOADER_TIMEOUT: Duration = Duration::from_millis(2_500);
/// Limits a loader's answer. This is more than `faulthandler` prints for 100 typical threads.
const MAX_ANSWER_BYTES: u64 = 1 << 20;
/// Source lines beyond this offset in a file are shown without their code.
const MAX_SOURCE_BYTES: u64 = 4 << 20;

/// The activity shown for a loader that is not loading a batch.
const IDLE: &str = "idle";

/// This process's dumper, once loading has begun.
static WORKER: Mutex<Option<Dumper>> = Mutex::new(None);
/// The folder of the job's code. Loaders inherit it.
static CODE_FOLDER: OnceLock<PathBuf> = OnceLock::new();
/// A connection to each loader.
static LOADERS: Mutex<Vec<UnixStream>> = Mutex::new(Vec::new());

pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Call before torch and the script are imported.
pub(crate) fn install(spec: &JobSpec) -> Result<(), EngineError> {
    let folder = spec.python.as_ref().map(PythonSpec::code_folder);
    let folder = folder.and_then(|folder| std::path::absolute(folder).ok());
    CODE_FOLDER.get_or_init(|| folder.unwrap_or_default());
    let dumper = with_python(Dumper::install)?;
    *locked(&WORKER) = Some(dumper);
    Ok(())
}

/// Empty before [`install`].
pub(crate) fn code_folder() -> &'static Path {
    CODE_FOLDER.get().map_or(Path::new(""), PathBuf::as_path)
}

/// See [`convoy_engine::EngineLoader::stacks`].
pub(crate) fn collect(activity: String) -> Vec<ProcessStack> {
    let mut worker = locked(&WORKER);
    let Some(dumper) = worker.as_mut() else {
        return vec![ProcessStack::without_frames(activity)];
    };
    let deadline = Instant::now() + LOADER_TIMEOUT;
    let loaders = locked(&LOADERS);
    // Ask all loaders first, so that they prepare their answers in parallel.
    let requests = Vec::from_iter(loaders.iter().map(ask));
    let own = parse(&dumper.dump().unwrap_or_default());
    let mut stacks = Vec::new();
    for (loader, request) in loaders.iter().zip(requests) {
        // An answer is one line with the activity, which is empty if the loader is idle, followed
        // by the dump.
        let answer = request.and_then(|()| read_answer(loader, deadline));
        let answer = answer.unwrap_or_else(|_| "not answering\n".to_owned());
        let (activity, dump) = answer.split_once('\n').unwrap_or_default();
        let stack = match activity {
            "" => process_stack(true, IDLE.to_owned(), PythonStack::default()),
            busy => process_stack(true, busy.to_owned(), parse(dump)),
        };
        if !stacks.contains(&stack) {
            stacks.push(stack);
        }
    }
    stacks.sort_by_key(|stack| stack.activity == IDLE);
    // List the most telling stack first. A worker outside the script's code is probably waiting for
    // a busy loader, so that loader goes before it.
    let has_busy_loader = stacks.first().is_some_and(|first| first.activity != IDLE);
    let index = usize::from(has_busy_loader && !own.is_in_job_code);
    // This is the worker's own stack; `false` means that it is not a loader's.
    stacks.insert(index, process_stack(false, activity, own));
    stacks
}

fn process_stack(is_loader: bool, activity: String, python: PythonStack) -> ProcessStack {
    ProcessStack {
        is_loader,
        activity,
        location: python.location,
        frames: python.frames,
    }
}

fn parse(dump: &str) -> PythonStack {
    parse_dump(dump, &code_folder().to_string_lossy(), read_source_line)
}

/// `file` is relative to the job's code, and `number` counts from 1.
pub(crate) fn read_source_line(file: &str, number: usize) -> Option<String> {
    let source = File::open(code_folder().join(file)).ok()?;
    let mut lines = BufReader::new(source.take(MAX_SOURCE_BYTES)).lines();
    lines.nth(number.checked_sub(1)?)?.ok()
}

/// Asks a loader for its stacks, after discarding any late answer to an earlier request. Never
/// blocks.
fn ask(mut loader: &UnixStream) -> io::Result<()> {
    loader.set_nonblocking(true)?;
    // This read is expected to end with `WouldBlock`.
    let _ = loader.take(MAX_ANSWER_BYTES).read_to_end(&mut Vec::new());
    loader.write_all(&[END])
}

fn read_answer(loader: &UnixStream, deadline: Instant) -> io::Result<String> {
    let remaining = deadline.saturating_duration_since(Instant::now());
    loader.set_nonblocking(false)?;
    loader.set_read_timeout(Some(remaining.max(Duration::from_millis(1))))?;
    let mut answer = Vec::new();
    BufReader::new(loader.take(MAX_ANSWER_BYTES)).read_until(END, &mut answer)?;
    // Remove the `END` byte. An empty answer means that the loader has closed the connection.
    answer.pop().ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(String::from_utf8_lossy(&answer).into_owned())
}

/// The connections over which a worker asks one loader for its stacks, and for the samples of a
/// profile. Create it before the fork.
#[pyclass(frozen)]
pub(crate) struct StackChannel {
    worker_end: UnixStream,
    loader_end: UnixStream,
    samples: SampleChannel,
}

#[pymethods]
impl StackChannel {
    #[new]
    fn new() -> PyResult<Self> {
        let (worker_end, loader_end) = UnixStream::pair()?;
        Ok(Self {
            worker_end,
            loader_end,
            samples: SampleChannel::new()?,
        })
    }

    /// Adds this loader to those that are asked for stacks. Call in the worker process.
    fn register(&self, py: Python<'_>) -> PyResult<()> {
        let connection = self.worker_end.try_clone()?;
        py.detach(|| locked(&LOADERS).push(connection));
        py.detach(|| self.samples.register())?;
        Ok(())
    }

    /// Starts the threads that answer requests. Call in the loader process.
    fn serve(&self, py: Python<'_>) -> PyResult<()> {
        let mut worker = self.loader_end.try_clone()?;
        let mut dumper = Dumper::install(py)?;
        let answer_requests = move || -> io::Result<()> {
            loop {
                worker.read_exact(&mut [0])?;
                let dump = dumper.dump().unwrap_or_default();
                let mut answer = format!("{}\n{dump}", activity::current()).into_bytes();
                answer.push(END);
                worker.write_all(&answer)?;
            }
        };
        let thread = std::thread::Builder::new().name("stacks".to_owned());
        thread.spawn(answer_requests)?;
        self.samples.serve()?;
        Ok(())
    }
}
