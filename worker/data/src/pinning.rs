//! Finds out which files a job's data consist of, and what they hold.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use convoy_common::spec::{DataFiles, DataSpec, JobSpec, is_remote};
use convoy_common::task::Task;
use convoy_inputs::{
    Claim, ContentId, EntryKind, FileList, ListOrigin, PinnedFiles, Progress, Root, Stamp, Stamps,
    Store, entry_name,
};
use convoy_stores::Environment;

use crate::error::DataError;
use crate::files::{Files, PathPolicy, Seen};
use crate::images::{self, ImagesError, download};

/// The data of a job, as one machine understands its spec.
#[derive(Clone)]
pub struct DataSource {
    /// With absolute paths.
    data: DataSpec,
    classes: Option<u32>,
    origin: ListOrigin,
    /// The job's `[env]`, which may say how buckets are reached.
    env: BTreeMap<String, String>,
    policy: Option<Arc<dyn PathPolicy>>,
}

/// Where the nodes of a job get the files that lie on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// From where they lie.
    InPlace,
    /// From their stores.
    Upload,
}

/// A list of all files, with the claims that keep the downloaded ones in the store.
#[derive(Debug)]
pub struct ListedData {
    /// The list.
    pub list: FileList,
    /// One for each address.
    pub downloads: Vec<Claim>,
}

impl DataSource {
    /// For a spec whose relative paths are as written, and start from the absolute `base`.
    #[must_use]
    pub fn new(spec: &JobSpec, base: &Path) -> Self {
        let mut resolved = spec.clone();
        resolved.resolve_paths(base);
        let root = |(written, path): (PathBuf, PathBuf)| match is_remote(&path) {
            true => Root {
                path: download::root_name(&path),
                is_relative: false,
            },
            false => Root {
                path,
                is_relative: written.is_relative(),
            },
        };
        let locations = spec.data.files.locations().into_iter();
        let roots = locations.zip(resolved.data.files.locations()).map(root);
        let roots = Vec::from_iter(roots);
        // Where it means nothing, the same files have the same list on every node.
        let base = match roots.iter().any(|root| root.is_relative) {
            true => base.to_path_buf(),
            false => PathBuf::new(),
        };
        Self {
            origin: ListOrigin { base, roots },
            data: resolved.data,
            classes: spec.model.classes,
            env: resolved.env,
            policy: None,
        }
    }

    /// From now on [`DataSource::list`] opens no file or folder against `policy`, and fails if the
    /// data need one.
    pub fn restrict(&mut self, policy: Arc<dyn PathPolicy>) {
        self.policy = Some(policy);
    }

    /// Its paths, as a list of it will have them.
    #[must_use]
    pub fn origin(&self) -> &ListOrigin {
        &self.origin
    }

    /// Its paths that are no addresses.
    pub fn local_paths(&self) -> impl Iterator<Item = &Path> {
        let paths = self.origin.roots.iter().map(|root| root.path.as_path());
        paths.filter(|path| !is_remote(path))
    }

    /// The first of these that names nothing on this machine.
    #[must_use]
    pub fn missing_path(&self) -> Option<&Path> {
        self.local_paths().find(|path| !images::is_there(path))
    }

    /// As [`DataSource::missing_path`], or else a folder that every node has without having the
    /// data, such as `.`.
    #[must_use]
    pub fn missing_on_node(&self) -> Option<&Path> {
        let is_hollow =
            |root: &&Root| root.is_relative && images::is_hollow(&root.path, &self.origin.base);
        let are_images = matches!(self.data.files, DataFiles::Images(_));
        let hollow = || {
            self.origin
                .roots
                .iter()
                .find(is_hollow)
                .filter(|_| are_images)
        };
        self.missing_path()
            .or_else(|| hollow().map(|root| root.path.as_path()))
    }

    /// The same on two machines only if these paths lead to the very same files, as on a shared
    /// file system.
    #[must_use]
    pub fn identity(&self) -> Vec<u8> {
        self.local_paths().flat_map(identity_of).collect()
    }

    /// Downloads what addresses name, opens the data as a worker would, and lists every file that
    /// this or a sample reads. Only files that `stamps` don't know are read for their digests.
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
        let environment = Environment::from_process().overridden_by(self.env.clone());
        let (mut entries, mut downloads) = (BTreeMap::new(), Vec::new());
        for address in self
            .data
            .files
            .locations()
            .iter()
            .filter(|path| is_remote(path))
        {
            let (list, claim) = download::into_store(address, &environment, store, progress)?;
            entries.extend(
                list.entries()
                    .map(|(_, entry)| (entry_name(entry.name), entry.kind)),
            );
            downloads.push(claim);
        }
        let list = |entries: &_| FileList::new(&self.origin, entries).map_err(ImagesError::from);
        let downloaded = PinnedFiles::new(list(&entries)?, store.clone(), self.origin.base.clone());
        progress.start_stage("listing the data", 0);
        let files = Files::recording(downloaded, Arc::clone(progress)).guarded(self.policy.clone());
        let splits = files.open(&self.data, self.classes, task);
        files.check_admitted()?;
        let splits = splits?;
        for split in [&splits.train, &splits.test]
            .into_iter()
            .chain(&splits.validation)
        {
            split.each_file(&mut |path| {
                if files.admit(path).is_ok() {
                    files.note(path, Seen::Read);
                }
            });
        }
        drop(splits);
        files.check_admitted()?;
        let kind = match delivery {
            Delivery::InPlace => EntryKind::InPlace,
            Delivery::Upload => EntryKind::Stored,
        };
        entries.append(&mut with_contents(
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
}

/// See [`DataSource::identity`]. A pattern of files has that of its folder.
#[must_use]
pub fn identity_of(path: &Path) -> Vec<u8> {
    let stamp = |path: &Path| Some(Stamp::from_metadata(Path::new(""), &path.metadata().ok()?));
    let stamp = path.ancestors().take(2).find_map(stamp);
    stamp.map_or_else(Vec::new, |stamp| stamp.0.to_vec())
}

fn with_contents(
    record: BTreeMap<Vec<u8>, Seen>,
    kind: fn(ContentId) -> EntryKind,
    stamps: &Stamps,
    progress: &Progress,
) -> Result<BTreeMap<Vec<u8>, EntryKind>, ImagesError> {
    let read = record.iter().filter(|(_, seen)| **seen == Seen::Read);
    let read: Vec<&Path> = read
        .map(|(name, _)| Path::new(OsStr::from_bytes(name)))
        .collect();
    let path = |index: usize| read[index].into();
    let mut contents = stamps
        .hash_files(read.len(), path, "reading the data", progress)?
        .into_iter();
    let entry = |(name, seen): (Vec<u8>, Seen)| {
        let found = match seen {
            Seen::Folder => Ok(EntryKind::Folder),
            Seen::Unread => Ok(EntryKind::Unread),
            Seen::Read => contents
                .next()
                .expect("one for each file that is read")
                .map(kind),
        };
        let failed = |source| ImagesError::Io {
            path: OsStr::from_bytes(&name).into(),
            source,
        };
        let found = found.map_err(failed)?;
        Ok((name, found))
    };
    record.into_iter().map(entry).collect()
}
