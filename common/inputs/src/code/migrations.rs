//! Reproduces the file lists of the first release that supported scripts, which had other ignore
//! rules and did not search files for secrets.

use std::path::{Path, PathBuf};

use convoy_common::spec::JobSpec;

use super::CodeFiles;
use super::rules::{IgnoreRules, Verdict, enclosing_folders, files_in};
use crate::{Claim, Digest, InputError, Progress, Store};

const CREDENTIAL_PATTERNS: [&str; 5] = ["*.key", "*.token", "*.pem", ".credentials", ".env"];

impl CodeFiles {
    /// Copies the code `id` into `store` again, if an earlier release of Convoy pinned it and the
    /// folder is unchanged. That release excluded fewer files, so [`Self::find`] would give a
    /// different list. Stores nothing unless the list's id is exactly `id`.
    ///
    /// # Errors
    /// As [`Self::find`] and [`Self::import`].
    pub fn restore_former(
        spec: &JobSpec,
        excluded: &[&Path],
        id: Digest,
        store: &Store,
        progress: &Progress,
    ) -> Result<Option<Claim>, InputError> {
        let code = Self::list(spec, excluded, former_rules)?.read(progress)?;
        if code.list.id() != id {
            return Ok(None);
        }
        Ok(Some(code.write(store, progress)?.1))
    }
}

fn former_rules(script: &Path, excluded: &[PathBuf]) -> IgnoreRules {
    let rules = IgnoreRules::new(&CREDENTIAL_PATTERNS, excluded);
    let (_, parents) = enclosing_folders(script);
    let files = Vec::from_iter(parents.iter().flat_map(|parent| files_in(parent)));
    let inherited = rules.inherit(&files, &parents);
    match inherited.verdict(script, false) == Verdict::Ignored {
        true => rules,
        false => inherited,
    }
}
