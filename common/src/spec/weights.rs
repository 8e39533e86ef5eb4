//! The job spec's `model.init`: a local path or Hugging Face Hub address of the starting weights.

use std::fmt;
use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::document::{file_path, quoted};
use crate::redaction::redacted;

const SCHEME: &str = "hf://";
/// The weights file of nearly every model on the Hub.
const DEFAULT_FILE: &str = "model.safetensors";
const DEFAULT_REVISION: &str = "main";

/// The location of starting weights.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(from = "PathBuf", into = "PathBuf")]
pub enum WeightsSource {
    /// A local file.
    File(PathBuf),
    /// On the Hugging Face Hub.
    Hub(HubAddress),
}

/// An unparsed `hf://owner/name` address. [`HubAddress::file`] parses it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HubAddress(String);

/// A file on the Hugging Face Hub.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HubFile {
    /// `owner/name`.
    pub repository: String,
    /// A branch, a tag or a commit.
    pub revision: String,
    /// Its path in the repository.
    pub path: String,
}

impl From<PathBuf> for WeightsSource {
    fn from(input: PathBuf) -> Self {
        match input.to_str() {
            // Treat any URL as a Hub address, so that validation explains the expected syntax.
            Some(text) if text.starts_with("hf:") || text.contains("://") => {
                Self::Hub(HubAddress(text.to_owned()))
            }
            Some(_) | None => Self::File(input),
        }
    }
}

impl From<WeightsSource> for PathBuf {
    fn from(source: WeightsSource) -> Self {
        match source {
            WeightsSource::File(path) => path,
            WeightsSource::Hub(HubAddress(address)) => address.into(),
        }
    }
}

impl fmt::Display for WeightsSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => path.display().fmt(f),
            Self::Hub(address) => address.fmt(f),
        }
    }
}

impl fmt::Display for HubAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl HubAddress {
    /// Parses `hf://owner/name[@revision][/file]`.
    ///
    /// # Errors
    /// If the address is malformed.
    pub fn file(&self) -> Result<HubFile, String> {
        let invalid = || {
            let example = "hf://timm/resnet18.a1_in1k";
            let input = quoted(&redacted(&self.0));
            format!(
                "{input} is not a valid model address: write hf://OWNER/NAME (for example, \
                 {example}), optionally followed by @REVISION or /FILE"
            )
        };
        let rest = self.0.strip_prefix(SCHEME).ok_or_else(invalid)?;
        let (owner, rest) = rest.split_once('/').ok_or_else(invalid)?;
        let (name, path) = split_path(rest);
        let (name, revision) = name.split_once('@').unwrap_or((name, DEFAULT_REVISION));
        // Check every segment of the address; the revision and the path may have several.
        let parts = [revision, path]
            .into_iter()
            .flat_map(|path| path.split('/'));
        if !parts.chain([owner, name]).all(is_safe_segment) {
            return Err(invalid());
        }
        Ok(HubFile {
            repository: format!("{owner}/{name}"),
            revision: revision.to_owned(),
            path: path.to_owned(),
        })
    }
}

impl HubFile {
    /// The address of this file at `commit`, a hexadecimal hash.
    #[must_use]
    pub fn at_commit(&self, commit: &str) -> HubAddress {
        HubAddress(format!(
            "{SCHEME}{}@{commit}/{}",
            self.repository, self.path
        ))
    }
}

/// Splits `name[@revision][/file]` into `name[@revision]` and the file. The file normally starts
/// after the first slash. The exceptions are the Hub's own revisions, such as `refs/pr/3` and
/// `refs/convert/parquet`, which contain two slashes themselves.
fn split_path(text: &str) -> (&str, &str) {
    // An `@` after the first slash belongs to the file's path, not to a revision.
    let revision = text.split_once('@').filter(|(name, _)| !name.contains('/'));
    let is_reference = revision.is_some_and(|(_, revision)| {
        revision.starts_with("refs/pr/") || revision.starts_with("refs/convert/")
    });
    let slashes_in_revision = if is_reference { 2 } else { 0 };
    let end = text.match_indices('/').nth(slashes_in_revision);
    end.map_or((text, DEFAULT_FILE), |(slash, _)| {
        (&text[..slash], &text[slash + 1..])
    })
}

/// Whether `part` is safe to embed in a URL and in a file path.
fn is_safe_segment(part: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    !part.is_empty() && !part.starts_with('.') && part.bytes().all(is_allowed)
}

/// garde validator for `model.init`.
pub(super) fn weights_source(source: &WeightsSource, (): &()) -> garde::Result {
    match source {
        WeightsSource::File(path) => file_path(path, &()),
        WeightsSource::Hub(address) => address.file().map(drop).map_err(garde::Error::new),
    }
}

impl WeightsSource {
    /// The path, if the source is a local file.
    pub(super) fn path_mut(&mut self) -> Option<&mut PathBuf> {
        match self {
            Self::File(path) => Some(path),
            Self::Hub(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(address: &str) -> Result<HubFile, String> {
        match WeightsSource::from(PathBuf::from(address)) {
            WeightsSource::Hub(address) => address.file(),
            WeightsSource::File(path) => panic!("{path:?} is a file"),
        }
    }

    #[test]
    fn address_names_repository_revision_and_file() {
        let expected = |repository: &str, revision: &str, path: &str| {
            let [repository, revision, path] = [repository, revision, path].map(str::to_owned);
            Ok(HubFile {
                repository,
                revision,
                path,
            })
        };
        assert_eq!(
            file("hf://timm/resnet18.a1_in1k"),
            expected("timm/resnet18.a1_in1k", "main", "model.safetensors")
        );
        assert_eq!(
            file("hf://me/net@v1.0/weights/best.safetensors"),
            expected("me/net", "v1.0", "weights/best.safetensors")
        );
        assert_eq!(
            file("hf://me/net@refs/pr/3"),
            expected("me/net", "refs/pr/3", "model.safetensors")
        );
        assert_eq!(
            file("hf://me/net@refs/pr/3/a/b"),
            expected("me/net", "refs/pr/3", "a/b")
        );
    }

    #[test]
    fn malformed_and_path_traversing_addresses_are_rejected() {
        let invalid = [
            "hf://",
            "hf://resnet18",
            "hf://a/",
            "hf://a/b@",
            "hf://a/../b",
            "hf:/a/b",
            "https://huggingface.co/a/b",
            "hf://a/b/../../c",
            "hf://a/b?x=1",
            "hf://a b/c",
            "hf://a/b@refs/pr/..",
            "https://example.com/a?secret",
        ];
        for address in invalid {
            let reason = file(address).unwrap_err();
            assert!(reason.contains("write hf://OWNER/NAME"), "{reason}");
            assert!(!reason.contains("secret"), "{reason}");
        }
    }
}
