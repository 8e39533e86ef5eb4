//! Puts one input on two nodes: it is sent to the first, and the second fetches it from there.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::bail;
use convoy_client::inputs::{RemoteStore, STALL_TIMEOUT, TransferError};
use convoy_common::inputs::{InputKind, InputSource};
use convoy_common::limits::INPUT_COPIES;
use convoy_inputs::{MissingFiles, PinnedFiles, Progress};
use convoy_output::eprint_line;
use futures::future::join_all;
use tokio::time::sleep;

use super::nodes::Nodes;
use crate::interrupt::{Interrupt, before_ending};

/// Between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// For a cluster that has just started or elected a leader; an outdated one stays so.
pub(super) const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);

static IS_UPLOADING: AtomicBool = AtomicBool::new(false);

/// An input that is on the nodes.
pub(super) struct Uploaded {
    pub(super) holders: Vec<InputSource>,
    /// From this machine.
    pub(super) sent_bytes: u64,
}

/// Why an attempt ended.
enum Failure {
    /// A node went away or is busy: the next attempt chooses anew, and resumes.
    Transient(String),
    Final(String),
}

struct Upload<'a> {
    kind: InputKind,
    files: &'a Arc<PinnedFiles>,
    progress: &'a Arc<Progress>,
    sent_bytes: u64,
}

/// While `work` runs, Ctrl-C says what becomes of the upload.
pub(super) async fn explaining_interrupts<T>(work: impl Future<Output = T>) -> T {
    before_ending(|interrupt: Interrupt| {
        if IS_UPLOADING.load(Ordering::SeqCst) {
            eprint_line(format_args!(
                "\n{}: no job was submitted; the same command continues the upload, or an admin's `convoy prune` frees it",
                interrupt.reason()
            ));
        }
    });
    IS_UPLOADING.store(true, Ordering::SeqCst);
    let result = work.await;
    IS_UPLOADING.store(false, Ordering::SeqCst);
    result
}

/// Goes on, with other nodes if need be, for as long as anything moves.
pub(super) async fn upload(
    nodes: &mut Nodes<'_>,
    kind: InputKind,
    files: &Arc<PinnedFiles>,
    progress: &Arc<Progress>,
) -> anyhow::Result<Uploaded> {
    let mut upload = Upload {
        kind,
        files,
        progress,
        sent_bytes: 0,
    };
    let (mut moves, mut moved_at) = (0, Instant::now());
    loop {
        let attempt = match nodes.all_take_uploads() {
            true => upload.attempt(nodes.stores()).await,
            false => Err(Failure::Transient(nodes.trouble())),
        };
        let why = match attempt {
            Ok(holders) => {
                let sent_bytes = upload.sent_bytes;
                return Ok(Uploaded {
                    holders,
                    sent_bytes,
                });
            }
            Err(Failure::Final(why)) => bail!(why),
            Err(Failure::Transient(why)) => why,
        };
        if std::mem::replace(&mut moves, progress.ticks()) != moves {
            moved_at = Instant::now();
        }
        let has_begun = moves > 0 || nodes.all_take_uploads();
        if moved_at.elapsed()
            > if has_begun {
                STALL_TIMEOUT
            } else {
                SETTLE_TIMEOUT
            }
        {
            bail!("{why}; the same command resumes the upload");
        }
        progress.start_stage(format!("trying again ({why})"), 0);
        sleep(RETRY_PAUSE).await;
        nodes.reconnect().await?;
    }
}

impl Upload<'_> {
    /// Returns the holders.
    async fn attempt(&mut self, stores: &[RemoteStore]) -> Result<Vec<InputSource>, Failure> {
        let (mut holders, targets) = self.choose(stores).await?;
        for (store, wanted) in targets {
            let sources = Vec::from_iter(holders.iter().map(|holder| holder.source().clone()));
            let id = self.files.list().id();
            let fetched = match sources.is_empty() || wanted.is_empty() {
                true => None,
                false => Some(store.fetch(id, &sources, self.progress).await),
            };
            match fetched {
                Some(Ok(())) => {}
                None => self.write(store, wanted).await?,
                // The nodes don't reach each other, or the first is gone.
                Some(Err(TransferError::Rejected(_))) => {
                    let wanted = store.reserve(self.files).await;
                    self.write(store, wanted.map_err(failure(store))?).await?;
                }
                Some(Err(error)) => return Err(failure(store)(error)),
            }
            holders.push(store);
        }
        for store in &holders {
            if !store
                .lookup(self.files.list().id())
                .await
                .map_err(failure(store))?
                .is_complete
            {
                return Err(Failure::Transient(format!(
                    "node {} has lost it",
                    store.node()
                )));
            }
        }
        Ok(holders
            .into_iter()
            .map(|store| store.source().clone())
            .collect())
    }

    /// The nodes that have it all, and those that have made room for it. All room is made before
    /// the first byte is sent.
    async fn choose<'s>(
        &self,
        stores: &'s [RemoteStore],
    ) -> Result<(Vec<&'s RemoteStore>, Vec<(&'s RemoteStore, MissingFiles)>), Failure> {
        let look = async |store: &'s RemoteStore| {
            let found = store
                .lookup(self.files.list().id())
                .await
                .map_err(failure(store))?;
            Ok((store, found))
        };
        let looked = join_all(stores.iter().map(look)).await.into_iter();
        let mut looked = looked.collect::<Result<Vec<_>, _>>()?;
        looked.sort_by_key(|(_, found)| (!found.is_complete, !found.has_list));
        let copies = INPUT_COPIES.min(stores.len());
        let (mut holders, mut targets, mut refusals) = (Vec::new(), Vec::new(), Vec::new());
        for (store, found) in looked {
            if holders.len() + targets.len() == copies {
                break;
            }
            if found.is_complete {
                holders.push(store);
                continue;
            }
            self.progress
                .start_stage(format!("making room on node {}", store.node()), 0);
            match store.reserve(self.files).await.map_err(failure(store)) {
                Ok(wanted) => targets.push((store, wanted)),
                Err(Failure::Final(why)) => refusals.push(why),
                Err(transient @ Failure::Transient(_)) => return Err(transient),
            }
        }
        if holders.len() + targets.len() < copies {
            refusals.truncate(INPUT_COPIES);
            let why = refusals.join("; ");
            if holders.is_empty() && targets.is_empty() {
                return Err(Failure::Final(why));
            }
            let (kind, why) = (self.kind, crate::words::one_line(&why));
            convoy_output::eprint_line(format_args!(
                "warning: only one node keeps the {kind} until another has room: {why}"
            ));
        }
        targets.sort_by_cached_key(|(_, wanted)| wanted.bytes(self.files.list()));
        Ok((holders, targets))
    }

    /// A second time for files whose beginning on the node turned out to be damaged.
    async fn write(
        &mut self,
        store: &RemoteStore,
        mut wanted: MissingFiles,
    ) -> Result<(), Failure> {
        for _ in 0..2 {
            if wanted.is_empty() {
                break;
            }
            let what = format!("uploading the {} to node {}", self.kind, store.node());
            self.progress
                .start_stage(what, wanted.bytes(self.files.list()));
            let written = store.write(self.files, wanted, self.progress).await;
            self.sent_bytes += self.progress.status().map_or(0, |status| status.done_bytes);
            wanted = written.map_err(failure(store))?;
        }
        match wanted.is_empty() {
            true => Ok(()),
            false => Err(Failure::Final(format!(
                "files changed during the upload: {}; submit again when nothing writes to them",
                self.files.mismatches(wanted.indexes())
            ))),
        }
    }
}

fn failure(store: &RemoteStore) -> impl Fn(TransferError) -> Failure {
    |error| {
        let why = format!("node {}: {error}", store.node());
        match error.is_transient() {
            true => Failure::Transient(why),
            false => Failure::Final(why),
        }
    }
}
