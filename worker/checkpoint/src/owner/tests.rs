use std::sync::Barrier;
use std::thread;

use convoy_common::ids::{Attempt, EpochIndex, Generation, Rank, StepIndex};

use super::*;
use crate::{Digest, FORMAT_VERSION, Manifest, SliceRecord, checkpoint_folder, write_manifest};

fn job() -> JobId {
    JobId::try_from("mine-1".to_owned()).unwrap()
}

fn with_claim<T>(
    root: &Path,
    token: u64,
    adoption: Adoption,
    call: fn(&FolderClaim<'_>) -> T,
) -> T {
    call(&FolderClaim {
        root,
        job: &job(),
        token: OwnerToken(token),
        adoption,
    })
}

fn claim(root: &Path, token: u64, adoption: Adoption) -> PathBuf {
    with_claim(root, token, adoption, |claim| claim.claim().unwrap())
}

fn find(root: &Path, token: u64, adoption: Adoption) -> Option<PathBuf> {
    with_claim(root, token, adoption, |claim| claim.find().unwrap())
}

/// Creates a root with a checkpoint but no owner file, as older builds did.
fn root_without_owner(is_final: bool) -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    let manifest = Manifest {
        format_version: FORMAT_VERSION,
        job: job(),
        step: StepIndex(5),
        epoch: EpochIndex(1),
        generation: Generation(1),
        attempt: Attempt::default(),
        slices: vec![SliceRecord {
            rank: Rank(0),
            file: "slice".to_owned(),
            bytes: 0,
            blake3: Digest([0; 32]),
        }],
        weights_sha256: Digest([0; 32]),
        is_final,
        holders: Vec::new(),
    };
    let folder = checkpoint_folder(root.path(), &job(), manifest.step);
    fs::create_dir_all(&folder).unwrap();
    write_manifest(&folder, &manifest).unwrap();
    root
}

#[test]
fn second_job_gets_a_fallback_root_and_keeps_it_after_the_first_is_removed() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path();
    assert_eq!(find(root, 1, Adoption::Always), None);
    assert_eq!(claim(root, 1, Adoption::Never), root);
    assert_eq!(find(root, 2, Adoption::Always), None);
    let fallback = root.join("repeated.0000000000000002");
    assert_eq!(claim(root, 2, Adoption::Always), fallback);
    assert_eq!(claim(root, 1, Adoption::Never), root);
    fs::remove_dir_all(root.join("mine-1")).unwrap();
    assert_eq!(claim(root, 2, Adoption::Never), fallback);
    assert_eq!(find(root, 2, Adoption::Never), Some(fallback));
}

#[test]
fn folder_without_an_owner_is_adopted_only_by_a_job_that_can_have_written_it() {
    for (is_final, adoption, is_adopted) in [
        (false, Adoption::Never, false),
        (false, Adoption::Unfinished, true),
        (true, Adoption::Unfinished, false),
        (true, Adoption::Always, true),
    ] {
        let folder = root_without_owner(is_final);
        let root = folder.path();
        assert_eq!(find(root, 1, adoption).is_some(), is_adopted);
        assert_eq!(claim(root, 1, adoption) == root, is_adopted);
        let is_marked = root.join("mine-1").join(OWNER_FILE).exists();
        assert_eq!(is_marked, is_adopted, "{is_final} {adoption:?}");
    }
}

#[test]
fn job_that_avoided_a_folder_does_not_adopt_it_once_it_has_checkpoints() {
    let root = root_without_owner(false);
    let fallback = claim(root.path(), 1, Adoption::Never);
    assert_eq!(claim(root.path(), 1, Adoption::Always), fallback);
}

#[test]
fn exactly_one_concurrent_claim_gets_the_default_folder() {
    const JOBS: u64 = 8;
    let root = tempfile::tempdir().unwrap();
    let start = Barrier::new(JOBS as usize);
    let (root, start) = (root.path(), &start);
    let roots: Vec<PathBuf> = thread::scope(|scope| {
        let spawn = |token| {
            scope.spawn(move || {
                start.wait();
                claim(root, token, Adoption::Never)
            })
        };
        let threads: Vec<_> = (0..JOBS).map(spawn).collect();
        threads
            .into_iter()
            .map(|handle| handle.join().unwrap())
            .collect()
    });
    assert_eq!(roots.iter().filter(|claimed| *claimed == root).count(), 1);
}
