//! `convoy fetch --files`: saves a job's output files and its model in one folder.
//!
//! **Invariant:** each file appears whole or not at all, and no link in the folder is followed.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Seek};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use convoy_cleanup::OpenFolder;
use convoy_cleanup::names::INCOMPLETE_COPY_FILE;
use convoy_cli::display::TransferBar;
use convoy_cli::failure::{emit, error_text};
use convoy_cli::formatting::{count, one_line, size};
use convoy_common::command::WORKING_FOLDER;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::job_kind::JobKind;
use convoy_files::{CreateOutcome, FileError};
use convoy_inputs::Progress;
use convoy_output::print_line;
use convoy_proto::v1;
use convoy_status::JobViewKind;

use super::layout::{self, PlannedFile};
use super::model::Selection;
use crate::arguments::FetchArguments;
use crate::job_locator::LocatedJob;
use crate::output_files::{Listing, node_failure};
use crate::rest_of_script::RECORD_FOLDER;

/// The name under which `from_pretrained` looks for weights.
const MODEL_FILE: &str = "model.safetensors";
/// Limit on the notes about single files, and separately on their errors.
const MAX_MESSAGES: u64 = 10;

/// Saves every file that can be read. Fails afterwards if a file could not be read, if a node that
/// may have others is offline, or if files were lost when they were copied between nodes.
pub(super) async fn fetch(job: &LocatedJob, arguments: &FetchArguments) -> anyhow::Result<()> {
    let default_folder = || PathBuf::from(format!("{}-files", job.id));
    let out = arguments.out.clone().unwrap_or_else(default_folder);
    let selection = Selection::new(job, arguments).await?;
    let listing = list_files(job, &selection).await?;
    let is_chosen = arguments.chooses_checkpoint();
    let has_checkpoint = !job.view.checkpoints.is_empty() || !job.view.lost_checkpoints.is_empty();
    let model = (is_chosen || has_checkpoint).then_some(Path::new(MODEL_FILE));
    let planned = layout::plan(&listing, model);
    if !arguments.force {
        let targets = planned.iter().flat_map(|file| &file.targets);
        let paths = targets.map(|target| target.path.as_path());
        check_nothing_is_replaced(&out, paths.chain(model))?;
    }
    // Read the checkpoint first, so that a wrong --step fails before a long download. If the user
    // chose no checkpoint, a missing model must not prevent fetching the files.
    let checkpoint = match selection.read(job, |_| Ok(())).await {
        Err(error) if is_chosen => return Err(error),
        result => result,
    };
    let is_new = !out.exists();
    let mut folder = Destination::create(out.clone(), arguments.force)?;
    // Without a chosen checkpoint, a missing model is a failure only if the job had a checkpoint.
    match checkpoint {
        Ok(checkpoint) => {
            folder.remove_link(MODEL_FILE.as_ref())?;
            checkpoint.save(&folder.path.join(MODEL_FILE), arguments.force)?;
        }
        Err(error) if has_checkpoint => {
            folder.fail(&format!("{MODEL_FILE} is missing: {}", error_text(&error)))
        }
        Err(_) => match job.view.kind() {
            JobKind::Training => emit(&Diagnostic::note(format!(
                "job {} has no checkpoint, so only the files that its script wrote are fetched",
                job.id
            ))),
            JobKind::Command(_) => {}
        },
    }
    for error in &listing.errors {
        folder.fail(error);
    }
    folder.save_all(job, &planned).await?;
    let result = folder.finish(&listing);
    if let Some(warning) = failed_job_warning(&job.view) {
        emit(&warning);
        if is_new {
            // This removes only an empty folder.
            let _ = fs::remove_dir(out);
        }
    }
    result
}

async fn list_files(job: &LocatedJob, selection: &Selection) -> anyhow::Result<Listing> {
    let mut listing = Listing::read_with_bucket(job).await?;
    // For a local run, the listing already has the files of `convoy finish`.
    if let Some(kept) = &selection.kept {
        if job.work_dir.is_none() {
            listing.add_local(&kept.folder);
        }
        listing
            .files
            .retain(|path, _| !path.starts_with(RECORD_FOLDER));
    }
    match job.view.kind() {
        JobKind::Training => {}
        JobKind::Command(_) => {
            enter_working_folder(&mut listing);
            // A single worker took its files along, so the node on which it finished has the
            // result.
            if job.view.state() == v1::JobState::Finished
                && let [worker] = &job.view.workers[..]
            {
                listing.prefer(&worker.node_id);
            }
        }
    }
    Ok(listing)
}

fn failed_job_warning(view: &v1::JobView) -> Option<Diagnostic> {
    let id = &view.job_id;
    (view.state() == v1::JobState::Failed).then(|| {
        let headline = format!("job {id} failed, so its files may be missing or incomplete");
        Diagnostic::warning(Code::INCOMPLETE_FILES, headline)
            .hint(format!("`convoy describe {id}` shows why it failed"))
    })
}

/// Strips the working folder from the paths of a command's files, so that they are the paths that
/// the command used. Does nothing if it also wrote files outside that folder.
fn enter_working_folder(listing: &mut Listing) {
    let is_inside = |path: &PathBuf| {
        path.parent()
            .is_some_and(|parent| parent.starts_with(WORKING_FOLDER))
    };
    if listing.files.keys().all(is_inside) {
        let files = std::mem::take(&mut listing.files).into_iter();
        listing.files = files
            .map(|(path, versions)| (path.iter().skip(1).collect(), versions))
            .collect();
    }
}

fn check_nothing_is_replaced<'a>(
    out: &Path,
    paths: impl Iterator<Item = &'a Path>,
) -> anyhow::Result<()> {
    let mut paths = paths.map(|path| out.join(path));
    if let Some(existing) = paths.find(|path| path.symlink_metadata().is_ok()) {
        bail!(
            Diagnostic::error(Code::FILE_EXISTS, format!("{existing:?} already exists"))
                .hint("add --force to replace it, or choose another folder with --out")
        );
    }
    Ok(())
}

/// The folder that is written, and what has happened so far.
struct Destination {
    path: PathBuf,
    folder: OpenFolder,
    may_replace: bool,
    saved_files: u64,
    saved_bytes: u64,
    /// The number of files saved under `from-NODE/`, because their original path was taken.
    moved_files: u64,
    failures: u64,
    /// Where the first [`INCOMPLETE_COPY_FILE`] was saved.
    incomplete_copy_note: Option<PathBuf>,
}

impl Destination {
    fn create(path: PathBuf, may_replace: bool) -> anyhow::Result<Self> {
        convoy_files::ensure_folder(&path)?;
        // The user may name the folder itself through a link.
        let opened = path.canonicalize().and_then(|path| OpenFolder::open(&path));
        Ok(Self {
            folder: opened.map_err(|error| FileError::new("open folder", &path, error))?,
            path,
            may_replace,
            saved_files: 0,
            saved_bytes: 0,
            moved_files: 0,
            failures: 0,
            incomplete_copy_note: None,
        })
    }

    async fn save_all(
        &mut self,
        job: &LocatedJob,
        files: &[PlannedFile<'_>],
    ) -> anyhow::Result<()> {
        let targets = files.iter().flat_map(|file| &file.targets);
        let sizes = targets.map(|target| target.version.bytes);
        let bar = TransferBar::start(false);
        let progress = bar.progress();
        progress.start_stage("fetching the files", sizes.fold(0, u64::saturating_add));
        // Each download goes to this file first. It is anonymous, so an interruption leaves nothing
        // behind.
        let spool = tempfile::tempfile_in(&self.path);
        let mut spool = spool.map_err(|error| FileError::new("write to", &self.path, error))?;
        for file in files {
            self.save_versions(job, file, &mut spool, progress).await?;
        }
        Ok(())
    }

    /// Saves the versions of one file that different nodes have. Identical versions are saved once.
    async fn save_versions(
        &mut self,
        job: &LocatedJob,
        file: &PlannedFile<'_>,
        spool: &mut File,
        progress: &Progress,
    ) -> anyhow::Result<()> {
        let path = file.path;
        let mut contents = BTreeSet::new();
        for target in &file.targets {
            let origin = &target.version.origin;
            if let Err(error) = target.version.download(job, spool, progress).await {
                let reason = node_failure(error)?;
                self.fail(&format!("{path:?} from node {origin} is missing: {reason}"));
                continue;
            }
            if file.targets.len() > 1 && !contents.insert(content_hash(spool)?) {
                continue;
            }
            let written = self.path.join(&target.path);
            self.write(&target.path, spool)
                .with_context(|| format!("cannot write {written:?}"))?;
            if path.ends_with(INCOMPLETE_COPY_FILE) {
                self.incomplete_copy_note
                    .get_or_insert_with(|| written.clone());
            }
            if target.path != path {
                self.moved_files += 1;
                if self.moved_files <= MAX_MESSAGES {
                    emit(&Diagnostic::note(format!(
                        "another file has the path {path:?}, so the one from node {origin} is \
                         saved as {written:?}"
                    )));
                }
            }
        }
        Ok(())
    }

    fn write(&mut self, path: &Path, spool: &mut File) -> io::Result<()> {
        self.remove_link(path)?;
        let mut bytes = 0;
        let copy = |writer: &mut dyn io::Write| {
            bytes = io::copy(spool, writer)?;
            Ok(())
        };
        self.folder.with_entry(path, true, |entry| {
            if self.may_replace {
                return convoy_files::replace(entry, copy).map_err(io::Error::other);
            }
            match convoy_files::create_new(entry, copy).map_err(io::Error::other)? {
                CreateOutcome::New => Ok(()),
                CreateOutcome::AlreadyExists => Err(ErrorKind::AlreadyExists.into()),
            }
        })?;
        self.saved_files += 1;
        self.saved_bytes += bytes;
        Ok(())
    }

    /// Removes a symlink that is about to be replaced. Otherwise the write would go to its target,
    /// which may be outside the folder.
    fn remove_link(&self, path: &Path) -> io::Result<()> {
        self.folder.with_entry(path, true, |entry| {
            if self.may_replace && entry.is_symlink() {
                fs::remove_file(entry)?;
            }
            Ok(())
        })
    }

    fn fail(&mut self, reason: &str) {
        self.failures += 1;
        if self.failures <= MAX_MESSAGES {
            emit(&Diagnostic::warning(
                Code::INCOMPLETE_FILES,
                one_line(reason),
            ));
        }
    }

    fn finish(self, listing: &Listing) -> anyhow::Result<()> {
        let folder = self.path.display();
        let files = count(self.saved_files, "file");
        let bytes = size(self.saved_bytes);
        print_line(format_args!(
            "{folder}: {files} of the job's output, {bytes}"
        ));
        if self.moved_files > MAX_MESSAGES {
            let moved = count(self.moved_files, "file");
            emit(&Diagnostic::note(format!(
                "a total of {moved} had conflicting paths and were saved under from-NODE/"
            )));
        }
        if !listing.absent_nodes.is_empty() {
            let headline =
                format!("{folder} lacks the files that are stored only on offline nodes");
            let error = Diagnostic::error(Code::INCOMPLETE_FILES, headline)
                .hint("when they are back, run the command again with --force");
            let nodes = listing.absent_nodes.iter();
            let causes = nodes.map(|node| format!("node {node} is offline"));
            bail!(causes.fold(error, Diagnostic::cause));
        }
        ensure!(
            self.failures == 0,
            Diagnostic::error(
                Code::INCOMPLETE_FILES,
                format!(
                    "{folder} is incomplete because of {} (see above)",
                    count(self.failures, "problem")
                )
            )
            .hint("fix the cause and run the command again with --force")
        );
        if let Some(note) = &self.incomplete_copy_note {
            bail!(
                Diagnostic::error(
                    Code::INCOMPLETE_FILES,
                    format!(
                        "{folder} is incomplete, because some files were left out when the job's \
                         files were copied between nodes"
                    )
                )
                .hint(format!("{note:?} has the reason"))
            );
        }
        Ok(())
    }
}

fn content_hash(spool: &mut File) -> io::Result<[u8; 32]> {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(&*spool)?;
    spool.rewind()?;
    Ok(hasher.finalize().into())
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_a_failed_job_gets_a_warning() {
        let mut view = v1::JobView::default();
        view.set_state(v1::JobState::Finished);
        assert!(failed_job_warning(&view).is_none());
        view.set_state(v1::JobState::Failed);
        assert!(failed_job_warning(&view).is_some());
    }

    #[test]
    fn offline_node_makes_the_fetch_fail_although_another_has_answered() {
        let root = tempfile::tempdir().unwrap();
        let folder = Destination::create(root.path().join("out"), false).unwrap();
        let mut listing = Listing::default();
        listing.add("a", Vec::new());
        listing.absent_nodes.push("b".to_owned());
        let error = error_text(&folder.finish(&listing).unwrap_err());
        assert!(error.contains("node b is offline"), "{error}");
    }

    #[test]
    fn forced_write_follows_no_link_out_of_the_folder() {
        let root = tempfile::tempdir().unwrap();
        let outside = root.path().join("outside");
        fs::write(&outside, "old").unwrap();
        let out = root.path().join("out");
        let mut folder = Destination::create(out.clone(), true).unwrap();
        symlink(&outside, out.join("file")).unwrap();
        symlink(root.path(), out.join("folder")).unwrap();
        let mut spool = tempfile::tempfile().unwrap();
        spool.write_all(b"new").unwrap();
        spool.rewind().unwrap();
        folder.write("file".as_ref(), &mut spool).unwrap();
        for path in ["folder/outside", "../outside"] {
            folder.write(path.as_ref(), &mut spool).unwrap_err();
        }
        assert_eq!(fs::read(out.join("file")).unwrap(), b"new");
        assert_eq!(fs::read(outside).unwrap(), b"old");
    }
}
