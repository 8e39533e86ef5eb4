//! Status lines for following the logs of a command job (a job that runs an arbitrary program).
//! They explain why there is no output yet, and report warnings such as restarts.

use convoy_cli::failure::emit;
use convoy_cli::formatting::one_line;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_output::eprint_line;
use convoy_proto::v1;

/// The job's status reason and warnings at the previous check, so that only changes are printed.
#[derive(Default)]
pub(super) struct CommandStatus {
    reason: String,
    warnings: Vec<String>,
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
    }
}
