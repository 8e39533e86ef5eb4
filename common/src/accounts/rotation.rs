//! Tracks a *rotation*: the replacement of the cluster's certificate authority, in three steps.
//!
//! **Invariant:** only the authorities' fingerprints are stored, never their keys. A step begins
//! once all hosts have completed the previous one, so any two hosts always trust each other's
//! credentials.

use serde::{Deserialize, Serialize};

use crate::inputs::Digest;

/// A rotation that is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// The fingerprint of the authority that is replaced.
    pub old: Digest,
    /// The fingerprint of its successor.
    pub new: Digest,
    pub step: RotationStep,
}

/// The steps of a rotation, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
pub enum RotationStep {
    #[strum(to_string = "step 1 of 3: trusting the new certificate authority")]
    Trust,
    #[strum(to_string = "step 2 of 3: replacing certificates and worker tokens")]
    Sign,
    #[strum(to_string = "step 3 of 3: retiring the old certificate authority")]
    Retire,
}

impl Rotation {
    /// The authorities that hosts trust in this step. The first one signs new certificates.
    #[must_use]
    pub fn trusted(self) -> Vec<Digest> {
        match self.step {
            RotationStep::Trust => vec![self.old, self.new],
            RotationStep::Sign => vec![self.new, self.old],
            RotationStep::Retire => vec![self.new],
        }
    }

    /// The rotation at its next step, or `None` after the last step.
    pub(super) fn next(self) -> Option<Self> {
        let step = match self.step {
            RotationStep::Trust => RotationStep::Sign,
            RotationStep::Sign => RotationStep::Retire,
            RotationStep::Retire => return None,
        };
        Some(Self { step, ..self })
    }
}
