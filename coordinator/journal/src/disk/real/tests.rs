//! Tests of the disk that is backed by real files.

use std::path::Path;

use super::*;

/// Several blocks, so that preparing takes more than one write.
const SPARE_BYTES: u64 = 3 << 20;

fn sorted_names(disk: &RealDisk) -> Vec<String> {
    let mut names = disk.list().unwrap();
    names.sort();
    names
}

fn spare_exists(folder: &Path) -> bool {
    folder.join(".spare").exists()
}

#[test]
fn locked_folder_error_names_the_owning_process() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("deep/data");
    let first = RealDisk::open(&path).unwrap();
    let error = RealDisk::open(&path).err().unwrap().to_string();
    assert!(
        error.contains(&format!("process {}", std::process::id())),
        "{error}"
    );
    assert!(error.contains("deep/data"), "{error}");
    drop(first);
    RealDisk::open(&path).unwrap();
}

#[test]
fn new_file_is_zeroed_and_can_be_written_and_resized() {
    let folder = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(folder.path()).unwrap();
    let mut file = disk.create("a", 5000).unwrap();
    let mut bytes = [1; 6000];
    assert_eq!(file.read_at(0, &mut bytes).unwrap(), 5000);
    assert!(bytes[..5000].iter().all(|byte| *byte == 0));
    file.write_at(4998, b"tail").unwrap();
    file.sync().unwrap();
    disk.sync_folder().unwrap();
    assert_eq!(file.len().unwrap(), 5002);
    let reopened = disk.open("a").unwrap();
    assert_eq!(reopened.read_at(4998, &mut bytes).unwrap(), 4);
    assert_eq!(&bytes[..4], b"tail");
    file.set_len(3).unwrap();
    assert_eq!(reopened.len().unwrap(), 3);
}

#[test]
fn create_fails_on_existing_name_but_rename_replaces_it() {
    let folder = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(folder.path()).unwrap();
    disk.create("a", 10).unwrap();
    for bytes in [0, 10] {
        let error = disk.create("a", bytes).err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
    }
    disk.create("b", 20).unwrap();
    disk.rename("b", "a").unwrap();
    assert_eq!(sorted_names(&disk), ["a"]);
    assert_eq!(disk.open("a").unwrap().len().unwrap(), 20);
    disk.remove("a").unwrap();
    assert_eq!(
        disk.open("a").err().unwrap().kind(),
        io::ErrorKind::NotFound
    );
    assert!(disk.free_bytes().unwrap() > 0);
}

#[test]
fn spare_file_is_used_only_for_a_matching_size() {
    let folder = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(folder.path()).unwrap();
    disk.prepare(SPARE_BYTES);
    disk.create("other", 100).unwrap();
    let file = disk.create("segment", SPARE_BYTES).unwrap();
    assert!(!spare_exists(folder.path()));
    assert_eq!(sorted_names(&disk), ["other", "segment"]);
    assert_eq!(file.len().unwrap(), SPARE_BYTES);
    let mut bytes = vec![1; 3 << 20];
    file.read_at(0, &mut bytes).unwrap();
    assert!(bytes.iter().all(|byte| *byte == 0));
}

#[test]
fn unused_spare_file_is_removed_on_close_and_open() {
    let folder = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(folder.path()).unwrap();
    disk.prepare(SPARE_BYTES);
    drop(disk);
    assert!(!spare_exists(folder.path()));
    // Simulate a spare file left by a killed process.
    fs::write(folder.path().join(".spare"), b"left").unwrap();
    let disk = RealDisk::open(folder.path()).unwrap();
    assert!(!spare_exists(folder.path()));
    assert!(sorted_names(&disk).is_empty());
}
