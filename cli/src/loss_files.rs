//! Reads the loss files of a job, from this machine or from the job's nodes. Each worker appends a
//! record to its loss file for every step, so the files can be large and are decoded incrementally.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use convoy_checkpoint::{FolderClaim, owner_of};
use convoy_cli::display::TransferBar;
use convoy_cli::failure::{emit, error_text};
use convoy_cli::formatting::one_line;
use convoy_client::ClientError;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{JobId, NodeId};
use convoy_common::limits::MAX_LOG_PART_BYTES;
use convoy_common::owner::Adoption;
use convoy_files::FileError;
use convoy_inputs::Progress;
use convoy_replay::losses::{self, MAGIC, StepLosses};

use crate::bucket_files::BucketFiles;
use crate::job_locator::LocatedJob;

/// Enough for a step with millions of samples. If this many bytes contain no complete record, the
/// file is damaged.
const MAX_RECORD_BYTES: usize = 64 << 20;
const STAGE: &str = "reading the recorded losses";

/// Visits all records of all workers, file by file, including those of steps that were repeated.
/// Returns whether all files were read: offline nodes and damaged files only cause warnings.
pub(crate) async fn for_each_record(
    job: &LocatedJob,
    visit: impl FnMut(StepLosses),
) -> anyhow::Result<bool> {
    let mut reader = LossReader::default();
    reader.read(job, visit).await?;
    Ok(reader.is_complete())
}

/// The error with which a command ends after it has printed or sent what it could read.
pub(crate) fn partial_result_error(job: &JobId) -> Diagnostic {
    let headline = format!("the result is incomplete: some files of job {job} could not be read");
    Diagnostic::error(Code::INCOMPLETE_FILES, headline)
        .hint("if a node is offline, run the command again when it is back")
}

/// Remembers how far it has read each file.
#[derive(Default)]
pub(crate) struct LossReader {
    /// By file name.
    decoders: BTreeMap<String, Decoder>,
    /// The nodes for which any request of the latest read failed.
    absent_nodes: BTreeSet<NodeId>,
    /// The offline nodes that were looked up in the job's bucket, and whether it had all.
    in_bucket: BTreeMap<NodeId, bool>,
}

impl LossReader {
    /// Like [`for_each_record`], for the records that earlier calls have not visited.
    pub(crate) async fn read(
        &mut self,
        job: &LocatedJob,
        mut visit: impl FnMut(StepLosses),
    ) -> anyhow::Result<()> {
        // Show a progress bar only for the first read, since later ones have little new data.
        let bar = self.decoders.is_empty().then(|| TransferBar::start(false));
        let progress = bar.as_ref().map(|bar| Arc::clone(bar.progress()));
        let progress = progress.unwrap_or_default();
        // A local run that has stopped has no agent, so its files are read from the disk.
        if let Some(work_dir) = &job.work_dir
            && job.has_stopped()
            && let Some(spec) = job.local_spec().await?
        {
            self.absent_nodes.clear();
            let folder = local_folder(job, work_dir, &spec.checkpoints.folder)?;
            return folder.map_or(Ok(()), |folder| {
                self.read_folder(&folder, &progress, &mut visit)
            });
        }
        self.read_from_nodes(job, &progress, &mut visit).await
    }

    pub(crate) fn has_absent_nodes(&self) -> bool {
        !self.absent_nodes.is_empty()
    }

    /// Whether the latest read reached all nodes, and no file was damaged.
    pub(crate) fn is_complete(&self) -> bool {
        !self.has_absent_nodes() && self.decoders.values().all(|decoder| !decoder.is_damaged)
    }

    fn decoder(&mut self, name: &str) -> &mut Decoder {
        let entry = self.decoders.entry(name.to_owned());
        entry.or_insert_with(|| Decoder::new(name.to_owned()))
    }

    fn read_folder(
        &mut self,
        folder: &Path,
        progress: &Progress,
        visit: &mut impl FnMut(StepLosses),
    ) -> anyhow::Result<()> {
        let list_error = |error| FileError::new("list", folder, error);
        let entries = match fs::read_dir(folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            entries => entries.map_err(list_error)?,
        };
        let mut files = BTreeMap::new();
        for entry in entries {
            let entry = entry.map_err(list_error)?;
            let name = entry.file_name().into_string().unwrap_or_default();
            if losses::is_file_name(&name) {
                let metadata = entry.metadata().map_err(list_error)?;
                files.extend(metadata.is_file().then_some((name, metadata.len())));
            }
        }
        progress.start_stage(STAGE, files.values().sum());
        for name in files.keys() {
            let (path, decoder) = (folder.join(name), self.decoder(name));
            let read_error = |error| FileError::new("read", &path, error);
            let file = File::open(&path).map_err(read_error)?;
            let mut part = vec![0; MAX_LOG_PART_BYTES];
            while !decoder.is_damaged
                && let length @ 1.. = file
                    .read_at(&mut part, decoder.offset)
                    .map_err(read_error)?
            {
                decoder.push(&part[..length], visit);
                progress.advance(length as u64)?;
            }
        }
        Ok(())
    }

    async fn read_from_nodes(
        &mut self,
        job: &LocatedJob,
        progress: &Progress,
        visit: &mut impl FnMut(StepLosses),
    ) -> anyhow::Result<()> {
        // Ask each node that has trained the job, trains it now, or holds files of it.
        let generations = job.jobs.ledger(&job.id).await?.generations;
        let past = generations.into_iter().flat_map(|entry| entry.nodes);
        let present = job.view.workers.iter().map(|worker| worker.node_id.clone());
        let holders = job.view.file_holders.iter();
        let holders = holders.map(|holder| holder.node_id.clone());
        // Maps each file name to its largest size and the nodes that have it. Several nodes have
        // the same file if they share a folder, or if it was copied from a drained node.
        let mut files = BTreeMap::<String, (u64, Vec<NodeId>)>::new();
        for name in BTreeSet::from_iter(past.chain(present).chain(holders)) {
            let is_copied = job.view.copied_node_ids.contains(&name);
            let node = NodeId::try_from(name)?;
            let mut listed = job.jobs.list_loss_files(&job.id, &node).await;
            // A node whose files were copied elsewhere is not needed, so it may be offline.
            if matches!(listed, Err(ClientError::Rejected { .. }))
                && (is_copied || self.read_from_bucket(job, &node, progress, visit))
            {
                listed = Ok(Vec::new());
            }
            if listed.is_ok() {
                self.absent_nodes.remove(&node);
            }
            for file in self.warn_if_away(&node, listed)?.into_iter().flatten() {
                let (bytes, nodes) = files.entry(file.name).or_default();
                *bytes = file.bytes.max(*bytes);
                nodes.push(node.clone());
            }
        }
        let sizes = files.values().map(|(bytes, _)| *bytes);
        progress.start_stage(STAGE, sizes.fold(0, u64::saturating_add));
        for (name, (bytes, nodes)) in files {
            // Each node continues at the offset where the previous one stopped, so further nodes
            // are asked only if the file is still incomplete.
            for node in &nodes {
                while let Decoder {
                    offset,
                    is_damaged: false,
                    ..
                } = *self.decoder(&name)
                    && offset < bytes
                {
                    let part = job.jobs.read_loss_file(&job.id, node, &name, offset).await;
                    let part = self.warn_if_away(node, part)?;
                    let Some(part) = part.filter(|part| !part.is_empty()) else {
                        break;
                    };
                    self.decoder(&name).push(&part, visit);
                    progress.advance(part.len() as u64)?;
                }
            }
        }
        Ok(())
    }

    /// Reads the files that an offline node has uploaded, and returns whether those are all.
    fn read_from_bucket(
        &mut self,
        job: &LocatedJob,
        node: &NodeId,
        progress: &Progress,
        visit: &mut impl FnMut(StepLosses),
    ) -> bool {
        if let Some(is_complete) = self.in_bucket.get(node) {
            return *is_complete;
        }
        let mut read = || {
            let folder = tempfile::tempdir()?;
            let is_complete = BucketFiles::download_losses(job, node, folder.path())?;
            self.read_folder(folder.path(), progress, visit)?;
            anyhow::Ok(is_complete)
        };
        let is_complete = read().unwrap_or_else(|error| {
            emit(&Diagnostic::warning(Code::REMOTE_STORE, error_text(&error)));
            false
        });
        self.in_bucket.insert(node.clone(), is_complete);
        is_complete
    }

    /// Returns `None` if the request for `node` was rejected, and warns once that the node is
    /// offline. Other errors are passed on.
    fn warn_if_away<T>(
        &mut self,
        node: &NodeId,
        answer: Result<T, ClientError>,
    ) -> Result<Option<T>, ClientError> {
        let Err(ClientError::Rejected { message, .. }) = &answer else {
            return answer.map(Some);
        };
        if self.absent_nodes.insert(node.clone()) {
            emit(&Diagnostic::warning(
                Code::INCOMPLETE_FILES,
                format!(
                    "node {node} is offline, so losses stored only on that node are missing: {}",
                    one_line(message)
                ),
            ));
        }
        Ok(None)
    }
}

/// Returns the run's folder under the checkpoint folder `root`, which is found even if the project
/// was moved. Falls back to the folder in which the newest checkpoint was written.
fn local_folder(job: &LocatedJob, work_dir: &Path, root: &Path) -> anyhow::Result<Option<PathBuf>> {
    let claim = owner_of(&work_dir.join(job.id.as_str()))?.map(|token| FolderClaim {
        root,
        job: &job.id,
        token,
        adoption: Adoption::Always,
    });
    let claimed = claim.map(|claim| claim.find()).transpose()?.flatten();
    let newest = job.view.checkpoints.last();
    let original = newest.and_then(|checkpoint| Path::new(&checkpoint.folder).parent());
    let claimed = claimed.map(|root| root.join(job.id.as_str()));
    Ok(claimed.or_else(|| original.map(Path::to_owned)))
}

/// Decodes one loss file from chunks, which may end in the middle of a record.
struct Decoder {
    name: String,
    /// The number of bytes that were pushed.
    offset: u64,
    /// The file's header, and the bytes after the last complete record.
    pending: Vec<u8>,
    is_damaged: bool,
}

impl Decoder {
    fn new(name: String) -> Self {
        Self {
            name,
            offset: 0,
            pending: Vec::new(),
            is_damaged: false,
        }
    }

    fn push(&mut self, part: &[u8], visit: &mut impl FnMut(StepLosses)) {
        self.offset += part.len() as u64;
        self.pending.extend_from_slice(part);
        let Ok(records) = losses::read(&self.pending) else {
            return self.give_up(&losses::NotALossFile.to_string());
        };
        // `losses::read` does not say how far it got, so `rest` follows it record by record. The
        // decoded bytes are then removed, but the header stays for the next call.
        let start = MAGIC.len().min(self.pending.len());
        let mut rest = &self.pending[start..];
        for record in records {
            // Skip past the record. This can't fail, since it was just decoded from these bytes.
            let length = prost::decode_length_delimiter(&mut rest).unwrap_or_default();
            rest = &rest[length..];
            visit(record);
        }
        let end = self.pending.len() - rest.len();
        self.pending.drain(start..end);
        if self.pending.len() > MAX_RECORD_BYTES {
            self.give_up("the file is damaged");
        }
    }

    fn give_up(&mut self, reason: &str) {
        let name = one_line(&self.name);
        emit(&Diagnostic::warning(
            Code::INCOMPLETE_FILES,
            format!("the rest of {name} was skipped: {reason}"),
        ));
        self.is_damaged = true;
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    /// Otherwise the steps of the first file would count as lost once the job has ended.
    #[test]
    fn node_that_failed_for_one_file_stays_absent_after_it_served_another() {
        const FAILED_PRECONDITION: i32 = 9;
        let node = NodeId::try_from("a".to_owned()).unwrap();
        let error = ClientError::Rejected {
            address: "http://127.0.0.1:1".parse().unwrap(),
            operation: "read the recorded losses",
            code: FAILED_PRECONDITION.into(),
            message: "node a is not connected".to_owned(),
            diagnostic: None,
            may_have_run: false,
            is_protocol_mismatch: false,
        };
        let mut reader = LossReader::default();
        reader.warn_if_away::<()>(&node, Err(error)).unwrap();
        reader.warn_if_away(&node, Ok(())).unwrap();
        assert!(reader.has_absent_nodes());
    }

    #[test]
    fn records_are_the_same_wherever_the_parts_end() {
        let record = |step| StepLosses {
            step,
            loss: 0.5,
            ..StepLosses::default()
        };
        let records = Vec::from_iter([1, 200, 70_000].map(record));
        let mut file = MAGIC.to_vec();
        file.extend(
            records
                .iter()
                .flat_map(Message::encode_length_delimited_to_vec),
        );
        // A worker was killed while it wrote this one.
        file.extend(&record(9).encode_length_delimited_to_vec()[..5]);
        for size in 1..=file.len() {
            let (mut decoder, mut visited) = (Decoder::new(String::new()), Vec::new());
            for part in file.chunks(size) {
                decoder.push(part, &mut |record| visited.push(record));
            }
            assert_eq!(visited, records, "in parts of {size} bytes");
            assert_eq!(decoder.pending.len(), MAGIC.len() + 5);
        }
    }
}
