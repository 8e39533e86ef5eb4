//! Builds the list of a job's data files with their content hashes. The job *pins* this list, so
//! that all its workers read exactly these files.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use convoy_common::spec::{DataFiles, DataSpec, JobSpec, RawSpec, StreamSpec, is_remote};
use convoy_common::task::Task;
use convoy_inputs::{
    Claim, ContentId, EntryKind, FileList, ListOrigin, ObjectWriter, PinnedFiles, Progress, Root,
    Stamp, Stamps, Store, entry_name,
};
use convoy_stores::Environment;

use crate::error::DataError;
use crate::files::{Files, PathPolicy, PathUse};
use crate::images::{self, ImagesError, download, remote};
use crate::raw::index::pinned_name;
use crate::stream::indexing::store as store_object;
use crate::stream::{BlockServer, IndexOptions, IndexPeer, ScanStore, find_foreign_object};

/// A job's data, with the spec's paths resolved on one machine.
#[derive(Clone)]
pub struct DataSource {
    /// All paths are absolute.
    data: DataSpec,
    classes: Option<u32>,
    origin: ListOrigin,
    /// The job's `[env]`, which may configure access to buckets.
    env: BTreeMap<String, String>,
    policy: Option<Arc<dyn PathPolicy>>,
    stream: Option<StreamSpec>,
    index_options: IndexOptions,
    earlier_list: Option<Arc<FileList>>,
}

/// How a job's nodes get data files that are on a disk rather than at a remote address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// Nodes read the files at their original paths.
    InPlace,
    /// The files are uploaded, and nodes read them from their input stores.
    Upload,
}

/// The list of a job's data files, with the claims that keep downloaded files in the store.
#[derive(Debug)]
pub struct ListedData {
    pub list: FileList,
    /// One claim per remote address, or for the indexes of local raw data.
    pub downloads: Vec<Claim>,
}

impl DataSource {
    /// `spec` must still have its unresolved paths. Relative ones are resolved against the absolute
    /// `base`. Returns `None` if the spec has no `[data]`.
    #[must_use]
    pub fn new(spec: &JobSpec, base: &Path) -> Option<Self> {
        let mut resolved = spec.clone();
        resolved.resolve_paths(base);
        // A root is a location that the spec names, given here as written and as resolved.
        let root = |(spec_path, path): (PathBuf, PathBuf)| match is_remote(&path) {
            true => Root {
                path: download::root_name(&path),
                is_relative: false,
            },
            false => Root {
                path,
                is_relative: spec_path.is_relative(),
            },
        };
        let locations = spec.data_locations().into_iter();
        let roots = locations.zip(resolved.data_locations()).map(root);
        let roots = Vec::from_iter(roots);
        // Omit an unused base, so that the same files produce the same list on every node.
        let base = match roots.iter().any(|root| root.is_relative) {
            true => base.to_path_buf(),
            false => PathBuf::new(),
        };
        Some(Self {
            origin: ListOrigin { base, roots },
            data: resolved.data?,
            classes: spec.model.classes,
            env: resolved.env,
            policy: None,
            stream: spec.streaming(),
            index_options: IndexOptions::from_spec(spec),
            earlier_list: None,
        })
    }

    /// Makes [`DataSource::list`] fail instead of opening a file or folder that `policy` forbids.
    pub fn restrict(&mut self, policy: Arc<dyn PathPolicy>) {
        self.policy = Some(policy);
    }

    /// Lets other nodes scan some of the shards of streamed data in [`DataSource::list`].
    pub fn share_indexing(&mut self, peers: Vec<IndexPeer>) {
        self.index_options.peers = peers;
    }

    /// Makes [`DataSource::list`] ignore the remote files that `earlier_list` does not name. This
    /// can only remove files from the result, so `earlier_list` need not be trusted.
    pub fn ignore_files_added_since(&mut self, earlier_list: FileList) {
        self.earlier_list = Some(earlier_list.into());
    }

    /// Starts this node's cache for the `pinned` data, if it is streamed. Sends no network request.
    ///
    /// # Errors
    /// If the cache can't be made in `store`, or the settings for a bucket are wrong.
    pub fn serve(
        &self,
        pinned: &PinnedFiles,
        store: &Store,
    ) -> Result<Option<BlockServer>, ImagesError> {
        let Some(stream) = self.stream else {
            return Ok(None);
        };
        let addresses = self.data.files.locations();
        for address in &addresses {
            let scans = ScanStore::open(store, address, self.index_options.kind)?;
            // A restricted job's list may be hand-made, so other jobs must not reuse its scans.
            if self.policy.is_none() {
                scans.adopt(pinned)?;
            }
            scans.free_kept()?;
        }
        BlockServer::start(
            &addresses,
            &self.environment(),
            pinned,
            store,
            stream.cache_bytes(),
        )
        .map(Some)
    }

    /// The address of a streamed object in `pinned` that is not `is_open`, and to which the spec's
    /// addresses don't lead either. Only a hand-made list has one, unless the data has changed.
    ///
    /// # Errors
    /// If the list or a store can't be read.
    pub fn find_foreign_object(
        &self,
        pinned: &PinnedFiles,
        is_open: &dyn Fn(&str) -> bool,
    ) -> Result<Option<String>, DataError> {
        if self.stream.is_none() {
            return Ok(None);
        }
        for address in self.data.files.locations() {
            let kind = self.index_options.kind;
            let found = find_foreign_object(&address, &self.environment(), pinned, is_open, kind)?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// The addresses of streamed objects that were written after `time`. The result may be
    /// incomplete, because only the start of a large folder is searched.
    ///
    /// # Errors
    /// If a bucket can't be listed.
    pub fn objects_written_after(&self, time: SystemTime) -> Result<BTreeSet<String>, ImagesError> {
        let mut objects = BTreeSet::new();
        if self.stream.is_some() {
            for address in self.data.files.locations() {
                let address = address.to_string_lossy();
                let kind = self.index_options.kind;
                objects.extend(remote::written_after(
                    &address,
                    &self.environment(),
                    time,
                    kind,
                )?);
            }
        }
        Ok(objects)
    }

    /// The settings for buckets and web servers.
    #[must_use]
    pub fn environment(&self) -> Environment {
        Environment::from_process().overridden_by(self.env.clone())
    }

    /// The data's base and root paths, as recorded in the file list.
    #[must_use]
    pub fn origin(&self) -> &ListOrigin {
        &self.origin
    }

    /// The root paths that are not remote addresses.
    pub fn local_paths(&self) -> impl Iterator<Item = &Path> {
        let paths = self.origin.roots.iter().map(|root| root.path.as_path());
        paths.filter(|path| !is_remote(path))
    }

    /// The first local path that does not exist on this machine.
    #[must_use]
    pub fn missing_path(&self) -> Option<&Path> {
        self.local_paths().find(|path| !images::path_exists(path))
    }

    /// Like [`DataSource::missing_path`], but also reports a folder such as `.` that exists on
    /// every node without holding the data.
    #[must_use]
    pub fn missing_on_node(&self) -> Option<&Path> {
        // Whether the root is such a folder. Only image data is checked for this.
        let has_no_data = |root: &&Root| {
            root.is_relative && images::is_incidental_folder(&root.path, &self.origin.base)
        };
        let are_images = matches!(self.data.files, DataFiles::Images(_));
        let root_without_data = || {
            self.origin
                .roots
                .iter()
                .find(has_no_data)
                .filter(|_| are_images)
        };
        self.missing_path()
            .or_else(|| root_without_data().map(|root| root.path.as_path()))
    }

    /// A value that is equal on two machines only if the local paths lead to the very same files,
    /// as on a shared file system.
    #[must_use]
    pub fn identity(&self) -> Vec<u8> {
        self.local_paths().flat_map(path_identity).collect()
    }

    /// Downloads remote data, opens the dataset as a worker would, and lists every file needed to
    /// open it or read its samples. `stamps` caches the hashes of unchanged files, so that only the
    /// others are read.
    ///
    /// # Errors
    /// If the data can't be used, or a file can't be read or downloaded.
    pub fn list(
        &self,
        task: Option<&Task>,
        delivery: Delivery,
        store: &Store,
        stamps: &Stamps,
        progress: &Arc<Progress>,
    ) -> Result<ListedData, DataError> {
        let disk = Files::new(None, Arc::clone(progress));
        let mut addresses = self.data.files.locations();
        addresses.retain(|path| is_remote(path));
        let selection = download::Selection {
            streaming: self.stream.map(|_| &self.index_options),
            earlier_list: self.earlier_list.as_deref(),
        };
        // Remote files come first. `entries` starts with them, and gains the local files at the
        // end.
        let (mut entries, mut downloads) =
            download::all_into_store(&disk, &addresses, &self.environment(), store, selection)?;
        let list = |entries: &_| FileList::new(&self.origin, entries).map_err(ImagesError::from);
        let downloaded = PinnedFiles::new(list(&entries)?, store.clone(), self.origin.base.clone());
        progress.start_stage("listing the data", 0);
        let server = self.serve(&downloaded, store)?;
        // `files` records each path that opening the dataset uses.
        let mut files =
            Files::recording(downloaded, Arc::clone(progress)).with_policy(self.policy.clone());
        if let Some(server) = server {
            files = files.with_block_server(server);
        }
        let opened = match &self.data.files {
            DataFiles::Raw(raw) if files.is_streamed() => files.open_raw(raw).map(drop),
            DataFiles::Raw(raw) => {
                let claim = self.store_raw_indexes(&files, raw, store, &mut entries);
                claim.map(|claim| downloads.push(claim))
            }
            DataFiles::Images(_)
            | DataFiles::Idx(_)
            | DataFiles::Cifar10 { .. }
            | DataFiles::Cifar100 { .. } => self.record_samples(&files, task),
        };
        // A path that the policy denied is reported in preference to the error of opening.
        files.check_no_denials()?;
        opened?;
        let kind = match delivery {
            Delivery::InPlace => EntryKind::InPlace,
            Delivery::Upload => EntryKind::Stored,
        };
        entries.append(&mut hash_entries(
            files.take_record(),
            kind,
            stamps,
            progress,
        )?);
        Ok(ListedData {
            list: list(&entries)?,
            downloads,
        })
    }

    /// Opens the dataset, and also records its images and masks, which opening doesn't read.
    fn record_samples(&self, files: &Files, task: Option<&Task>) -> Result<(), DataError> {
        let splits = files.for_training().open(&self.data, self.classes, task)?;
        for (_, split) in splits.named() {
            split.for_each_file(&mut |path| {
                // `files` remembers a denial.
                if files.check_access(path).is_ok() {
                    files.record_use(path, PathUse::ReadFile);
                }
            });
        }
        Ok(())
    }

    /// Opens local raw data, and adds the index of each shard to `entries`, so that no worker has
    /// to scan it again. The claim keeps them in `store`.
    fn store_raw_indexes(
        &self,
        files: &Files,
        spec: &RawSpec,
        store: &Store,
        entries: &mut BTreeMap<Vec<u8>, EntryKind>,
    ) -> Result<Claim, DataError> {
        let claim = store.claim(self.origin.key()).map_err(ImagesError::from)?;
        let writer = ObjectWriter::new(&claim).map_err(ImagesError::from)?;
        files.open_raw_visiting(spec, &mut |shard, index| {
            let content = store_object(&writer, &index.to_json())?;
            entries.insert(entry_name(&pinned_name(shard)), EntryKind::Stored(content));
            Ok(())
        })?;
        writer.finish().map_err(ImagesError::from)?;
        Ok(claim)
    }
}

/// See [`DataSource::identity`]. A file pattern has the identity of its folder.
#[must_use]
pub fn path_identity(path: &Path) -> Vec<u8> {
    let stamp = |path: &Path| Some(Stamp::from_metadata(Path::new(""), &path.metadata().ok()?));
    // A pattern is not an existing path, so its parent is tried next.
    let stamp = path.ancestors().take(2).find_map(stamp);
    stamp.map_or_else(Vec::new, |stamp| stamp.0.to_vec())
}

/// Turns the recorded accesses into list entries. Files that were read are hashed, and `kind` makes
/// their entry.
fn hash_entries(
    record: BTreeMap<Vec<u8>, PathUse>,
    kind: fn(ContentId) -> EntryKind,
    stamps: &Stamps,
    progress: &Progress,
) -> Result<BTreeMap<Vec<u8>, EntryKind>, ImagesError> {
    let read_paths = record
        .iter()
        .filter(|(_, access)| **access == PathUse::ReadFile);
    let read_paths: Vec<&Path> = read_paths
        .map(|(name, _)| Path::new(OsStr::from_bytes(name)))
        .collect();
    let path = |index: usize| read_paths[index].into();
    // One hash for each of `read_paths`. `entry` visits `record` in the same order.
    let mut contents = stamps
        .hash_files(read_paths.len(), path, "reading the data", progress)?
        .into_iter();
    let entry = |(name, access): (Vec<u8>, PathUse)| {
        let entry_kind = match access {
            PathUse::Folder => Ok(EntryKind::Folder),
            PathUse::UnreadFile => Ok(EntryKind::Unread),
            PathUse::ReadFile => contents
                .next()
                .expect("one for each file that is read")
                .map(kind),
        };
        let io_error = |source| ImagesError::io(OsStr::from_bytes(&name).as_ref())(source);
        let entry_kind = entry_kind.map_err(io_error)?;
        Ok((name, entry_kind))
    };
    record.into_iter().map(entry).collect()
}
