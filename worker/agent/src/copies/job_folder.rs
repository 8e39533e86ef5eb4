//! Finds a job's checkpoint folder on this node, and lists the files that are copied from it to
//! another node when this node is drained: per-sample loss files and the job's output files.

use std::fs::Metadata;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use convoy_cleanup::names::is_copied_by_drains;
use convoy_cleanup::open_folder::{MAX_ENTRIES, WalkEntry, too_many_entries};
use convoy_cleanup::{OpenFolder, OutputFolder, is_unchanged_code};
use convoy_common::command::WORKING_FOLDER;
use convoy_common::output_files::split_drained;
use convoy_common::owner::OwnerToken;
use convoy_proto::v1;
use convoy_wire::parse_job_id;

use crate::worker_process::WorkerContext;

/// Finds the job's folder. Returns `None` if no folder on this node is marked with the job's owner
/// token.
pub(crate) fn find(
    context: &WorkerContext,
    wanted: &v1::JobFolder,
) -> anyhow::Result<Option<OutputFolder>> {
    let root = context.spec(&wanted.spec_json)?.checkpoints.folder;
    let job = parse_job_id(&wanted.job_id)?;
    let token = OwnerToken(wanted.owner_token);
    let work_roots = context.log_dir.iter().chain([&context.work_dir]);
    let work_roots: Vec<&Path> = work_roots.map(PathBuf::as_path).collect();
    Ok(OutputFolder::find(&root, &job, token, &work_roots)?)
}

/// The files of a job's folder that can be copied.
#[derive(Default)]
pub(super) struct FileList {
    pub(super) files: Vec<v1::JobFile>,
    /// Describes the first entry that could not be listed.
    pub(super) omission: Option<String>,
}

/// The loss files and output files. With `lists_links`, also the symbolic links that a command has
/// made, since it may find its newest checkpoint through one.
pub(super) fn list(source: &OutputFolder, lists_links: bool) -> io::Result<FileList> {
    let mut files = Vec::new();
    let mut walk = source.folder.walk(Path::new(""), |_| true);
    let mut entries = 0;
    while let Some(WalkEntry { path, metadata }) = walk.next_entry()? {
        entries += 1;
        if entries > MAX_ENTRIES {
            let omission = Some(too_many_entries().to_string());
            return Ok(FileList { files, omission });
        }
        let (_, original) = split_drained(&path);
        if lists_links && metadata.is_symlink() && original.starts_with(WORKING_FOLDER) {
            files.push(describe(&source.folder, &path)?);
        } else if metadata.is_file()
            && is_copied_by_drains(&path, source.is_work_folder)
            && !is_unchanged_code(&path, &metadata)
        {
            match source.folder.open_file(&path) {
                Ok(_) => files.push(list_entry(&path, &metadata)),
                Err(error) => walk.omit(&path, error)?,
            }
        }
    }
    let omission = walk.omission().map(str::to_owned);
    Ok(FileList { files, omission })
}

/// Builds the list entry for the file or link at `path` in `folder`.
pub(super) fn describe(folder: &OpenFolder, path: &Path) -> io::Result<v1::JobFile> {
    folder.with_entry(path, false, |entry| {
        let metadata = entry.symlink_metadata()?;
        let mut file = list_entry(path, &metadata);
        if metadata.is_symlink() {
            file.link_target = entry.read_link()?.as_os_str().as_bytes().to_vec();
        }
        Ok(file)
    })
}

fn list_entry(path: &Path, metadata: &Metadata) -> v1::JobFile {
    let changed_ms = metadata.ctime().saturating_mul(1000) + metadata.ctime_nsec() / 1_000_000;
    v1::JobFile {
        path: path.as_os_str().as_bytes().to_vec(),
        bytes: metadata.len(),
        modified_unix_s: u64::try_from(metadata.mtime()).unwrap_or(0),
        mode: metadata.mode(),
        link_target: Vec::new(),
        changed_unix_ms: u64::try_from(changed_ms).unwrap_or(0),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_are_not_listed_read_or_written_through() {
        let root = tempfile::tempdir().unwrap();
        let job = root.path().join("job");
        let other = root.path().join("other");
        for folder in [&job.join("plots"), &other] {
            fs::create_dir_all(folder).unwrap();
            fs::write(folder.join("file"), "text").unwrap();
        }
        symlink(&other, job.join("folder-link")).unwrap();
        symlink(other.join("file"), job.join("file-link")).unwrap();
        let source = OutputFolder {
            folder: OpenFolder::open(&job).unwrap(),
            is_work_folder: false,
        };
        let paths = Vec::from_iter(
            list(&source, true)
                .unwrap()
                .files
                .into_iter()
                .map(|file| file.path),
        );
        assert_eq!(paths, [b"plots/file"]);
        source.folder.open_file("plots/file".as_ref()).unwrap();
        let absolute = other.join("file").display().to_string();
        for path in [
            "file-link",
            "folder-link/file",
            "../other/file",
            "plots",
            "",
            &absolute,
        ] {
            assert!(source.folder.open_file(path.as_ref()).is_err(), "{path}");
        }
        for path in ["folder-link/new", "../other/new"] {
            assert!(
                source.folder.descend(path.as_ref(), true).is_err(),
                "{path}"
            );
        }
        assert!(!other.join("new").exists());
    }
}
