//! Tests that on-disk corruption of a checkpoint is detected, and reported with the file and the
//! actual and expected values.

use std::os::unix::fs::symlink;

use super::*;

/// Returns the error for a corrupt checkpoint, after asserting that `open` and `verify` agree on
/// it.
fn expect_error(folder: &Path, manifest: &Manifest) -> CheckpointError {
    let error = try_open(folder, manifest).unwrap_err();
    let verify_error = verify(folder, manifest).unwrap_err();
    assert_eq!(error.to_string(), verify_error.to_string());
    error
}

fn try_open(folder: &Path, manifest: &Manifest) -> Result<(), CheckpointError> {
    StoredCheckpoint::open(folder, manifest).map(|_| ())
}

#[test]
fn every_flipped_bit_of_a_slice_is_detected() {
    let root = tempfile::tempdir().unwrap();
    let (folder, manifest) = write_checkpoint(root.path(), 3);
    let slice = &manifest.slices[1];
    let path = folder.join(&slice.file);
    let good = fs::read(&path).unwrap();
    for bit in 0..good.len() * 8 {
        let mut bytes = good.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        fs::write(&path, &bytes).unwrap();
        let found = blake3::hash(&bytes).to_hex();
        let expected = format!(
            "checksum mismatch: checkpoint file {} has BLAKE3 {found}; the manifest says {}. The file was modified, or the disk is failing",
            path.display(),
            slice.blake3
        );
        let error = try_open(&folder, &manifest).unwrap_err();
        assert_eq!(error.to_string(), expected, "bit {bit}");
    }
}

#[test]
fn every_flipped_bit_of_a_manifest_is_detected_or_harmless() {
    let root = tempfile::tempdir().unwrap();
    let (folder, manifest) = write_checkpoint(root.path(), 2);
    let path = folder.join(MANIFEST_FILE);
    let good = fs::read(&path).unwrap();
    let mut harmless = 0;
    for bit in 0..good.len() * 8 {
        let mut bytes = good.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        fs::write(&path, &bytes).unwrap();
        let read = read_manifest(&path);
        if read.as_ref().is_ok_and(|read| *read == manifest) {
            // The flip only turned a hex digit of a digest to upper case.
            harmless += 1;
            continue;
        }
        let error = read
            .and_then(|read| try_open(&folder, &read))
            .expect_err("a changed manifest");
        let message = error.to_string();
        assert!(
            message.contains(&folder.display().to_string()),
            "bit {bit}: {message}"
        );
    }
    assert!(harmless < 3 * 64, "{harmless}");
}

#[test]
fn swapped_slices_are_detected() {
    let root = tempfile::tempdir().unwrap();
    let (folder, manifest) = write_checkpoint(root.path(), 2);
    let [first, second] = [0, 1].map(|index| folder.join(&manifest.slices[index].file));
    let bytes = fs::read(&first).unwrap();
    fs::rename(&second, &first).unwrap();
    fs::write(&second, bytes).unwrap();
    let message = expect_error(&folder, &manifest).to_string();
    assert!(
        message.starts_with(&format!("checkpoint file {} has ", first.display())),
        "{message}"
    );
}

#[test]
fn slice_with_trailing_bytes_is_detected() {
    let root = tempfile::tempdir().unwrap();
    let (folder, manifest) = write_checkpoint(root.path(), 1);
    let slice = &manifest.slices[0];
    let path = folder.join(&slice.file);
    let mut bytes = fs::read(&path).unwrap();
    bytes.push(0);
    fs::write(&path, &bytes).unwrap();
    assert_eq!(
        expect_error(&folder, &manifest).to_string(),
        format!(
            "checkpoint file {} has {} bytes; the manifest says {}",
            path.display(),
            slice.bytes + 1,
            slice.bytes
        )
    );
}

#[test]
fn slice_must_be_a_regular_file() {
    let root = tempfile::tempdir().unwrap();
    let (folder, manifest) = write_checkpoint(root.path(), 1);
    let slice = &manifest.slices[0];
    let path = folder.join(&slice.file);
    let elsewhere = root.path().join("elsewhere");
    fs::rename(&path, &elsewhere).unwrap();
    let assert_reported_as = |file_kind: &str| {
        assert_eq!(
            expect_error(&folder, &manifest).to_string(),
            format!(
                "checkpoint file {} is {file_kind}; the manifest says it is a file of {} bytes",
                path.display(),
                slice.bytes
            )
        );
    };
    symlink(&elsewhere, &path).unwrap();
    assert_reported_as("a symbolic link");
    fs::remove_file(&path).unwrap();
    fs::create_dir(&path).unwrap();
    assert_reported_as("a folder");
    fs::remove_dir(&path).unwrap();
    rustix::fs::mknodat(
        rustix::fs::CWD,
        &path,
        rustix::fs::FileType::Fifo,
        rustix::fs::Mode::RUSR,
        0,
    )
    .unwrap();
    assert_reported_as("not a regular file");
}

#[test]
fn slice_of_another_attempt_is_rejected() {
    let root = tempfile::tempdir().unwrap();
    let (folder, manifest) = write_checkpoint(root.path(), 1);
    // The slice is intact and its digest matches, but the manifest names another attempt.
    let other = Manifest {
        attempt: Attempt {
            term: 1,
            counter: 5,
        },
        ..manifest.clone()
    };
    let error = try_open(&folder, &other).unwrap_err();
    let identity_text = |attempt| {
        format!("rank 0 of 1 of job fashion-1, step 1170, epoch 2, generation 3, attempt {attempt}")
    };
    assert_eq!(
        error.to_string(),
        format!(
            "checkpoint file {} belongs to {}; the manifest says it belongs to {}",
            folder.join(&manifest.slices[0].file).display(),
            identity_text("1.4"),
            identity_text("1.5")
        )
    );
}

#[test]
fn opened_checkpoint_is_unaffected_by_changes_on_disk() {
    let root = tempfile::tempdir().unwrap();
    let (folder, manifest) = write_checkpoint(root.path(), 2);
    let stored = StoredCheckpoint::open(&folder, &manifest).unwrap();
    fs::remove_dir_all(&folder).unwrap();
    let bias = stored.tensor("model.fc.bias").unwrap();
    assert_eq!(bias.bytes, model()[3].bytes);
    let error = stored.tensor("model.fc.weight").unwrap_err();
    assert_eq!(
        error.to_string(),
        format!("{} has no tensor \"model.fc.weight\"", folder.display())
    );
}

#[test]
fn checkpoint_with_more_slices_than_reader_threads_is_read() {
    let root = tempfile::tempdir().unwrap();
    let (folder, manifest) = write_checkpoint(root.path(), 40);
    let stored = StoredCheckpoint::open(&folder, &manifest).unwrap();
    assert_eq!(stored.tensors("").count(), model().len());
    fs::remove_file(folder.join(&manifest.slices[17].file)).unwrap();
    fs::remove_file(folder.join(&manifest.slices[5].file)).unwrap();
    let message = expect_error(&folder, &manifest).to_string();
    assert!(message.contains("r0005-of-0040"), "the first: {message}");
}
