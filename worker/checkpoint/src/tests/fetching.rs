//! Checkpoints that are fetched part by part.

use std::os::unix::fs::symlink;

use super::*;

fn part(root: &Path, file: &str, offset: u64) -> Result<Vec<u8>, CheckpointError> {
    read_part(root, &job(), StepIndex(1170), file, offset, 100)
}

fn fetched(root: &Path, manifest: &Manifest) -> Vec<Vec<u8>> {
    let whole = |slice: &SliceRecord| {
        let mut bytes = Vec::new();
        while (bytes.len() as u64) < slice.bytes {
            bytes.extend(part(root, &slice.file, bytes.len() as u64).unwrap());
        }
        bytes
    };
    manifest.slices.iter().map(whole).collect()
}

#[test]
fn model_that_was_fetched_is_the_one_that_is_exported_where_it_lies() {
    let root = tempfile::tempdir().unwrap();
    let (folder, manifest) = write_checkpoint(root.path(), 3);
    let (here, there) = (root.path().join("here"), root.path().join("there"));
    export(&folder, &there, Overwrite::Refuse).unwrap();
    let slices = fetched(root.path(), &manifest);
    export_fetched(&folder, manifest, slices, &here, Overwrite::Refuse).unwrap();
    assert_eq!(fs::read(here).unwrap(), fs::read(there).unwrap());
}

#[test]
fn what_was_changed_on_its_way_is_not_written() {
    let root = tempfile::tempdir().unwrap();
    let (folder, manifest) = write_checkpoint(root.path(), 2);
    let out = root.path().join("out");
    let right = fetched(root.path(), &manifest);
    let mut changed = right.clone();
    *changed[1].last_mut().unwrap() ^= 1;
    for slices in [changed, right[..1].to_vec()] {
        let manifest = manifest.clone();
        assert!(export_fetched(&folder, manifest, slices, &out, Overwrite::Refuse).is_err());
        assert!(!out.exists());
    }
}

#[test]
fn nothing_is_read_that_the_manifest_does_not_name() {
    let root = tempfile::tempdir().unwrap();
    let (folder, manifest) = write_checkpoint(root.path(), 1);
    let slice = &manifest.slices[0].file;
    assert!(part(root.path(), slice, 1 << 40).unwrap().is_empty());
    fs::write(folder.join("secret"), "key").unwrap();
    for other in ["secret", MANIFEST_FILE, "../../secret"] {
        assert!(part(root.path(), other, 0).is_err(), "{other}");
    }
    fs::remove_file(folder.join(slice)).unwrap();
    symlink(folder.join("secret"), folder.join(slice)).unwrap();
    assert!(part(root.path(), slice, 0).is_err(), "a link is no slice");
    let elsewhere = root.path().join("elsewhere");
    fs::rename(root.path().join("fashion-1"), &elsewhere).unwrap();
    symlink(&elsewhere, root.path().join("fashion-1")).unwrap();
    assert!(
        part(root.path(), slice, 0).is_err(),
        "nor is a folder of a job one"
    );
}

fn export_fetched(
    folder: &std::path::Path,
    manifest: crate::Manifest,
    slices: Vec<Vec<u8>>,
    out: &std::path::Path,
    overwrite: Overwrite,
) -> Result<crate::ExportReport, crate::CheckpointError> {
    let stored = crate::StoredCheckpoint::fetched(folder, &manifest, slices)?;
    crate::export_stored(&stored, manifest, out, overwrite)
}
