//! The inputs of members: what is checked before their files are listed, and before they are used.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use anyhow::Context;
use convoy_client::inputs::run_on_thread;
use convoy_common::inputs::{Digest, InputKind};
use convoy_common::spec::JobSpec;
use convoy_inputs::{PinnedFiles, Progress};
use convoy_network::{NetworkFile, check_member_network};

use super::{Inputs, locked};
use crate::confinement::Denied;

/// Begins the JSON of a spec that an agent sends to another for a confined job. It is no field of
/// the request, which an older agent would ignore: such a spec it refuses.
const CONFINED_JSON: &str = r#"{"is_confined":true,"#;

/// A member reads a list right after it is made, so few need to be remembered.
const MAX_SURVEYED: usize = 256;

/// Whose spec it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    /// An admin's.
    Full,
    /// An admin's, by the word of another host.
    Remote,
    /// A member's.
    Confined,
}

impl Trust {
    pub(crate) fn new(is_confined: bool) -> Self {
        match is_confined {
            true => Self::Confined,
            false => Self::Full,
        }
    }

    /// The JSON of a spec for another agent.
    pub(super) fn mark(self, json: String) -> String {
        match self {
            Self::Full | Self::Remote => json,
            Self::Confined => json.replacen('{', CONFINED_JSON, 1),
        }
    }

    /// Undoes [`Trust::mark`] for JSON from a caller with this trust, which it can only lower.
    pub(super) fn unmark(self, json: &str) -> (Self, String) {
        match json.strip_prefix(CONFINED_JSON) {
            Some(rest) => (Self::Confined, format!("{{{rest}")),
            None => (self, json.to_owned()),
        }
    }
}

/// The lists and stamps that members may read: those of their own surveys. Others name the files
/// of other people, and digests by which those could be used.
#[derive(Debug, Default)]
pub(super) struct Surveyed(Mutex<VecDeque<Digest>>);

impl Surveyed {
    pub(super) fn insert(&self, id: Digest) {
        let mut ids = locked(&self.0);
        ids.push_front(id);
        ids.truncate(MAX_SURVEYED);
    }

    pub(super) fn allows(&self, trust: Trust, id: &Digest) -> bool {
        trust != Trust::Confined || locked(&self.0).contains(id)
    }
}

impl Inputs {
    /// The spec with which the input `kind` is looked for, if it may be. Blocks.
    pub(super) fn admitted(
        &self,
        spec: &JobSpec,
        kind: InputKind,
        trust: Trust,
    ) -> Result<JobSpec, Denied> {
        let (mut spec, confinement) = (spec.clone(), &self.workplace.confinement);
        if trust == Trust::Remote {
            (self.workplace.credential_files).check_spec(&self.resolved(&spec))?;
        }
        if trust == Trust::Confined {
            confinement.check_input(&self.resolved(&spec), kind)?;
            if kind == InputKind::Weights {
                confinement.withhold_hub_token(&mut spec);
            }
        }
        Ok(spec)
    }

    /// Checks the files of a member's input that are read where they lie.
    pub(super) async fn check_member_files(
        &self,
        files: &Arc<PinnedFiles>,
        progress: &Arc<Progress>,
    ) -> anyhow::Result<()> {
        let workplace = Arc::clone(&self.workplace);
        let (files, progress) = (Arc::clone(files), Arc::clone(progress));
        let check = move || {
            let base = &workplace.specs_from;
            (workplace.confinement).check_list(files.list(), base, &progress)
        };
        run_on_thread(check).await
    }
}

/// Checks the operators of a member's network file.
pub(super) async fn check_operators(network: PathBuf) -> anyhow::Result<()> {
    let check = move || anyhow::Ok(check_member_network(&NetworkFile::open(&network)?.network)?);
    run_on_thread(check)
        .await
        .context("model.file can't be used")
}
