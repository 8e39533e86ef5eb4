//! Tells the user how to debug and continue a job that failed because its script raised an
//! exception or hung.

use convoy_common::script_failure::{EXCEPTION_MARKER, FailedStep, HANG_MARKER};
use convoy_common::spec::JobSpec;
use convoy_proto::v1;

use crate::formatting::printable;

/// Returns the hint, or `None` if the job did not fail in this way. `is_local` is true for a job of
/// `convoy run`. Forking such a job uses the current contents of its folder, so `--code` is not
/// needed.
#[must_use]
pub fn hint(view: &v1::JobView, spec: &JobSpec, is_local: bool) -> Option<String> {
    spec.python.as_ref()?;
    let markers = [EXCEPTION_MARKER, HANG_MARKER];
    let has_marker = markers.iter().any(|marker| view.reason.contains(marker));
    if view.state() != v1::JobState::Failed || !has_marker {
        return None;
    }
    let job = printable(&view.job_id);
    let mut hint = String::new();
    if FailedStep::from_reason(&view.reason).is_some() {
        hint = format!("`convoy replay {job} --pdb` opens a debugger at the failed step\n");
    }
    let (flag, resume) = if is_local {
        ("", "--resume")
    } else {
        (" --code FOLDER", "`convoy resume`")
    };
    hint += &match view.checkpoints.last() {
        Some(newest) => format!(
            "fix the script, then run `convoy fork {job}{flag}` to continue after step {}; {resume} would run the old code",
            newest.step
        ),
        None => "fix the script and run it again: there is no checkpoint that `convoy fork` could continue from".to_owned(),
    };
    Some(hint)
}
