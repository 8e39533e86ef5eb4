//! Tests of downloading checkpoint slices through the agent.

use std::collections::BTreeMap;
use std::path::Path;

use convoy_checkpoint::{
    Digest, Dtype, FORMAT_VERSION, Manifest, SliceIdentity, TensorView, checkpoint_folder,
    write_manifest, write_slice,
};
use convoy_common::ids::{Attempt, EpochIndex, Generation, JobId, Rank, StepIndex};
use convoy_proto::v1;
use convoy_proto::v1::log_read::Outcome;

use crate::coordinator::Coordinator;
use crate::processes::Agent;

/// Writes a checkpoint with one slice, and returns a request for that slice.
fn write_checkpoint(root: &Path) -> v1::SliceWanted {
    let identity = SliceIdentity {
        job: JobId::try_from("toy-1".to_owned()).unwrap(),
        step: StepIndex(10),
        epoch: EpochIndex(1),
        generation: Generation(1),
        attempt: Attempt {
            term: 1,
            counter: 1,
        },
        rank: Rank(0),
        world: 1,
    };
    let folder = checkpoint_folder(root, &identity.job, identity.step);
    let tensor = TensorView {
        name: "model.fc.weight",
        dtype: Dtype::U8,
        shape: &[4],
        bytes: b"abcd",
    };
    let slice = write_slice(&folder, &identity, &[tensor], &BTreeMap::new()).unwrap();
    let file = slice.file.clone();
    let manifest = Manifest {
        format_version: FORMAT_VERSION,
        job: identity.job,
        step: identity.step,
        epoch: identity.epoch,
        generation: identity.generation,
        attempt: identity.attempt,
        slices: vec![slice],
        weights_sha256: Digest([0; 32]),
        is_final: false,
        holders: Vec::new(),
    };
    write_manifest(&folder, &manifest).unwrap();
    v1::SliceWanted {
        job_id: "toy-1".to_owned(),
        step: 10,
        folder: folder.display().to_string(),
        file,
        offset: 0,
    }
}

#[tokio::test]
async fn only_slices_of_the_named_checkpoint_can_be_read() {
    let mut coordinator = Coordinator::start().await;
    let agent = Agent::start(&coordinator);
    let mut session = coordinator.session().await;
    let request = write_checkpoint(&agent.folder.path().join("checkpoints"));
    let Outcome::Part(part) = session.read_slice(request.clone()).await else {
        panic!("no part")
    };
    assert!(part.bytes.ends_with(b"abcd"));
    let other_file = v1::SliceWanted {
        file: "manifest.json".to_owned(),
        ..request.clone()
    };
    let other_folder = v1::SliceWanted {
        folder: "/etc".to_owned(),
        ..request.clone()
    };
    let other_job = v1::SliceWanted {
        job_id: "toy-2".to_owned(),
        ..request
    };
    for invalid in [other_file, other_folder, other_job] {
        let outcome = session.read_slice(invalid).await;
        assert!(matches!(outcome, Outcome::Failure(_)), "{outcome:?}");
    }
}
