//! Handles a Python script whose files were edited while its job was running, when the edited code
//! still passes the job's numerics check. The edit could take effect only in a later epoch, so all
//! workers must still run the same code.
//!
//! Each worker reports a `NumericsClass`, which for a script includes the hashes of its files.

use convoy_common::ids::WorkerRef;
use convoy_common::script::CHANGED_CODE_ANNOTATION;
use convoy_state_machine::Command;
use convoy_state_machine::changed_code::{changed_files, edited_files, edited_script_error};
use convoy_state_machine::job::Job;
use convoy_state_machine::limits::MAX_ANNOTATIONS;
use convoy_state_machine::numerics::NumericsClass;

use super::JobContext;

/// Returns a command that rejects a worker whose code differs from that of the others. If all
/// agree, the command instead fails the job for an edited module, or annotates it with other
/// differences from its original files.
pub(super) fn decide(cx: &JobContext<'_>) -> Option<Command> {
    let job = cx.job;
    // `own` is the job's recorded class, which describes its original code.
    let own = job.numerics.as_ref().filter(|own| own.is_script())?;
    if job.live_workers().next().is_none() {
        return lift_exclusions(job, own);
    }
    // The class of a loaded worker that passes the numerics check, whatever its files are.
    let class_of = |worker: &WorkerRef| {
        let class = cx.sessions.worker(worker)?.numerics.as_ref();
        class.filter(|class| job.is_live(worker) && class.matches(own) && class.script.is_some())
    };
    let loaded = || job.live_workers().filter_map(|worker| class_of(&worker));
    // The code that all workers must have: that of a current member of the group, or else the job's
    // original code if a loaded worker has it, or else that of any loaded worker.
    let of_member = job.members().find_map(|member| class_of(&member.worker));
    let reference = of_member
        .or_else(|| loaded().find(|class| edited_files(own, class).is_none()))
        .or_else(|| loaded().next())?;
    if let Some(error) = edited_script_error(job, reference) {
        // A worker that is still loading may have the original code.
        let has_loaded = |worker| {
            let session = cx.sessions.worker(&worker);
            session.is_some_and(|session| session.numerics.is_some())
        };
        let is_certain = of_member.is_some() || job.live_workers().all(has_loaded);
        return is_certain.then(|| cx.fail_command(error));
    }
    let rejection = job.live_workers().find_map(|worker| {
        // A worker that has already trained is never rejected.
        let class = class_of(&worker).filter(|_| !job.was_member(&worker))?;
        let files = edited_files(reference, class)?;
        let node = &job.workers.get(&worker.worker)?.node;
        Some(Command::ExcludeNode {
            reason: format!(
                "job {} has changed code on node {node}, so a worker on that node can't join \
                 the other workers: {files}; undo the change, then pause and resume the job",
                job.id
            ),
            numerics: Some(class.clone()),
            worker,
            has_changed_code: true,
        })
    });
    rejection.or_else(|| annotate(job, own, reference))
}

/// Readmits the nodes that were excluded for having different code. The job has no workers left, so
/// there is no running code that new workers must match.
fn lift_exclusions(job: &Job, own: &NumericsClass) -> Option<Command> {
    let mut classes = job
        .excluded_nodes
        .iter()
        .flat_map(|excluded| &excluded.numerics);
    let has_exclusion = classes.any(|class| class.matches(own) && class.script.is_some());
    has_exclusion.then(|| Command::AcceptCode {
        job: job.id.clone(),
        current: job.current_generation(),
        numerics: own.clone(),
    })
}

/// Updates the annotation that lists the files in which the `running` code differs from the job's
/// original code (`own`). Returns `None` if no update is needed or possible.
fn annotate(job: &Job, own: &NumericsClass, running: &NumericsClass) -> Option<Command> {
    let newest = job.restorable_checkpoint(None);
    let step = newest.map_or(0, |newest| newest.key.step.0);
    let prefix = format!("the job continues after step {step} with changed code");
    let noted = job.annotations.get(CHANGED_CODE_ANNOTATION);
    // `value` is the new annotation, or `None` to remove it. The arms that return leave the
    // annotation as it is: it already lists these files, there is no room for it, or no code has
    // changed.
    let value = match changed_files(own, running) {
        Some(files) if noted.is_some_and(|noted| noted.ends_with(&format!(": {files}"))) => {
            return None;
        }
        Some(_) if noted.is_none() && job.annotations.len() >= MAX_ANNOTATIONS => return None,
        Some(files) => Some(format!("{prefix}: {files}")),
        // The edit was undone before any step with it was saved.
        None if noted.is_some_and(|noted| noted.starts_with(&prefix)) => None,
        None => return None,
    };
    Some(Command::AnnotateJob {
        job: job.id.clone(),
        key: CHANGED_CODE_ANNOTATION.to_owned(),
        value,
    })
}
