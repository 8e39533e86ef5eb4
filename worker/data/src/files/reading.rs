//! The bytes of a file, wherever its source has them.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use super::{Files, Seen, audit, locate};

impl Files {
    /// The content of a file of this source, and its length.
    ///
    /// # Errors
    /// If it or its archive can't be opened.
    pub fn stream(&self, path: &Path) -> io::Result<(Box<dyn Read>, u64)> {
        self.scope(|| stream(path))
    }
}

/// A file to be read from start to end, and its length. Pinned content was verified when it was
/// staged.
pub(crate) fn stream(path: &Path) -> io::Result<(Box<dyn Read>, u64)> {
    if let Some((archive, name)) = Files::current().member(path)? {
        audit::mark_used(path);
        return archive.stream(&name);
    }
    let file = File::open(locate(path)?)?;
    let bytes = file.metadata()?.len();
    Ok((Box::new(file), bytes))
}

/// All bytes of a file, or the first `max_bytes` of a longer one.
pub(crate) fn read(path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
    /// An archive may claim any length.
    const MAX_RESERVED_BYTES: u64 = 16 << 20;
    let files = Files::current();
    audit::mark_used(path);
    let (content, length) = match (files.member(path)?, files.list_for(path)) {
        (Some((archive, name)), _) => {
            let (content, length) = archive.stream(&name)?;
            (content, length.min(MAX_RESERVED_BYTES))
        }
        (None, Some(pinned)) => return pinned.read(path, max_bytes),
        (None, None) => {
            files.admit(path)?;
            let file = File::open(path)?;
            let length = file.metadata()?.len();
            files.note(path, Seen::Read);
            (Box::new(file) as Box<dyn Read>, length)
        }
    };
    let mut bytes = Vec::with_capacity(usize::try_from(length.min(max_bytes)).unwrap_or(0));
    content.take(max_bytes).read_to_end(&mut bytes)?;
    Ok(bytes)
}
