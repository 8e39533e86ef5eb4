//! Golden-file samples of pinned inputs and of newer stored spec fields.

use convoy_common::inputs::{Digest, InputKind};

use super::super::fixtures::*;
use crate::Cluster;
use crate::command::Command;
use crate::version::ClusterVersion;

pub(super) fn pin() -> Command {
    Command::PinInputs {
        job: job("digits-1"),
        pins: [
            (InputKind::Weights, Digest([1; 32])),
            (InputKind::Data, Digest([2; 32])),
        ]
        .into(),
    }
}

/// One job with inputs pinned by a node, and one with an upload. Cluster version 4 rejects both.
pub(super) fn pinned_state() -> Cluster {
    let mut scenario = Scenario::submitted();
    let mut uploaded = serde_json::to_value(spec()).unwrap();
    uploaded["uploads"] = serde_json::json!({ "network": Digest([3; 32]) });
    let submit = Command::SubmitJob {
        request: Default::default(),
        spec: serde_json::from_value(uploaded).unwrap(),
        workers: 1,
    };
    for version in [ClusterVersion::RESUMABLE, ClusterVersion::PORTABLE] {
        scenario.apply_ok(Command::SetClusterVersion { version });
        for command in [pin(), submit.clone()] {
            assert_eq!(
                scenario.cluster.apply(command).is_ok(),
                version == ClusterVersion::PORTABLE
            );
        }
    }
    scenario.cluster
}

/// A state with a job whose stored spec sets `key`, which cluster version 4 rejects.
pub(super) fn state_with(key: &str, value: u32) -> Cluster {
    let mut scenario = Scenario::submitted();
    let mut stored = serde_json::to_value(spec()).unwrap();
    stored[key] = value.into();
    let submit = Command::SubmitJob {
        request: Default::default(),
        spec: serde_json::from_value(stored).unwrap(),
        workers: 1,
    };
    for version in [ClusterVersion::RESUMABLE, ClusterVersion::PORTABLE] {
        scenario.apply_ok(Command::SetClusterVersion { version });
        assert_eq!(
            scenario.cluster.apply(submit.clone()).is_ok(),
            version == ClusterVersion::PORTABLE
        );
    }
    scenario.cluster
}
