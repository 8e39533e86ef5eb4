//! Writes the spec file that workers read. Only the agent's user may read it, because `[env]` and
//! URLs can contain secrets.

use std::fs::{self, File, Permissions};
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use convoy_checkpoint::parse_fallback_root_name;
use convoy_cleanup::names::SPEC_FILE;
use convoy_files::FileError;

/// Read and write access for the owner only.
const MODE: u32 = 0o600;

/// Ensures that `file` contains `json` and is private.
pub(crate) fn write(file: &Path, json: &str) -> Result<(), FileError> {
    // Skip the write if an earlier worker of the job has already left the right file, because
    // waiting for the disk would delay other workers' exit reports. A worker may have replaced the
    // file with a huge one, so read at most one byte more than `json` has.
    let mut existing = Vec::new();
    let limit = json.len() as u64 + 1;
    let read = File::open(file).and_then(|file| file.take(limit).read_to_end(&mut existing));
    if read.is_ok() && existing == json.as_bytes() && protect(file) {
        return Ok(());
    }
    convoy_files::replace_private(file, |file| file.write_all(json.as_bytes()))
}

/// Restricts spec files that older builds left world-readable. Files of other users are unchanged.
pub(crate) fn protect_all(work_dir: &Path) {
    for folder in folders_in(work_dir) {
        let name = folder.file_name().and_then(|name| name.to_str());
        // A job whose default folder was taken by another job has its folder one level deeper,
        // inside a *fallback root*.
        let jobs = match name.and_then(parse_fallback_root_name) {
            Some(_) => folders_in(&folder),
            None => vec![folder],
        };
        for job in jobs {
            // Skip other folders, since the work folder may also hold users' data.
            if has_job_name(&job) {
                protect(&job.join(SPEC_FILE));
            }
        }
    }
}

fn has_job_name(folder: &Path) -> bool {
    let name = folder.file_name().unwrap_or_default();
    crate::confinement::is_job_id(&name.to_string_lossy())
}

fn folders_in(parent: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    let folders = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    folders.map(|entry| entry.path()).collect()
}

/// Sets the mode to [`MODE`]. Returns false if that fails or `file` is not a regular file.
fn protect(file: &Path) -> bool {
    let restrict = || fs::set_permissions(file, Permissions::from_mode(MODE)).is_ok();
    fs::symlink_metadata(file).is_ok_and(|metadata| {
        metadata.is_file() && (metadata.permissions().mode() & 0o777 == MODE || restrict())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(file: &Path) -> u32 {
        file.metadata().unwrap().permissions().mode() & 0o777
    }

    fn write_as_older_builds(file: &Path) {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        convoy_files::replace(file, |file| file.write_all(b"{}")).unwrap();
    }

    #[test]
    fn new_and_existing_specs_are_readable_only_by_their_owner() {
        let work = tempfile::tempdir().unwrap();
        let (new, old) = (work.path().join("new"), work.path().join("old"));
        write_as_older_builds(&old);
        for file in [new, old] {
            write(&file, "{}").unwrap();
            assert_eq!(mode(&file), 0o600);
        }
    }

    #[test]
    fn specs_of_ended_jobs_are_protected_and_other_files_left_alone() {
        let work = tempfile::tempdir().unwrap();
        let spec = |folder: &str| work.path().join(folder).join(SPEC_FILE);
        let folders = ["toy-1", "repeated.00000000000000ab/toy-1", "mine"];
        folders
            .iter()
            .for_each(|name| write_as_older_builds(&spec(name)));
        protect_all(work.path());
        assert_eq!(folders.map(|name| mode(&spec(name))), [0o600, 0o600, 0o644]);
    }
}
