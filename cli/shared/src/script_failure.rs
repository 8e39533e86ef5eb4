//! Says how to debug and continue a job that an exception or a hang of its script has ended.

use convoy_common::script_failure::{EXCEPTION_MARKER, FailedStep, HANG_MARKER};
use convoy_common::spec::JobSpec;
use convoy_proto::v1;

use crate::formatting::printable;

/// `is_local` is true for a job of `convoy run`, whose forks take its folder as it is then.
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
