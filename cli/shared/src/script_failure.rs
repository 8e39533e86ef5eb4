//! Tells the user how to debug and continue a job that failed because its script raised an
//! exception or hung.

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::spec::JobSpec;
use convoy_proto::v1;
use convoy_status::job_diagnostic;

use crate::formatting::printable;

/// The failures that an edit of the script may fix.
const SCRIPT_FAULTS: [Code; 7] = [
    Code::MISSING_MODULE,
    Code::NO_GPU,
    Code::RANKS_DISAGREE,
    Code::SCRIPT_CONTRACT,
    Code::SCRIPT_EXCEPTION,
    Code::UNSUPPORTED_FEATURE,
    Code::WORKER_HUNG,
];

/// Returns no hints if the job did not fail in this way. `is_local` is true for a job of
/// `convoy run`. Forking such a job uses the current contents of its folder, so `--code` is not
/// needed.
#[must_use]
pub fn hints(view: &v1::JobView, spec: &JobSpec, is_local: bool) -> Vec<String> {
    if spec.python.is_none() || view.state() != v1::JobState::Failed {
        return Vec::new();
    }
    hints_for(&job_diagnostic(view), view, is_local)
}

fn hints_for(failure: &Diagnostic, view: &v1::JobView, is_local: bool) -> Vec<String> {
    if !SCRIPT_FAULTS.contains(&failure.code) {
        return Vec::new();
    }
    let job = printable(&view.job_id);
    let mut hints = Vec::new();
    if failure.failed_step().is_some() {
        hints.push(format!(
            "`convoy replay {job} --pdb` opens a debugger at the failed step"
        ));
    }
    let (flag, resume) = if is_local {
        ("", "--resume")
    } else {
        (" --code FOLDER", "`convoy resume`")
    };
    // Without a checkpoint, there is nothing to add to a fix that the error names itself.
    if view.checkpoints.is_empty() && !failure.hints.is_empty() {
        return hints;
    }
    hints.push(match view.checkpoints.last() {
        Some(newest) => format!(
            "fix the script, then run `convoy fork {job}{flag}` to continue after step {}; \
             {resume} would run the old code",
            newest.step
        ),
        None => "fix the script and run it again: there is no checkpoint that `convoy fork` could \
                 continue from"
            .to_owned(),
    });
    hints
}

#[cfg(test)]
mod tests {
    use convoy_common::diagnostic::FailedStep;
    use convoy_common::ids::StepIndex;

    use super::*;

    #[test]
    fn only_the_scripts_own_failures_get_hints() {
        let count = |failure: &Diagnostic| hints_for(failure, &v1::JobView::default(), true).len();
        let step = FailedStep {
            step: StepIndex(7),
            shard: None,
        };
        let exception = Diagnostic::error(Code::SCRIPT_EXCEPTION, "KeyError");
        assert_eq!(count(&exception), 1);
        assert_eq!(count(&exception.in_step(step, None)), 2);
        let lazy_import = Diagnostic::error(Code::MISSING_MODULE, "no module x");
        assert_eq!(count(&lazy_import), 1);
        assert_eq!(count(&lazy_import.hint("install it")), 0);
        let bug = Diagnostic::bug("the script raised KeyError").in_step(step, None);
        assert_eq!(count(&bug), 0);
    }
}
