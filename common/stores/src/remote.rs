//! The crate's entry point: lists, stats and reads the files of a folder in a bucket or on a web
//! server.

mod ranges;

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::SystemTime;
use std::{fmt, thread};

use ureq::Body;
use ureq::http::{Response, StatusCode};

use crate::address::{Location, relative_name, split_last};
use crate::bucket::Bucket;
use crate::error::AttemptError;
use crate::hub::dataset::HubFolder;
use crate::retry::{MAX_ATTEMPTS, Retrier};
use crate::transfer::{self, Range};
use crate::web::WebFolder;
use crate::{BucketWriter, Environment, StoreError, redacted};

/// The parallelism of `stat_all`.
const CONCURRENT_REQUESTS: usize = 8;
/// `describe` lists one more page, of 1,000 files, for every this many names. If that is not
/// enough, the folder mostly holds other files and is not worth listing further.
const NAMES_PER_EXTRA_PAGE: usize = 100;
/// The number of pages that a bounded listing may always read.
const MIN_PAGES: usize = 10;

/// A folder in a bucket or on a web server. It can be shared between threads, along with its
/// connections and credentials. Requests block, and transient failures are retried.
pub struct Remote {
    /// Redacted, without a trailing slash.
    address: String,
    folder: Folder,
    /// Whether a request for a file has succeeded, which shows that the settings are right.
    was_readable: AtomicBool,
    /// False for a web server until it has answered a request for a range with that range.
    serves_ranges: AtomicBool,
}

enum Folder {
    Bucket(Arc<Bucket>),
    Web(Box<WebFolder>),
    Hub(Box<HubFolder>),
}

/// A file of a [`Remote`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteFile {
    /// Decoded and relative to the folder, with `/` between its parts. No part is empty, `.` or
    /// `..`.
    pub name: String,
    /// Its size, if it is known.
    pub bytes: Option<u64>,
    /// Its ETag, or else its modification time, if either is known.
    pub version: Option<String>,
}

impl Remote {
    /// Opens the folder at `address` without sending a request. A URL with a query, such as a
    /// presigned one, is treated as a file (see [`Self::open_parent`]) unless its path ends with a
    /// slash.
    ///
    /// # Errors
    /// If the address can't be parsed, or the settings of this machine are wrong.
    pub fn open(address: &str) -> Result<Self, StoreError> {
        Self::open_with(address, &Environment::from_process())
    }

    /// Like [`Self::open`], with an explicit environment.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_with(address: &str, environment: &Environment) -> Result<Self, StoreError> {
        let is_file = (address.split_once('?')).is_some_and(|(path, _)| !path.ends_with('/'));
        Self::new(address, is_file, environment)
    }

    /// Opens the folder containing the file at `address`, whose name is
    /// [`file_name`](crate::file_name). A query that signs this file is sent only for this file;
    /// any other query is sent for all files.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_parent(address: &str) -> Result<Self, StoreError> {
        // `true` says that the address names a file, not its folder.
        Self::new(address, true, &Environment::from_process())
    }

    /// Like [`Self::open_parent`], with an explicit environment.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_parent_with(address: &str, environment: &Environment) -> Result<Self, StoreError> {
        Self::new(address, true, environment)
    }

    pub(crate) fn new(
        address: &str,
        is_file: bool,
        environment: &Environment,
    ) -> Result<Self, StoreError> {
        let to_error = |attempt_error: AttemptError| attempt_error.into_error(address, 0);
        let (address, folder) = match Location::parse(address)? {
            Location::Bucket { cloud, bucket, key } => {
                let key = if is_file { split_last(&key).0 } else { &key };
                let bucket = Bucket::new(cloud, &bucket, key, environment).map_err(to_error)?;
                (bucket.address(), Folder::Bucket(Arc::new(bucket)))
            }
            Location::Hub { dataset, path } => {
                let path = if is_file { split_last(&path).0 } else { &path };
                let hub = HubFolder::new(&dataset, path, environment).map_err(to_error)?;
                (hub.address.clone(), Folder::Hub(Box::new(hub)))
            }
            Location::Web(url) => {
                let web = WebFolder::new(url, is_file, environment).map_err(to_error)?;
                (redacted(web.address()), Folder::Web(Box::new(web)))
            }
        };
        let address = address.trim_end_matches('/').to_owned();
        Ok(Self {
            address,
            serves_ranges: AtomicBool::new(!matches!(folder, Folder::Web(_))),
            folder,
            was_readable: AtomicBool::new(false),
        })
    }

    /// Writes to this folder, with the same connections, credentials and detected region.
    ///
    /// # Errors
    /// If the folder is not in a bucket.
    pub fn writer(&self) -> Result<BucketWriter, StoreError> {
        let Folder::Bucket(bucket) = &self.folder else {
            let reason = "uploads need an s3:// or gs:// address".to_owned();
            return Err(AttemptError::Settings(reason).into_error(&self.address, 0));
        };
        Ok(BucketWriter::new(Arc::clone(bucket)))
    }

    /// The address of the folder, [`redacted`].
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// All files in the folder and below it, sorted by name.
    ///
    /// # Errors
    /// If this is a web server, or the bucket can't be listed.
    pub fn list(&self) -> Result<Vec<RemoteFile>, StoreError> {
        self.list_starting_with("")
    }

    /// Like [`Self::list`], limited to names that start with `prefix`.
    ///
    /// # Errors
    /// As [`Self::list`].
    pub fn list_starting_with(&self, prefix: &str) -> Result<Vec<RemoteFile>, StoreError> {
        self.list_pages(prefix, None)
    }

    /// The files that were written after `time`, among the first 10,000 whose names start with
    /// `prefix`. Empty unless the folder is in a bucket.
    ///
    /// # Errors
    /// If the bucket can't be listed.
    pub fn list_written_after(
        &self,
        prefix: &str,
        time: SystemTime,
    ) -> Result<Vec<RemoteFile>, StoreError> {
        let Folder::Bucket(bucket) = &self.folder else {
            return Ok(Vec::new());
        };
        bucket.list_filtered(prefix, Some(MIN_PAGES), &|object| {
            object.modified.is_some_and(|modified| modified > time)
        })
    }

    /// A message for the user, if listings so far have skipped objects because of their keys.
    #[must_use]
    pub fn skipped_warning(&self) -> Option<String> {
        match &self.folder {
            Folder::Bucket(bucket) => bucket.skipped_warning(),
            Folder::Hub(_) | Folder::Web(_) => None,
        }
    }

    fn list_pages(
        &self,
        prefix: &str,
        max_pages: Option<usize>,
    ) -> Result<Vec<RemoteFile>, StoreError> {
        match &self.folder {
            Folder::Bucket(bucket) => bucket.list(prefix, max_pages),
            Folder::Hub(hub) => hub.list(prefix, max_pages),
            Folder::Web(_) => Err(StoreError::NotListable {
                address: self.address.clone(),
            }),
        }
    }

    /// Size and version of a file.
    ///
    /// # Errors
    /// If the name escapes the folder, or the file is missing or can't be read.
    pub fn stat(&self, name: &str) -> Result<RemoteFile, StoreError> {
        let name = relative_name(name)?;
        let address = self.file_address(&name);
        let retrier = Retrier::new(&address, MAX_ATTEMPTS);
        transfer::stat(retrier, name.clone(), &|range| self.get(&name, range))
    }

    /// Runs [`Self::stat`] for all names concurrently and returns the results in order.
    ///
    /// # Errors
    /// The error of the first name that fails.
    pub fn stat_all(&self, names: &[String]) -> Result<Vec<RemoteFile>, StoreError> {
        // Each thread takes the index of its next name from this counter.
        let next = AtomicUsize::new(0);
        let work = || {
            let mut results = Vec::new();
            loop {
                let index = next.fetch_add(1, Ordering::Relaxed);
                let Some(name) = names.get(index) else {
                    return results;
                };
                // After an error, move the counter to the end so that all threads stop.
                let file = self
                    .stat(name)
                    .inspect_err(|_| next.store(names.len(), Ordering::Relaxed));
                results.push((index, file));
            }
        };
        // Keying the results by index restores the order of `names`.
        let results: BTreeMap<_, _> = thread::scope(|scope| {
            let count = CONCURRENT_REQUESTS.min(names.len());
            let threads: Vec<_> = (0..count).map(|_| scope.spawn(work)).collect();
            let joined = threads.into_iter().map(thread::ScopedJoinHandle::join);
            joined
                .flat_map(|results| {
                    results.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
                })
                .collect()
        });
        results.into_values().collect()
    }

    /// A cheaper [`Self::stat_all`] that uses one bounded listing and returns the files sorted and
    /// deduplicated. Files not in that listing have no size or version, and may not exist.
    ///
    /// # Errors
    /// If a name escapes the folder, or the bucket can't be reached.
    pub fn describe(&self, names: &[String]) -> Result<Vec<RemoteFile>, StoreError> {
        let mut files = BTreeMap::new();
        for name in names {
            let name = relative_name(name)?;
            let placeholder = RemoteFile {
                name: name.clone(),
                bytes: None,
                version: None,
            };
            files.insert(name, placeholder);
        }
        if let (Some(first), Some(last)) = (files.keys().next(), files.keys().next_back()) {
            // The names are sorted, so the common prefix of the first and last is shared by all.
            let common = first.chars().zip(last.chars()).take_while(|(a, b)| a == b);
            let prefix: String = common.map(|(character, _)| character).collect();
            let pages = MIN_PAGES + files.len() / NAMES_PER_EXTRA_PAGE;
            let listed = match self.list_pages(&prefix, Some(pages)) {
                // A folder that can't be listed may still be readable, so keep the placeholders.
                Err(StoreError::Forbidden { .. } | StoreError::NotListable { .. }) => Vec::new(),
                listed => listed?,
            };
            for file in listed {
                if let Some(entry) = files.get_mut(&file.name) {
                    *entry = file;
                }
            }
        }
        Ok(files.into_values().collect())
    }

    /// Streams the file from `offset` into `sink`, resuming after broken connections. To cancel,
    /// return an error from the sink. If the file has no version, changes before `offset` can't be
    /// detected.
    ///
    /// # Errors
    /// [`StoreError::Changed`] if the size or version no longer matches `file`,
    /// [`StoreError::Sink`] if the sink fails, or any download error.
    pub fn read(
        &self,
        file: &RemoteFile,
        offset: u64,
        sink: &mut dyn Write,
    ) -> Result<(), StoreError> {
        let name = relative_name(&file.name)?;
        let get = |range| self.get_listed(file, &name, range);
        transfer::read(&self.file_address(&name), file, offset, &get, sink)
    }

    /// A known size means that the file was listed, perhaps by another process. If it seems
    /// missing, its key may be irregular (such as `a//b`), so this looks that up and retries.
    fn get_listed(
        &self,
        file: &RemoteFile,
        name: &str,
        range: Range,
    ) -> Result<Response<Body>, AttemptError> {
        let response = self.get(name, range);
        if let (Err(AttemptError::Missing), Folder::Bucket(bucket)) = (&response, &self.folder)
            && file.bytes.is_some()
            && may_have_irregular_key(bucket, name)
            && bucket.find_irregular_key(name)
        {
            return bucket.get(name, range);
        }
        response
    }

    fn get(&self, name: &str, range: Range) -> Result<Response<Body>, AttemptError> {
        let response = match &self.folder {
            Folder::Bucket(bucket) => bucket.get(name, range),
            Folder::Web(web) => web.get(name, range),
            Folder::Hub(hub) => hub.get(name, range),
        }?;
        self.was_readable.store(true, Ordering::Relaxed);
        if response.status() == StatusCode::PARTIAL_CONTENT {
            self.serves_ranges.store(true, Ordering::Relaxed);
        }
        Ok(response)
    }

    fn file_address(&self, name: &str) -> String {
        format!("{}/{}", self.address, name.replace('?', "%3F"))
    }
}

/// A cheap test for whether `name` could have a key with `//` or `/./` in it. It avoids listing the
/// whole folder, which can take many minutes, for a file that was simply deleted.
fn may_have_irregular_key(bucket: &Bucket, name: &str) -> bool {
    // For the name `a/b`, look for any key that starts with `a//`, `a/./`, `/` or `./`.
    let folders = name.match_indices('/').map(|(slash, _)| &name[..=slash]);
    let mut prefixes = folders
        .chain([""])
        .flat_map(|folder| [format!("{folder}/"), format!("{folder}./")]);
    prefixes.any(|prefix| {
        bucket
            .list(&prefix, Some(1))
            .is_ok_and(|files| !files.is_empty())
    })
}

impl fmt::Debug for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Remote").field(&self.address).finish()
    }
}
