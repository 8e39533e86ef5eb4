use std::os::unix::fs::symlink;

use convoy_collective::InProcess;
use tempfile::TempDir;

use super::*;

fn job() -> JobId {
    JobId::try_from("tiny-1".to_owned()).unwrap()
}

fn member(root: &Path) -> Folders {
    Folders::new(root.to_path_buf(), job())
}

/// What each member of a group finds out; all the same.
fn found_by(members: &mut [Folders], counter: u64) -> Found {
    let attempt = Attempt { term: 1, counter };
    let group = InProcess::group(u32::try_from(members.len()).unwrap());
    let found: Vec<Found> = std::thread::scope(|scope| {
        let members = members.iter_mut().zip(group);
        let threads: Vec<_> = members
            .map(|(member, group)| scope.spawn(move || member.find_out(&group, attempt).unwrap()))
            .collect();
        let found = threads.into_iter().map(|thread| thread.join().unwrap());
        found.collect()
    });
    assert!(found.iter().all(|other| *other == found[0]), "{found:?}");
    found[0].clone()
}

/// Folders that look different, as those of machines do that share a file server: what lies in one job's is the same.
fn of_one_server(server: &Path, machines: usize) -> Vec<TempDir> {
    let machines = (0..machines).map(|_| {
        let machine = tempfile::tempdir().unwrap();
        symlink(server, machine.path().join(job().as_str())).unwrap();
        machine
    });
    machines.collect()
}

#[test]
fn members_with_one_folder_keep_checkpoints_together_and_leave_nothing_there() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().join("not/yet/there");
    let mut members = [member(&root), member(&root), member(&root)];
    let found = found_by(&mut members, 1);
    assert_eq!(found, Found::ONE);
    assert_eq!(found.readers(Rank(2)), [Rank(2)]);
    assert_eq!(fs::read_dir(&root).unwrap().count(), 0);
    assert_eq!(found_by(&mut members[..1], 2), Found::ONE);
}

#[test]
fn members_with_folders_of_their_own_keep_two_copies_and_any_of_them_may_have_one() {
    let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (one, other) = (one.path(), other.path());
    let mut members = [member(one), member(one), member(other), member(other)];
    let found = found_by(&mut members, 1);
    assert_eq!(found.keeping, StorageMode::Copies([Rank(0), Rank(2)]));
    assert_eq!(found.readers(Rank(0)), [Rank(0), Rank(2)]);
    assert_eq!(found.readers(Rank(3)), [Rank(3), Rank(0)]);
    for folder in [one, other] {
        let jobs = fs::read_dir(folder).unwrap().map(|job| job.unwrap().path());
        let left: usize = jobs.map(|job| fs::read_dir(job).unwrap().count()).sum();
        assert_eq!(left, 0, "the file that was looked for is gone");
    }
}

#[test]
fn folder_on_a_file_server_is_one_and_stays_so_for_whoever_comes_later() {
    let server = tempfile::tempdir().unwrap();
    let machines = of_one_server(server.path(), 3);
    let mut members: Vec<Folders> = machines.iter().map(|own| member(own.path())).collect();
    assert_eq!(found_by(&mut members, 1).keeping, StorageMode::SharedFolder);
    // Whoever looked again would find nothing now.
    for machine in &machines {
        fs::remove_file(machine.path().join(job().as_str())).unwrap();
    }
    members[0] = member(machines[0].path());
    assert_eq!(found_by(&mut members, 2).keeping, StorageMode::SharedFolder);
    // Only the newcomer is left, who has heard it from the others.
    members[1] = member(machines[1].path());
    members[2] = member(machines[2].path());
    assert_eq!(found_by(&mut members, 4).keeping, StorageMode::SharedFolder);
    let strangers = &mut members[1..];
    strangers[0] = member(machines[1].path());
    strangers[1] = member(machines[2].path());
    let found = found_by(strangers, 5).keeping;
    assert_eq!(
        found,
        StorageMode::Copies([Rank(0), Rank(1)]),
        "nobody remembers"
    );
}

#[test]
fn folder_that_cannot_be_made_is_nobody_elses() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("file");
    fs::write(&file, "").unwrap();
    let mut members = [member(&file), member(folder.path())];
    let found = found_by(&mut members, 1);
    assert_eq!(found.keeping, StorageMode::Copies([Rank(0), Rank(1)]));
}
