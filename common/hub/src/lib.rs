//! Downloads weights from the Hugging Face Hub into the per-user cache that Hugging Face's own
//! tools share.
//!
//! **Invariant:** a cached file is complete and has the SHA-256 that the Hub reported.

mod cache;
mod download;
mod error;
mod input;
#[cfg(test)]
mod tests;

use std::ops::ControlFlow;
use std::path::PathBuf;

use convoy_common::limits::MAX_MODEL_BYTES;
use convoy_common::spec::{HubAddress, HubFile};
use convoy_stores::{Environment, HubClient, HubFileInfo};
use http::HeaderMap;

use cache::{Cache, RepositoryCache, is_commit, is_hexadecimal};

pub use error::HubError;
pub use input::{for_job, pin_and_download};

const SHA256_DIGITS: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DownloadProgress {
    /// Received so far. It never decreases.
    pub bytes: u64,
    pub total_bytes: u64,
}

/// Called before the first byte and after each chunk; `Break` cancels the download. Not called for
/// cached files.
pub type ProgressCallback<'a> = &'a mut dyn FnMut(DownloadProgress) -> ControlFlow<()>;

/// A Hub client with its local cache.
pub struct Hub {
    client: HubClient,
    cache: Cache,
    /// Use only the cache and send no requests.
    is_offline: bool,
}

/// A file as described by the Hub's response headers.
struct FileMetadata {
    /// The download URL, pinned to `commit`.
    url: String,
    commit: String,
    sha256: String,
    bytes: u64,
}

impl Hub {
    /// Configured by the `HF_*` environment variables.
    #[must_use]
    pub fn new(environment: Environment) -> Self {
        Self {
            cache: Cache::new(&environment),
            is_offline: environment.is_enabled("HF_HUB_OFFLINE"),
            client: HubClient::new(environment),
        }
    }

    /// See [`HubClient::serves`].
    #[must_use]
    pub fn serves(&self, address: &str) -> bool {
        self.client.serves(address)
    }

    /// Resolves the address's branch or tag to its current commit. Uses the cached commit if the
    /// Hub is unreachable or `HF_HUB_OFFLINE` is set.
    ///
    /// # Errors
    /// If the file does not exist, or neither the Hub nor the cache knows the commit.
    pub fn pin(&self, address: &HubAddress) -> Result<HubAddress, HubError> {
        let (file, repository) = self.locate(address)?;
        let cached = repository.commit(&file.revision);
        let pinned = cached.map(|commit| file.at_commit(&commit));
        if is_commit(&file.revision) || self.is_offline {
            return pinned.ok_or_else(|| offline_error(address));
        }
        let headers = match self.describe(&file, pinned.is_some()) {
            Err(error @ HubError::Unreachable(_)) => return fall_back_to_cache(pinned, error),
            hub_file_info => hub_file_info?.headers,
        };
        let commit = commit_header(&headers)
            .ok_or_else(|| self.invalid_response(&file, "the response has no commit hash"))?;
        // Record the new commit, unless only the old one has the file in the cache: moving the ref
        // would then break offline use.
        let may_record =
            repository.find(&file).is_none() || repository.path(commit, &file).is_file();
        if may_record && let Err(error) = repository.record(&file.revision, commit) {
            tracing::debug!(%error, "the commit is not recorded in the cache");
        }
        Ok(file.at_commit(commit))
    }

    /// Checks within seconds that the file is in the cache or can be downloaded.
    ///
    /// # Errors
    /// If the cache lacks it, and one request for it fails or `HF_HUB_OFFLINE` is set.
    pub fn check_available(&self, address: &HubAddress) -> Result<(), HubError> {
        let (file, repository) = self.locate(address)?;
        match repository.find(&file) {
            Some(_) => Ok(()),
            None if self.is_offline => Err(offline_error(address)),
            // Claim to have a fallback, so that the request is not retried for long.
            None => self.describe(&file, true).map(drop),
        }
    }

    /// Returns the file's path in the cache, downloading it if needed.
    ///
    /// # Errors
    /// If the file is neither cached nor downloadable, or `on_progress` cancels.
    pub fn download(
        &self,
        address: &HubAddress,
        on_progress: ProgressCallback<'_>,
    ) -> Result<PathBuf, HubError> {
        let (file, repository) = self.locate(address)?;
        let cached = repository.find(&file);
        // Commits are immutable, so their files need no revalidation.
        if self.is_offline || (cached.is_some() && is_commit(&file.revision)) {
            return cached.ok_or_else(|| offline_error(address));
        }
        let metadata = match self.describe(&file, cached.is_some()) {
            Err(error @ HubError::Unreachable(_)) => return fall_back_to_cache(cached, error),
            hub_file_info => self.parse_metadata(&file, &hub_file_info?)?,
        };
        // The cached file is still current if it belongs to the commit that the Hub reports.
        if let Some(path) = cached.filter(|path| *path == repository.path(&metadata.commit, &file))
        {
            return Ok(path);
        }
        // Other processes may be downloading the same file.
        let _lock = repository.lock(&metadata.sha256)?;
        let blob = repository.blob(&metadata.sha256);
        if !blob.is_file() {
            download::to_file(&self.client, &metadata, &blob, on_progress)?;
        }
        Ok(repository.publish(&file, &metadata)?)
    }

    fn locate(&self, address: &HubAddress) -> Result<(HubFile, RepositoryCache), HubError> {
        let file = address
            .file()
            .map_err(|reason| HubError::Address { reason })?;
        let repository = self.cache.repository(&file.repository);
        Ok((file, repository))
    }

    fn describe(&self, file: &HubFile, has_fallback: bool) -> Result<HubFileInfo, HubError> {
        Ok(self.client.describe(&self.url(file), has_fallback)?)
    }

    fn parse_metadata(
        &self,
        file: &HubFile,
        hub_file_info: &HubFileInfo,
    ) -> Result<FileMetadata, HubError> {
        let HubFileInfo { address, headers } = hub_file_info;
        // Large files are stored externally and described by the `x-linked-*` headers, which take
        // precedence.
        let first_header = |linked, fallback| {
            header_text(headers, linked).or_else(|| header_text(headers, fallback))
        };
        // The ETag holds the file's SHA-256, in quotes and possibly marked as weak (`W/`).
        let sha256 = first_header("x-linked-etag", "etag").unwrap_or_default();
        let sha256 = sha256
            .trim_start_matches("W/")
            .trim_matches('"')
            .to_lowercase();
        let bytes =
            first_header("x-linked-size", "content-length").and_then(|bytes| bytes.parse().ok());
        match (bytes, commit_header(headers)) {
            (Some(bytes), _) if bytes > MAX_MODEL_BYTES => Err(self.invalid_response(
                file,
                &format!("the file is too large ({bytes} bytes; the limit is {MAX_MODEL_BYTES})"),
            )),
            (Some(bytes), Some(commit)) if is_hexadecimal(&sha256, SHA256_DIGITS) => {
                Ok(FileMetadata {
                    // Use the commit, because the branch may move between requests.
                    url: address.replacen(
                        &resolve_segment(&file.revision),
                        &resolve_segment(commit),
                        1,
                    ),
                    commit: commit.to_owned(),
                    sha256,
                    bytes,
                })
            }
            _ => Err(self.invalid_response(
                file,
                "the response is missing the commit hash, length or SHA-256",
            )),
        }
    }

    fn url(&self, file: &HubFile) -> String {
        let (hub, revision) = (self.client.endpoint(), resolve_segment(&file.revision));
        format!("{hub}/{}{revision}{}", file.repository, file.path)
    }

    fn invalid_response(&self, file: &HubFile, reason: &str) -> HubError {
        HubError::InvalidResponse {
            url: convoy_stores::redacted(&self.url(file)),
            reason: reason.to_owned(),
        }
    }
}

/// Uses the cached value when the Hub is unreachable, as Hugging Face's own tools do.
fn fall_back_to_cache<T>(cached: Option<T>, error: HubError) -> Result<T, HubError> {
    let Some(cached) = cached else {
        return Err(error);
    };
    tracing::warn!(%error, "cannot reach the Hugging Face Hub; using the cached commit");
    Ok(cached)
}

/// The part of a download URL between the repository and the file path.
fn resolve_segment(revision: &str) -> String {
    format!("/resolve/{}/", revision.replace('/', "%2F"))
}

fn offline_error(address: &HubAddress) -> HubError {
    HubError::Offline {
        address: address.to_string(),
    }
}

fn commit_header(headers: &HeaderMap) -> Option<&str> {
    header_text(headers, "x-repo-commit").filter(|commit| is_commit(commit))
}

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}
