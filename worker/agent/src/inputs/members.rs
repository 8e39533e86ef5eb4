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
use serde::{Deserialize, Serialize};

use super::{Inputs, locked};
use crate::confinement::ConfinementError;

/// How many ids `SurveyedIds` remembers. A member reads a file list right after creating it, so a
/// short history is enough.
const MAX_SURVEYED: usize = 256;

/// How far a spec is trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    /// Submitted by an admin.
    Full,
    /// Submitted by an admin, according to another host. May read any file except credentials.
    Remote,
    /// Submitted by a member. May read only what `member_folders` allows.
    Confined,
}

impl Trust {
    pub(crate) fn new(is_confined: bool) -> Self {
        match is_confined {
            true => Self::Confined,
            false => Self::Full,
        }
    }

    /// The JSON of a spec for another agent, with the confinement flag if it needs one.
    pub(super) fn mark(self, spec: &impl Serialize) -> serde_json::Result<String> {
        let is_confined = self == Self::Confined;
        serde_json::to_string(&MarkedSpec { is_confined, spec })
    }

    /// Reverses [`Trust::mark`]. `self` is the caller's trust, which the flag can only lower. Any
    /// other text is returned as it is, for the spec's parser to judge.
    pub(super) fn unmark(self, json: &str) -> (Self, String) {
        match serde_json::from_str::<MarkedSpec<serde_json::Value>>(json) {
            Ok(marked) if marked.is_confined => (Self::Confined, marked.spec.to_string()),
            Ok(_) | Err(_) => (self, json.to_owned()),
        }
    }
}

/// A spec as one agent sends it to another, with a flag that marks a member's job.
#[derive(Serialize, Deserialize)]
struct MarkedSpec<S> {
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_confined: bool,
    #[serde(flatten)]
    spec: S,
}

/// The ids of the file lists and hash caches (stamps) that members may read: those created by
/// members' own `Survey` requests, which list an input's files on this node. Other lists would
/// reveal other users' files and the digests that give access to them.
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

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &str = r#"{"data":{"mean":0.1},"name":"a"}"#;
    const MARKED: &str = r#"{"is_confined":true,"data":{"mean":0.1},"name":"a"}"#;

    #[test]
    fn flag_is_the_first_key_and_only_in_confined_specs() {
        let spec: serde_json::Value = serde_json::from_str(PLAIN).unwrap();
        assert_eq!(Trust::Confined.mark(&spec).unwrap(), MARKED);
        assert_eq!(Trust::Full.mark(&spec).unwrap(), PLAIN);
        assert_eq!(Trust::Remote.mark(&spec).unwrap(), PLAIN);
    }

    #[test]
    fn flag_can_only_lower_the_trust() {
        let denied = MARKED.replace("true", "false");
        let repeated = MARKED.replace("true", r#"true,"is_confined":false"#);
        for trust in [Trust::Full, Trust::Remote, Trust::Confined] {
            assert_eq!(trust.unmark(MARKED), (Trust::Confined, PLAIN.to_owned()));
            for other in [PLAIN, &denied, &repeated, "{"] {
                assert_eq!(trust.unmark(other), (trust, other.to_owned()));
            }
        }
    }
}
