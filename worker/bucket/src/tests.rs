//! Tests of uploads, retention and removal, on a mock bucket.

mod node_files;

use std::{fs, thread};

use convoy_checkpoint::{
    CheckpointError, Digest, Dtype, FORMAT_VERSION, MANIFEST_FILE, Manifest, SliceIdentity,
    TensorView, write_slice,
};
use convoy_common::ids::{EpochIndex, Generation, JobId, Rank};
use convoy_stores::Cancellation;
use convoy_stores::mock::{MockBucket, Outage, WriteFault};
use tempfile::TempDir;

use super::listing::PROVISIONAL_RECORD;
use super::*;

const OWN: &str = "toy-1.a";

struct Fixture {
    mock: MockBucket,
    bucket: CheckpointBucket,
}

/// An epoch has ten steps, and the job a hundred.
fn checkpoint(step: u64) -> (Manifest, TempDir) {
    checkpoint_with(step, 1, &[])
}

/// Two slices of three parts each.
fn large_checkpoint() -> (Manifest, TempDir) {
    let bytes = Vec::from_iter(0..=250).repeat(68_000);
    let tensor = TensorView {
        name: "model.weight",
        dtype: Dtype::F32,
        shape: &[bytes.len() / 4],
        bytes: &bytes,
    };
    checkpoint_with(1, 2, &[tensor])
}

fn checkpoint_with(step: u64, world: u32, tensors: &[TensorView<'_>]) -> (Manifest, TempDir) {
    let folder = TempDir::new().unwrap();
    let identity = SliceIdentity {
        job: JobId::try_from("toy-1".to_owned()).unwrap(),
        step: StepIndex(step),
        epoch: EpochIndex(step as u32 / 10),
        generation: Generation(1),
        attempt: Attempt::default(),
        rank: Rank(0),
        world,
    };
    let slices = Vec::from_iter((0..world).map(|rank| {
        let identity = SliceIdentity {
            rank: Rank(rank),
            ..identity.clone()
        };
        write_slice(folder.path(), &identity, tensors, &BTreeMap::new()).unwrap()
    }));
    let manifest = Manifest {
        format_version: FORMAT_VERSION,
        slices,
        job: identity.job,
        step: identity.step,
        epoch: identity.epoch,
        generation: identity.generation,
        attempt: identity.attempt,
        weights_sha256: Digest([0; 32]),
        is_final: step == 100,
        holders: Vec::new(),
    };
    (manifest, folder)
}

impl Fixture {
    fn with(steps: &[u64]) -> Self {
        let mock = MockBucket::start();
        let bucket =
            CheckpointBucket::open("s3://b/runs", &mock.variables().into_iter().collect()).unwrap();
        let fixture = Self { mock, bucket };
        steps.iter().for_each(|step| fixture.upload(OWN, *step));
        fixture
    }

    fn upload(&self, folder: &str, step: u64) {
        self.try_upload(folder, step).unwrap();
    }

    /// The record is the step.
    fn try_upload(&self, folder: &str, step: u64) -> anyhow::Result<()> {
        let (manifest, local) = checkpoint(step);
        self.bucket.upload(
            folder,
            &manifest,
            local.path(),
            &[step as u8],
            &Cancellation::default(),
        )
    }

    fn record(&self) -> Option<Vec<u8>> {
        let folder = self.bucket.folder(OWN).unwrap();
        self.bucket.read_record(&folder).unwrap()
    }

    fn key_with(&self, part: &str) -> Option<String> {
        self.mock.keys().into_iter().rfind(|key| key.contains(part))
    }

    /// Returns the steps in the bucket, and the revision of its record.
    fn commit(&self, revision: u8, kept: &[u64]) -> (Vec<u64>, u8) {
        let attempt = Attempt {
            term: 1,
            counter: revision.into(),
        };
        let kept = kept.iter().map(|step| (*step, 1)).collect();
        let _ = self
            .bucket
            .commit(OWN, attempt, &[revision], &kept, Some(5));
        (self.steps(OWN), self.record().unwrap()[0])
    }

    fn steps(&self, folder: &str) -> Vec<u64> {
        let listed = self.bucket.folder(folder).unwrap();
        listed.complete().map(|name| name.step).collect()
    }
}

#[test]
fn newest_upload_and_its_record_stay_until_a_newer_one_is_complete() {
    let fixture = Fixture::with(&[1, 2]);
    assert_eq!(fixture.commit(1, &[1, 2]), (vec![1, 2], 1));
    let (manifest, local) = checkpoint(3);
    std::fs::write(local.path().join(&manifest.slices[0].file), "damaged").unwrap();
    assert!(
        fixture
            .bucket
            .upload(OWN, &manifest, local.path(), &[], &Cancellation::default())
            .is_err()
    );
    assert_eq!(fixture.commit(2, &[1, 3]), (vec![1, 2], 1));
    fixture.upload(OWN, 3);
    assert_eq!(fixture.commit(3, &[1, 3]), (vec![1, 3], 3));
}

#[test]
fn late_order_changes_nothing() {
    let fixture = Fixture::with(&[1, 2]);
    fixture.commit(2, &[1, 2]);
    assert_eq!(fixture.commit(1, &[2]), (vec![1, 2], 2));
}

#[test]
fn retention_spares_milestones_and_what_other_jobs_have_or_need() {
    let fixture = Fixture::with(&[1, 2, 50, 51, 60]);
    fixture.upload("toy-1.b", 2);
    fixture.bucket.mark_continued(OWN, StepIndex(1)).unwrap();
    assert_eq!(fixture.commit(1, &[60]).0, [1, 50, 60]);
    assert_eq!(fixture.steps("toy-1.b"), [2]);
    fixture
        .bucket
        .clean(OWN, &KeepCheckpoints::Nothing, false, false)
        .unwrap();
    assert_eq!(fixture.steps(OWN), [1, 50, 60]);
}

#[test]
fn slices_without_a_manifest_go_once_a_newer_checkpoint_is_complete() {
    let fixture = Fixture::with(&[1]);
    let fault = Some(WriteFault::FailsPrecondition);
    fixture.mock.set_write_fault(MANIFEST_FILE, fault);
    for step in [2, 3, 5] {
        fixture.try_upload(OWN, step).unwrap_err();
    }
    fixture.mock.set_write_fault("", None);
    fixture.upload(OWN, 4);
    fixture.bucket.mark_continued(OWN, StepIndex(4)).unwrap();
    // Steps 3 and 5 are retained, so their uploads may still be completed.
    assert_eq!(fixture.commit(1, &[3, 4, 5]).0, [1, 4]);
    let has_slices = |step| fixture.key_with(&format!("step-{step:08}")).is_some();
    assert_eq!([2, 3, 5].map(has_slices), [false, true, true]);
}

#[test]
fn inherited_checkpoint_is_found_and_verified() {
    let (fixture, local) = (Fixture::with(&[1]), TempDir::new().unwrap());
    let mut manifest = checkpoint(1).0;
    manifest.job = JobId::try_from("toy-2".to_owned()).unwrap();
    fixture.bucket.download(&manifest, local.path()).unwrap();
    let zeros = vec![0; manifest.slices[0].bytes as usize];
    fixture
        .mock
        .put(&fixture.key_with("slice-").unwrap(), zeros);
    let error = fixture
        .bucket
        .download(&manifest, local.path())
        .unwrap_err();
    assert!(error.to_string().ends_with("is damaged"), "{error}");
    fixture.upload("toy-2.b", 1);
    fixture.bucket.download(&manifest, local.path()).unwrap();
}

#[test]
fn removal_keeps_models_on_request_and_unknown_objects_always() {
    let fixture = Fixture::with(&[1, 2, 100]);
    fixture.commit(1, &[1, 2, 100]);
    fixture.mock.put("runs/toy-1.a/notes.txt", Vec::new());
    let remove = |keep, dry_run| {
        let listed = fixture.bucket.folder(OWN).unwrap();
        fixture
            .bucket
            .remove(&listed, &keep, false, dry_run)
            .unwrap()
    };
    remove(KeepCheckpoints::Nothing, true);
    remove(KeepCheckpoints::FinalAnd(vec![StepIndex(2)]), false);
    assert_eq!(fixture.steps(OWN), [2, 100]);
    remove(KeepCheckpoints::Nothing, false);
    assert_eq!(fixture.mock.keys(), ["runs/toy-1.a/notes.txt"]);
}

#[test]
fn rollback_replaces_the_record_that_offers_abandoned_steps() {
    let fixture = Fixture::with(&[1, 2]);
    fixture.commit(1, &[1, 2]);
    assert_eq!(fixture.commit(2, &[1]).1, 2);
}

#[test]
fn slice_that_the_bucket_did_not_store_gets_no_manifest_and_is_uploaded_again() {
    for fault in [WriteFault::FailsPrecondition, WriteFault::DropsLastByte] {
        let fixture = Fixture::with(&[1]);
        fixture.commit(1, &[1]);
        fixture.mock.set_write_fault("slice-", Some(fault));
        fixture.try_upload(OWN, 100).unwrap_err();
        assert_eq!(fixture.key_with("-final/manifest"), None);
        assert_eq!(fixture.commit(2, &[100]), (vec![1], 1));

        fixture.mock.set_write_fault("", None);
        fixture.upload(OWN, 100);
        assert_eq!(fixture.commit(3, &[100]), (vec![100], 3));
        let (manifest, local) = checkpoint(100);
        fixture.bucket.download(&manifest, local.path()).unwrap();
    }
}

#[test]
fn manifest_without_its_slices_is_no_checkpoint_and_replaces_none() {
    let fixture = Fixture::with(&[1]);
    fixture.commit(1, &[1]);
    fixture.upload(OWN, 100);
    let slice = fixture.key_with("-final/slice-").unwrap();
    fixture.mock.delete(&slice);
    assert_eq!(fixture.commit(2, &[100]), (vec![1], 1));
    let one_of_two = slice.replace("of-0001", "of-0002");
    fixture.mock.put(&one_of_two, Vec::new());
    assert_eq!(fixture.commit(3, &[100]), (vec![1], 1));
}

#[test]
fn first_checkpoint_has_a_record_as_soon_as_it_is_complete() {
    let fixture = Fixture::with(&[]);
    let fault = Some(WriteFault::FailsPrecondition);
    fixture.mock.set_write_fault(MANIFEST_FILE, fault);
    fixture.try_upload(OWN, 1).unwrap_err();
    assert_eq!(fixture.record(), None);

    fixture.mock.set_write_fault("", None);
    fixture.upload(OWN, 2);
    assert_eq!(fixture.record(), Some(vec![2]));
    assert_eq!(fixture.commit(7, &[2]), (vec![2], 7));
    assert_eq!(fixture.key_with(PROVISIONAL_RECORD), None);
}

#[test]
fn probe_names_a_refused_write_and_warns_of_versioning() {
    let Fixture { mock, bucket } = Fixture::with(&[]);
    assert_eq!(bucket.probe().unwrap(), None);
    mock.enable_versions();
    assert!(bucket.probe().unwrap().unwrap().contains("still stored"));
    for (fault, expected) in [
        (WriteFault::FailsPrecondition, "412"),
        (WriteFault::DropsLastByte, "wrong size"),
    ] {
        mock.set_write_fault("", Some(fault));
        let error = bucket.probe().unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert_eq!(mock.keys(), [""; 0]);
    }
}

#[test]
fn large_first_request_finds_the_region_of_the_bucket() {
    let fixture = Fixture::with(&[]);
    fixture.mock.set_region("eu-north-9");
    // More than the sockets buffer, so that sending it fails once the server has closed.
    let content = vec![7; 16 << 20];
    fixture.bucket.put("large", &content).unwrap();
    assert!(fixture.mock.get("runs/large") == Some(content));
}

/// Runs `transfer` while the bucket holds back all parts, until `parts` of them have met there.
fn with_parts_in_flight<T: Send>(
    mock: &MockBucket,
    parts: usize,
    transfer: impl FnOnce() -> T + Send,
) -> T {
    mock.limit_outages_to_parts(0);
    mock.set_outage(Some(Outage::Silent));
    thread::scope(|scope| {
        let transfer = scope.spawn(transfer);
        mock.wait_for_affected_requests(parts);
        mock.set_outage(None);
        transfer.join().unwrap()
    })
}

#[test]
fn all_parts_of_all_slices_move_at_once_in_both_directions() {
    let Fixture { mock, bucket } = Fixture::with(&[]);
    let (manifest, local) = large_checkpoint();
    let upload = || bucket.upload(OWN, &manifest, local.path(), &[], &Cancellation::default());
    with_parts_in_flight(&mock, 6, upload).unwrap();
    let copy = TempDir::new().unwrap();
    let download = || bucket.download(&manifest, copy.path());
    with_parts_in_flight(&mock, 6 + 6, download).unwrap();
    convoy_checkpoint::verify(copy.path(), &manifest).unwrap();
}

#[test]
fn large_slice_with_a_flipped_bit_is_not_stored() {
    let fixture = Fixture::with(&[]);
    let (manifest, local) = large_checkpoint();
    let damaged = &manifest.slices[1].file;
    let mut bytes = fs::read(local.path().join(damaged)).unwrap();
    bytes[1_000] ^= 1;
    fs::write(local.path().join(damaged), bytes).unwrap();
    let cancellation = Cancellation::default();
    let uploaded = (fixture.bucket).upload(OWN, &manifest, local.path(), &[], &cancellation);
    assert!(uploaded.unwrap_err().is::<CheckpointError>());
    assert_eq!(fixture.key_with(damaged), None);
    assert_eq!(fixture.key_with(MANIFEST_FILE), None);
}

#[test]
fn cancelled_upload_leaves_no_object_and_no_parts() {
    let Fixture { mock, bucket } = Fixture::with(&[]);
    let (manifest, local) = large_checkpoint();
    let cancellation = Cancellation::default();
    mock.limit_outages_to_parts(2);
    mock.set_outage(Some(Outage::Unavailable));
    thread::scope(|scope| {
        let upload = || bucket.upload(OWN, &manifest, local.path(), &[], &cancellation);
        let upload = scope.spawn(upload);
        mock.wait_for_affected_requests(1);
        cancellation.cancel();
        upload.join().unwrap().unwrap_err();
    });
    assert_eq!(mock.keys(), [""; 0]);
    assert_eq!(mock.unfinished_uploads(), 0);
}
