//! Lists and reads the output files that a user's script wrote into the job's checkpoint folder, so
//! that clients can download them. Used by agents, and by the CLI for a run that has ended.
//!
//! **Invariant:** only loss files and files for which [`is_output`] holds are listed or read. The
//! same folder may hold the job's spec and the state of its coordinator, which have secrets.

#[cfg(test)]
mod tests;

use std::ffi::OsStr;
use std::fs::Metadata;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use convoy_checkpoint::{FolderClaim, configured_root};
use convoy_common::command::{WORKING_FOLDER, unchanged_code_unix_s};
use convoy_common::ids::JobId;
use convoy_common::output_files::{
    DRAINED_NODES_FOLDER, IMAGES_FOLDER, ImageId, MAX_OUTPUT_PART_BYTES, is_plain_path,
    parse_image_step, split_drained,
};
use convoy_common::owner::{Adoption, OwnerToken};
use convoy_proto::v1;

use crate::names::{is_loss_file, is_output, is_temporary, may_have_secrets};
use crate::open_folder::{MAX_ENTRIES, OpenFolder, too_many_entries};

/// An upper bound on the size of an encoded `OutputFile` without its path.
const FILE_OVERHEAD_BYTES: usize = 48;

/// The checkpoint folder of a job.
pub struct OutputFolder {
    pub folder: OpenFolder,
    /// Whether this folder also holds the job's logs and spec.
    pub is_work_folder: bool,
}

impl OutputFolder {
    /// Opens the job's folder below `root`. Returns `None` if no folder there is marked with the
    /// job's owner token. `work_roots` are the parents of the node's work folders and log folders.
    pub fn find(
        root: &Path,
        job: &JobId,
        token: OwnerToken,
        work_roots: &[&Path],
    ) -> io::Result<Option<Self>> {
        let claim = FolderClaim {
            root,
            job,
            token,
            adoption: Adoption::Never,
        };
        let Some(claimed) = claim.find().map_err(io::Error::other)? else {
            return Ok(None);
        };
        Self::open(&claimed, job, work_roots).map(Some)
    }

    /// Opens the folder of `job` inside `claimed`.
    pub(crate) fn open(claimed: &Path, job: &JobId, work_roots: &[&Path]) -> io::Result<Self> {
        let configured = configured_root(claimed).canonicalize()?;
        let is_same = |root: &&Path| root.canonicalize().is_ok_and(|root| root == configured);
        Ok(Self {
            folder: OpenFolder::open(&claimed.join(job.as_str()))?,
            is_work_folder: work_roots.iter().any(is_same),
        })
    }

    /// Answers a client's request: an empty path asks for a page of the file list, and any other
    /// path for a part of that file. A job without a `folder` has no files.
    pub fn respond(folder: Option<&Self>, part: &v1::OutputsPart) -> io::Result<v1::OutputsReply> {
        let path = Path::new(OsStr::from_bytes(&part.path));
        match folder {
            None if part.path.is_empty() => Ok(v1::OutputsReply::default()),
            None => Err(io::Error::other("the job has no folder on that node")),
            Some(folder) if part.path.is_empty() => folder.list(part),
            Some(folder) => folder
                .read(path, part.offset)
                .map_err(|error| io::Error::other(format!("cannot read {path:?}: {error}"))),
        }
    }

    /// Lists the output files and the loss files, and describes the first entry that was left out.
    pub fn list_with_losses(&self) -> io::Result<(Vec<v1::OutputFile>, Option<String>)> {
        let is_wanted =
            |path: &Path| self.is_readable(path) || path.to_str().is_some_and(is_loss_file);
        let mut walk = self.folder.walk(Path::new(""), is_wanted);
        let mut files = Vec::new();
        for _ in 0..MAX_ENTRIES {
            let Some(entry) = walk.next_entry()? else {
                return Ok((files, walk.omission().map(str::to_owned)));
            };
            if entry.metadata.is_file() {
                files.push(describe(&entry.path, &entry.metadata));
            }
        }
        Ok((files, Some(too_many_entries().to_string())))
    }

    /// Lists the files that sort after `part.list_after`, as many as fit into one reply. If
    /// `part.images` is set, lists only the images that were logged at those steps.
    fn list(&self, part: &v1::OutputsPart) -> io::Result<v1::OutputsReply> {
        let after = Path::new(OsStr::from_bytes(&part.list_after));
        let is_wanted = |path: &Path| {
            let is_in_range = part.images.is_none_or(|steps| leads_to_image(path, steps));
            is_in_range && self.is_readable(path)
        };
        let mut walk = self.folder.walk(after, is_wanted);
        let mut page = v1::OutputsReply::default();
        let mut page_bytes = 0;
        for _ in 0..MAX_ENTRIES {
            let entry = walk.next_entry()?;
            if let Some(omission) = walk.omission() {
                if !part.allows_omissions {
                    return Err(io::Error::other(omission));
                }
                page.omission.get_or_insert_with(|| omission.to_owned());
            }
            let Some(entry) = entry else {
                return Ok(page);
            };
            // `is_wanted` goes by path alone, so it also passes a file that is named like a folder
            // of images.
            let is_selected = part.images.is_none() || ImageId::from_path(&entry.path).is_some();
            if !entry.metadata.is_file()
                || !is_selected
                || is_unchanged_code(&entry.path, &entry.metadata)
            {
                continue;
            }
            page_bytes += entry.path.as_os_str().len() + FILE_OVERHEAD_BYTES;
            if page_bytes > MAX_OUTPUT_PART_BYTES {
                page.has_more = true;
                return Ok(page);
            }
            page.files.push(describe(&entry.path, &entry.metadata));
        }
        Err(too_many_entries())
    }

    fn read(&self, path: &Path, offset: u64) -> io::Result<v1::OutputsReply> {
        if !is_plain_path(path) || !self.is_readable(path) {
            return Err(io::Error::other(
                "the path is not one of the job's output files",
            ));
        }
        let mut file = self.folder.open_file(path)?;
        file.seek(SeekFrom::Start(offset))?;
        let mut bytes = Vec::new();
        let mut part = (&file).take(MAX_OUTPUT_PART_BYTES as u64);
        part.read_to_end(&mut bytes)?;
        Ok(v1::OutputsReply {
            // Read the metadata after the content, so that a concurrent write changes the version
            // that the client sees.
            files: vec![describe(path, &file.metadata()?)],
            has_more: false,
            bytes,
            omission: None,
        })
    }

    /// Whether clients may list and read `path`. Temporary files are excluded, because they are
    /// incomplete and about to be renamed. Files with secrets are excluded too, including copies
    /// rescued from a drained node, although cleanup deletes those copies like other outputs.
    fn is_readable(&self, path: &Path) -> bool {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let (_, original) = split_drained(path);
        is_output(path, self.is_work_folder) && !is_temporary(&name) && !may_have_secrets(original)
    }
}

/// Whether the file is an unmodified part of the code that was copied here for a command to run.
/// Such files are recognised by a special modification time.
#[must_use]
pub fn is_unchanged_code(path: &Path, metadata: &Metadata) -> bool {
    let name = path.strip_prefix(WORKING_FOLDER);
    name.is_ok_and(|name| u64::try_from(metadata.mtime()) == Ok(unchanged_code_unix_s(name)))
}

/// Whether `path` is an image logged at one of `steps`, or a folder that may contain one.
fn leads_to_image(path: &Path, steps: v1::StepRange) -> bool {
    // Files rescued from a drained node lie in a folder for that node. `original` is the path
    // within that folder. The folders above it must be entered too.
    let (node, original) = split_drained(path);
    if node.is_none() && path.starts_with(DRAINED_NODES_FOLDER) {
        return true;
    }
    let is_in_range = |step: u64| (steps.first..=steps.last).contains(&step);
    let names: Vec<_> = original.iter().map(OsStr::to_str).collect();
    match names[..] {
        [Some(IMAGES_FOLDER)] => true,
        [Some(IMAGES_FOLDER), Some(folder)] => parse_image_step(folder).is_some_and(is_in_range),
        _ => ImageId::from_path(path).is_some(),
    }
}

fn describe(path: &Path, metadata: &Metadata) -> v1::OutputFile {
    // The version changes whenever the file is modified or replaced. It combines the inode number
    // and the change time, and omits the device number, which differs between hosts that mount the
    // same folder.
    let changed_s = metadata.ctime().cast_unsigned();
    let changed = changed_s.rotate_left(30) ^ metadata.ctime_nsec().cast_unsigned();
    v1::OutputFile {
        path: path.as_os_str().as_bytes().to_vec(),
        bytes: metadata.len(),
        modified_unix_s: u64::try_from(metadata.mtime()).unwrap_or(0),
        version: metadata.ino().rotate_left(32) ^ changed,
    }
}
