//! Reads what the observers of a watched command have written: for each process `PID.json` with its
//! report, `PID.steps` with its count of steps, and on request `PID.dump` with the output of
//! Python's `faulthandler`.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use convoy_common::stacks::ProcessStack;
use convoy_common::stacks::python::parse_dump;
use convoy_common::watch::{ProcessReport, worker_stacks};
use convoy_process::{Signal, signal_process};

use crate::memory::children_of;

/// Far more than the ranks and loaders of one node.
const MAX_PROCESSES: usize = 4_096;
/// More than an observer writes for its limits on threads and frames.
const MAX_REPORT_BYTES: u64 = 1 << 20;
/// Source lines beyond this offset in a file are shown without their code.
const MAX_SOURCE_BYTES: u64 = 4 << 20;
/// An older report shows that the observer can't run, as when C code holds the GIL.
const MAX_REPORT_AGE: Duration = Duration::from_secs(2);
/// How long signalled processes get to print their stacks.
const DUMP_TIME: Duration = Duration::from_millis(300);

pub(super) struct Process {
    pid: u32,
    pub(super) report: ProcessReport,
    report_file: PathBuf,
}

/// The observed processes that are running, by pid. Deletes the files of the others.
pub(super) fn read_all(folder: &Path) -> Vec<Process> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut processes = Vec::new();
    for process in entries.filter_map(|entry| Process::read(entry.path())) {
        if !process.is_running() {
            let _ = fs::remove_file(process.dump_file());
            let _ = fs::remove_file(process.counter_file());
            let _ = fs::remove_file(&process.report_file);
        } else if processes.len() < MAX_PROCESSES {
            processes.push(process);
        }
    }
    processes.sort_by_key(|process| process.pid);
    processes
}

/// The stacks of `processes`, whose observers were loaded from `folder`.
pub(super) fn stacks(
    mut processes: Vec<Process>,
    folder: &Path,
    code_folder: &Path,
) -> Vec<ProcessStack> {
    refresh_silent(&mut processes);
    let read_line = |file: &str, number: usize| {
        let source = File::open(code_folder.join(file)).ok()?;
        let mut lines = BufReader::new(source.take(MAX_SOURCE_BYTES)).lines();
        lines.nth(number.checked_sub(1)?)?.ok()
    };
    let observer = folder.to_string_lossy();
    let parse = |report: &ProcessReport| {
        let lines = report.dump.lines();
        let own = Vec::from_iter(lines.filter(|line| !line.contains(&*observer)));
        parse_dump(&own.join("\n"), &code_folder.to_string_lossy(), read_line)
    };
    let reports = processes.iter().map(|process| &process.report);
    worker_stacks(reports.map(|report| (report, parse(report))))
}

/// Replaces outdated stacks with those that `faulthandler` prints without the GIL.
fn refresh_silent(processes: &mut [Process]) {
    // A process in another PID namespace reports ids that mean something else here.
    let descendants = children_of(std::process::id());
    let mut signalled = Vec::new();
    for process in processes {
        if process.is_silent() && descendants.contains(&process.pid) && process.request_dump() {
            signalled.push(process);
        }
    }
    if !signalled.is_empty() {
        thread::sleep(DUMP_TIME);
    }
    for process in signalled {
        if let Some(dump) = read_text(&process.dump_file()).filter(|dump| !dump.is_empty()) {
            process.report.dump = dump;
        }
    }
}

impl Process {
    /// `None` unless the file is a report.
    fn read(report_file: PathBuf) -> Option<Self> {
        let name = report_file.file_name()?.to_str()?;
        let mut process = Self {
            pid: name.strip_suffix(".json")?.parse().ok()?,
            report: serde_json::from_str(&read_text(&report_file)?).ok()?,
            report_file,
        };
        // The last report of a silent process lacks the steps that followed it.
        if process.is_silent()
            && let Some(steps) = process.read_counter()
        {
            process.report.steps = process.report.steps.max(steps);
        }
        Some(process)
    }

    fn read_counter(&self) -> Option<u64> {
        let mut bytes = [0; size_of::<u64>()];
        let mut file = File::open(self.counter_file()).ok()?;
        file.read_exact(&mut bytes).ok()?;
        Some(u64::from_le_bytes(bytes))
    }

    fn counter_file(&self) -> PathBuf {
        self.report_file.with_extension("steps")
    }

    fn is_running(&self) -> bool {
        let thread = format!("/proc/{}/task/{}", self.pid, self.report.thread);
        Path::new(&thread).exists()
    }

    fn is_silent(&self) -> bool {
        let written = fs::metadata(&self.report_file).and_then(|file| file.modified());
        written.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > MAX_REPORT_AGE))
    }

    fn dump_file(&self) -> PathBuf {
        self.report_file.with_extension("dump")
    }

    /// Linux delivers a signal for a thread's id to that thread, so no call of the program is
    /// interrupted. A process without a handler ignores SIGURG. The file is missing if the program
    /// uses that signal itself.
    fn request_dump(&self) -> bool {
        let mut options = File::options();
        let emptied = options.write(true).truncate(true).open(self.dump_file());
        emptied.is_ok() && signal_process(self.report.thread, Signal::URG).is_ok()
    }
}

fn read_text(path: &Path) -> Option<String> {
    let mut text = String::new();
    let mut file = File::open(path).ok()?.take(MAX_REPORT_BYTES);
    file.read_to_string(&mut text).ok()?;
    Some(text)
}
