//! The methods of `Files` for streamed datasets, whose images stay in remote storage and are
//! fetched on demand. A *block server* downloads and caches them in blocks, and serves them over a
//! local socket. The job's *pinned list* names the files that make up the dataset.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use convoy_common::spec::StreamSpec;
use convoy_inputs::{FileList, ListOrigin, PinnedFiles, Root, Store};
use convoy_stores::Environment;

use super::{Files, Shared, locked};
use crate::images::{ImagesError, download};
use crate::stream::{BlockClient, BlockServer, IndexOptions, Stream, WaitCheck};

impl Files {
    /// Reads the images of the pinned list from the [`BlockServer`] at `socket`.
    #[must_use]
    pub fn with_block_socket(self, socket: PathBuf) -> Self {
        self.connect(socket, None)
    }

    pub(crate) fn with_block_server(self, server: BlockServer) -> Self {
        self.connect(server.socket(), Some(server))
    }

    fn connect(self, socket: PathBuf, server: Option<BlockServer>) -> Self {
        let client = BlockClient::new(socket, Arc::clone(self.progress()));
        let pinned = self.shared.pinned.clone();
        Self {
            streamed: pinned.map(|pinned| Arc::new(Stream::new(pinned, client, server))),
            ..self
        }
    }

    /// For CLI commands, which have no agent to run a block server: indexes the data at `addresses`
    /// into `store`, starts a server, and returns a `Files` that streams from it. The data of each
    /// address appears under its [`Files::streamed_path`].
    ///
    /// # Errors
    /// If they can't be listed or indexed.
    pub fn streaming(
        &self,
        addresses: &[PathBuf],
        spec: StreamSpec,
        options: &IndexOptions,
        environment: &Environment,
        store: &Store,
    ) -> Result<Self, ImagesError> {
        let selection = download::Selection {
            streaming: Some(options),
            earlier_list: None,
        };
        let (entries, claims) =
            download::all_into_store(self, addresses, environment, store, selection)?;
        download::keep_until_exit(claims);
        let root = |address: &PathBuf| Root {
            path: Self::streamed_path(address),
            is_relative: false,
        };
        let origin = ListOrigin {
            roots: addresses.iter().map(root).collect(),
            ..ListOrigin::default()
        };
        let pinned = PinnedFiles::new(
            FileList::new(&origin, &entries)?,
            store.clone(),
            PathBuf::new(),
        );
        let server =
            BlockServer::start(addresses, environment, &pinned, store, spec.cache_bytes())?;
        let shared = Arc::new(Shared {
            pinned: Some(pinned.into()),
            progress: Arc::clone(self.progress()),
            is_sampled: self.is_sampled().into(),
            is_estimate: self.is_sampled() && options.max_scanned_bytes.is_some(),
            ignored_indexes: self.ignored_indexes().into(),
            listing_warnings: self.listing_warnings().into(),
            ..Shared::default()
        });
        Ok(Self {
            shared,
            ..self.clone()
        }
        .with_block_server(server))
    }

    /// Lets [`Files::open`] keep only the sample counts of streamed tar shards, instead of an entry
    /// per sample, so that memory use does not grow with the dataset. This skips the checks that
    /// CLI commands run on each sample.
    #[must_use]
    pub fn for_training(&self) -> Self {
        Self {
            is_for_training: true,
            ..self.clone()
        }
    }

    /// The path under which the data at `address` appears: the address without its secrets.
    #[must_use]
    pub fn streamed_path(address: &Path) -> PathBuf {
        download::root_name(address)
    }

    #[must_use]
    pub fn is_streamed(&self) -> bool {
        self.streamed.is_some()
    }

    /// Whether only some shards were scanned; see [`IndexOptions::max_scanned_bytes`].
    #[must_use]
    pub fn is_sampled(&self) -> bool {
        self.shared.is_sampled.load(Ordering::Relaxed)
    }

    /// Whether a data check has skipped shards of the splits that it reads, so that its counts are
    /// only estimates.
    pub(crate) fn is_estimate(&self) -> bool {
        self.shared.is_estimate
    }

    pub(crate) fn mark_sampled(&self) {
        self.shared.is_sampled.store(true, Ordering::Relaxed);
    }

    /// The `.index` and `_info.json` files of streamed shards that could not be used, and why.
    #[must_use]
    pub fn ignored_indexes(&self) -> BTreeMap<PathBuf, String> {
        locked(&self.shared.ignored_indexes).clone()
    }

    pub(crate) fn ignore_index(&self, name: &Path, reason: &str) {
        tracing::warn!(file = ?name, reason, "ignoring the unusable index file of a streamed dataset shard");
        locked(&self.shared.ignored_indexes).insert(name.to_owned(), reason.to_owned());
    }

    /// Messages about the objects that were skipped when buckets were listed.
    #[must_use]
    pub fn listing_warnings(&self) -> Vec<String> {
        locked(&self.shared.listing_warnings).clone()
    }

    pub(crate) fn add_listing_warning(&self, warning: String) {
        let mut warnings = locked(&self.shared.listing_warnings);
        if !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }

    /// Sets a callback that can end a data pipeline's wait for streamed data. It stays in effect
    /// until `check` is dropped or replaced.
    pub fn set_wait_check(&self, check: &Arc<WaitCheck>) {
        if let Some(stream) = &self.streamed {
            *locked(&stream.wait_check) = Some(Arc::downgrade(check));
        }
    }

    /// Whether a streamed object could not be read, through no fault of this node.
    #[must_use]
    pub fn has_failed_object(&self) -> bool {
        let stream = self.streamed.as_ref();
        stream.is_some_and(|stream| stream.client.has_failed_object.load(Ordering::Relaxed))
    }

    /// Whether a read is currently blocked, because requests to the remote store are failing or a
    /// download is taking many seconds.
    #[must_use]
    pub fn is_store_stalled(&self) -> bool {
        let stream = self.streamed.as_ref();
        stream.is_some_and(|stream| stream.client.stalled_reads.load(Ordering::Relaxed) > 0)
    }

    /// Why a read of streamed data is waiting, or had to wait within the last few seconds.
    #[must_use]
    pub fn wait_reason(&self) -> Option<String> {
        self.streamed.as_ref()?.client.wait_reason()
    }
}
