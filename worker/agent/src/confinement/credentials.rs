//! Protects Convoy's credential files on this host: no remote caller, whatever its privileges, can
//! make the agent read them.

use std::path::{Path, PathBuf};

use convoy_common::spec::{JobSpec, WeightsSource, is_remote};
use convoy_data::PathPolicy;

use super::ConfinementError;

/// Names of the credential files of a coordinator or login on this host. The agent does not know
/// their full paths.
const NAMES: [&str; 3] = [".credentials", "authority.key", "cluster.key"];
const TOKEN_EXTENSION: &str = "token";

/// Matches the agent's own key and credentials, and any file named like a Convoy credential.
#[derive(Clone, Debug, Default)]
pub(crate) struct CredentialFiles(Vec<PathBuf>);

impl CredentialFiles {
    pub(crate) fn new<'a>(agent_paths: impl IntoIterator<Item = &'a PathBuf>) -> Self {
        let agent_paths = agent_paths
            .into_iter()
            .filter_map(|path| path.canonicalize().ok());
        Self(agent_paths.collect())
    }

    /// Checks every input path in a spec, whose paths must be resolved. Blocks.
    pub(crate) fn check_spec(&self, spec: &JobSpec) -> Result<(), ConfinementError> {
        let weights = match &spec.model.init {
            Some(WeightsSource::File(path)) => Some(path),
            Some(WeightsSource::Hub(_)) | None => None,
        };
        let data = spec.data_locations();
        let mut paths = data.iter().chain(&spec.model.file).chain(weights);
        paths.try_for_each(|path| self.check_file(path))
    }

    fn check_file(&self, path: &Path) -> Result<(), ConfinementError> {
        let is_credential = |resolved: PathBuf| {
            self.0
                .iter()
                .any(|credential| resolved.starts_with(credential))
                || resolved
                    .extension()
                    .is_some_and(|extension| extension == TOKEN_EXTENSION)
                || resolved
                    .iter()
                    .any(|part| NAMES.iter().any(|name| part == *name))
        };
        if !is_remote(path) && path.canonicalize().is_ok_and(is_credential) {
            return Err(ConfinementError::Credential(path.to_owned()));
        }
        Ok(())
    }
}

impl PathPolicy for CredentialFiles {
    fn check(&self, path: &Path) -> Result<(), String> {
        self.check_file(path)
            .map_err(|confinement_error| confinement_error.to_string())
    }
}
