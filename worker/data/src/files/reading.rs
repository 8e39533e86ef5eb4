//! The methods of `Files` that find, list and read files. A file may be on disk, inside an archive,
//! streamed from remote storage, or in a job's *pinned list*: the fixed set of files that was
//! recorded for the job.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use convoy_inputs::Store;

use super::{Files, PathUse, locked};
use crate::images::ImagesError;
use crate::images::error::invalid;

impl Files {
    /// Signals that a long-running loop is still making progress.
    ///
    /// # Errors
    /// If the work was cancelled.
    pub(crate) fn report_progress(&self) -> io::Result<()> {
        self.progress().advance(0).map_err(io::Error::other)
    }

    pub fn is_dir(&self, path: &Path) -> bool {
        self.stat(path) == Some(PathUse::Folder)
    }

    pub fn is_file(&self, path: &Path) -> bool {
        // A lookup returns `UnreadFile` for every regular file, whether or not it has been read.
        self.stat(path) == Some(PathUse::UnreadFile)
    }

    pub fn exists(&self, path: &Path) -> bool {
        // On disk, special files such as FIFOs exist too, although `stat` ignores them.
        self.stat(path).is_some() || (self.is_disk() && path.exists())
    }

    /// Whether `path` is a folder or a regular file. `None` if it is neither.
    fn stat(&self, path: &Path) -> Option<PathUse> {
        match self.archive_entry(path).ok()? {
            Some((archive, name)) if archive.has_file(&name) => Some(PathUse::UnreadFile),
            Some((archive, name)) => archive.children(&name).map(|_| PathUse::Folder),
            None => self.stat_outside_archives(path),
        }
    }

    /// Lists the entries of `folder` that `keep` accepts, as `(name, is_folder)`.
    pub(crate) fn entries(
        &self,
        folder: &Path,
        keep: impl Fn(&Path, bool) -> bool,
    ) -> io::Result<Vec<(PathBuf, bool)>> {
        self.report_progress()?;
        if let Some((archive, name)) = self.archive_entry(folder)? {
            let children = archive.children(&name).ok_or(io::ErrorKind::NotFound)?;
            let kept = children
                .iter()
                .filter(|(name, is_subfolder)| keep(name, **is_subfolder));
            return Ok(kept
                .map(|(name, is_subfolder)| (name.clone(), *is_subfolder))
                .collect());
        }
        // Outside archives, list the folder from the pinned list if there is one, else from disk.
        let folder = match folder.as_os_str().is_empty() {
            true => Path::new("."),
            false => folder,
        };
        if let Some(pinned) = self.pinned_list_for(folder) {
            if !self.is_dir(folder) {
                return Err(io::ErrorKind::NotFound.into());
            }
            let children = pinned.list().children(folder).into_iter();
            return Ok(children
                .filter(|(name, is_folder)| keep(name, *is_folder))
                .collect());
        }
        self.check_access(folder)?;
        let mut kept = Vec::new();
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            let (name, kind) = (PathBuf::from(entry.file_name()), entry.file_type()?);
            let is_folder = kind.is_dir() || (kind.is_symlink() && entry.path().is_dir());
            if keep(&name, is_folder) {
                let usage = if is_folder {
                    PathUse::Folder
                } else {
                    PathUse::UnreadFile
                };
                self.record_use(&folder.join(&name), usage);
                kept.push((name, is_folder));
            }
            // Advancing by 0 signals that the work is still going on.
            let _ = self.progress().advance(0);
        }
        self.record_use(folder, PathUse::Folder);
        Ok(kept)
    }

    /// Resolves `path` to a real file on disk, for memory mapping or partial reads.
    pub(crate) fn locate(&self, path: &Path) -> io::Result<PathBuf> {
        self.audit.mark_used(path);
        let enclosing = self.enclosing_archive(path);
        // An empty name means the archive itself, which is a real file.
        if enclosing.is_some_and(|(_, name)| name != Path::new("")) {
            let reason = invalid("it is inside another archive")
                .hint("unpack the outer archive and use the extracted folder");
            return Err(io::Error::other(reason));
        }
        if let Some(unpacked) = locked(&self.shared.unpacked).get(path) {
            return Ok(unpacked.clone());
        }
        if let Some(pinned) = self.pinned_list_for(path) {
            return pinned.locate(path);
        }
        if path.is_file() {
            self.check_access(path)?;
            self.record_use(path, PathUse::ReadFile);
        }
        Ok(path.to_path_buf())
    }

    /// Returns where to store the decompressed form of `source`, and makes `logical_path` resolve
    /// to it.
    pub(crate) fn register_unpacked(&self, source: &Path, logical_path: &Path) -> PathBuf {
        let path = match self.pinned_list_for(source) {
            Some(pinned) => pinned.unpacked_path(source, logical_path),
            // If access is denied, return an empty path, so that creating the file fails.
            None if self.check_access(logical_path).is_err() => PathBuf::new(),
            None => Store::unpacked_in_view(source, logical_path)
                .unwrap_or_else(|| logical_path.to_path_buf()),
        };
        locked(&self.shared.unpacked).insert(logical_path.to_path_buf(), path.clone());
        path
    }

    /// All bytes of a file, or the first `max_bytes` of a longer one.
    pub fn read(&self, path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
        /// Caps the preallocation, since an archive can declare any length.
        const MAX_RESERVED_BYTES: u64 = 16 << 20;
        self.audit.mark_used(path);
        if let Some(mut bytes) = self.read_streamed(path).transpose()? {
            bytes.truncate(usize::try_from(max_bytes).unwrap_or(usize::MAX));
            return Ok(bytes);
        }
        // `length` is only used to preallocate the result.
        let (content, length) = match (self.archive_entry(path)?, self.pinned_list_for(path)) {
            (Some((archive, name)), _) => {
                let (content, length) = archive.stream(&name)?;
                (content, length.min(MAX_RESERVED_BYTES))
            }
            (None, Some(pinned)) => return pinned.read(path, max_bytes),
            (None, None) => {
                self.check_access(path)?;
                let file = File::open(path)?;
                let length = file.metadata()?.len();
                self.record_use(path, PathUse::ReadFile);
                (Box::new(file) as Box<dyn Read>, length)
            }
        };
        let mut bytes = Vec::with_capacity(usize::try_from(length.min(max_bytes)).unwrap_or(0));
        content.take(max_bytes).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Returns a sequential reader and the file's length. A pinned file's hash is not checked here,
    /// because that was done when it was copied to this node.
    ///
    /// # Errors
    /// If the file or its archive can't be opened.
    pub fn stream(&self, path: &Path) -> io::Result<(Box<dyn Read>, u64)> {
        if let Some((archive, name)) = self.archive_entry(path)? {
            self.audit.mark_used(path);
            return archive.stream(&name);
        }
        if let Some(bytes) = self.read_streamed(path).transpose()? {
            self.audit.mark_used(path);
            let length = bytes.len() as u64;
            return Ok((Box::new(io::Cursor::new(bytes)), length));
        }
        let file = File::open(self.locate(path)?)?;
        let bytes = file.metadata()?.len();
        Ok((Box::new(file), bytes))
    }

    /// Reads a file of a streamed dataset. `None` if `path` is not streamed.
    fn read_streamed(&self, path: &Path) -> Option<io::Result<Vec<u8>>> {
        let stream = self.streamed.as_ref()?;
        Some(stream.client.read(stream.locate(path)?))
    }

    /// Indexes the archive at or containing `path`, if there is one.
    ///
    /// # Errors
    /// If the archive is corrupt. Call this to get that error, since methods such as `is_file`
    /// treat a corrupt archive as empty.
    pub fn check_archive(&self, path: &Path) -> Result<(), ImagesError> {
        let archive = self.enclosing_archive(path);
        let archive = archive.as_ref().map_or(path, |(archive, _)| archive);
        self.archive_entry(path)
            .map(drop)
            .map_err(ImagesError::io(archive))
    }
}
