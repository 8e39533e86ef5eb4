//! Shows the warnings about a job's script, which its workers write to their logs. All workers run
//! the same code, so only one worker's log is read.

use std::collections::BTreeSet;
use std::time::Duration;

use convoy_cli::Interrupt;
use convoy_cli::display::{LinePrinter, Screen};
use convoy_cli::formatting::printable;
use convoy_client::{JobsClient, LogFrom};
use convoy_common::diagnostic::Diagnostic;
use convoy_common::ids::{Incarnation, JobId, WorkerId, WorkerRef};
use convoy_common::spec::JobSpec;
use convoy_proto::v1;
use tokio::time::{sleep, timeout};

use super::follow::JobFollower;
use super::run_result::RunResult;

/// Precedes the JSON of each warning; see `worker/python/convoy_worker/process/warning_log.py`.
const MARKER: &str = "script warning: ";

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Limits a read, so that a lost node does not delay the end of the run.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Limits the number of warnings shown, since a script can write anything to its log.
const MAX_WARNINGS: usize = 50;

/// Follows a job to its end, and meanwhile shows the warnings about its script, if it has one.
pub(super) async fn follow_with_warnings(
    follower: JobFollower<'_>,
    warnings: Option<ScriptWarnings>,
) -> RunResult {
    let Some(mut warnings) = warnings else {
        return follower.follow().await;
    };
    let result = tokio::select! {
        result = follower.follow() => result,
        never = warnings.follow() => match never {},
    };
    // After a signal, the agent may be gone and time is short.
    if result
        .interrupt
        .is_none_or(|interrupt| interrupt == Interrupt::Planned)
    {
        warnings.show_new(&result.view).await;
    }
    result
}

pub(super) struct ScriptWarnings {
    jobs: JobsClient,
    job: JobId,
    printer: LinePrinter,
    /// The worker whose log is read.
    worker: Option<WorkerRef>,
    offset: u64,
    shown: BTreeSet<String>,
}

impl ScriptWarnings {
    /// `None` if the job has no script.
    pub(super) fn for_job(
        jobs: &JobsClient,
        job: &JobId,
        spec: &JobSpec,
        screen: &Screen,
    ) -> Option<Self> {
        spec.python.is_some().then(|| Self {
            jobs: jobs.clone(),
            job: job.clone(),
            printer: screen.printer(),
            worker: None,
            offset: 0,
            shown: BTreeSet::new(),
        })
    }

    /// Shows warnings as they appear. It can be cancelled at any time.
    async fn follow(&mut self) -> ! {
        loop {
            sleep(POLL_INTERVAL).await;
            if !self.printer.is_silent()
                && let Ok(view) = self.jobs.describe(&self.job).await
            {
                self.show_new(&view).await;
            }
        }
    }

    /// Ignores errors: the warnings stay in the log, and the next call tries again.
    async fn show_new(&mut self, view: &v1::JobView) {
        // A silent node reads nothing, so if it later takes over the display, it shows all
        // warnings.
        if self.printer.is_silent() {
            return;
        }
        // A worker's pid is 0 until its process has started.
        let started = view.workers.iter().filter(|worker| worker.pid > 0);
        // Prefer a worker with data shards. Spare workers have none, so they never load a batch or
        // call the script's loss function.
        let Some(chosen) =
            started.min_by_key(|worker| (worker.shards.is_empty(), worker.worker_id))
        else {
            return;
        };
        let worker = WorkerRef {
            job: self.job.clone(),
            worker: WorkerId(chosen.worker_id),
            incarnation: Incarnation(chosen.incarnation),
        };
        if self.worker.as_ref() != Some(&worker) {
            self.worker = Some(worker.clone());
            self.offset = 0;
        }
        let _ = timeout(READ_TIMEOUT, self.read_to_end(&worker)).await;
    }

    async fn read_to_end(&mut self, worker: &WorkerRef) {
        while let Ok(part) = self
            .jobs
            .read_log(worker, LogFrom::Offset(self.offset))
            .await
        {
            let is_last = part.offset.saturating_add(part.bytes.len() as u64) >= part.length;
            // An incomplete line is read again, unless it fills a whole part.
            let complete = match part.bytes.iter().rposition(|byte| *byte == b'\n') {
                Some(newline) => newline + 1,
                None if is_last => 0,
                None => part.bytes.len(),
            };
            self.offset = part.offset.saturating_add(complete as u64);
            self.show(&String::from_utf8_lossy(&part.bytes[..complete]));
            if is_last || complete == 0 {
                return;
            }
        }
    }

    fn show(&mut self, text: &str) {
        for warning in text.lines().filter_map(read_warning) {
            let rendered = warning.render();
            if self.shown.len() < MAX_WARNINGS && self.shown.insert(rendered.clone()) {
                self.printer.print_line(&rendered);
            }
        }
    }
}

/// The script may have written the line itself, so its texts must not control the terminal.
fn read_warning(line: &str) -> Option<Diagnostic> {
    let (_, json) = line.split_once(MARKER)?;
    let logged: Diagnostic = serde_json::from_str(json).ok()?;
    let mut warning = Diagnostic::warning(logged.code, printable(&logged.headline));
    warning.causes = Vec::from_iter(logged.causes.iter().map(|cause| printable(cause)));
    Some(warning.hints(logged.hints.iter().map(|hint| printable(hint))))
}

#[cfg(test)]
mod tests {
    use convoy_common::diagnostic::Code;

    use super::*;

    #[test]
    fn logged_warning_keeps_its_code_and_hints_but_no_escape_sequence() {
        let warning = |headline| Diagnostic::warning(Code::UNSAVED_STATE, headline).hint("save it");
        let read = |headline| {
            let json = serde_json::to_string(&warning(headline)).unwrap();
            read_warning(&format!("WARN {MARKER}{json}")).unwrap()
        };
        assert_eq!(read("x [0]; hint: y"), warning("x [0]; hint: y"));
        assert!(!read("\x1b[2J").headline.contains('\x1b'));
        assert_eq!(read_warning(&format!("{MARKER}text")), None);
    }
}
