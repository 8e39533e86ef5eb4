//! Downloads one input (a file list and its files) into the local store from nodes that have it.
//! Files that are read *in place*, from the node's own disks, are fetched only if they differ.

use std::collections::BTreeMap;
use std::sync::Arc;

use convoy_client::inputs::{RemoteStore, TransferError, run_on_thread};
use convoy_client::random_u64;
use convoy_common::ids::NodeId;
use convoy_common::inputs::{Digest, InputSource};
use convoy_inputs::{Claim, EntryKind, InputError, MissingFiles, PinnedFiles, Progress, Stamps};

use super::Inputs;

/// A source is considered exhausted after this many responses. Two are needed because a resumed
/// file must be fetched again if its first part turns out to be corrupt.
const MAX_RESPONSES: u32 = 2;

/// The download of one input.
pub(super) struct Fetch<'a> {
    inputs: &'a Inputs,
    /// For progress messages, such as "the data".
    name: String,
    /// Whether to verify files that are read in place, and to fetch those that differ.
    is_for_workers: bool,
    progress: &'a Arc<Progress>,
    claim: Arc<Claim>,
    /// Set once the file list has arrived.
    listing: Option<Listing>,
    response_counts: BTreeMap<NodeId, u32>,
}

#[derive(Clone)]
struct Listing {
    files: Arc<PinnedFiles>,
    /// The indexes of the files that the store must hold.
    needed: Arc<[u32]>,
}

pub(super) struct FetchedInput {
    pub(super) claim: Arc<Claim>,
    pub(super) files: Arc<PinnedFiles>,
}

/// The part of an input that no source provided.
pub(super) struct MissingInput {
    /// Names the missing files, or the missing file list.
    pub(super) description: String,
    /// Whether any missing file should be read in place, from the node's own disks.
    pub(super) is_in_place: bool,
    /// The error of a busy or unreachable source, which may still have the files.
    pub(super) source_error: Option<String>,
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
            listing: None,
            response_counts: BTreeMap::new(),
        })
    }

    /// Marks the input as needed by local workers, rather than only as a backup copy.
    pub(super) fn for_workers(self) -> Self {
        Self {
            is_for_workers: true,
            ..self
        }
    }

    /// Makes the next call of `try_sources` retry exhausted sources.
    pub(super) fn reset_sources(&mut self) {
        self.response_counts.clear();
    }

    /// Tries each source that is not exhausted, until the input is complete. The inner error
    /// describes what is still missing afterwards.
    ///
    /// # Errors
    /// If this node's store fails or has too little free space.
    pub(super) async fn try_sources(
        &mut self,
        sources: &[InputSource],
    ) -> Result<Result<FetchedInput, MissingInput>, InputError> {
        let _guard = self
            .inputs
            .locks
            .acquire(self.claim.id(), self.progress)
            .await?;
        let mut sources = Vec::from_iter(
            sources
                .iter()
                .filter(|source| source.node != self.inputs.node),
        );
        // Start at a random source, to spread the load of nodes that start together.
        let first = random_u64() as usize % sources.len().max(1);
        sources.rotate_left(first);
        // `None` means that even the file list is missing.
        let mut missing = self.reserve_missing(&sources).await?;
        let mut source_error = None;
        // Ask each source until nothing is missing or it is exhausted. A round fetches the file
        // list if that is missing, and otherwise the files.
        for source in &sources {
            while missing.as_ref().is_none_or(|missing| !missing.is_empty())
                && !self.is_exhausted(source)
            {
                let result = self.fetch_from(source, missing.take()).await;
                missing = self.reserve_missing(&sources).await?;
                match result {
                    // The source responded, so this counts toward `MAX_RESPONSES`.
                    Ok(()) | Err(TransferError::Rejected(_) | TransferError::NoSpace(_)) => {
                        *self.response_counts.entry(source.node.clone()).or_default() += 1;
                    }
                    Err(TransferError::Local(error)) => return Err(error),
                    Err(error @ (TransferError::Busy | TransferError::Unreachable(_))) => {
                        if let TransferError::Busy = error {
                            // Waiting for a busy source counts as progress.
                            self.progress.advance(0)?;
                        }
                        source_error = Some(format!("node {}: {error}", source.node));
                        break;
                    }
                }
            }
        }
        self.finish(missing, source_error).await
    }

    fn is_exhausted(&self, source: &InputSource) -> bool {
        let responses = self.response_counts.get(&source.node);
        responses.is_some_and(|responses| *responses >= MAX_RESPONSES)
    }

    /// Marks the input complete if nothing is missing, and otherwise describes what is.
    async fn finish(
        &self,
        missing: Option<MissingFiles>,
        source_error: Option<String>,
    ) -> Result<Result<FetchedInput, MissingInput>, InputError> {
        let (Some(Listing { files, .. }), Some(missing)) = (&self.listing, missing) else {
            return Ok(Err(MissingInput {
                description: format!("missing file list {}", self.claim.id().short()),
                is_in_place: false,
                source_error,
            }));
        };
        if missing.is_empty() {
            let (claim, files) = (Arc::clone(&self.claim), Arc::clone(files));
            return run_on_thread(|| {
                claim
                    .mark_complete()
                    .map(|()| Ok(FetchedInput { claim, files }))
            })
            .await;
        }
        let files = Arc::clone(files);
        let missing_input = move || {
            let mut entries = missing
                .indexes()
                .filter_map(|index| files.list().get(index));
            MissingInput {
                is_in_place: entries.any(|entry| matches!(entry.kind, EntryKind::InPlace(_))),
                description: files.mismatches(missing.indexes()).to_string(),
                source_error,
            }
        };
        Ok(Err(run_on_thread(missing_input).await))
    }

    /// Fetches the file list from `source` if it is missing, and otherwise the missing files.
    async fn fetch_from(
        &mut self,
        source: &InputSource,
        missing: Option<MissingFiles>,
    ) -> Result<(), TransferError> {
        let remote = RemoteStore::connect(source, &self.inputs.context.endpoints).await?;
        let description = format!("fetching {} from node {}", self.name, source.node);
        let start_progress = |total_bytes| {
            self.progress.start_stage(&description, total_bytes);
            self.progress.set_source(Some(source.node.clone()));
        };
        let (Some(Listing { files, .. }), Some(missing)) = (&self.listing, missing) else {
            start_progress(0);
            let list = remote.read_list(self.claim.id(), self.progress).await?;
            let (claim, progress) = (Arc::clone(&self.claim), Arc::clone(self.progress));
            // Reserving no files stores just the list. `reserve_missing` then works out the files.
            run_on_thread(move || claim.reserve(&list, &[], &progress)).await?;
            return Ok(());
        };
        start_progress(missing.bytes(files.list()));
        remote
            .read(&self.claim, files, missing, self.progress)
            .await
    }

    /// Reserves space for the missing files and returns them. Returns `None` until the file list
    /// has arrived.
    async fn reserve_missing(
        &mut self,
        sources: &[&InputSource],
    ) -> Result<Option<MissingFiles>, InputError> {
        if self.listing.is_none() {
            self.listing = self.load_listing(sources).await?;
        }
        let Some(Listing { files, needed }) = self.listing.clone() else {
            return Ok(None);
        };
        let (claim, progress) = (Arc::clone(&self.claim), Arc::clone(self.progress));
        run_on_thread(move || claim.reserve(files.list(), &needed, &progress).map(Some)).await
    }

    /// Works out which files are needed. Returns `None` if the store lacks the file list.
    async fn load_listing(&self, sources: &[&InputSource]) -> Result<Option<Listing>, InputError> {
        let Some(files) = self.inputs.pinned_files(self.claim.id()).await? else {
            return Ok(None);
        };
        if !self.is_for_workers {
            let needed = files.list().stored_indexes().into();
            return Ok(Some(Listing { files, needed }));
        }
        let stamps = self.stamps(&files, sources).await;
        let (store, progress) = (self.inputs.store().clone(), Arc::clone(self.progress));
        let check = move || {
            let needed = files.needed_from_store(&stamps, &progress)?;
            if files.list().has_files_in_place() {
                stamps.finish();
                // Warn about local files that differ, unless the store already has a replacement.
                let needs_replacement = |index: &u32| {
                    let entry = files.list().get(*index);
                    entry.is_some_and(|entry| {
                        matches!(entry.kind, EntryKind::InPlace(content) if !store.has(&content.digest))
                    })
                };
                let difference = files.mismatches(needed.iter().copied().filter(needs_replacement));
                if !difference.is_empty() {
                    tracing::warn!(differ = %difference, "local files differ from those that the job started with; fetching the originals from other nodes");
                }
            }
            let needed = needed.into();
            Ok(Some(Listing { files, needed }))
        };
        run_on_thread(check).await
    }

    /// Loads the *stamps*: cached file hashes, valid while a file's metadata is unchanged. If this
    /// node has none, asks the sources, which on a shared file system avoids rehashing every file.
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
            if let Ok(remote) = RemoteStore::connect(source, &self.inputs.context.endpoints).await {
                stamps.extend(&remote.read_stamps(key, self.progress).await);
            }
        }
        stamps
    }
}

impl Inputs {
    /// The files of an input, or `None` if its list is not in the store.
    pub(super) async fn pinned_files(
        &self,
        id: Digest,
    ) -> Result<Option<Arc<PinnedFiles>>, InputError> {
        let (store, base) = (self.store().clone(), self.context.spec_base_dir.clone());
        let list = move || {
            let list = store.list(&id)?;
            Ok(list.map(|list| Arc::new(PinnedFiles::new(list, store, base))))
        };
        run_on_thread(list).await
    }

    /// Copies an input in a single pass over `sources`.
    pub(super) async fn copy(
        &self,
        id: Digest,
        sources: &[InputSource],
        progress: &Arc<Progress>,
    ) -> anyhow::Result<FetchedInput> {
        let mut fetch = Fetch::new(self, id, "a copy".to_owned(), progress).await?;
        let fetched = fetch.try_sources(sources).await?;
        self.changed.notify_one();
        fetched.map_err(|missing_input| match missing_input.source_error {
            Some(reason) => anyhow::anyhow!(reason),
            None => anyhow::anyhow!(
                "no node has the job's input files: {}",
                missing_input.description
            ),
        })
    }
}
