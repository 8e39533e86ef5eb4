//! The dataset split that a CLI command has chosen to evaluate, and its JSON encoding for passing
//! it to the worker process.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use convoy_common::spec::{DataFiles, DataSpec, ImagesSpec};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, percent_encode};
use serde::de::Error;

use crate::batch::Split;

/// The ASCII characters that are percent-encoded in paths. Non-ASCII bytes are always encoded.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// One split of a dataset.
#[derive(Clone, Debug, PartialEq)]
pub struct SelectedSplit {
    pub spec: ImagesSpec,
    pub split: Split,
}

impl SelectedSplit {
    #[must_use]
    pub fn new(spec: ImagesSpec, split: Split) -> Self {
        Self { spec, split }
    }

    /// All samples under `spec.train`, with none held out.
    #[must_use]
    pub fn whole(mut spec: ImagesSpec) -> Self {
        (spec.test_share, spec.validation_share) = (Some(0.0), None);
        Self::new(spec, Split::Train)
    }

    /// Serialises the split. Paths are percent-encoded, since they need not be valid UTF-8.
    ///
    /// # Errors
    /// If the spec can't be serialised.
    pub fn into_json(self) -> serde_json::Result<String> {
        let spec = map_paths(self.spec, |bytes| {
            percent_encode(bytes, ESCAPED).to_string().into_bytes()
        });
        serde_json::to_string(&(DataSpec::from(spec), self.split))
    }

    /// # Errors
    /// If `json` did not come from [`SelectedSplit::into_json`].
    pub fn from_json(json: &[u8]) -> serde_json::Result<Self> {
        let (data, split): (DataSpec, _) = serde_json::from_slice(json)?;
        let DataFiles::Images(spec) = data.files else {
            return Err(Error::custom("expected data.format = \"images\""));
        };
        let spec = map_paths(spec, |bytes| percent_decode(bytes).collect());
        Ok(Self { spec, split })
    }
}

fn map_paths(mut spec: ImagesSpec, convert: fn(&[u8]) -> Vec<u8>) -> ImagesSpec {
    let convert =
        |path: &Path| PathBuf::from(OsString::from_vec(convert(path.as_os_str().as_bytes())));
    spec.root = spec.root.as_deref().map(convert);
    for path in spec.non_root_paths_mut() {
        *path = convert(path);
    }
    spec
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_path_survives_the_encoding() {
        let path = PathBuf::from(OsString::from_vec(b"caf\xe9/100%20 a".to_vec()));
        let selected = SelectedSplit::whole(ImagesSpec {
            root: Some("https://example.com/a%2Fb?c=d".into()),
            ..ImagesSpec::new(path.clone(), Some(path))
        });
        let json = selected.clone().into_json().unwrap();
        assert_eq!(SelectedSplit::from_json(json.as_bytes()).unwrap(), selected);
    }
}
