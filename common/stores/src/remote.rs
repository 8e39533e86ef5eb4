//! A folder in a bucket or on a web server.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{fmt, thread};

use ureq::Body;
use ureq::http::Response;

use crate::address::{Location, relative_name, split_last};
use crate::bucket::Bucket;
use crate::error::Failure;
use crate::transfer::{self, Range};
use crate::web::WebFolder;
use crate::{Environment, StoreError, redacted};

/// Requests at a time, where each of many files needs one.
const CONCURRENT_REQUESTS: usize = 8;
/// A page of a listing describes 1,000 files. Where fewer than this many of them are wanted, the
/// folder is mostly about something else.
const MIN_WANTED_PER_PAGE: usize = 100;
/// Pages that are worth listing for any number of files.
const MIN_PAGES: usize = 10;

/// A folder in a bucket or on a web server. Threads may share it, and then share its connections
/// and credentials. Every request blocks, and is repeated while its failure may pass.
pub struct Remote {
    /// Redacted, without a slash at its end.
    address: String,
    folder: Folder,
}

enum Folder {
    Bucket(Box<Bucket>),
    Web(Box<WebFolder>),
}

/// A file of a [`Remote`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteFile {
    /// Decoded and relative to the folder, with `/` between its parts. No part is empty, `.` or `..`.
    pub name: String,
    /// Its size, if it is known.
    pub bytes: Option<u64>,
    /// Its ETag, or else its modification time, if either is known.
    pub version: Option<String>,
}

impl Remote {
    /// The folder at `address`. No request is sent yet. A web address with a query, as a presigned
    /// one, names a file unless its path ends with a slash, and is opened as by [`Self::open_parent`].
    ///
    /// # Errors
    /// If the address can't be parsed, or the settings of this machine are wrong.
    pub fn open(address: &str) -> Result<Self, StoreError> {
        Self::open_with(address, &Environment::from_process())
    }

    /// [`Self::open`] with other variables than those of this process.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_with(address: &str, environment: &Environment) -> Result<Self, StoreError> {
        let is_file = (address.split_once('?')).is_some_and(|(path, _)| !path.ends_with('/'));
        Self::new(address, is_file, environment)
    }

    /// The folder that holds the file at `address`, whose name is [`file_name`](crate::file_name).
    /// A signature for that file is sent for it alone; any other query is sent for all files.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_parent(address: &str) -> Result<Self, StoreError> {
        Self::new(address, true, &Environment::from_process())
    }

    /// [`Self::open_parent`] with other variables than those of this process.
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
        let failed = |failure: Failure| failure.at(address, 0);
        let (address, folder) = match Location::parse(address)? {
            Location::Bucket { cloud, bucket, key } => {
                let key = if is_file { split_last(&key).0 } else { &key };
                let bucket = Bucket::new(cloud, &bucket, key, environment).map_err(failed)?;
                (bucket.address(), Folder::Bucket(Box::new(bucket)))
            }
            Location::Web(url) => {
                let web = WebFolder::new(url, is_file, environment).map_err(failed)?;
                (redacted(web.address()), Folder::Web(Box::new(web)))
            }
        };
        let address = address.trim_end_matches('/').to_owned();
        Ok(Self { address, folder })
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

    /// Those of [`Self::list`] whose names begin with `prefix`.
    ///
    /// # Errors
    /// As [`Self::list`].
    pub fn list_starting_with(&self, prefix: &str) -> Result<Vec<RemoteFile>, StoreError> {
        match &self.folder {
            Folder::Bucket(bucket) => bucket.list(prefix, None),
            Folder::Web(_) => Err(StoreError::Unlisted {
                address: self.address.clone(),
            }),
        }
    }

    /// Size and version of a file.
    ///
    /// # Errors
    /// If the name leads out of the folder, or the file is missing or can't be read.
    pub fn stat(&self, name: &str) -> Result<RemoteFile, StoreError> {
        let name = relative_name(name)?;
        transfer::stat(&self.file_address(&name), name.clone(), &|range| {
            self.get(&name, range)
        })
    }

    /// [`Self::stat`] of each name, several at a time, in the order of the names.
    ///
    /// # Errors
    /// That of the first name that fails.
    pub fn stat_all(&self, names: &[String]) -> Result<Vec<RemoteFile>, StoreError> {
        let next = AtomicUsize::new(0);
        let work = || {
            let mut results = Vec::new();
            loop {
                let index = next.fetch_add(1, Ordering::Relaxed);
                let Some(name) = names.get(index) else {
                    return results;
                };
                let file = self
                    .stat(name)
                    .inspect_err(|_| next.store(names.len(), Ordering::Relaxed));
                results.push((index, file));
            }
        };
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

    /// The files of these names, sorted and each once, without a request for each: sizes and
    /// versions are known only as far as a short listing has them, and a file may be missing.
    ///
    /// # Errors
    /// If a name leads out of the folder, or the bucket can't be reached.
    pub fn describe(&self, names: &[String]) -> Result<Vec<RemoteFile>, StoreError> {
        let mut files = BTreeMap::new();
        for name in names {
            let name = relative_name(name)?;
            let unknown = RemoteFile {
                name: name.clone(),
                bytes: None,
                version: None,
            };
            files.insert(name, unknown);
        }
        if let (Folder::Bucket(bucket), Some(first), Some(last)) =
            (&self.folder, files.keys().next(), files.keys().next_back())
        {
            let shared = first.chars().zip(last.chars()).take_while(|(a, b)| a == b);
            let prefix: String = shared.map(|(symbol, _)| symbol).collect();
            let pages = MIN_PAGES + files.len() / MIN_WANTED_PER_PAGE;
            let listed = match bucket.list(&prefix, Some(pages)) {
                Err(StoreError::Forbidden { .. }) => Vec::new(),
                listed => listed?,
            };
            for file in listed {
                if let Some(wanted) = files.get_mut(&file.name) {
                    *wanted = file;
                }
            }
        }
        Ok(files.into_values().collect())
    }

    /// Writes the file from `offset` to its end to `sink`, and continues by itself after a break.
    /// An error of the sink ends it, which is how a caller cancels. Of a file without a version,
    /// nothing shows whether the bytes before `offset` have changed.
    ///
    /// # Errors
    /// [`StoreError::Changed`] if size or version are no longer those of `file`,
    /// [`StoreError::Sink`] with the error of the sink, or why the file can't be read.
    pub fn read(
        &self,
        file: &RemoteFile,
        offset: u64,
        sink: &mut dyn Write,
    ) -> Result<(), StoreError> {
        let name = relative_name(&file.name)?;
        let get = |range| match (self.get(&name, range), &self.folder) {
            // Only a listed file has a size, and another process may have listed it.
            (Err(Failure::Missing), Folder::Bucket(bucket))
                if file.bytes.is_some() && bucket.find_irregular_key(&name) =>
            {
                bucket.get(&name, range)
            }
            (response, Folder::Bucket(_) | Folder::Web(_)) => response,
        };
        transfer::read(&self.file_address(&name), file, offset, &get, sink)
    }

    fn get(&self, name: &str, range: Range) -> Result<Response<Body>, Failure> {
        match &self.folder {
            Folder::Bucket(bucket) => bucket.get(name, range),
            Folder::Web(web) => web.get(name, range),
        }
    }

    fn file_address(&self, name: &str) -> String {
        format!("{}/{}", self.address, name.replace('?', "%3F"))
    }
}

impl fmt::Debug for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Remote").field(&self.address).finish()
    }
}
