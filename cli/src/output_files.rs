//! Lists and downloads the files that a job's script has written, on whichever nodes they are.

mod from_bucket;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{Seek, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{anyhow, bail, ensure};
use convoy_cli::failure::error_text;
use convoy_client::ClientError;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::NodeId;
use convoy_common::output_files::{MAX_OUTPUT_PART_BYTES, is_plain_path, split_drained};
use convoy_inputs::Progress;
use convoy_proto::v1;
use futures::{StreamExt, TryStreamExt, stream};

use self::from_bucket::BucketCopy;
use crate::job_locator::LocatedJob;

/// The limit per node. The list is held in memory, and a faulty agent could send pages forever.
const MAX_FILES: usize = 1_000_000;
/// More than one to hide round trips, but small because an agent serves few requests at once.
const MAX_PARTS_IN_FLIGHT: usize = 2;
/// A download is retried if the file changes while it is read, as when the script is still running.
const MAX_ATTEMPTS: u32 = 3;

/// The output files of a job.
#[derive(Default)]
pub(crate) struct Listing {
    /// By the path at which the script wrote them. The newest or preferred version comes first.
    pub(crate) files: BTreeMap<PathBuf, Vec<Version>>,
    pub(crate) absent_nodes: Vec<String>,
    /// The errors of nodes that are online but could not list all of their files.
    pub(crate) errors: Vec<String>,
}

/// A file as one node wrote it. The versions of a path may still have the same content.
pub(crate) struct Version {
    /// The node that wrote it.
    pub(crate) origin: String,
    pub(crate) bytes: u64,
    modified_unix_s: u64,
    /// The nodes that can serve this version. There are several if they share a folder, or if the
    /// file was copied from a drained node.
    sources: Vec<Source>,
    /// Set instead of `sources` for a file that `convoy finish` keeps on this machine.
    local_file: Option<PathBuf>,
}

struct Source {
    node: String,
    file: v1::OutputFile,
    /// Set if the file is read from the job's bucket instead of the node.
    in_bucket: Option<BucketCopy>,
}

struct NodeFiles {
    files: Vec<v1::OutputFile>,
    /// Describes the first entry that the node could not list.
    omission: Option<String>,
}

impl Listing {
    /// Lists the files on all nodes. If `images` is set, lists only the images of those steps.
    ///
    /// # Errors
    /// Fails if the coordinators can't be reached. Failures of single nodes are recorded in the
    /// result instead.
    pub(crate) async fn read(
        job: &LocatedJob,
        images: Option<v1::StepRange>,
    ) -> anyhow::Result<Self> {
        let nodes = job.jobs.find_outputs(&job.id).await?;
        let mut listing = Self {
            absent_nodes: nodes.absent_node_ids,
            ..Self::default()
        };
        for node in nodes.node_ids {
            match list_node(job, &node, images).await {
                Ok(NodeFiles { files, omission }) => {
                    listing.add(&node, files);
                    let describe = |omission| format!("node {node} left out files: {omission}");
                    listing.errors.extend(omission.map(describe));
                }
                Err(error) => listing.errors.push(node_failure(error)?),
            }
        }
        Ok(listing)
    }

    /// Puts the files in the folder of `node` itself first, whatever their modification times.
    pub(crate) fn prefer(&mut self, node: &str) {
        let is_own = |source: &Source| {
            let (drained, _) = split_drained(path_of(&source.file));
            source.node == node && drained.is_none()
        };
        for versions in self.files.values_mut() {
            versions.sort_by_key(|version| !version.sources.iter().any(is_own));
        }
    }

    /// Adds the files below a `folder` of this machine, as the newest versions.
    pub(crate) fn add_local(&mut self, folder: &Path) {
        for file in files_below(folder) {
            let (Ok(path), Ok(metadata)) = (file.strip_prefix(folder), file.metadata()) else {
                continue;
            };
            let versions = self.files.entry(path.to_owned()).or_default();
            let version = Version {
                origin: "finish".to_owned(),
                bytes: metadata.len(),
                modified_unix_s: u64::MAX,
                sources: Vec::new(),
                local_file: Some(file),
            };
            versions.insert(0, version);
        }
    }

    pub(crate) fn add(&mut self, node: &str, files: Vec<v1::OutputFile>) {
        for file in files {
            self.add_source(Source {
                node: node.to_owned(),
                file,
                in_bucket: None,
            });
        }
    }

    fn add_source(&mut self, source: Source) {
        let file = &source.file;
        let (origin, path) = origin_and_path(&source.node, file);
        let versions = self.files.entry(path).or_default();
        let is_same_file = |version: &Version| {
            let is_shared = version.sources.iter().any(|other| other.file == *file);
            // Draining a node copies its files elsewhere, and preserves their size and
            // modification time.
            let is_copy = version.origin == origin
                && version.bytes == file.bytes
                && version.modified_unix_s == file.modified_unix_s;
            is_shared || is_copy
        };
        // Find the version that this file belongs to, or insert a new one, newest first.
        let index = versions.iter().position(is_same_file).unwrap_or_else(|| {
            let is_newer = |other: &Version| other.modified_unix_s >= file.modified_unix_s;
            let index = versions.partition_point(is_newer);
            let version = Version {
                origin,
                bytes: file.bytes,
                modified_unix_s: file.modified_unix_s,
                sources: Vec::new(),
                local_file: None,
            };
            versions.insert(index, version);
            index
        });
        versions[index].sources.push(source);
    }
}

/// The regular files below a `folder` of this machine that can be listed. Follows no links.
pub(crate) fn files_below(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => files.extend(files_below(&entry.path())),
            Ok(kind) if kind.is_file() => files.push(entry.path()),
            Ok(_) | Err(_) => {}
        }
    }
    files
}

/// The node on which the script wrote `file`, and its path there.
fn origin_and_path(node: &str, file: &v1::OutputFile) -> (String, PathBuf) {
    let path = path_of(file);
    let (drained, original) = split_drained(path);
    let drained = drained.and_then(OsStr::to_str);
    match drained.filter(|name| NodeId::try_from((*name).to_owned()).is_ok()) {
        Some(drained) => (drained.to_owned(), original.to_owned()),
        None => (node.to_owned(), path.to_owned()),
    }
}

fn path_of(file: &v1::OutputFile) -> &Path {
    Path::new(OsStr::from_bytes(&file.path))
}

async fn list_node(
    job: &LocatedJob,
    node: &str,
    images: Option<v1::StepRange>,
) -> anyhow::Result<NodeFiles> {
    let mut files: Vec<v1::OutputFile> = Vec::new();
    let mut omission = None;
    while files.len() <= MAX_FILES {
        let list_after = files.last().map(|last| last.path.clone());
        let part = v1::OutputsPart {
            list_after: list_after.unwrap_or_default(),
            images,
            allows_omissions: true,
            ..Default::default()
        };
        let page = job.jobs.read_outputs(&job.id, node, part).await?;
        let has_plain_paths = page.files.iter().map(path_of).all(is_plain_path);
        let is_stuck = page.has_more && page.files.is_empty();
        ensure!(
            has_plain_paths && !is_stuck,
            "node {node} sent a malformed file list"
        );
        files.extend(page.files);
        omission = omission.or(page.omission);
        if !page.has_more {
            return Ok(NodeFiles { files, omission });
        }
    }
    bail!(
        Diagnostic::error(
            Code::LIMIT_REACHED,
            format!("node {node} has more than {MAX_FILES} output files for this job")
        )
        .hint("archive or delete some")
    )
}

/// Returns the message of an error that affects only one node or file. Propagates errors that would
/// make all other requests fail too.
pub(crate) fn node_failure(error: anyhow::Error) -> anyhow::Result<String> {
    match error.downcast_ref() {
        Some(ClientError::Rejected { message, .. }) => Ok(message.clone()),
        Some(_) => Err(error),
        None => Ok(error_text(&error)),
    }
}

impl Version {
    /// Replaces the content of `spool` with the whole file, from the first node that can send it.
    pub(crate) async fn download(
        &self,
        job: &LocatedJob,
        spool: &mut File,
        progress: &Progress,
    ) -> anyhow::Result<()> {
        if let Some(file) = &self.local_file {
            spool.set_len(0)?;
            spool.rewind()?;
            progress.advance(std::io::copy(&mut File::open(file)?, spool)?)?;
            return Ok(spool.rewind()?);
        }
        let mut result = Err(anyhow!("no node has the file"));
        for source in &self.sources {
            result = source.download(job, spool, progress).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }
}

impl Source {
    async fn download(
        &self,
        job: &LocatedJob,
        spool: &mut File,
        progress: &Progress,
    ) -> anyhow::Result<()> {
        if let Some(copy) = &self.in_bucket {
            return copy.download(spool, progress);
        }
        for _ in 0..MAX_ATTEMPTS {
            spool.set_len(0)?;
            spool.rewind()?;
            if self.download_if_unchanged(job, spool, progress).await? {
                return Ok(spool.rewind()?);
            }
        }
        bail!(
            Diagnostic::error(Code::INCOMPLETE_FILES, "the file keeps changing")
                .hint("try again when the job is paused or has ended")
        )
    }

    /// Returns whether the file stayed the same from its first part to its last.
    async fn download_if_unchanged(
        &self,
        job: &LocatedJob,
        spool: &mut File,
        progress: &Progress,
    ) -> anyhow::Result<bool> {
        let read = |offset| {
            let part = v1::OutputsPart {
                path: self.file.path.clone(),
                offset,
                ..Default::default()
            };
            job.jobs.read_outputs(&job.id, &self.node, part)
        };
        let first = read(0).await?;
        let bytes = first.files.first().map_or(0, |file| file.bytes);
        spool.write_all(&first.bytes)?;
        progress.advance(first.bytes.len() as u64)?;
        // The first part has been read. Each reply repeats the file's entry with its size and
        // modification time, so an entry that differs from the first means that the file has
        // changed.
        let offsets = (0..bytes).step_by(MAX_OUTPUT_PART_BYTES).skip(1);
        let parts = stream::iter(offsets).map(read);
        let mut parts = parts.buffered(MAX_PARTS_IN_FLIGHT);
        while let Some(part) = parts.try_next().await? {
            if part.files != first.files {
                return Ok(false);
            }
            spool.write_all(&part.bytes)?;
            progress.advance(part.bytes.len() as u64)?;
        }
        Ok(spool.stream_position()? == bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(path: &str, modified_unix_s: u64, version: u64) -> v1::OutputFile {
        v1::OutputFile {
            path: path.into(),
            bytes: 1,
            modified_unix_s,
            version,
        }
    }

    fn origins(listing: &Listing) -> Vec<&str> {
        let versions = listing.files[Path::new("a.txt")].iter();
        versions.map(|version| version.origin.as_str()).collect()
    }

    #[test]
    fn shared_file_and_its_copy_from_a_drain_are_one_version() {
        let mut listing = Listing::default();
        listing.add("n1", vec![file("a.txt", 5, 1)]);
        listing.add("n2", vec![file("a.txt", 5, 1)]);
        listing.add("n3", vec![file("drained-nodes/n1/a.txt", 5, 2)]);
        assert_eq!(listing.files.len(), 1);
        assert_eq!(origins(&listing), ["n1"]);
    }

    #[test]
    fn files_of_separate_disks_are_versions_even_with_equal_size_and_time() {
        let mut listing = Listing::default();
        listing.add("n1", vec![file("a.txt", 5, 1)]);
        listing.add("n2", vec![file("a.txt", 5, 2)]);
        listing.add("n3", vec![file("a.txt", 6, 3)]);
        assert_eq!(origins(&listing), ["n3", "n1", "n2"]);
    }

    #[test]
    fn preferred_nodes_file_comes_before_a_newer_copy_from_its_earlier_drain() {
        let mut listing = Listing::default();
        listing.add("n1", vec![file("a.txt", 5, 1)]);
        listing.add("n2", vec![file("drained-nodes/n1/a.txt", 6, 2)]);
        listing.prefer("n1");
        assert_eq!(listing.files[Path::new("a.txt")][0].modified_unix_s, 5);
    }
}
