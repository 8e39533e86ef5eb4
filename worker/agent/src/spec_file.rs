//! The spec that workers read. Only the agent's user may: `[env]` and addresses hold secrets.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use convoy_checkpoint::parse_fallback_root_name;
use convoy_cleanup::names::SPEC_FILE;
use convoy_files::FileError;

const MODE: u32 = 0o600;

/// Makes `file` hold `json`.
pub(crate) fn write(file: &Path, json: &str) -> Result<(), FileError> {
    // The next worker of a job finds it there. Writing it again would wait for the disk, and delay
    // the exit reports of other workers.
    if fs::read(file).is_ok_and(|found| found == json.as_bytes()) && protect(file) {
        return Ok(());
    }
    convoy_files::replace_private(file, |file| file.write_all(json.as_bytes()))
}

/// Protects the specs that older builds left readable by all. Those of other users stay as they are.
pub(crate) fn protect_all(work_dir: &Path) {
    for folder in folders_in(work_dir) {
        let name = folder.file_name().and_then(|name| name.to_str());
        let jobs = match name.and_then(parse_fallback_root_name) {
            Some(_) => folders_in(&folder),
            None => vec![folder],
        };
        for job in jobs {
            // The work folder may also hold data.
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

/// Whether it is a regular file that has [`MODE`] now.
fn protect(file: &Path) -> bool {
    let restrict = || fs::set_permissions(file, Permissions::from_mode(MODE)).is_ok();
    fs::symlink_metadata(file).is_ok_and(|found| {
        found.is_file() && (found.permissions().mode() & 0o777 == MODE || restrict())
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
    fn spec_is_readable_by_its_user_alone_also_if_it_was_there() {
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
            .for_each(|at| write_as_older_builds(&spec(at)));
        protect_all(work.path());
        assert_eq!(folders.map(|at| mode(&spec(at))), [0o600, 0o600, 0o644]);
    }
}
