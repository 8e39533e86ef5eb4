//! Convoy's credentials on this host, which no other host has this agent read, whatever its rights.

use std::path::{Path, PathBuf};

use convoy_common::spec::{JobSpec, WeightsSource, is_remote};
use convoy_data::PathPolicy;

use super::Denied;

/// Those of a coordinator or a login on this host, whose places the agent does not know.
const NAMES: [&str; 3] = [".credentials", "authority.key", "cluster.key"];
const TOKEN_EXTENSION: &str = "token";

/// The agent's own key and credentials, and whatever is named like those of others.
#[derive(Clone, Debug, Default)]
pub(crate) struct CredentialFiles(Vec<PathBuf>);

impl CredentialFiles {
    pub(crate) fn new<'a>(own: impl IntoIterator<Item = &'a PathBuf>) -> Self {
        let own = own.into_iter().filter_map(|path| path.canonicalize().ok());
        Self(own.collect())
    }

    /// Checks all that a spec with resolved paths names. Blocks.
    pub(crate) fn check_spec(&self, spec: &JobSpec) -> Result<(), Denied> {
        let weights = match &spec.model.init {
            Some(WeightsSource::File(path)) => Some(path),
            Some(WeightsSource::Hub(_)) | None => None,
        };
        let data = spec.data.files.locations();
        let mut paths = data.iter().chain(&spec.model.file).chain(weights);
        paths.try_for_each(|path| self.check_file(path))
    }

    fn check_file(&self, path: &Path) -> Result<(), Denied> {
        let is_credential = |real: PathBuf| {
            self.0.iter().any(|own| real.starts_with(own))
                || real.extension().is_some_and(|end| end == TOKEN_EXTENSION)
                || real
                    .iter()
                    .any(|part| NAMES.iter().any(|name| part == *name))
        };
        match !is_remote(path) && path.canonicalize().is_ok_and(is_credential) {
            true => Err(Denied::Credential(path.to_owned())),
            false => Ok(()),
        }
    }
}

impl PathPolicy for CredentialFiles {
    fn check(&self, path: &Path) -> Result<(), String> {
        self.check_file(path).map_err(|denied| denied.to_string())
    }
}
