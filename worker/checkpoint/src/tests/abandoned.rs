//! Tests that the slices of uncommitted checkpoints are deleted, and no others.

use std::os::unix::fs::symlink;

use super::*;

/// The attempt of [`identity`] has the counter 4.
fn attempt(counter: u64) -> Attempt {
    Attempt { term: 1, counter }
}

/// Writes one of two slices, and no manifest.
fn write_one_slice(root: &Path, step: u64, counter: u64) -> PathBuf {
    let identity = SliceIdentity {
        step: StepIndex(step),
        attempt: attempt(counter),
        ..identity(0, 2)
    };
    let folder = checkpoint_folder(root, &job(), identity.step);
    let slice = write_slice(&folder, &identity, &[], &BTreeMap::new()).unwrap();
    folder.join(slice.file)
}

/// The newest complete checkpoint has step 2000 and the counter 6.
fn clean(root: &Path, recorded: &[(u64, &Path)]) -> Result<usize, CheckpointError> {
    let slice = |(step, path): &(u64, &Path)| {
        let name = path.file_name().unwrap().to_str().unwrap();
        (StepIndex(*step), name.to_owned())
    };
    let committed = CommittedCheckpoints {
        step: StepIndex(2000),
        attempt: attempt(6),
        slices: recorded.iter().map(slice).collect(),
    };
    delete_abandoned_slices(root, &job(), &committed)
}

#[test]
fn only_unlisted_slices_that_precede_the_complete_checkpoint_are_deleted() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    // The state no longer lists this checkpoint, like an old milestone or one of a lost cluster.
    let (folder, manifest) = write_checkpoint(root, 2);
    let write = |(step, counter)| write_one_slice(root, step, counter);
    let abandoned = [(10, 1), (20, 6), (1170, 3), (1500, 4), (2000, 5)].map(write);
    // These are committed, but have no manifest on this node yet.
    let [older, newest] = [(1500, 5), (2000, 6)].map(write);
    // These are being written, the second after a rollback.
    let [next, repeated] = [(2100, 6), (30, 7)].map(write);

    let recorded = [(1500, &*older), (2000, &*newest)];
    assert_eq!(clean(root, &recorded).unwrap(), abandoned.len());
    assert!(!abandoned.iter().any(|slice| slice.exists()));
    assert!(!abandoned[0].parent().unwrap().exists());
    for slice in [&older, &newest, &next, &repeated] {
        assert!(slice.exists(), "{slice:?}");
    }
    StoredCheckpoint::open(&folder, &manifest).unwrap();
    assert_eq!(clean(root, &recorded).unwrap(), 0);
}

#[test]
fn slices_behind_a_link_or_beside_an_unreadable_manifest_stay_as_do_a_scripts_files() {
    let (root, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let root = root.path();
    let undecided = write_one_slice(root, 10, 1);
    fs::write(undecided.with_file_name(MANIFEST_FILE), "{").unwrap();
    let abandoned = write_one_slice(root, 20, 1);
    let output = abandoned.with_file_name("grid.png");
    fs::write(&output, "of the script").unwrap();
    let linked = write_one_slice(outside.path(), 30, 1);
    let link = checkpoint_folder(root, &job(), StepIndex(30));
    symlink(linked.parent().unwrap(), link).unwrap();

    clean(root, &[]).unwrap_err();
    assert!(undecided.exists() && output.exists() && linked.exists());
    assert!(!abandoned.exists());
}

#[test]
fn partial_slice_is_deleted_only_once_its_writer_has_ended() {
    let root = tempfile::tempdir().unwrap();
    let slice = write_one_slice(root.path(), 10, 1);
    // File systems without `O_TMPFILE` have such names.
    let partial = slice.with_file_name(".slice.unknown-1-0.convoy.tmp");
    let writer = fs::File::create(&partial).unwrap();
    writer.set_modified(std::time::UNIX_EPOCH).unwrap();
    writer.lock().unwrap();
    clean(root.path(), &[]).unwrap();
    assert!(partial.exists());
    writer.unlock().unwrap();
    clean(root.path(), &[]).unwrap();
    assert!(!slice.parent().unwrap().exists());
}
