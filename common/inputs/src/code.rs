//! Collects the code of a job with a Python script, and copies it into the input store. The code is
//! the script's folder or project, without ignored files and files that contain secrets. The job
//! *pins* this code: it records the hash of every file, so that all nodes run the same version.
//!
//! In the code's [`FileList`], names are relative to that folder, and the base is the folder
//! itself. If the script is in a subfolder, its path is recorded as the list's only root, since
//! nodes may resolve the spec's paths differently.

mod digest;
mod layout;
mod location;
mod migrations;
mod rules;
mod secrets;
mod staging;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::job_kind::JobKind;
use convoy_common::limits::MAX_SPEC_BYTES;
use convoy_common::spec::{JobSpec, WeightsSource};
use convoy_common::units::{short_list, size};
use convoy_files::FileError;

use crate::{
    Claim, ContentId, EntryKind, FileList, InputError, ListOrigin, ObjectWriter, Progress, Root,
    Store, digest_of, entry_name,
};
pub use layout::CodeLayout;
use rules::{IgnoreRules, Verdict, read_text};
use secrets::{SecretSearch, has_credential, has_url_password, is_package_file};
pub use staging::{StagedCode, write_code_file};

/// Limited because the code is held in memory while it is hashed and stored, and each node makes a
/// copy of each version.
pub const MAX_CODE_BYTES: u64 = 200_000_000;
/// The limit on files and folders. It is more than large repositories have, but low enough to
/// reject a dataset in the code's folder quickly.
const MAX_CODE_ENTRIES: usize = 10_000;
/// How many of the largest entries are named when a limit is exceeded.
const MAX_LARGEST: usize = 3;

/// The files that make up a job's code.
#[derive(Debug)]
pub struct CodeFiles {
    folder: PathBuf,
    /// Relative to `folder`.
    script: PathBuf,
    /// Relative names, with the length of a file or `None` for a folder.
    entries: BTreeMap<PathBuf, Option<u64>>,
    /// Entries that a `.convoyignore` explicitly includes, even if they contain secrets.
    requested: BTreeSet<PathBuf>,
    /// Entries that are left out because they may hold secrets.
    secrets: BTreeSet<PathBuf>,
    /// Files that contain a secret, but are included because the job may not run without them.
    exposed: BTreeSet<PathBuf>,
    /// Files that are pinned with the code, and do not come from its folder.
    generated: BTreeMap<PathBuf, Vec<u8>>,
    /// The spec's `packages.file`.
    packages_file: Option<PathBuf>,
}

impl CodeFiles {
    /// Lists the code of the script of `spec`, whose paths must be absolute. Leaves out
    /// `excluded`, files with secrets, and the spec's data, weights and output folders.
    ///
    /// # Errors
    /// If the script is missing, or its folder can't be read or exceeds a limit.
    pub fn find(spec: &JobSpec, excluded: &[&Path]) -> Result<Self, InputError> {
        let mut code = Self::list(spec, excluded, IgnoreRules::for_script)?;
        let script = code.script.clone();
        code.leave_out_secrets(&SecretSearch::new(spec), &script);
        Ok(code)
    }

    fn list(
        spec: &JobSpec,
        excluded: &[&Path],
        rules_for: fn(&Path, &[PathBuf]) -> IgnoreRules,
    ) -> Result<Self, InputError> {
        let (folder, script) = location::locate_code(spec)?;
        let mut entries = BTreeMap::new();
        // The script's path relative to the folder; it stays empty for a command job.
        let mut name = PathBuf::new();
        if let Some(script) = script {
            name = script.name;
            entries.insert(name.clone(), Some(script.bytes));
        }
        let mut code = Self {
            folder,
            script: name.clone(),
            entries,
            requested: BTreeSet::new(),
            secrets: BTreeSet::new(),
            exposed: BTreeSet::new(),
            generated: BTreeMap::new(),
            packages_file: spec.packages_file().cloned(),
        };
        // `others` are the paths that may lie in the folder but are not code.
        let mut others = spec.data_locations();
        others.extend(excluded.iter().map(PathBuf::from));
        match spec.kind() {
            JobKind::Training => others.push(spec.checkpoints.folder.clone()),
            // For a command, `checkpoints` may be an input folder, so it is not excluded.
            JobKind::Command(_) => {}
        }
        others.extend(spec.logging.tensorboard.clone());
        if let Some(WeightsSource::File(weights)) = &spec.model.init {
            others.push(weights.clone());
        }
        // The script's path is used to test whether an enclosing git repository ignores the whole
        // folder. A command job has no script, so any name will do.
        // `outermost` is the script or, if that is in a subfolder, the top-level folder above it.
        let outermost = code
            .folder
            .join(name.iter().next().unwrap_or("command".as_ref()));
        let rules = rules_for(&outermost, &others);
        code.add_folder(Path::new(""), &rules)?;
        if code.totals().1 > MAX_CODE_BYTES {
            return Err(code.limit_error(|bytes| bytes, size, MAX_CODE_BYTES));
        }
        Ok(code)
    }

    /// The code's folder, with symlinks resolved.
    #[must_use]
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Whether the code has this file or folder. An empty name stands for its own folder.
    #[must_use]
    pub fn contains(&self, name: &Path) -> bool {
        name.as_os_str().is_empty() || self.entries.contains_key(name)
    }

    /// Adds a file that does not come from the folder, replacing any file of that name.
    pub fn add_generated(&mut self, name: &str, content: Vec<u8>) {
        self.entries.insert(name.into(), Some(content.len() as u64));
        self.generated.insert(name.into(), content);
    }

    /// Messages for the user about the files with secrets.
    #[must_use]
    pub fn notes(&self) -> Vec<Diagnostic> {
        let quote = |name: &PathBuf| format!("{name:?}");
        let mut notes = Vec::new();
        if !self.secrets.is_empty() {
            let note = Diagnostic::note(format!(
                "these files are not uploaded with the code, because they may contain secrets: {}",
                short_list(self.secrets.iter().map(quote))
            ));
            notes.push(note.hint(
                "pass secrets in [env], or upload a file by adding the line !NAME to .convoyignore",
            ));
        }
        notes
    }

    /// Checks that the code may be sent to a cluster or a bucket.
    ///
    /// # Errors
    /// If a file contains a secret and can't be left out.
    pub fn check_shareable(&self) -> Result<(), Diagnostic> {
        if self.exposed.is_empty() {
            return Ok(());
        }
        let names = short_list(self.exposed.iter().map(|name| format!("{name:?}")));
        let headline = format!("the code can't be uploaded, because there is a secret in {names}");
        Err(Diagnostic::error(Code::CODE_UPLOAD, headline)
            .cause("nodes and buckets keep a job's code, and all users see its lines in stack traces")
            .hint("move the secret to [env], and read it from os.environ; for a private package index, set UV_INDEX there")
            .hint("if the job doesn't need the file, add it to .convoyignore"))
    }

    /// The number of files, and their total size.
    #[must_use]
    pub fn totals(&self) -> (u64, u64) {
        let lengths = self.entries.values().flatten().copied();
        let count = lengths.clone().count() as u64;
        (count, lengths.fold(0, u64::saturating_add))
    }

    /// Copies the files into `store`. Each file is read only once, so its hash matches the stored
    /// copy even if it is being written, as a log may be.
    ///
    /// # Errors
    /// If a file can't be read, or they don't fit.
    pub fn import(
        &self,
        store: &Store,
        progress: &Progress,
    ) -> Result<(FileList, Claim), InputError> {
        self.read(progress)?.write(store, progress)
    }

    fn read(&self, progress: &Progress) -> Result<LoadedCode, InputError> {
        progress.start_stage("reading the code", self.totals().1);
        let mut entries = BTreeMap::new();
        let mut objects = BTreeMap::new();
        for name in self.file_names() {
            let bytes = match self.generated.get(name) {
                Some(bytes) => Some(bytes.clone()),
                None => read_if_present(&self.folder.join(name))?,
            };
            let Some(bytes) = bytes else {
                continue;
            };
            let content = ContentId {
                digest: digest_of(&bytes),
                bytes: bytes.len() as u64,
            };
            progress.advance(content.bytes)?;
            entries.insert(entry_name(name), EntryKind::Stored(content));
            objects.insert(content, bytes);
        }
        let script_in_subfolder = (self.script.iter().count() > 1).then(|| Root {
            path: self.folder.join(&self.script),
            is_relative: false,
        });
        let origin = ListOrigin {
            base: self.folder.clone(),
            roots: Vec::from_iter(script_in_subfolder),
        };
        let list = FileList::new(&origin, &entries)?;
        Ok(LoadedCode { list, objects })
    }

    fn file_names(&self) -> impl Iterator<Item = &PathBuf> {
        let entries = self.entries.iter();
        entries.filter_map(|(name, length)| length.map(|_| name))
    }

    fn add_folder(&mut self, relative: &Path, outer: &IgnoreRules) -> Result<(), InputError> {
        let folder = self.folder.join(relative);
        let rules = outer.enter(&folder);
        let read_error = |source| FileError::new("read folder", &folder, source);
        for entry in fs::read_dir(&folder).map_err(read_error)? {
            let entry = entry.map_err(read_error)?;
            self.add_entry(relative.join(entry.file_name()), &rules)?;
            if self.entries.len() > MAX_CODE_ENTRIES {
                let files = |count| format!("{count} file{}", if count == 1 { "" } else { "s" });
                return Err(self.limit_error(|_| 1, files, MAX_CODE_ENTRIES as u64));
            }
        }
        Ok(())
    }

    /// Follows links, and skips broken ones, sockets and pipes.
    fn add_entry(&mut self, name: PathBuf, rules: &IgnoreRules) -> Result<(), InputError> {
        let path = self.folder.join(&name);
        let metadata = path.metadata().ok();
        let Some(metadata) = metadata.filter(|found| found.is_dir() || found.is_file()) else {
            return Ok(());
        };
        match rules.verdict(&path, metadata.is_dir()) {
            Verdict::Ignored => return Ok(()),
            Verdict::Credentials => {
                self.secrets.insert(name);
                return Ok(());
            }
            Verdict::Requested => {
                self.requested.insert(name.clone());
            }
            Verdict::Code => {}
        }
        if metadata.is_dir() {
            self.entries.insert(name.clone(), None);
            return self.add_folder(&name, rules);
        }
        self.entries.insert(name, Some(metadata.len()));
        Ok(())
    }

    /// Removes the files that contain secrets. This reads every file, so call it only once they are
    /// known to be within the limits.
    fn leave_out_secrets(&mut self, search: &SecretSearch, script: &Path) {
        for name in Vec::from_iter(self.file_names().cloned()) {
            let path = self.folder.join(&name);
            let is_code = is_module(&name) || name == script;
            let is_requested = self.requested.contains(&name);
            if !is_code && !is_requested && search.finds_secret(&path) {
                self.entries.remove(&name);
                self.secrets.insert(name);
                continue;
            }
            let lists_packages = is_package_file(&name)
                || self
                    .packages_file
                    .as_ref()
                    .is_some_and(|file| path.ends_with(file));
            // Adding a file such as `.env` by name is the way to upload its secrets.
            if is_requested && !is_code && !lists_packages {
                continue;
            }
            // Large files are data, in which a token's prefix may occur by chance.
            let bytes = self.entries.get(&name).copied().flatten();
            if !is_code && bytes > Some(MAX_SPEC_BYTES as u64) {
                continue;
            }
            let text = read_text(&path);
            let has_password = lists_packages && has_url_password(&text);
            if has_password || has_credential(&text) || search.has_value(&text) {
                self.exposed.insert(name);
            }
        }
    }

    /// Builds the error that names the top-level entries that count most towards `limit`. `measure`
    /// converts an entry's length into its share of the limit, and `show` formats such an amount.
    fn limit_error(
        &self,
        measure: fn(u64) -> u64,
        show: fn(u64) -> String,
        limit: u64,
    ) -> InputError {
        let mut totals = BTreeMap::<_, u64>::new();
        for (name, length) in &self.entries {
            let top = name.iter().next().unwrap_or_default();
            let total = totals.entry(top).or_default();
            *total = total.saturating_add(measure(length.unwrap_or(0)));
        }
        let mut totals = Vec::from_iter(totals);
        totals.sort_by_key(|(_, total)| Reverse(*total));
        let largest = totals.iter().take(MAX_LARGEST);
        let largest = largest.map(|(name, total)| format!("{name:?} ({})", show(*total)));
        InputError::CodeTooLarge {
            folder: self.folder.clone(),
            limit: show(limit),
            largest: Vec::from_iter(largest).join(", "),
        }
    }
}

/// The files of a job's code, in memory.
struct LoadedCode {
    list: FileList,
    objects: BTreeMap<ContentId, Vec<u8>>,
}

impl LoadedCode {
    fn write(self, store: &Store, progress: &Progress) -> Result<(FileList, Claim), InputError> {
        let Self { list, mut objects } = self;
        let claim = store.claim(list.id())?;
        claim.reserve(&list, &list.stored_indexes(), progress)?;
        let writer = ObjectWriter::new(&claim)?;
        objects.retain(|content, _| !store.has(&content.digest));
        for (content, bytes) in objects {
            let mut object = writer.create(&content.digest)?;
            object.append(&bytes)?;
            writer.accept(object, content)?;
            // Fails if the work was cancelled.
            progress.advance(0)?;
        }
        writer.finish()?;
        claim.mark_complete()?;
        Ok((list, claim))
    }
}

fn is_module(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "py")
}

/// `None` for a file that was deleted since it was listed, as an editor's temporary file may be.
fn read_if_present(path: &Path) -> Result<Option<Vec<u8>>, FileError> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(MAX_CODE_BYTES).read_to_end(&mut bytes)) {
        Ok(_) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(FileError::new("read", path, error)),
    }
}
