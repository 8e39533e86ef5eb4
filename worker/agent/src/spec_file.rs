//! Writes the spec file that workers read. Only the agent's user may read it, because `[env]` and
//! URLs can contain secrets.

use std::fs::{self, File, Permissions};
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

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

/// Sets the mode to [`MODE`]. Returns false if that fails or `file` is not a regular file.
pub(crate) fn protect(file: &Path) -> bool {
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

    #[test]
    fn new_and_existing_specs_are_readable_only_by_their_owner() {
        let work = tempfile::tempdir().unwrap();
        let (new, old) = (work.path().join("new"), work.path().join("old"));
        convoy_files::replace(&old, |file| file.write_all(b"{}")).unwrap();
        for file in [new, old] {
            write(&file, "{}").unwrap();
            assert_eq!(mode(&file), 0o600);
        }
    }
}
