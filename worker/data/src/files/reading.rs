//! Reads a file's contents from the current source: the disk, an archive, or a job's pinned list.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use super::{Files, PathUse, audit, locate};

impl Files {
    /// Returns a reader for a file of this source, and the file's length.
    ///
    /// # Errors
    /// If the file or its archive can't be opened.
    pub fn stream(&self, path: &Path) -> io::Result<(Box<dyn Read>, u64)> {
        self.scope(|| stream(path))
    }
}

/// Returns a sequential reader and the file's length. Pinned files were already verified during
/// staging.
pub(crate) fn stream(path: &Path) -> io::Result<(Box<dyn Read>, u64)> {
    if let Some((archive, name)) = Files::current().archive_entry(path)? {
        audit::mark_used(path);
        return archive.stream(&name);
    }
    let file = File::open(locate(path)?)?;
    let bytes = file.metadata()?.len();
    Ok((Box::new(file), bytes))
}

/// All bytes of a file, or the first `max_bytes` of a longer one.
pub(crate) fn read(path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
    /// Caps the preallocation, since an archive can declare any length.
    const MAX_RESERVED_BYTES: u64 = 16 << 20;
    let files = Files::current();
    audit::mark_used(path);
    let (content, length) = match (files.archive_entry(path)?, files.pinned_list_for(path)) {
        (Some((archive, name)), _) => {
            let (content, length) = archive.stream(&name)?;
            (content, length.min(MAX_RESERVED_BYTES))
        }
        (None, Some(pinned)) => return pinned.read(path, max_bytes),
        (None, None) => {
            files.check_access(path)?;
            let file = File::open(path)?;
            let length = file.metadata()?.len();
            files.record_use(path, PathUse::ReadFile);
            (Box::new(file) as Box<dyn Read>, length)
        }
    };
    let mut bytes = Vec::with_capacity(usize::try_from(length.min(max_bytes)).unwrap_or(0));
    content.take(max_bytes).read_to_end(&mut bytes)?;
    Ok(bytes)
}
