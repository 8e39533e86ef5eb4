//! Limits the size of a cache folder by evicting the least recently used files.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// Deletes the least recently used files (see [`mark_used`]) until `folder` holds at most
/// `max_bytes`.
pub fn evict_lru(folder: &Path, max_bytes: u64) {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut files: Vec<(SystemTime, u64, PathBuf)> = entries
        .filter_map(|entry| {
            let metadata = entry.metadata().ok().filter(fs::Metadata::is_file)?;
            Some((metadata.modified().ok()?, metadata.len(), entry.path()))
        })
        .collect();
    // Oldest first.
    files.sort();
    let mut total_bytes: u64 = files.iter().map(|(_, bytes, _)| bytes).sum();
    for (_, bytes, path) in files {
        // Skip files that can't be deleted.
        if total_bytes > max_bytes && fs::remove_file(&path).is_ok() {
            total_bytes -= bytes;
        }
    }
}

/// Marks a file as the most recently used by updating its modification time.
///
/// # Errors
/// If the file is missing or belongs to another user.
pub fn mark_used(path: &Path) -> io::Result<()> {
    let file = fs::File::options().append(true).open(path)?;
    file.set_modified(SystemTime::now())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn least_recently_used_file_is_evicted_first() {
        let folder = tempfile::tempdir().unwrap();
        let long_ago = SystemTime::now() - Duration::from_secs(1_000);
        for (age, name) in ["a", "b", "c"].into_iter().enumerate() {
            let path = folder.path().join(name);
            fs::write(&path, [0; 10]).unwrap();
            let file = fs::File::options().append(true).open(&path).unwrap();
            let time = long_ago + Duration::from_secs(age as u64);
            file.set_modified(time).unwrap();
        }
        mark_used(&folder.path().join("a")).unwrap();
        evict_lru(folder.path(), 20);
        assert!(!folder.path().join("b").exists());
        assert!(folder.path().join("a").exists() && folder.path().join("c").exists());
    }
}
