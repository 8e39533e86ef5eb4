//! Status lines for following the logs of a command job (a job that runs an arbitrary program).
//! They explain why there is no output yet, and report warnings such as restarts. For a watched
//! command they also show its steps and stalls.

use std::time::{Duration, Instant};

use convoy_cli::failure::emit;
use convoy_cli::formatting::{one_line, printable_lines};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::watch::describe_steps;
use convoy_output::eprint_line;
use convoy_proto::v1;

/// How often the steps are printed. The program's own output should stay readable.
const STEPS_PERIOD: Duration = Duration::from_secs(60);

/// The job's status reason and warnings at the previous check, so that only changes are printed.
#[derive(Default)]
pub(super) struct CommandStatus {
    reason: String,
    warnings: Vec<String>,
    is_stalled: bool,
    steps_printed_at: Option<Instant>,
}

impl CommandStatus {
    pub(super) fn print_changes(&mut self, view: &v1::JobView) {
        for warning in view
            .warnings
            .iter()
            .filter(|warning| !self.warnings.contains(warning))
        {
            emit(&Diagnostic::warning(Code::OTHER, one_line(warning)));
        }
        self.warnings.clone_from(&view.warnings);
        let is_idle = matches!(view.state(), v1::JobState::Waiting | v1::JobState::Paused);
        // Nodes are still fetching the job's files, so some workers have no process yet.
        let is_staging =
            view.staging.is_some() && view.workers.iter().any(|worker| worker.pid == 0);
        if (is_idle || is_staging) && view.reason != self.reason {
            eprint_line(format_args!(
                "job {}: {}",
                view.job_id,
                one_line(&view.reason)
            ));
        }
        self.reason.clone_from(&view.reason);
        self.print_stall(view);
        self.print_steps(view);
    }

    fn print_stall(&mut self, view: &v1::JobView) {
        let was_stalled = std::mem::replace(&mut self.is_stalled, view.stall.is_some());
        if let Some(stall) = view.stall.as_ref().filter(|_| !was_stalled) {
            let headline = format!("the job is {}", one_line(&stall.reason));
            emit(&Diagnostic::warning(Code::STALLED, headline));
            eprint_line(printable_lines(&stall.stacks));
        }
    }

    fn print_steps(&mut self, view: &v1::JobView) {
        let is_due = self
            .steps_printed_at
            .is_none_or(|time| time.elapsed() >= STEPS_PERIOD);
        if is_due
            && let Some(command) = view.command
            && let Some(steps) = command.steps
            && command.steps_per_second.is_some()
        {
            let steps = describe_steps(steps, command.steps_per_second);
            eprint_line(format_args!("job {}: {steps}", view.job_id));
            self.steps_printed_at = Some(Instant::now());
        }
    }
}
