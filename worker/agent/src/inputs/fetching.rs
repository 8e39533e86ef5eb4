//! Gets one input from the nodes that have it.

use std::collections::BTreeMap;
use std::sync::Arc;

use convoy_client::inputs::{RemoteStore, TransferError, run_on_thread};
use convoy_client::random_u64;
use convoy_common::ids::NodeId;
use convoy_common::inputs::{Digest, InputSource};
use convoy_inputs::{Claim, EntryKind, InputError, MissingFiles, PinnedFiles, Progress, Stamps};

use super::Inputs;

/// A source that answered so often has nothing more. Twice, because the rest of a file is of no
/// use where its beginning turns out to be damaged.
const MAX_ANSWERS: u32 = 2;

/// One input on its way into the store.
pub(super) struct Fetch<'a> {
    inputs: &'a Inputs,
    /// "the data".
    name: String,
    /// Whether files that stay in place are checked, and replaced where they differ.
    is_for_workers: bool,
    progress: &'a Arc<Progress>,
    claim: Arc<Claim>,
    /// Once the list is here, with the indexes of the entries that belong into the store.
    files: Option<(Arc<PinnedFiles>, Arc<[u32]>)>,
    answers: BTreeMap<NodeId, u32>,
}

/// An input that has arrived.
pub(super) struct Fetched {
    pub(super) claim: Arc<Claim>,
    pub(super) files: Arc<PinnedFiles>,
}

/// What the sources did not have.
pub(super) struct Lack {
    /// The files, or the list.
    pub(super) what: String,
    /// Whether these are files that should lie on the node's own disks.
    pub(super) is_in_place: bool,
    /// A source that may have more, and why it did not answer.
    pub(super) unanswered: Option<String>,
}

impl<'a> Fetch<'a> {
    pub(super) async fn new(
        inputs: &'a Inputs,
        id: Digest,
        name: String,
        progress: &'a Arc<Progress>,
    ) -> Result<Self, InputError> {
        let store = inputs.store().clone();
        Ok(Self {
            inputs,
            name,
            is_for_workers: false,
            progress,
            claim: Arc::new(run_on_thread(move || store.claim(id)).await?),
            files: None,
            answers: BTreeMap::new(),
        })
    }

    /// Not only a copy: workers are to read it here.
    pub(super) fn for_workers(self) -> Self {
        Self {
            is_for_workers: true,
            ..self
        }
    }

    /// Has the next round ask again those who had nothing more.
    pub(super) fn forget_answers(&mut self) {
        self.answers.clear();
    }

    /// Asks each source that may have more, until nothing is lacking.
    ///
    /// # Errors
    /// If this node's store fails, or has too little room.
    pub(super) async fn round(
        &mut self,
        sources: &[InputSource],
    ) -> Result<Result<Fetched, Lack>, InputError> {
        let _turn = self
            .inputs
            .turns
            .take(self.claim.id(), self.progress)
            .await?;
        let mut sources = Vec::from_iter(
            sources
                .iter()
                .filter(|source| source.node != self.inputs.node),
        );
        // So that nodes that start together don't all ask the same one.
        let first = random_u64() as usize % sources.len().max(1);
        sources.rotate_left(first);
        let mut wanted = self.wanted(&sources).await?;
        let mut unanswered = None;
        for source in &sources {
            while wanted.as_ref().is_none_or(|wanted| !wanted.is_empty())
                && self.answers.get(&source.node) < Some(&MAX_ANSWERS)
            {
                let asked = self.ask(source, wanted.take()).await;
                wanted = self.wanted(&sources).await?;
                match asked {
                    Ok(()) | Err(TransferError::Rejected(_) | TransferError::NoSpace(_)) => {
                        *self.answers.entry(source.node.clone()).or_default() += 1;
                    }
                    Err(TransferError::Local(error)) => return Err(error),
                    Err(error @ (TransferError::Busy | TransferError::Unreachable(_))) => {
                        if let TransferError::Busy = error {
                            // The queue moves.
                            self.progress.advance(0)?;
                        }
                        unanswered = Some(format!("node {}: {error}", source.node));
                        break;
                    }
                }
            }
        }
        self.conclude(wanted, unanswered).await
    }

    async fn conclude(
        &self,
        wanted: Option<MissingFiles>,
        unanswered: Option<String>,
    ) -> Result<Result<Fetched, Lack>, InputError> {
        let (Some((files, _)), Some(wanted)) = (&self.files, wanted) else {
            return Ok(Err(Lack {
                what: format!("its file list {}", self.claim.id().short()),
                is_in_place: false,
                unanswered,
            }));
        };
        if wanted.is_empty() {
            let (claim, files) = (Arc::clone(&self.claim), Arc::clone(files));
            return run_on_thread(|| claim.mark_complete().map(|()| Ok(Fetched { claim, files })))
                .await;
        }
        let files = Arc::clone(files);
        let lack = move || {
            let mut entries = wanted.indexes().filter_map(|index| files.list().get(index));
            Lack {
                is_in_place: entries.any(|entry| matches!(entry.kind, EntryKind::InPlace(_))),
                what: files.mismatches(wanted.indexes()).to_string(),
                unanswered,
            }
        };
        Ok(Err(run_on_thread(lack).await))
    }

    /// Gets the list from `source` if that is lacking, and else the files.
    async fn ask(
        &mut self,
        source: &InputSource,
        wanted: Option<MissingFiles>,
    ) -> Result<(), TransferError> {
        let remote = RemoteStore::connect(source, &self.inputs.workplace.endpoints).await?;
        let what = format!("fetching {} from node {}", self.name, source.node);
        let begin = |total_bytes| {
            self.progress.start_stage(&what, total_bytes);
            self.progress.set_source(Some(source.node.clone()));
        };
        let (Some((files, _)), Some(wanted)) = (&self.files, wanted) else {
            begin(0);
            let list = remote.read_list(self.claim.id(), self.progress).await?;
            let (claim, progress) = (Arc::clone(&self.claim), Arc::clone(self.progress));
            run_on_thread(move || claim.reserve(&list, &[], &progress)).await?;
            return Ok(());
        };
        begin(wanted.bytes(files.list()));
        remote.read(&self.claim, files, wanted, self.progress).await
    }

    /// Makes room for what is lacking, and returns that. None while the list is not here.
    async fn wanted(
        &mut self,
        sources: &[&InputSource],
    ) -> Result<Option<MissingFiles>, InputError> {
        if self.files.is_none() {
            self.files = self.open(sources).await?;
        }
        let Some((files, needed)) = self.files.clone() else {
            return Ok(None);
        };
        let (claim, progress) = (Arc::clone(&self.claim), Arc::clone(self.progress));
        run_on_thread(move || claim.reserve(files.list(), &needed, &progress).map(Some)).await
    }

    async fn open(
        &self,
        sources: &[&InputSource],
    ) -> Result<Option<(Arc<PinnedFiles>, Arc<[u32]>)>, InputError> {
        let Some(files) = self.inputs.pinned_files(self.claim.id()).await? else {
            return Ok(None);
        };
        if !self.is_for_workers {
            let stored = files.list().stored_indexes();
            return Ok(Some((files, stored.into())));
        }
        let stamps = self.stamps(&files, sources).await;
        let (store, progress) = (self.inputs.store().clone(), Arc::clone(self.progress));
        let check = move || {
            let needed = files.needed_from_store(&stamps, &progress)?;
            if files.list().has_files_in_place() {
                stamps.finish();
                let is_in_place = |index: &u32| {
                    let entry = files.list().get(*index);
                    entry.is_some_and(|entry| {
                        matches!(entry.kind, EntryKind::InPlace(content) if !store.has(&content.digest))
                    })
                };
                let differ = files.mismatches(needed.iter().copied().filter(is_in_place));
                if !differ.is_empty() {
                    tracing::warn!(%differ, "files here are not as the job pinned them, and are fetched");
                }
            }
            Ok(Some((files, needed.into())))
        };
        run_on_thread(check).await
    }

    /// With those of a source, the first time: on a shared file system they spare reading it all.
    async fn stamps(&self, files: &PinnedFiles, sources: &[&InputSource]) -> Stamps {
        if !files.list().has_files_in_place() {
            return Stamps::default();
        }
        let (store, key) = (self.inputs.store().clone(), files.list().origin().key());
        let mut stamps = run_on_thread(move || store.stamps(&key)).await;
        for source in sources {
            if !stamps.is_empty() {
                break;
            }
            if let Ok(remote) = RemoteStore::connect(source, &self.inputs.workplace.endpoints).await
            {
                stamps.extend(&remote.read_stamps(key, self.progress).await);
            }
        }
        stamps
    }
}

impl Inputs {
    /// The files of an input whose list is here.
    pub(super) async fn pinned_files(
        &self,
        id: Digest,
    ) -> Result<Option<Arc<PinnedFiles>>, InputError> {
        let (store, base) = (self.store().clone(), self.workplace.specs_from.clone());
        let list = move || {
            let list = store.list(&id)?;
            Ok(list.map(|list| Arc::new(PinnedFiles::new(list, store, base))))
        };
        run_on_thread(list).await
    }

    /// Copies an input from `sources`, in one round.
    pub(super) async fn copy(
        &self,
        id: Digest,
        sources: &[InputSource],
        progress: &Arc<Progress>,
    ) -> anyhow::Result<Fetched> {
        let mut fetch = Fetch::new(self, id, "a copy".to_owned(), progress).await?;
        let fetched = fetch.round(sources).await?;
        self.changed.notify_one();
        fetched.map_err(|lack| match lack.unanswered {
            Some(why) => anyhow::anyhow!(why),
            None => anyhow::anyhow!("no node has it: {}", lack.what),
        })
    }
}
