use std::os::unix::fs::symlink;

use convoy_collective::InProcess;
use tempfile::TempDir;

use super::*;

fn job() -> JobId {
    JobId::try_from("tiny-1".to_owned()).unwrap()
}

fn member(root: &Path) -> FolderDetector {
    FolderDetector::new(root.to_path_buf(), job())
}

/// Runs the detection on all members and asserts that they agree.
fn detect_all(members: &mut [FolderDetector], counter: u64) -> FolderLayout {
    let attempt = Attempt { term: 1, counter };
    let group = InProcess::group(u32::try_from(members.len()).unwrap());
    let layouts: Vec<FolderLayout> = std::thread::scope(|scope| {
        let members = members.iter_mut().zip(group);
        let threads: Vec<_> = members
            .map(|(member, group)| scope.spawn(move || member.detect(&group, attempt).unwrap()))
            .collect();
        let layouts = threads.into_iter().map(|thread| thread.join().unwrap());
        layouts.collect()
    });
    assert!(
        layouts.iter().all(|other| *other == layouts[0]),
        "{layouts:?}"
    );
    layouts[0].clone()
}

/// Simulates machines that share a file server: distinct folders whose job subfolder is the same.
fn mounts_of(server: &Path, machines: usize) -> Vec<TempDir> {
    let machines = (0..machines).map(|_| {
        let machine = tempfile::tempdir().unwrap();
        symlink(server, machine.path().join(job().as_str())).unwrap();
        machine
    });
    machines.collect()
}

#[test]
fn same_folder_is_shared_without_a_probe_file() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().join("not/yet/there");
    let mut members = [member(&root), member(&root), member(&root)];
    let layout = detect_all(&mut members, 1);
    assert_eq!(layout, FolderLayout::SHARED);
    assert_eq!(layout.readers(Rank(2)), [Rank(2)]);
    assert_eq!(fs::read_dir(&root).unwrap().count(), 0);
    assert_eq!(detect_all(&mut members[..1], 2), FolderLayout::SHARED);
}

#[test]
fn separate_folders_get_two_copies_and_fallback_readers() {
    let (first, second) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (first, second) = (first.path(), second.path());
    let mut members = [member(first), member(first), member(second), member(second)];
    let layout = detect_all(&mut members, 1);
    assert_eq!(layout.storage_mode, StorageMode::Copies([Rank(0), Rank(2)]));
    assert_eq!(layout.readers(Rank(0)), [Rank(0), Rank(2)]);
    assert_eq!(layout.readers(Rank(3)), [Rank(3), Rank(0)]);
    for folder in [first, second] {
        let jobs = fs::read_dir(folder).unwrap().map(|job| job.unwrap().path());
        let remaining: usize = jobs.map(|job| fs::read_dir(job).unwrap().count()).sum();
        assert_eq!(remaining, 0, "the file that was looked for is gone");
    }
}

#[test]
fn file_server_is_detected_and_the_result_is_passed_to_joiners() {
    let server = tempfile::tempdir().unwrap();
    let machines = mounts_of(server.path(), 3);
    let mut members: Vec<FolderDetector> =
        machines.iter().map(|mount| member(mount.path())).collect();
    assert_eq!(
        detect_all(&mut members, 1).storage_mode,
        StorageMode::SharedFolder
    );
    // From now on, a new probe would fail.
    for machine in &machines {
        fs::remove_file(machine.path().join(job().as_str())).unwrap();
    }
    members[0] = member(machines[0].path());
    assert_eq!(
        detect_all(&mut members, 2).storage_mode,
        StorageMode::SharedFolder
    );
    // Only the joiner remains, which learned the result from the others.
    members[1] = member(machines[1].path());
    members[2] = member(machines[2].path());
    assert_eq!(
        detect_all(&mut members, 4).storage_mode,
        StorageMode::SharedFolder
    );
    let fresh_members = &mut members[1..];
    fresh_members[0] = member(machines[1].path());
    fresh_members[1] = member(machines[2].path());
    let layout = detect_all(fresh_members, 5).storage_mode;
    assert_eq!(
        layout,
        StorageMode::Copies([Rank(0), Rank(1)]),
        "nobody remembers"
    );
}

#[test]
fn folder_that_cannot_be_created_is_not_shared() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("file");
    fs::write(&file, "").unwrap();
    let mut members = [member(&file), member(folder.path())];
    let layout = detect_all(&mut members, 1);
    assert_eq!(layout.storage_mode, StorageMode::Copies([Rank(0), Rank(1)]));
}
