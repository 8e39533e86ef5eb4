//! Tests of the disk faults: filling a disk and corrupting a checkpoint.

use std::collections::BTreeMap;

use convoy_checkpoint::{
    Digest, Dtype, FORMAT_VERSION, Manifest, SliceIdentity, TensorView, verify, weights_sha256,
    write_manifest, write_slice,
};
use convoy_common::ids::{Attempt, EpochIndex, Generation, Rank};

use super::*;

/// Space to allocate on the test's disk: more than other processes write in the meantime, and far
/// less than is free.
const FILL_BYTES: u64 = 64 << 20;

fn job() -> JobId {
    JobId::try_from("toy-1".to_owned()).unwrap()
}

/// Writes a checkpoint with one slice. Returns its folder and manifest.
fn write_checkpoint(root: &Path, step: u64) -> (PathBuf, Manifest) {
    let identity = SliceIdentity {
        job: job(),
        step: StepIndex(step),
        epoch: EpochIndex(0),
        generation: Generation(1),
        attempt: Attempt {
            term: 1,
            counter: 1,
        },
        rank: Rank(0),
        world: 1,
    };
    let weight = |name| TensorView {
        name,
        dtype: Dtype::F32,
        shape: &[100],
        bytes: &[7; 400],
    };
    let folder = checkpoint_folder(root, &job(), StepIndex(step));
    let slice = write_slice(
        &folder,
        &identity,
        &[weight("model.fc.weight")],
        &BTreeMap::new(),
    );
    let manifest = Manifest {
        format_version: FORMAT_VERSION,
        job: identity.job,
        step: identity.step,
        epoch: identity.epoch,
        generation: identity.generation,
        attempt: identity.attempt,
        slices: vec![slice.unwrap()],
        weights_sha256: Digest(weights_sha256([weight("fc.weight")])),
        is_final: false,
        holders: Vec::new(),
    };
    write_manifest(&folder, &manifest).unwrap();
    (folder, manifest)
}

#[test]
fn damaged_checkpoint_fails_verification_even_if_damaged_twice() {
    let root = tempfile::tempdir().unwrap();
    let (old, old_manifest) = write_checkpoint(root.path(), 10);
    let (new, new_manifest) = write_checkpoint(root.path(), 20);
    for _ in 0..2 {
        let slice = damage(root.path(), &job(), None).unwrap();
        assert_eq!(slice, new.join(&new_manifest.slices[0].file));
        verify(&new, &new_manifest).unwrap_err();
    }
    verify(&old, &old_manifest).unwrap();
    damage(root.path(), &job(), Some(StepIndex(10))).unwrap();
    verify(&old, &old_manifest).unwrap_err();
    damage(root.path(), &job(), Some(StepIndex(15))).unwrap_err();
}

#[test]
fn damaging_a_job_without_a_checkpoint_is_an_error() {
    let root = tempfile::tempdir().unwrap();
    let error = damage(root.path(), &job(), None).unwrap_err().to_string();
    let expected = format!("job toy-1 has no checkpoint in {}", root.path().display());
    assert!(error.starts_with(&expected), "{error}");
    let spec = root.path().join("toy-1/spec.json");
    let error = checkpoint_root(&job(), &spec).unwrap_err().to_string();
    assert!(
        error.starts_with("job toy-1 never ran on this node"),
        "{error}"
    );
}

#[test]
fn disk_is_filled_with_an_unlinked_file() {
    let folder = tempfile::tempdir().unwrap();
    let free = free_bytes(File::open(folder.path()).unwrap()).unwrap();
    let filler = fill(folder.path(), free.saturating_sub(FILL_BYTES)).unwrap();
    assert!(filler.bytes > 0 && filler.left_bytes < free, "{filler:?}");
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    let full = fill(folder.path(), u64::MAX).unwrap_err();
    assert!(matches!(full, DiskError::Full { .. }), "{full}");
}
