//! Tests of fetching a checkpoint in byte ranges with `read_part`.

use std::os::unix::fs::symlink;

use super::*;

fn fetch_part(root: &Path, file: &str, offset: u64) -> Result<Vec<u8>, CheckpointError> {
    read_part(root, &job(), StepIndex(1170), file, offset, 100)
}

fn fetch_slices(root: &Path, manifest: &Manifest) -> Vec<Vec<u8>> {
    let fetch_slice = |slice: &SliceRecord| {
        let mut bytes = Vec::new();
        while (bytes.len() as u64) < slice.bytes {
            bytes.extend(fetch_part(root, &slice.file, bytes.len() as u64).unwrap());
        }
        bytes
    };
    manifest.slices.iter().map(fetch_slice).collect()
}

#[test]
fn export_of_a_fetched_checkpoint_equals_a_direct_export() {
    let root = tempfile::tempdir().unwrap();
    let (folder, manifest) = write_checkpoint(root.path(), 3);
    let (fetched_export, direct_export) = (root.path().join("here"), root.path().join("there"));
    export(&folder, &direct_export, Overwrite::Refuse).unwrap();
    let slices = fetch_slices(root.path(), &manifest);
    export_fetched(
        &folder,
        manifest,
        slices,
        &fetched_export,
        Overwrite::Refuse,
    )
    .unwrap();
    assert_eq!(
        fs::read(fetched_export).unwrap(),
        fs::read(direct_export).unwrap()
    );
}

#[test]
fn checkpoint_corrupted_in_transit_is_not_exported() {
    let root = tempfile::tempdir().unwrap();
    let (folder, manifest) = write_checkpoint(root.path(), 2);
    let out = root.path().join("out");
    let intact = fetch_slices(root.path(), &manifest);
    let mut corrupt = intact.clone();
    *corrupt[1].last_mut().unwrap() ^= 1;
    for slices in [corrupt, intact[..1].to_vec()] {
        let manifest = manifest.clone();
        assert!(export_fetched(&folder, manifest, slices, &out, Overwrite::Refuse).is_err());
        assert!(!out.exists());
    }
}

#[test]
fn only_files_listed_in_the_manifest_can_be_read() {
    let root = tempfile::tempdir().unwrap();
    let (folder, manifest) = write_checkpoint(root.path(), 1);
    let slice = &manifest.slices[0].file;
    assert!(fetch_part(root.path(), slice, 1 << 40).unwrap().is_empty());
    fs::write(folder.join("secret"), "key").unwrap();
    for other in ["secret", MANIFEST_FILE, "../../secret"] {
        assert!(fetch_part(root.path(), other, 0).is_err(), "{other}");
    }
    fs::remove_file(folder.join(slice)).unwrap();
    symlink(folder.join("secret"), folder.join(slice)).unwrap();
    assert!(
        fetch_part(root.path(), slice, 0).is_err(),
        "a link is no slice"
    );
    let elsewhere = root.path().join("elsewhere");
    fs::rename(root.path().join("fashion-1"), &elsewhere).unwrap();
    symlink(&elsewhere, root.path().join("fashion-1")).unwrap();
    assert!(
        fetch_part(root.path(), slice, 0).is_err(),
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
    let stored = crate::StoredCheckpoint::from_fetched(folder, &manifest, slices)?;
    crate::export_stored(&stored, manifest, out, overwrite)
}
