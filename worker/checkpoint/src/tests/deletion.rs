//! Tests that deleting a checkpoint removes its own files and nothing else.

use std::os::unix::fs::symlink;

use super::*;

fn listing(folder: &Path) -> Vec<String> {
    let names = fs::read_dir(folder).unwrap();
    let name = |entry: std::io::Result<fs::DirEntry>| {
        entry.unwrap().file_name().to_str().unwrap().to_owned()
    };
    let mut names: Vec<_> = names.map(name).collect();
    names.sort();
    names
}

#[test]
fn delete_removes_the_folder_and_is_idempotent() {
    let root = tempfile::tempdir().unwrap();
    let (folder, manifest) = write_checkpoint(root.path(), 3);
    assert_eq!(
        delete(root.path(), &manifest).unwrap(),
        DeleteOutcome::FolderRemoved
    );
    assert!(!folder.exists());
    assert_eq!(listing(root.path()), ["fashion-1"]);
    for _ in 0..2 {
        assert_eq!(
            delete(root.path(), &manifest).unwrap(),
            DeleteOutcome::FolderRemoved
        );
    }
    let missing = root.path().join("nowhere");
    assert_eq!(
        delete(&missing, &manifest).unwrap(),
        DeleteOutcome::FolderRemoved
    );
    assert!(!missing.exists());
}

#[test]
fn interrupted_deletion_can_be_resumed() {
    let root = tempfile::tempdir().unwrap();
    let (folder, manifest) = write_checkpoint(root.path(), 3);
    fs::remove_file(folder.join(MANIFEST_FILE)).unwrap();
    fs::remove_file(folder.join(&manifest.slices[0].file)).unwrap();
    assert_eq!(
        delete(root.path(), &manifest).unwrap(),
        DeleteOutcome::FolderRemoved
    );
    assert!(!folder.exists());
}

#[test]
fn checkpoint_whose_manifest_was_never_written_is_deleted_by_its_attempt() {
    let root = tempfile::tempdir().unwrap();
    let (folder, manifest) = write_checkpoint(root.path(), 3);
    fs::remove_file(folder.join(MANIFEST_FILE)).unwrap();
    let other = "slice-g000009-a9.9-r0000-of-0001.safetensors";
    fs::write(folder.join(other), "of a zombie").unwrap();
    let checkpoint_id = (&manifest.job, manifest.step);
    let delete = |attempt| delete_slices(root.path(), checkpoint_id, attempt).unwrap();
    let own_attempt = (manifest.generation, manifest.attempt);
    assert_eq!(delete(own_attempt), DeleteOutcome::OtherFilesRemain);
    assert_eq!(listing(&folder), [other]);
    fs::remove_file(folder.join(other)).unwrap();
    assert_eq!(delete(own_attempt), DeleteOutcome::FolderRemoved);
    assert!(!folder.exists());
    assert_eq!(delete(own_attempt), DeleteOutcome::FolderRemoved);
}

#[test]
fn files_of_other_attempts_are_kept() {
    let root = tempfile::tempdir().unwrap();
    let (folder, manifest) = write_checkpoint(root.path(), 1);
    let other = "slice-g000009-a9.9-r0000-of-0001.safetensors";
    fs::write(folder.join(other), "of a zombie").unwrap();
    for _ in 0..2 {
        assert_eq!(
            delete(root.path(), &manifest).unwrap(),
            DeleteOutcome::OtherFilesRemain
        );
        assert_eq!(listing(&folder), [other]);
    }
}

#[test]
fn another_checkpoint_of_the_same_step_is_kept() {
    let root = tempfile::tempdir().unwrap();
    let (folder, kept) = write_checkpoint(root.path(), 1);
    let mut deleted = kept.clone();
    deleted.generation = Generation(2);
    deleted.slices[0].file = "slice-g000002-a1.3-r0000-of-0001.safetensors".to_owned();
    fs::write(folder.join(&deleted.slices[0].file), "abandoned").unwrap();
    assert_eq!(
        delete(root.path(), &deleted).unwrap(),
        DeleteOutcome::OtherFilesRemain
    );
    assert!(StoredCheckpoint::open(&folder, &read_manifest(&folder).unwrap()).is_ok());
    assert_eq!(listing(&folder).len(), 2);
}

#[test]
fn corrupt_manifest_is_deleted_with_its_checkpoint() {
    let root = tempfile::tempdir().unwrap();
    let (folder, manifest) = write_checkpoint(root.path(), 2);
    fs::write(folder.join(MANIFEST_FILE), "{").unwrap();
    assert_eq!(
        delete(root.path(), &manifest).unwrap(),
        DeleteOutcome::FolderRemoved
    );
    assert!(!folder.exists());
}

#[test]
fn links_are_removed_and_never_followed() {
    let root = tempfile::tempdir().unwrap();
    let (folder, manifest) = write_checkpoint(root.path(), 1);
    let slice = folder.join(&manifest.slices[0].file);
    let link_target = root.path().join("precious");
    fs::rename(&slice, &link_target).unwrap();
    symlink(&link_target, &slice).unwrap();
    assert_eq!(
        delete(root.path(), &manifest).unwrap(),
        DeleteOutcome::FolderRemoved
    );
    assert!(link_target.exists() && !folder.exists());

    // Replace the checkpoint's folder with a link, then the job's folder.
    let (folder, manifest) = write_checkpoint(root.path(), 1);
    let elsewhere = root.path().join("elsewhere");
    for link in [folder.clone(), folder.parent().unwrap().to_path_buf()] {
        fs::rename(&link, &elsewhere).unwrap();
        symlink(&elsewhere, &link).unwrap();
        let before = listing(&elsewhere);
        let message = delete(root.path(), &manifest).unwrap_err().to_string();
        assert!(
            message.starts_with(&format!("cannot open folder {}: ", link.display())),
            "{message}"
        );
        assert_eq!(listing(&elsewhere), before);
        fs::remove_file(&link).unwrap();
        fs::rename(&elsewhere, &link).unwrap();
    }
}

#[test]
fn nothing_outside_the_folder_is_deleted() {
    let root = tempfile::tempdir().unwrap();
    let (_, mut manifest) = write_checkpoint(root.path(), 1);
    let outside = root.path().join("fashion-1/outside");
    fs::write(&outside, "precious").unwrap();
    manifest.slices[0].file = "../outside".to_owned();
    let message = delete(root.path(), &manifest).unwrap_err().to_string();
    assert!(
        message.contains("which must be a name without folders"),
        "{message}"
    );
    assert!(outside.exists());
}

#[test]
fn folder_with_a_slice_name_is_reported_and_kept() {
    let root = tempfile::tempdir().unwrap();
    let (folder, manifest) = write_checkpoint(root.path(), 1);
    let slice = folder.join(&manifest.slices[0].file);
    fs::remove_file(&slice).unwrap();
    fs::create_dir(&slice).unwrap();
    let message = delete(root.path(), &manifest).unwrap_err().to_string();
    assert!(
        message.starts_with(&format!("cannot remove {}: ", slice.display())),
        "{message}"
    );
    assert!(slice.is_dir());
}
