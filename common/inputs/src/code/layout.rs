//! Checks the file list of a job's code before a node writes a copy of it. The list may come from
//! any client of the API, which need not have applied the limits of [`super::CodeFiles`].

use std::collections::BTreeSet;
use std::path::Path;

use convoy_common::units::size;

use super::{MAX_CODE_BYTES, MAX_CODE_ENTRIES};
use crate::store::size_on_disk;
use crate::{FileList, InputError, is_plain_name};

/// A client applies the limits before it adds generated files such as a lock file, and before it
/// reads files that may still grow. Nodes allow this much more.
const MARGIN_BYTES: u64 = 10_000_000;
const MARGIN_ENTRIES: usize = 10;

/// The files and folders of a copy of code, with names that stay inside it.
#[derive(Debug)]
pub struct CodeLayout<'a> {
    pub files: Vec<&'a Path>,
    /// Includes the empty path, which stands for the copy's own folder, unless there are no files.
    pub(super) folders: BTreeSet<&'a Path>,
    /// The space that the copy takes.
    pub(super) disk_bytes: u64,
}

impl<'a> CodeLayout<'a> {
    /// # Errors
    /// If a name leaves the folder, or the code exceeds a limit.
    pub fn new(list: &'a FileList) -> Result<Self, InputError> {
        if list.totals().1 > MAX_CODE_BYTES + MARGIN_BYTES {
            return Err(InputError::CodeListTooLarge(size(MAX_CODE_BYTES)));
        }
        let mut layout = Self {
            files: Vec::new(),
            folders: BTreeSet::new(),
            disk_bytes: 0,
        };
        for (_, entry) in list.entries() {
            if !is_plain_name(entry.name) {
                return Err(InputError::Malformed(
                    "a file path points outside the job's code folder",
                ));
            }
            layout.files.push(entry.name);
            let bytes = entry.kind.content().map_or(0, |content| content.bytes);
            layout.disk_bytes += size_on_disk(bytes.max(1));
            for folder in entry.name.ancestors().skip(1) {
                if !layout.folders.insert(folder) {
                    break;
                }
                layout.disk_bytes += size_on_disk(1);
            }
            if layout.files.len() + layout.folders.len() > MAX_CODE_ENTRIES + MARGIN_ENTRIES {
                let limit = format!("{MAX_CODE_ENTRIES} files and folders");
                return Err(InputError::CodeListTooLarge(limit));
            }
        }
        Ok(layout)
    }
}
