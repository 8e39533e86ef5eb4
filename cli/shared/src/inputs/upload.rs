//! Uploads one input of a job to two nodes: it is sent to the first, and the second fetches it from
//! there.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::bail;
use convoy_client::inputs::{RemoteStore, STALL_TIMEOUT, TransferError};
use convoy_common::diagnostic::{Code, Diagnostic, Severity};
use convoy_common::inputs::InputSource;
use convoy_common::limits::INPUT_COPIES;
use convoy_inputs::{MissingFiles, PinnedFiles, Progress};
use convoy_output::eprint_line;
use futures::future::join_all;
use tokio::time::sleep;

use super::nodes::{SETTLE_TIMEOUT, UploadNodes};
use crate::failure::emit;
use crate::interrupt::{Interrupt, before_signal_exit};

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Whether a node may hold a part of the current upload.
static IS_UPLOADING: AtomicBool = AtomicBool::new(false);

pub(super) struct UploadResult {
    pub(super) holders: Vec<InputSource>,
    /// Bytes sent from this machine, not between nodes.
    pub(super) sent_bytes: u64,
}

enum AttemptError {
    /// A node is gone or busy. The next attempt chooses nodes again and resumes.
    Transient(Diagnostic),
    Permanent(Diagnostic),
}

struct Upload<'a> {
    /// What messages call the input.
    noun: &'a str,
    files: &'a Arc<PinnedFiles>,
    progress: &'a Arc<Progress>,
    sent_bytes: u64,
}

/// If Ctrl-C is pressed after `work` has begun to upload, prints how to resume or discard that.
pub(super) async fn with_interrupt_hint<T>(work: impl Future<Output = T>) -> T {
    before_signal_exit(|interrupt: Interrupt| {
        if IS_UPLOADING.load(Ordering::SeqCst) {
            eprint_line(format_args!(
                "\n{}: no job was submitted. Run the same command to resume the upload, or ask \
                 an admin to delete the partial upload with `convoy prune`",
                interrupt.reason()
            ));
        }
    });
    let result = work.await;
    IS_UPLOADING.store(false, Ordering::SeqCst);
    result
}

/// Uploads `files`. Retries, with other nodes if necessary, for as long as that makes progress.
pub(super) async fn upload(
    nodes: &mut UploadNodes<'_>,
    noun: &str,
    files: &Arc<PinnedFiles>,
    progress: &Arc<Progress>,
) -> anyhow::Result<UploadResult> {
    let mut upload = Upload {
        noun,
        files,
        progress,
        sent_bytes: 0,
    };
    // `progress.ticks()` changes whenever the transfer advances.
    let (mut last_ticks, mut last_progress) = (0, Instant::now());
    let mut has_warned = false;
    loop {
        let attempt = match nodes.all_accept_uploads() {
            true => {
                IS_UPLOADING.store(true, Ordering::SeqCst);
                upload.attempt(nodes.stores()).await
            }
            false => Err(AttemptError::Transient(nodes.unavailable_reason())),
        };
        let reason = match attempt {
            Ok(holders) => {
                let sent_bytes = upload.sent_bytes;
                return Ok(UploadResult {
                    holders,
                    sent_bytes,
                });
            }
            Err(AttemptError::Permanent(reason)) => bail!(reason),
            Err(AttemptError::Transient(reason)) => reason,
        };
        let ticks = progress.ticks();
        if ticks != last_ticks {
            (last_ticks, last_progress) = (ticks, Instant::now());
        }
        // Until an upload could begin, wait only briefly: the cluster may never accept one.
        let has_started = last_ticks > 0 || nodes.all_accept_uploads();
        let timeout = if has_started {
            STALL_TIMEOUT
        } else {
            SETTLE_TIMEOUT
        };
        if last_progress.elapsed() > timeout {
            bail!(reason.hints(has_started.then_some("run the same command to resume the upload")));
        }
        if reason.code == Code::NO_NODES && !has_warned {
            emit(&reason.clone().with_severity(Severity::Warning));
            has_warned = true;
        }
        progress.start_stage(format!("retrying ({})", reason.summary()), 0);
        sleep(RETRY_DELAY).await;
        nodes.reconnect().await?;
    }
}

impl Upload<'_> {
    /// Returns the nodes that hold the complete input afterwards.
    async fn attempt(&mut self, stores: &[RemoteStore]) -> Result<Vec<InputSource>, AttemptError> {
        let (mut holders, targets) = self.choose_nodes(stores).await?;
        for (store, missing) in targets {
            let sources = Vec::from_iter(holders.iter().map(|holder| holder.source().clone()));
            let id = self.files.list().id();
            // Once a node holds the input, the others fetch it from there.
            let fetched = match sources.is_empty() || missing.is_empty() {
                true => None,
                false => Some(store.fetch(id, &sources, self.progress).await),
            };
            match fetched {
                Some(Ok(())) => {}
                None => self.write(store, missing).await?,
                // The nodes cannot reach each other, or the first is gone: upload directly.
                Some(Err(TransferError::Rejected(_))) => {
                    let missing = store.reserve(self.files).await;
                    self.write(store, missing.map_err(node_error(store))?)
                        .await?;
                }
                Some(Err(error)) => return Err(node_error(store)(error)),
            }
            holders.push(store);
        }
        // Check that no holder has lost the input while the others received it.
        for store in &holders {
            if !store
                .lookup(self.files.list().id())
                .await
                .map_err(node_error(store))?
                .is_complete
            {
                let headline = format!("node {} no longer has the uploaded files", store.node());
                return Err(AttemptError::Transient(Diagnostic::error(
                    Code::OTHER,
                    headline,
                )));
            }
        }
        Ok(holders
            .into_iter()
            .map(|store| store.source().clone())
            .collect())
    }

    /// Returns the nodes that already have the whole input, and the targets with the files that
    /// each lacks. Space is reserved on all targets before any data is sent.
    async fn choose_nodes<'s>(
        &self,
        stores: &'s [RemoteStore],
    ) -> Result<(Vec<&'s RemoteStore>, Vec<(&'s RemoteStore, MissingFiles)>), AttemptError> {
        let query = async |store: &'s RemoteStore| {
            let status = store
                .lookup(self.files.list().id())
                .await
                .map_err(node_error(store))?;
            Ok((store, status))
        };
        let statuses = join_all(stores.iter().map(query)).await.into_iter();
        let mut statuses = statuses.collect::<Result<Vec<_>, _>>()?;
        // Prefer nodes that have the whole input, then those with an interrupted upload of it.
        statuses.sort_by_key(|(_, status)| (!status.is_complete, !status.has_list));
        let copies = INPUT_COPIES.min(stores.len());
        let (mut holders, mut targets, mut rejections) = (Vec::new(), Vec::new(), Vec::new());
        for (store, status) in statuses {
            if holders.len() + targets.len() == copies {
                break;
            }
            if status.is_complete {
                holders.push(store);
                continue;
            }
            self.progress
                .start_stage(format!("freeing space on node {}", store.node()), 0);
            match store.reserve(self.files).await.map_err(node_error(store)) {
                Ok(missing) => targets.push((store, missing)),
                Err(AttemptError::Permanent(reason)) => rejections.push(reason.to_string()),
                Err(transient @ AttemptError::Transient(_)) => return Err(transient),
            }
        }
        if holders.len() + targets.len() < copies {
            rejections.truncate(INPUT_COPIES);
            let reason = rejections.join("; ");
            if holders.is_empty() && targets.is_empty() {
                return Err(AttemptError::Permanent(Diagnostic::error(
                    Code::OTHER,
                    reason,
                )));
            }
            let (noun, reason) = (self.noun, crate::formatting::one_line(&reason));
            let headline =
                format!("only one node will store the {noun} until another has free space");
            emit(&Diagnostic::warning(Code::MACHINE_RESOURCES, headline).cause(reason));
        }
        // This machine sends to the first target, so pick the one that lacks the least.
        targets.sort_by_cached_key(|(_, missing)| missing.bytes(self.files.list()));
        Ok((holders, targets))
    }

    /// Sends the missing files. A second pass resends those whose partial copy on the node was
    /// corrupt.
    async fn write(
        &mut self,
        store: &RemoteStore,
        mut missing: MissingFiles,
    ) -> Result<(), AttemptError> {
        for _ in 0..2 {
            if missing.is_empty() {
                break;
            }
            let label = format!("uploading the {} to node {}", self.noun, store.node());
            self.progress
                .start_stage(label, missing.bytes(self.files.list()));
            let written = store.write(self.files, missing, self.progress).await;
            self.sent_bytes += self.progress.status().map_or(0, |status| status.done_bytes);
            missing = written.map_err(node_error(store))?;
        }
        if missing.is_empty() {
            return Ok(());
        }
        let changed = self.files.mismatches(missing.indexes());
        let headline = format!("files changed during the upload: {changed}");
        let error = Diagnostic::error(Code::FILE_ACCESS, headline)
            .hint("submit again when nothing is writing to them");
        Err(AttemptError::Permanent(error))
    }
}

fn node_error(store: &RemoteStore) -> impl Fn(TransferError) -> AttemptError {
    |error| {
        let reason = Diagnostic::error(Code::OTHER, format!("node {}: {error}", store.node()));
        match error.is_transient() {
            true => AttemptError::Transient(reason),
            false => AttemptError::Permanent(reason),
        }
    }
}
