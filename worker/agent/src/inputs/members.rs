//! Access checks on the inputs of members (non-admin users), applied before their files are listed
//! and before they are used.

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
use crate::confinement::ConfinementError;

/// Prefix that marks the JSON of a spec as confined when one agent sends it to another. An older
/// agent rejects such a spec, whereas it would ignore a new request field.
const CONFINED_JSON: &str = r#"{"is_confined":true,"#;

/// A member reads a file list right after creating it, so a short history is enough.
const MAX_SURVEYED: usize = 256;

/// How far a spec is trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    /// Submitted by an admin.
    Full,
    /// Submitted by an admin, according to another host.
    Remote,
    /// Submitted by a member.
    Confined,
}

impl Trust {
    pub(crate) fn new(is_confined: bool) -> Self {
        match is_confined {
            true => Self::Confined,
            false => Self::Full,
        }
    }

    /// Adds the confinement marker, if needed, to the JSON of a spec for another agent.
    pub(super) fn mark(self, json: String) -> String {
        match self {
            Self::Full | Self::Remote => json,
            Self::Confined => json.replacen('{', CONFINED_JSON, 1),
        }
    }

    /// Reverses [`Trust::mark`]. `self` is the caller's trust, which the marker can only lower.
    pub(super) fn unmark(self, json: &str) -> (Self, String) {
        match json.strip_prefix(CONFINED_JSON) {
            Some(rest) => (Self::Confined, format!("{{{rest}")),
            None => (self, json.to_owned()),
        }
    }
}

/// The file lists and stamps that members may read: those created by members' `Survey` requests.
/// Other lists would reveal other users' files and the digests that give access to them.
#[derive(Debug, Default)]
pub(super) struct SurveyedIds(Mutex<VecDeque<Digest>>);

impl SurveyedIds {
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
    /// Checks that the input `kind` may be read, and returns the spec with which to locate it.
    /// Blocks.
    pub(super) fn authorize_input(
        &self,
        spec: &JobSpec,
        kind: InputKind,
        trust: Trust,
    ) -> Result<JobSpec, ConfinementError> {
        let (mut spec, confinement) = (spec.clone(), &self.context.confinement);
        if trust == Trust::Remote {
            (self.context.credential_files).check_spec(&self.resolved_spec(&spec))?;
        }
        if trust == Trust::Confined {
            confinement.check_input(&self.resolved_spec(&spec), kind)?;
            if kind == InputKind::Weights {
                confinement.withhold_hub_token(&mut spec);
            }
        }
        Ok(spec)
    }

    /// Checks the files of a member's input that are read in place.
    pub(super) async fn check_member_files(
        &self,
        files: &Arc<PinnedFiles>,
        progress: &Arc<Progress>,
    ) -> anyhow::Result<()> {
        let context = Arc::clone(&self.context);
        let (files, progress) = (Arc::clone(files), Arc::clone(progress));
        let check = move || {
            let base = &context.spec_base_dir;
            (context.confinement).check_list(files.list(), base, &progress)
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
