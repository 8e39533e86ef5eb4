//! Says why a command that is being followed has no output, and when it restarts.

use convoy_cli::formatting::one_line;
use convoy_output::eprint_line;
use convoy_proto::v1;

/// What was printed last.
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
            eprint_line(format_args!("warning: {}", one_line(warning)));
        }
        self.warnings.clone_from(&view.warnings);
        let is_idle = matches!(view.state(), v1::JobState::Waiting | v1::JobState::Paused);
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
