//! Weights from the Hugging Face Hub: downloaded once for each user of a machine, into the folder where Hugging Face's own tools look too.
//!
//! **Invariant:** a file is there whole and with the SHA-256 that the hub names, or not at all.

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
use convoy_stores::{Description, Environment, HubClient};
use http::HeaderMap;

use cache::{Cache, Repository, is_commit, is_hexadecimal};

pub use error::HubError;
pub use input::{for_job, pinned_file};

const SHA256_DIGITS: usize = 64;

/// How far a download is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// Received so far. It never decreases.
    pub bytes: u64,
    /// Of the whole file.
    pub total_bytes: u64,
}

/// Gets the progress before the first byte and after each piece, and may cancel the download. It
/// is not called for a file that is in the cache.
pub type Report<'a> = &'a mut dyn FnMut(Progress) -> ControlFlow<()>;

/// A hub, and where its files are kept.
pub struct Hub {
    client: HubClient,
    cache: Cache,
    /// Nothing is asked for; what was downloaded has to do.
    is_offline: bool,
}

/// What the hub says about a file.
struct Found {
    /// Where its bytes are, of this very state.
    url: String,
    /// The state of the repository that has it.
    commit: String,
    sha256: String,
    bytes: u64,
}

impl Hub {
    /// As the variables of Hugging Face say.
    #[must_use]
    pub fn new(environment: Environment) -> Self {
        Self {
            cache: Cache::new(&environment),
            is_offline: environment.is_on("HF_HUB_OFFLINE"),
            client: HubClient::new(environment),
        }
    }

    /// The address with the commit that its branch or tag means now. If the hub can't be reached or
    /// `HF_HUB_OFFLINE` is set, that is the commit which the cache knows.
    ///
    /// # Errors
    /// If there is no such file, or neither the hub nor the cache can name the commit.
    pub fn pin(&self, address: &HubAddress) -> Result<HubAddress, HubError> {
        let (file, repository) = self.locate(address)?;
        let known = repository.commit(&file.revision);
        let pinned = known.map(|commit| file.at_commit(&commit));
        if is_commit(&file.revision) || self.is_offline {
            return pinned.ok_or_else(|| offline(address));
        }
        let headers = match self.describe(&file, pinned.is_some()) {
            Err(error @ HubError::Unreachable(_)) => return fall_back(pinned, error),
            description => description?.headers,
        };
        let commit =
            commit(&headers).ok_or_else(|| self.refused(&file, "the answer lacks the commit"))?;
        // The cache keeps naming a commit whose file it has, for use without a network.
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
            None if self.is_offline => Err(offline(address)),
            None => self.describe(&file, true).map(drop),
        }
    }

    /// Where the file lies, after downloading it if the cache lacks it.
    ///
    /// # Errors
    /// If it neither can be downloaded nor was before, or `report` cancels.
    pub fn download(&self, address: &HubAddress, report: Report<'_>) -> Result<PathBuf, HubError> {
        let (file, repository) = self.locate(address)?;
        let known = repository.find(&file);
        // What belongs to a commit never changes.
        if self.is_offline || (known.is_some() && is_commit(&file.revision)) {
            return known.ok_or_else(|| offline(address));
        }
        let found = match self.describe(&file, known.is_some()) {
            Err(error @ HubError::Unreachable(_)) => return fall_back(known, error),
            description => self.found(&file, &description?)?,
        };
        if let Some(path) = known.filter(|path| *path == repository.path(&found.commit, &file)) {
            return Ok(path);
        }
        // Several processes may want it at once.
        let _alone = repository.lock(&found.sha256)?;
        let blob = repository.blob(&found.sha256);
        if !blob.is_file() {
            download::to_file(&self.client, &found, &blob, report)?;
        }
        Ok(repository.publish(&file, &found)?)
    }

    fn locate(&self, address: &HubAddress) -> Result<(HubFile, Repository), HubError> {
        let file = address
            .file()
            .map_err(|reason| HubError::Address { reason })?;
        let repository = self.cache.repository(&file.repository);
        Ok((file, repository))
    }

    fn describe(&self, file: &HubFile, has_fallback: bool) -> Result<Description, HubError> {
        Ok(self.client.describe(&self.url(file), has_fallback)?)
    }

    fn found(&self, file: &HubFile, description: &Description) -> Result<Found, HubError> {
        let Description { address, headers } = description;
        // Large files lie elsewhere: what is said of those goes first.
        let either = |linked, own| text(headers, linked).or_else(|| text(headers, own));
        let sha256 = either("x-linked-etag", "etag").unwrap_or_default();
        let sha256 = sha256
            .trim_start_matches("W/")
            .trim_matches('"')
            .to_lowercase();
        let bytes = either("x-linked-size", "content-length").and_then(|bytes| bytes.parse().ok());
        match (bytes, commit(headers)) {
            (Some(bytes), _) if bytes > MAX_MODEL_BYTES => Err(self.refused(
                file,
                &format!("it has {bytes} bytes, at most {MAX_MODEL_BYTES} are taken"),
            )),
            (Some(bytes), Some(commit)) if is_hexadecimal(&sha256, SHA256_DIGITS) => Ok(Found {
                // A branch may go on between two requests.
                url: address.replacen(&resolve(&file.revision), &resolve(commit), 1),
                commit: commit.to_owned(),
                sha256,
                bytes,
            }),
            _ => Err(self.refused(file, "the answer lacks commit, length or SHA-256")),
        }
    }

    fn url(&self, file: &HubFile) -> String {
        let (hub, revision) = (self.client.endpoint(), resolve(&file.revision));
        format!("{hub}/{}{revision}{}", file.repository, file.path)
    }

    fn refused(&self, file: &HubFile, reason: &str) -> HubError {
        HubError::Refused {
            url: convoy_stores::redacted(&self.url(file)),
            reason: reason.to_owned(),
        }
    }
}

/// Without a network the newest that is in the cache does, as for Hugging Face's own tools.
fn fall_back<T>(cached: Option<T>, error: HubError) -> Result<T, HubError> {
    let Some(cached) = cached else {
        return Err(error);
    };
    tracing::warn!(%error, "the commit in the cache is used");
    Ok(cached)
}

/// What stands between repository and file in an address.
fn resolve(revision: &str) -> String {
    format!("/resolve/{}/", revision.replace('/', "%2F"))
}

fn offline(address: &HubAddress) -> HubError {
    HubError::Offline {
        address: address.to_string(),
    }
}

fn commit(headers: &HeaderMap) -> Option<&str> {
    text(headers, "x-repo-commit").filter(|commit| is_commit(commit))
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}
