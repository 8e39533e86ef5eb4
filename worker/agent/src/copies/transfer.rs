//! Writes a file from another node into a job's folder.
//!
//! **Invariant:** nothing is overwritten. What is in the way is renamed, unless it is unchanged
//! code, which is stored elsewhere too.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, ensure};
use convoy_cleanup::names::INCOMPLETE_COPY_FILE;
use convoy_cleanup::{OpenFolder, is_unchanged_code};
use convoy_files::CreateOutcome;
use convoy_proto::v1;

/// A renamed file keeps this much of its name, so that the suffix fits into the limit of 255 bytes.
const MAX_KEPT_NAME_BYTES: usize = 200;

/// A file of another node, and its path in the job's folder here.
pub(super) struct Transfer {
    pub(super) file: v1::JobFile,
    pub(super) target: PathBuf,
}

impl Transfer {
    /// Moves away a file or link that stands where the target needs a folder.
    pub(super) fn clear_folders(&self, root: &OpenFolder) -> io::Result<()> {
        let mut path = PathBuf::new();
        for name in &self.target.with_file_name("") {
            path.push(name);
            match root.with_entry(&path, false, Path::symlink_metadata) {
                Ok(existing) if existing.is_dir() => {}
                Ok(_) => return clear(root, &path),
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Writes the file. What is at its path stays there until the new content is complete. Call
    /// [`Self::clear_folders`] first.
    pub(super) fn store(
        &self,
        root: &OpenFolder,
        parts: &mut dyn Iterator<Item = Vec<u8>>,
    ) -> anyhow::Result<()> {
        let name = self.target.file_name();
        let name = name.context("the path has no file name")?;
        // `true` creates the folders that are missing.
        let folder = root.descend(&self.target.with_file_name(""), true)?;
        let path = folder.path().join(name);
        let Ok(existing) = path.symlink_metadata() else {
            return self.create(&folder, name, parts);
        };
        let temporary_name = format!(".{}.convoy.tmp", existing.ino());
        let temporary = folder.path().join(&temporary_name);
        // A killed agent may have left this file.
        let _ = fs::remove_file(&temporary);
        self.create(&folder, temporary_name.as_ref(), parts)?;
        clear(root, &self.target)?;
        fs::rename(temporary, path)?;
        Ok(File::open(folder.path())?.sync_all()?)
    }

    /// Creates the entry `name` in `folder`, with the file's mode and modification time.
    fn create(
        &self,
        folder: &OpenFolder,
        name: &OsStr,
        parts: &mut dyn Iterator<Item = Vec<u8>>,
    ) -> anyhow::Result<()> {
        let file = &self.file;
        let path = folder.path().join(name);
        if !file.link_target.is_empty() {
            return Ok(symlink(OsStr::from_bytes(&file.link_target), &path)?);
        }
        let outcome =
            convoy_files::create_new(&path, |writer| write_parts(writer, parts, file.bytes))?;
        ensure!(
            outcome == CreateOutcome::New,
            "another process created the file during the copy"
        );
        let copy = folder.open_file(name.as_ref())?;
        // Keep the source's mode, but let only the owner write, and always let the owner read and
        // write. Ignore errors, since some file systems don't support permissions.
        let _ = copy.set_permissions(Permissions::from_mode(file.mode & 0o755 | 0o600));
        let modified = UNIX_EPOCH.checked_add(Duration::from_secs(file.modified_unix_s));
        Ok(copy.set_modified(modified.context("the file's modification time is invalid")?)?)
    }
}

/// Records in `folder` that its files are incomplete, unless an earlier copy has done so.
pub(super) fn note_omission(root: &OpenFolder, folder: &Path, omission: &str) -> io::Result<()> {
    let text = format!("Convoy could not copy all files from another node: {omission}\n");
    root.with_entry(&folder.join(INCOMPLETE_COPY_FILE), true, |path| {
        let created = convoy_files::create_new(path, |writer| writer.write_all(text.as_bytes()));
        created.map(drop).map_err(io::Error::other)
    })
}

/// Frees `path`, which must exist.
fn clear(root: &OpenFolder, path: &Path) -> io::Result<()> {
    if remove_unchanged_code(root, path)? {
        return Ok(());
    }
    root.with_entry(path, false, rename_earlier_version)
}

/// Removes the unchanged code at or below `path`. Returns whether nothing is left.
fn remove_unchanged_code(root: &OpenFolder, path: &Path) -> io::Result<bool> {
    let metadata = root.with_entry(path, false, Path::symlink_metadata)?;
    if !metadata.is_dir() {
        let is_code = is_unchanged_code(path, &metadata);
        if is_code {
            root.with_entry(path, false, |entry| fs::remove_file(entry))?;
        }
        return Ok(is_code);
    }
    let is_wanted = |other: &Path| other.starts_with(path) || path.starts_with(other);
    let mut walk = root.walk(path, is_wanted);
    let mut folders = Vec::new();
    while let Some(entry) = walk.next_entry()? {
        if entry.metadata.is_dir() {
            folders.push(entry.path);
        } else if is_unchanged_code(&entry.path, &entry.metadata) {
            root.with_entry(&entry.path, false, |entry| fs::remove_file(entry))?;
        }
    }
    let remove_if_empty = |folder: &Path| {
        let removed = root.with_entry(folder, false, |entry| fs::remove_dir(entry));
        removed.is_ok()
    };
    for folder in folders.iter().rev() {
        remove_if_empty(folder);
    }
    Ok(remove_if_empty(path))
}

/// Moves the entry at `path` out of the way. It is kept, because an earlier drain may have copied
/// it from a disk that no longer exists.
fn rename_earlier_version(path: &Path) -> io::Result<()> {
    let earlier = path.symlink_metadata()?;
    let name = path.file_name().unwrap_or_default().as_bytes();
    let name = OsStr::from_bytes(&name[..name.len().min(MAX_KEPT_NAME_BYTES)]);
    // An edit can keep a file's size and time, so the first name may be taken.
    let mut time = u64::try_from(earlier.mtime()).unwrap_or(0);
    loop {
        let mut renamed = path.with_file_name(name).into_os_string();
        renamed.push(format!(".~{time}-{}~", earlier.len()));
        if Path::new(&renamed).symlink_metadata().is_err() {
            return fs::rename(path, renamed);
        }
        time += 1;
    }
}

/// Whether `path`, or a folder above it, has a name that [`rename_earlier_version`] gives.
pub(super) fn is_earlier_version(path: &Path) -> bool {
    let is_number = |text: &str| text.parse::<u64>().is_ok();
    path.iter().any(|name| {
        let name = name.to_string_lossy();
        let suffix = name
            .strip_suffix('~')
            .and_then(|name| name.rsplit_once(".~"));
        let numbers = suffix.and_then(|(_, numbers)| numbers.split_once('-'));
        numbers.is_some_and(|(time, size)| is_number(time) && is_number(size))
    })
}

/// Fails unless the parts have exactly `bytes` bytes.
fn write_parts(
    writer: &mut dyn io::Write,
    parts: &mut dyn Iterator<Item = Vec<u8>>,
    bytes: u64,
) -> io::Result<()> {
    let changed = || io::Error::other("the file's size changed during the copy");
    let mut left = bytes;
    for part in parts {
        left = left.checked_sub(part.len() as u64).ok_or_else(changed)?;
        writer.write_all(&part)?;
    }
    if left > 0 {
        return Err(changed());
    }
    Ok(())
}
