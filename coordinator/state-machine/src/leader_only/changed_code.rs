//! Finds out whether a worker's results differ from the job's because the user's script changed or
//! because the hardware did, and names the changed files.
//!
//! Each worker reports a *numerics class*: the result of a small test computation (the *canary*),
//! and a fingerprint of its files, package versions and CPU. Nodes with the same class are of one
//! *kind*.

use std::collections::BTreeSet;

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::NodeId;
use convoy_common::script::{CHANGED_CODE_ANNOTATION, ScriptFingerprint};
use convoy_common::units::short_list;

use crate::job::Job;
use crate::numerics::NumericsClass;

/// Ends the name of a module from outside the pinned code. Must match `OUTSIDE_SUFFIX` in
/// `worker/python/convoy_worker/script/sources.py`.
const OUTSIDE_SUFFIX: &str = " (not pinned)";

/// Names the files that are in both classes but have different contents. Files that only one class
/// has are ignored, because workers of one job may import different modules, for example when only
/// the first worker on a node downloads something.
#[must_use]
pub fn edited_files(before: &NumericsClass, now: &NumericsClass) -> Option<String> {
    list_names(&edited(before.script.as_ref()?, now.script.as_ref()?))
}

/// Like [`edited_files`], but also names the files that only one class has, if its script uses
/// them. Unused files, such as the results of earlier runs, don't count as a change of the code.
#[must_use]
pub fn changed_files(before: &NumericsClass, now: &NumericsClass) -> Option<String> {
    list_names(&changed(before.script.as_ref()?, now.script.as_ref()?))
}

/// The error for a job whose workers have imported an edited module, which may change later steps
/// even if the canary is the same. That is a module from outside the pinned code, or any module if
/// the job has pinned its code again to continue from a bucket.
#[must_use]
pub fn edited_script_error(job: &Job, now: &NumericsClass) -> Option<Diagnostic> {
    let before = job.numerics.as_ref()?.script.as_ref()?;
    let mut files = edited(before, now.script.as_ref()?);
    files.retain(|file| file.is_used && file.is_module());
    let files = list_names(&files)?;
    let id = &job.id;
    let headline = format!("job {id} can't continue with edited code: {files}");
    let error = Diagnostic::error(Code::CHANGED_CODE, headline)
        .hint(format!("undo the change and {}", way_to_continue(job)))
        .hint(format!(
            "or run `convoy fork {id}` to continue with the new code"
        ));
    Some(error)
}

fn way_to_continue(job: &Job) -> &'static str {
    if job.is_untrained_continuation() {
        "rerun the command"
    } else if job.members().any(|member| job.is_live(&member.worker)) {
        "pause and resume the job"
    } else {
        "resume the job"
    }
}

struct ChangedFile<'a> {
    name: &'a str,
    /// Whether the script uses the file. Only such a file can have changed the canary's result.
    is_used: bool,
}

impl ChangedFile<'_> {
    fn is_module(&self) -> bool {
        self.name.trim_end_matches(OUTSIDE_SUFFIX).ends_with(".py")
    }
}

fn edited<'a>(before: &ScriptFingerprint, now: &'a ScriptFingerprint) -> Vec<ChangedFile<'a>> {
    let files = now.files.iter().filter_map(|(name, file)| {
        let earlier = before.files.get(name)?;
        let is_used = file.is_used || earlier.is_used;
        (earlier.digest != file.digest).then_some(ChangedFile { name, is_used })
    });
    files.collect()
}

fn changed<'a>(before: &'a ScriptFingerprint, now: &'a ScriptFingerprint) -> Vec<ChangedFile<'a>> {
    let mut files = edited(before, now);
    files.extend(used_only_by(now, before));
    files.extend(used_only_by(before, now));
    files
}

fn used_only_by<'a>(
    own: &'a ScriptFingerprint,
    other: &ScriptFingerprint,
) -> impl Iterator<Item = ChangedFile<'a>> {
    own.files.iter().filter_map(|(name, file)| {
        let is_used = file.is_used;
        (is_used && !other.files.contains_key(name)).then_some(ChangedFile { name, is_used })
    })
}

/// Names the builds of compiled modules that only one class has, if both have such builds.
fn differing_builds(before: &NumericsClass, now: &NumericsClass) -> Option<String> {
    let before = builds(before.script.as_ref()?);
    let now = builds(now.script.as_ref()?);
    let differ = !before.is_subset(&now) && !now.is_subset(&before);
    differ.then(|| short_list(before.symmetric_difference(&now).copied()))
}

fn builds(script: &ScriptFingerprint) -> BTreeSet<&str> {
    let builds = script.files.iter().filter(|(_, file)| file.is_build());
    builds.map(|(name, _)| name.as_str()).collect()
}

/// Formats a short list of the file names, starting with the files that the script uses.
fn list_names(files: &[ChangedFile<'_>]) -> Option<String> {
    let used = files.iter().filter(|file| file.is_used);
    let unused = files.iter().filter(|file| !file.is_used);
    let names = used.chain(unused).map(|file| file.name);
    (!files.is_empty()).then(|| short_list(names))
}

/// Whether both classes come from equivalent hardware and libraries, so that the same code should
/// give the same results. Many CPU models give identical results, so the model names are compared
/// only if the code is unchanged.
fn is_same_platform(before: &NumericsClass, now: &NumericsClass) -> bool {
    let Some((before, now)) = before.script.as_ref().zip(now.script.as_ref()) else {
        return false;
    };
    if before.kernels != now.kernels {
        return false;
    }
    if !changed(before, now).iter().any(|file| file.is_used) {
        return before.cpu_model == now.cpu_model && before.versions == now.versions;
    }
    // The edit may add or remove an import, so compare only the packages that both have.
    let mut versions = before.versions.iter();
    versions.all(|(name, version)| now.versions.get(name).is_none_or(|other| other == version))
}

/// Whether two classes differ only because an edit has added or removed an import.
pub(crate) fn differs_only_in_imports(before: &NumericsClass, now: &NumericsClass) -> bool {
    let results = |class: &NumericsClass| class.script.as_ref().map(|script| script.results);
    is_same_platform(before, now)
        && results(before) == results(now)
        && changed_files(before, now).is_some()
}

/// The message for a worker on `node` whose class differs from `before` because of its code.
#[must_use]
pub fn explain_results(
    job: &Job,
    node: &NodeId,
    before: &NumericsClass,
    now: &NumericsClass,
) -> Option<Diagnostic> {
    if !is_same_platform(before, now) {
        return None;
    }
    let id = &job.id;
    let next = way_to_continue(job);
    let Some(files) = changed_files(before, now) else {
        let builds = differing_builds(before, now)?;
        let headline = format!(
            "job {id} gives different results on node {node}, which has another build of a \
             compiled module: {builds}"
        );
        let failure = Diagnostic::error(Code::CHANGED_CODE, headline)
            .hint(format!("use the same build on all nodes and {next}"))
            .hint(format!(
                "or run `convoy fork {id}` to continue with the new build"
            ));
        return Some(failure);
    };
    let changed = |effect: &str| {
        let headline =
            format!("job {id} has changed code on node {node}, and the new code {effect}: {files}");
        Diagnostic::error(Code::CHANGED_CODE, headline)
    };
    if differs_only_in_imports(before, now) {
        let hint = format!("undo the change and {next}");
        return Some(changed("imports different packages").hint(hint));
    }
    let failure = changed("gives different results")
        .hint(format!("undo the change and {next}"))
        .hint(format!(
            "or run `convoy fork {id}` to continue with the new code"
        ));
    Some(failure)
}

/// Why the job must not move to the kind of `node`, if the difference is not in the hardware.
pub(crate) fn reason_not_to_move(
    job: &Job,
    node: &NodeId,
    kind: &NumericsClass,
) -> Option<Diagnostic> {
    let own = job.numerics.as_ref()?;
    // Normally `is_same_platform` compares the fingerprints. A script's job without a fingerprint
    // has only a text description of its platform (`declared`), which misses some differences
    // between CPUs. The description is trusted only if the job continues an earlier job from a
    // bucket, and so has recorded its code again.
    let seems_alike = own.script.is_none()
        && own.is_script()
        && job.is_untrained_continuation()
        && own.declared == kind.clone().truncated().declared;
    let suspects = if seems_alike {
        "the job's code or data"
    } else if is_same_platform(own, kind) {
        "the data, another file that the script reads, an installed package or an environment \
         variable"
    } else {
        return None;
    };
    // Name the changed files if there are any, and otherwise list the possible causes.
    if let Some(failure) = explain_results(job, node, own, kind) {
        return Some(failure);
    }
    let id = &job.id;
    let headline = format!(
        "job {id} gives different results than before on node {node}, although the hardware and \
         library versions are the same"
    );
    let failure = Diagnostic::error(Code::NONDETERMINISTIC, headline)
        .cause(format!(
            "either the script is not deterministic, which `convoy validate` checks, or \
             {suspects} has changed"
        ))
        .hint(format!(
            "undo the change, or run `convoy fork {id}` to continue with it"
        ));
    Some(failure)
}

/// Returns `kind` with the file list that the job began with, so that a move to other hardware does
/// not hide an edit.
#[must_use]
pub fn with_original_files(job: &Job, kind: &NumericsClass) -> NumericsClass {
    let mut kind = kind.clone();
    let original = job.numerics.as_ref().and_then(|own| own.script.as_ref());
    if let Some((script, original)) = kind.script.as_mut().zip(original) {
        script.files.clone_from(&original.files);
    }
    kind
}

/// The job's warnings about changed code: why the first node was rejected for its code, and which
/// changes the job has accepted.
pub fn warnings(job: &Job) -> impl Iterator<Item = String> {
    let mut exclusions = job.excluded_nodes.iter();
    let first = exclusions.find(|exclusion| exclusion.has_changed_code);
    let rejected = first.filter(|_| !job.phase.is_over());
    let rejected = rejected.map(|exclusion| &exclusion.reason);
    let accepted = job.annotations.get(CHANGED_CODE_ANNOTATION);
    rejected.into_iter().chain(accepted).cloned()
}
