//! `model.init`: where the weights are that a model starts from.

use std::fmt;
use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::document::{file_path, quoted};
use crate::redaction::redacted;

/// How addresses on the Hugging Face Hub begin.
const SCHEME: &str = "hf://";
/// The file that nearly every model has there.
const USUAL_FILE: &str = "model.safetensors";
/// The newest state of a repository.
const USUAL_REVISION: &str = "main";

/// Where weights are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(from = "PathBuf", into = "PathBuf")]
pub enum WeightsSource {
    /// In this file.
    File(PathBuf),
    /// On the Hugging Face Hub.
    Hub(HubAddress),
}

/// `hf://owner/name`, as it was written. See [`HubAddress::file`].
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
    fn from(written: PathBuf) -> Self {
        match written.to_str() {
            // Others too, so that it is told how they are written.
            Some(text) if text.starts_with("hf:") || text.contains("://") => {
                Self::Hub(HubAddress(text.to_owned()))
            }
            Some(_) | None => Self::File(written),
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
    /// What it names: `hf://owner/name[@revision][/file]`.
    ///
    /// # Errors
    /// If it is written in another way.
    pub fn file(&self) -> Result<HubFile, String> {
        let wrong = || {
            let example = "hf://timm/resnet18.a1_in1k";
            let written = quoted(&redacted(&self.0));
            format!(
                "{written} names no model: write hf://OWNER/NAME, as {example}, and behind it @REVISION or /FILE if needed"
            )
        };
        let rest = self.0.strip_prefix(SCHEME).ok_or_else(wrong)?;
        let (owner, rest) = rest.split_once('/').ok_or_else(wrong)?;
        let (name, path) = split_path(rest);
        let (name, revision) = name.split_once('@').unwrap_or((name, USUAL_REVISION));
        let parts = [revision, path]
            .into_iter()
            .flat_map(|path| path.split('/'));
        if !parts.chain([owner, name]).all(is_name) {
            return Err(wrong());
        }
        Ok(HubFile {
            repository: format!("{owner}/{name}"),
            revision: revision.to_owned(),
            path: path.to_owned(),
        })
    }
}

impl HubFile {
    /// The address of this file in one commit, which is hexadecimal.
    #[must_use]
    pub fn at_commit(&self, commit: &str) -> HubAddress {
        HubAddress(format!(
            "{SCHEME}{}@{commit}/{}",
            self.repository, self.path
        ))
    }
}

/// Splits `name[@revision][/file]` before the file. Only the Hub's own revisions have slashes:
/// `refs/pr/3`, `refs/convert/parquet`.
fn split_path(text: &str) -> (&str, &str) {
    let revision = text.split_once('@').filter(|(name, _)| !name.contains('/'));
    let is_reference = revision.is_some_and(|(_, revision)| {
        revision.starts_with("refs/pr/") || revision.starts_with("refs/convert/")
    });
    let end = text
        .match_indices('/')
        .nth(if is_reference { 2 } else { 0 });
    end.map_or((text, USUAL_FILE), |(at, _)| (&text[..at], &text[at + 1..]))
}

/// It becomes part of an address and of a path.
fn is_name(part: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    !part.is_empty() && !part.starts_with('.') && part.bytes().all(is_plain)
}

/// garde's check of a source.
pub(super) fn weights_source(source: &WeightsSource, (): &()) -> garde::Result {
    match source {
        WeightsSource::File(path) => file_path(path, &()),
        WeightsSource::Hub(address) => address.file().map(drop).map_err(garde::Error::new),
    }
}

impl WeightsSource {
    /// Its path, if it is a file here, to be changed in place.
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
        let found = |repository: &str, revision: &str, path: &str| {
            let [repository, revision, path] = [repository, revision, path].map(str::to_owned);
            Ok(HubFile {
                repository,
                revision,
                path,
            })
        };
        assert_eq!(
            file("hf://timm/resnet18.a1_in1k"),
            found("timm/resnet18.a1_in1k", "main", "model.safetensors")
        );
        assert_eq!(
            file("hf://me/net@v1.0/weights/best.safetensors"),
            found("me/net", "v1.0", "weights/best.safetensors")
        );
        assert_eq!(
            file("hf://me/net@refs/pr/3"),
            found("me/net", "refs/pr/3", "model.safetensors")
        );
        assert_eq!(
            file("hf://me/net@refs/pr/3/a/b"),
            found("me/net", "refs/pr/3", "a/b")
        );
    }

    #[test]
    fn address_that_leads_elsewhere_is_refused() {
        let wrong = [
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
        for address in wrong {
            let reason = file(address).unwrap_err();
            assert!(reason.contains("write hf://OWNER/NAME"), "{reason}");
            assert!(!reason.contains("secret"), "{reason}");
        }
    }
}
