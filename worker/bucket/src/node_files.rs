//! Stores the loss files and output files that a job has on each of its nodes. They lie beside the
//! job's folder, so that their number does not slow the listings that each checkpoint needs.
//!
//! ```text
//! job_files/JOB.TOKEN/NODE/MODIFIED-VERSION/PATH   a file; see `v1::OutputFile`
//! job_files/JOB.TOKEN/NODE/synced-STEP             the node's files are complete up to this step
//! ```
//!
//! **Invariant:** a file is deleted only once a newer version of it is stored. A node whose disk
//! was replaced therefore deletes nothing that it had before.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::Path;

use convoy_cleanup::OutputFolder;
use convoy_cleanup::names::is_loss_file;
use convoy_common::ids::NodeId;
use convoy_proto::v1::{FileGroup, FileKind, OutputFile};
use convoy_stores::{Cancellation, MAX_CONNECTIONS, RemoteFile, StoreError, UploadOptions};

use crate::CheckpointBucket;
use crate::transfers::for_each_in_parallel;

const ROOT: &str = "job_files";
const SYNCED_PREFIX: &str = "synced-";
/// The limit of S3 and Google Cloud Storage.
const MAX_KEY_BYTES: usize = 1024;

/// The files of each node of a job.
pub type StoredFiles = BTreeMap<NodeId, NodeFiles>;

/// What one node has uploaded.
#[derive(Debug, Default)]
pub struct NodeFiles {
    pub files: Vec<StoredFile>,
    /// The step of the job's newest checkpoint when the node last uploaded all of its files.
    pub synced_step: Option<u64>,
    marks: Vec<RemoteFile>,
}

#[derive(Clone, Debug)]
pub struct StoredFile {
    /// The file as it was on its node.
    pub original: OutputFile,
    object: RemoteFile,
}

impl StoredFile {
    /// Parses `MODIFIED-VERSION/PATH`.
    fn parse(name: &str, object: &RemoteFile) -> Option<Self> {
        let (stamp, path) = name.split_once('/')?;
        let (modified, version) = stamp.split_once('-')?;
        let original = OutputFile {
            path: path.into(),
            bytes: object.bytes?,
            modified_unix_s: modified.parse().ok()?,
            version: u64::from_str_radix(version, 16).ok()?,
        };
        let object = object.clone();
        Some(Self { original, object })
    }

    /// The file's name, if it is a loss file.
    #[must_use]
    pub fn loss_file_name(&self) -> Option<&str> {
        let path = str::from_utf8(&self.original.path).ok();
        path.filter(|path| is_loss_file(path))
    }
}

/// One upload of a node's files.
pub struct FilesUpload<'a> {
    /// The name of the job's folder in the bucket.
    pub folder: &'a str,
    pub node: &'a NodeId,
    /// The step of the job's newest checkpoint.
    pub step: u64,
    pub local: &'a OutputFolder,
    pub cancellation: &'a Cancellation,
}

impl CheckpointBucket {
    /// Lists the files of the job whose folder is `folder`.
    pub fn list_files(&self, folder: &str) -> anyhow::Result<StoredFiles> {
        let prefix = format!("{ROOT}/{folder}/");
        let mut nodes = StoredFiles::new();
        for object in self.reader.list_starting_with(&prefix)? {
            let name = object.name.strip_prefix(&prefix).unwrap_or_default();
            let Some((node, name)) = name.split_once('/') else {
                continue;
            };
            let Ok(node) = NodeId::try_from(node.to_owned()) else {
                continue;
            };
            let stored = nodes.entry(node).or_default();
            match name.strip_prefix(SYNCED_PREFIX) {
                Some(step) => {
                    stored.synced_step = stored.synced_step.max(step.parse().ok());
                    stored.marks.push(object);
                }
                None => stored.files.extend(StoredFile::parse(name, &object)),
            }
        }
        Ok(nodes)
    }

    /// Uploads the node's new and changed files. If some can't be stored, uploads the others, and
    /// returns the first reason. The node then does not count as synced.
    pub fn upload_files(&self, upload: &FilesUpload<'_>) -> anyhow::Result<Option<String>> {
        let (files, omission) = upload.local.list_with_losses()?;
        let mut nodes = self.list_files(upload.folder)?;
        // Nodes that share a folder see the same versions, so only one of them uploads each.
        let stored = nodes.values().flat_map(|node| &node.files);
        let stored = BTreeSet::from_iter(stored.map(|file| identity(&file.original)));
        let missing = Vec::from_iter(
            files
                .iter()
                .filter(|file| !stored.contains(&identity(file))),
        );
        let prefix = format!("{ROOT}/{}/{}", upload.folder, upload.node);
        let omissions = for_each_in_parallel(&missing, |file, connections| {
            self.upload_file(&prefix, file, connections, upload)
        })?;

        let mut versions = BTreeMap::from_iter(files.iter().map(identity));
        for (file, omission) in missing.iter().zip(&omissions) {
            if omission.is_some() {
                versions.remove(file.path.as_slice());
            }
        }
        let own = nodes.remove(upload.node).unwrap_or_default();
        let mut obsolete = Vec::new();
        for StoredFile { original, object } in own.files {
            let newest = versions.get(original.path.as_slice());
            if newest.is_some_and(|newest| *newest != original.version) {
                obsolete.push(object);
            }
        }
        let omission = omission.or(omissions.into_iter().flatten().next());
        if omission.is_none() && own.synced_step != Some(upload.step) {
            let mark = format!("{prefix}/{SYNCED_PREFIX}{}", upload.step);
            self.put(&mark, &[])?;
            obsolete.extend(own.marks.into_iter().filter(|old| old.name != mark));
        }
        self.delete(&obsolete)?;
        Ok(omission)
    }

    /// Returns the reason if the file is left out. A file that grows meanwhile is stored as far as
    /// it was listed.
    fn upload_file(
        &self,
        prefix: &str,
        file: &OutputFile,
        connections: usize,
        upload: &FilesUpload<'_>,
    ) -> anyhow::Result<Option<String>> {
        let path = String::from_utf8_lossy(&file.path);
        let name = format!(
            "{prefix}/{}-{:x}/{path}",
            file.modified_unix_s, file.version
        );
        // Listings are XML, which would not return such a name unchanged.
        let is_unusual = path.contains(char::is_control) || path.trim_end() != path;
        if is_unusual
            || path.as_bytes() != file.path
            || self.address_of(&name).len() > MAX_KEY_BYTES
        {
            return Ok(Some(format!("{path:?} can't be the name of an object")));
        }
        let unreadable = |error| Ok(Some(format!("cannot read {path:?}: {error}")));
        let mut source = match upload.local.folder.open_file(Path::new(&*path)) {
            Ok(source) => source,
            Err(error) => return unreadable(error),
        };
        let options = UploadOptions {
            connections,
            cancellation: upload.cancellation.clone(),
        };
        match self.writer.create(&name, &mut source, file.bytes, &options) {
            Ok(()) => Ok(None),
            Err(StoreError::Sink { source, .. }) => unreadable(source),
            Err(error) => Err(error.into()),
        }
    }

    pub fn read_file(&self, file: &StoredFile, sink: &mut dyn Write) -> anyhow::Result<()> {
        Ok(self.reader.download(&file.object, MAX_CONNECTIONS, sink)?)
    }

    /// Deletes the chosen kinds of a job's files. Returns the size of the deleted loss files, and
    /// the group of its output files if it has any.
    pub(crate) fn remove_files(
        &self,
        folder: &str,
        removal: FilesRemoval,
    ) -> anyhow::Result<(u64, Option<FileGroup>)> {
        let mut outputs = FileGroup {
            kind: FileKind::Outputs.into(),
            folder: self.address_of(&format!("{ROOT}/{folder}")),
            is_kept: !removal.deletes_outputs,
            folder_id: crate::FOLDER_ID,
            ..FileGroup::default()
        };
        let mut freed_loss_bytes = 0;
        for node in self.list_files(folder)?.into_values() {
            let mut deleted = Vec::new();
            let mut is_emptied = true;
            for file in node.files {
                let is_deleted = if file.loss_file_name().is_some() {
                    if removal.deletes_losses {
                        freed_loss_bytes += file.original.bytes;
                    }
                    removal.deletes_losses
                } else {
                    outputs.file_count += 1;
                    outputs.bytes = outputs.bytes.saturating_add(file.original.bytes);
                    removal.deletes_outputs
                };
                is_emptied &= is_deleted;
                deleted.extend(is_deleted.then_some(file.object));
            }
            if is_emptied && removal.deletes_losses {
                deleted.extend(node.marks);
            }
            if !removal.is_dry_run {
                for_each_in_parallel(&deleted, |object, _| {
                    Ok(self.writer.delete(&object.name)?)
                })?;
            }
        }
        let outputs = (outputs.file_count > 0).then_some(outputs);
        Ok((freed_loss_bytes, outputs))
    }
}

#[derive(Clone, Copy)]
pub(crate) struct FilesRemoval {
    pub(crate) deletes_losses: bool,
    pub(crate) deletes_outputs: bool,
    pub(crate) is_dry_run: bool,
}

fn identity(file: &OutputFile) -> (&[u8], u64) {
    (&file.path, file.version)
}
