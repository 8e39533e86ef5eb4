//! Carries out a [`Plan`].

use std::path::Path;

use convoy_checkpoint::{
    MANIFEST_FILE, Manifest, OWNER_FILE, fallback_root_name, owner_of, read_manifest,
};
use convoy_common::ids::StepIndex;
use convoy_files::FileError;
use convoy_proto::v1::{FileGroup, FileKind, JobFiles};
use rustix::fs::FileType;

use crate::folder::{Child, Entry, Folder};
use crate::{Evidence, Keep, Plan, names};

/// Notes and errors of one job, each; more say nothing new.
const MAX_REMARKS: usize = 8;

/// Deletes what `plan` says, or with `dry_run` only counts it.
#[must_use]
pub fn clean(plan: &Plan, dry_run: bool) -> JobFiles {
    let mut sweep = Sweep {
        plan,
        dry_run,
        keeps_model: false,
        report: JobFiles {
            job_id: plan.job.to_string(),
            ..JobFiles::default()
        },
    };
    if let Some(root) = &plan.checkpoints {
        sweep.below(root, Sweep::checkpoints);
    }
    // One folder may serve for several things, and must be counted once.
    let mut roots: Vec<_> = [&plan.curves, &plan.log_dir]
        .into_iter()
        .flatten()
        .collect();
    roots.dedup();
    for root in roots.into_iter().filter(|root| **root != plan.work_dir) {
        sweep.below(root, Sweep::logs);
    }
    // Last, because it tells where the rest lies once the coordinators have forgotten the job.
    if sweep.report.errors.is_empty() {
        sweep.below(&plan.work_dir, Sweep::work);
    }
    sweep.report
}

struct Sweep<'a> {
    plan: &'a Plan,
    dry_run: bool,
    keeps_model: bool,
    report: JobFiles,
}

/// A folder with the job's name that belongs to no other job, as far as its mark tells.
struct JobFolder {
    folder: Folder,
    is_marked: bool,
}

/// The folder of one checkpoint.
struct Step {
    name: String,
    step: StepIndex,
    /// The entry of its manifest, and what that says if it can be read.
    manifest: Option<(Entry, Option<Manifest>)>,
}

impl Step {
    fn parsed(&self) -> Option<&Manifest> {
        self.manifest.as_ref()?.1.as_ref()
    }

    fn is_final(&self) -> bool {
        self.parsed().is_some_and(|manifest| manifest.is_final)
    }
}

type Part<'a> = fn(&mut Sweep<'a>, &JobFolder) -> Result<(), FileError>;

impl<'a> Sweep<'a> {
    /// Runs `part` on the job's folder below `root`, and records its error.
    fn below(&mut self, root: &Path, part: Part<'a>) {
        if let Err(error) = self.try_below(root, part) {
            remark(&mut self.report.errors, error.to_string());
        }
    }

    fn try_below(&mut self, root: &Path, part: Part<'a>) -> Result<(), FileError> {
        let Some(root) = Folder::open_root(root)? else {
            return Ok(());
        };
        if let Some(name) = self.plan.token.map(fallback_root_name)
            && let Some(repeated) = self.open(&root, &name)?
        {
            self.in_parent(&repeated, part)?;
            if !self.dry_run {
                root.remove_if_empty(&name)?;
            }
            // The usual folder was another job's.
            return Ok(());
        }
        self.in_parent(&root, part)
    }

    fn in_parent(&mut self, parent: &Folder, part: Part<'a>) -> Result<(), FileError> {
        let name = self.plan.job.as_str();
        let Some(folder) = self.open(parent, name)? else {
            return Ok(());
        };
        let owner = owner_of(&folder.path)?;
        if owner.is_some() && owner != self.plan.token {
            return Ok(());
        }
        let is_marked = owner.is_some();
        let job = JobFolder { folder, is_marked };
        part(self, &job)?;
        let left = job.folder.entries()?;
        if let Some(other) = left.iter().find(|entry| !names::is_known(&entry.name)) {
            self.note(
                &job.folder,
                &format!("Convoy did not write {:?}", other.name),
            );
        }
        if !self.dry_run && left.iter().all(|entry| entry.name == OWNER_FILE) {
            job.folder.remove_file(OWNER_FILE)?;
            parent.remove_if_empty(name)?;
        }
        Ok(())
    }

    fn open(&mut self, parent: &Folder, name: &str) -> Result<Option<Folder>, FileError> {
        Ok(match parent.child(name)? {
            Child::Folder(folder) => Some(folder),
            Child::Missing => None,
            Child::Denied => {
                self.note(parent, &format!("this user may not read {name:?}"));
                None
            }
            Child::Other => {
                self.note(
                    parent,
                    &format!("{name:?} is a link or a file, not a folder"),
                );
                None
            }
        })
    }

    fn checkpoints(&mut self, job: &JobFolder) -> Result<(), FileError> {
        let mut steps = self.steps(&job.folder)?;
        let found = steps.len();
        steps.retain(|step| job.is_marked || self.adopts(&job.folder, step));
        if steps.len() < found {
            self.note(
                &job.folder,
                "it names no owner, and has checkpoints that may be another job's",
            );
        }
        let is_finished = steps.iter().any(Step::is_final);
        for step in &steps {
            let Some(folder) = self.open(&job.folder, &step.name)? else {
                continue;
            };
            let is_kept = self.keeps(step, is_finished);
            let kind = match is_kept || step.is_final() {
                true => FileKind::Model,
                false => FileKind::Checkpoints,
            };
            let group = group(kind, &job.folder, is_kept);
            self.keeps_model |= is_kept;
            // First, so that what an interruption leaves is not taken for a checkpoint.
            self.remove(&folder, |name| name == MANIFEST_FILE, group.clone())?;
            if !self.dry_run && !is_kept {
                folder.sync()?;
            }
            let is_part = |name: &str| names::is_slice(name) || names::is_temporary(name);
            self.remove(&folder, is_part, group)?;
            if !self.dry_run && !is_kept {
                job.folder.remove_if_empty(&step.name)?;
            }
        }
        if job.is_marked {
            let group = group(FileKind::Checkpoints, &job.folder, false);
            self.remove(&job.folder, names::is_probe, group)?;
        }
        Ok(())
    }

    fn steps(&mut self, job: &Folder) -> Result<Vec<Step>, FileError> {
        let mut steps = Vec::new();
        for Entry { name, .. } in job.entries()? {
            let Some(step) = names::step(&name).map(StepIndex) else {
                continue;
            };
            let Some(folder) = self.open(job, &name)? else {
                continue;
            };
            let mut entries = folder.entries()?.into_iter();
            let manifest = entries
                .find(|entry| entry.name == MANIFEST_FILE)
                .map(|entry| {
                    let is_file = entry.kind == FileType::RegularFile;
                    let read = is_file.then(|| read_manifest(&folder.path).ok());
                    (entry, read.flatten())
                });
            steps.push(Step {
                name,
                step,
                manifest,
            });
        }
        Ok(steps)
    }

    fn adopts(&self, job: &Folder, step: &Step) -> bool {
        let Some((entry, Some(manifest))) = &step.manifest else {
            return false;
        };
        manifest.job == self.plan.job
            && match &self.plan.adopts_checkpoints {
                Evidence::Nothing => false,
                Evidence::Recorded { folders, weights } => {
                    folders.contains(&job.path) && weights.contains(&manifest.weights_sha256)
                }
                Evidence::WrittenBy(time) => entry.modified <= *time,
            }
    }

    /// A manifest that can't be read may be that of a final model.
    fn keeps(&self, step: &Step, is_finished: bool) -> bool {
        let may_be_final = step.is_final() || matches!(step.manifest, Some((_, None)));
        match &self.plan.keep {
            Keep::Nothing => false,
            Keep::FinalAnd(steps) => may_be_final || steps.contains(&step.step),
            Keep::AllIfFinished => may_be_final || (is_finished && step.manifest.is_some()),
        }
    }

    fn owns_logs(&mut self, job: &JobFolder) -> Result<bool, FileError> {
        if job.is_marked {
            return Ok(true);
        }
        // A plan with a token is that of a cluster's job, or of a run whose folders are marked.
        let is_of_a_run = self.plan.token.is_some() && crate::work_folder::is_run(&job.folder)?;
        let adopts = self.plan.adopts_logs && !is_of_a_run;
        if !adopts && !job.folder.entries()?.is_empty() {
            self.note(&job.folder, "it names no owner, and may be another job's");
        }
        Ok(adopts)
    }

    fn logs(&mut self, job: &JobFolder) -> Result<(), FileError> {
        if !self.owns_logs(job)? {
            return Ok(());
        }
        let folder = &job.folder;
        self.remove(
            folder,
            names::is_curve,
            group(FileKind::Curves, folder, false),
        )?;
        self.remove(folder, names::is_log, group(FileKind::Logs, folder, false))
    }

    fn work(&mut self, job: &JobFolder) -> Result<(), FileError> {
        if !self.owns_logs(job)? {
            return Ok(());
        }
        let folder = &job.folder;
        self.logs(job)?;
        if let Some(logs) = self.open(folder, names::LOGS_FOLDER)? {
            self.remove(&logs, names::is_log, group(FileKind::Logs, &logs, false))?;
            if !self.dry_run {
                folder.remove_if_empty(names::LOGS_FOLDER)?;
            }
        }
        // They lead to the model, and keep `convoy run --resume-or-start` from training again.
        let mut entries = folder.entries()?.into_iter();
        let is_finished_run = entries.any(|entry| entry.name == names::FINISHED_FILE);
        if self.keeps_model || (is_finished_run && self.plan.keep != Keep::Nothing) {
            return Ok(());
        }
        let is_record = |name: &str| names::is_record(name) || names::is_temporary(name);
        self.remove(folder, is_record, group(FileKind::Records, folder, false))
    }

    /// Adds the files that match to `group`, and deletes them unless it is kept.
    fn remove(
        &mut self,
        folder: &Folder,
        matches: impl Fn(&str) -> bool,
        group: FileGroup,
    ) -> Result<(), FileError> {
        for entry in folder.entries()? {
            if entry.kind != FileType::Directory
                && matches(&entry.name)
                && (self.dry_run || group.is_kept || folder.remove_file(&entry.name)?)
            {
                self.count(&group, entry.bytes);
            }
        }
        Ok(())
    }

    fn count(&mut self, group: &FileGroup, bytes: u64) {
        let key = |group: &FileGroup| (group.kind, group.is_kept, group.folder.clone());
        let groups = &mut self.report.groups;
        match groups.iter_mut().find(|known| key(known) == key(group)) {
            Some(known) => known.bytes = known.bytes.saturating_add(bytes),
            None => groups.push(FileGroup {
                bytes,
                ..group.clone()
            }),
        }
    }

    fn note(&mut self, folder: &Folder, why: &str) {
        let note = format!("files stay in {}: {why}", folder.path.display());
        remark(&mut self.report.notes, note);
    }
}

fn group(kind: FileKind, folder: &Folder, is_kept: bool) -> FileGroup {
    FileGroup {
        kind: kind.into(),
        folder: folder.path.display().to_string(),
        bytes: 0,
        is_kept,
        folder_id: folder.id(),
    }
}

fn remark(remarks: &mut Vec<String>, remark: String) {
    if remarks.len() < MAX_REMARKS && !remarks.contains(&remark) {
        remarks.push(remark);
    }
}
