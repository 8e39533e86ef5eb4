//! Tests the errors and exit codes of coordinators whose data folder is corrupt, empty or on a full
//! disk.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use convoy_client::{ClientError, CoordinatorsClient};
use harness::coordinators::Coordinators;
use harness::{binary, signal};

use crate::cluster::{Cluster, spec};
use crate::machine::mount_namespace;

const SEGMENT: &str = "log-00000000000000000001.wal";

/// Length of a segment, as it is preallocated.
const SEGMENT_BYTES: u64 = 64 << 20;

/// A reversible corruption of a data folder.
struct Corruption {
    name: &'static str,
    apply: fn(&Path),
    undo: fn(&Path),
    /// The prefix and suffix of the error message that follows the folder's name.
    expected: (&'static str, &'static str),
}

const REPLACE_HINT: &str =
    "or replace this coordinator with one that has a new id and an empty data folder";

const CORRUPTIONS: &[Corruption] = &[
    Corruption {
        name: "the only segment is missing",
        apply: |folder| hide(folder, SEGMENT),
        undo: |folder| unhide(folder, SEGMENT),
        expected: (
            "the log (log-*.wal) is missing; restore the file, ",
            REPLACE_HINT,
        ),
    },
    Corruption {
        name: "a byte in the middle of a segment is flipped",
        apply: |folder| flip_bit(folder, 160),
        undo: |folder| flip_bit(folder, 160),
        expected: (
            "log-00000000000000000001.wal is damaged at byte 128: checksum mismatch in a record's payload, in data that \
             had already been synced to disk (entries 1 to ",
            REPLACE_HINT,
        ),
    },
    Corruption {
        name: "a segment is cut",
        apply: |folder| set_len(folder, SEGMENT_BYTES - 1),
        undo: |folder| set_len(folder, SEGMENT_BYTES),
        expected: (
            "log-00000000000000000001.wal was truncated or extended: it is 67108863 bytes long and should be 67108864; ",
            REPLACE_HINT,
        ),
    },
    Corruption {
        name: "the file with the folder's birth is missing",
        apply: |folder| hide(folder, "births.bin"),
        undo: |folder| unhide(folder, "births.bin"),
        expected: (
            "the data folder holds a Raft log up to entry ",
            ", but births.bin is missing; restore the file, or replace this coordinator with a new one",
        ),
    },
    Corruption {
        name: "a segment is none of ours",
        apply: |folder| flip_bit(folder, 0),
        undo: |folder| flip_bit(folder, 0),
        expected: (
            "log-00000000000000000001.wal is damaged or is not a Convoy log segment: it begins with [",
            REPLACE_HINT,
        ),
    },
    Corruption {
        name: "everything is gone",
        apply: |folder| fs::rename(folder, folder.with_extension("hidden")).unwrap(),
        undo: |folder| {
            fs::remove_dir_all(folder).unwrap();
            fs::rename(folder.with_extension("hidden"), folder).unwrap();
        },
        expected: (
            "is empty. If this is the first start of a new cluster, start each of its coordinators once with --create-cluster. ",
            "then start the coordinator with the new id and `join = true`",
        ),
    },
];

fn hide(folder: &Path, name: &str) {
    fs::rename(folder.join(name), folder.with_extension("hidden")).unwrap();
}

fn unhide(folder: &Path, name: &str) {
    fs::rename(folder.with_extension("hidden"), folder.join(name)).unwrap();
}

fn segment(folder: &Path) -> File {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .open(folder.join(SEGMENT));
    file.unwrap()
}

fn flip_bit(folder: &Path, offset: u64) {
    let file = segment(folder);
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
}

fn set_len(folder: &Path, bytes: u64) {
    segment(folder).set_len(bytes).unwrap();
}

fn caught_up_follower(cluster: &Cluster) -> u64 {
    cluster.wait_until_caught_up();
    let leader = cluster.leader();
    let ids = cluster.coordinators.ids();
    ids.into_iter().find(|id| *id != leader).unwrap()
}

#[test]
fn corrupt_folder_is_rejected_with_location_and_hint_and_left_unchanged() {
    let mut cluster = Cluster::start();
    cluster.submit("first");
    let id = caught_up_follower(&cluster);
    cluster.coordinators.kill(&[id]);
    let folder = cluster.coordinators.data_folder(id);
    for Corruption {
        name,
        apply,
        undo,
        expected: (prefix, suffix),
    } in CORRUPTIONS
    {
        apply(&folder);
        let (status, output) = cluster.coordinators.run_to_exit(id, &[]);
        undo(&folder);
        assert_eq!(status.code(), Some(1), "{name}: {output}");
        let folder_name = folder.display().to_string();
        let last_line = output.lines().last().unwrap_or_default();
        let message = last_line.strip_prefix("error: ").unwrap_or(last_line);
        let message = message
            .strip_prefix(folder_name.as_str())
            .unwrap_or(message);
        let message = message.trim_start_matches([':', ' ']);
        assert!(message.starts_with(prefix), "{name}: {last_line}");
        assert!(message.ends_with(suffix), "{name}: {last_line}");
        assert!(!output.contains("panicked"), "{name}: {output}");
    }
    // With all corruptions undone, the coordinator starts again.
    cluster.coordinators.restart(id);
    cluster.wait_until_caught_up();
}

#[test]
fn garbage_after_the_log_is_truncated_on_restart() {
    let mut cluster = Cluster::start();
    cluster.submit("first");
    let id = caught_up_follower(&cluster);
    cluster.coordinators.kill(&[id]);
    let file = segment(&cluster.coordinators.data_folder(id));
    file.write_all_at(&[7; 300], SEGMENT_BYTES / 2).unwrap();
    cluster.coordinators.restart(id);
    cluster.submit("second");
    cluster.wait_until_caught_up();
    let log = cluster.coordinators.log(id);
    assert!(log.contains("discarded an incomplete write"), "{log}");
}

#[test]
fn coordinator_that_lost_its_folder_is_rejected_and_rejoins_under_a_new_id() {
    let mut cluster = Cluster::start();
    cluster.submit("first");
    let old_id = caught_up_follower(&cluster);
    cluster.coordinators.kill(&[old_id]);
    fs::remove_dir_all(cluster.coordinators.data_folder(old_id)).unwrap();
    // If the operator wrongly uses `--create-cluster`, the peers reject this coordinator.
    let (status, output) = cluster
        .coordinators
        .run_to_exit(old_id, &["--create-cluster"]);
    let last_line = output.lines().last().unwrap_or_default();
    assert!(last_line.starts_with("error: coordinator "), "{output}");
    // The error depends on what a peer notices first: the missing entries or the new storage id.
    let reasons = [
        "the disk lost synced writes. Empty the data folder and rejoin under a new id",
        "A coordinator whose disk was lost must rejoin under a new id",
    ];
    assert!(
        reasons.iter().any(|reason| last_line.ends_with(reason)),
        "{output}"
    );
    assert_eq!(status.signal(), Some(6), "it aborts: {output}");
    let new_id = 4;
    cluster.coordinators.join(new_id);
    let address = cluster.coordinators.endpoint(new_id).parse().unwrap();
    let client = CoordinatorsClient::new(cluster.caller());
    cluster.eventually("the replacement", || {
        let step = cluster.block_on(client.replace(old_id, new_id, &address));
        step.is_ok_and(|waits_for| waits_for.is_none())
            .then_some(())
    });
    let members = cluster.block_on(client.status()).unwrap().members;
    let ids: Vec<u64> = members.iter().map(|member| member.id).collect();
    let mut expected = cluster.coordinators.ids();
    expected.retain(|id| *id != old_id);
    expected.push(new_id);
    assert_eq!(ids, expected);
    cluster.transfer_leadership(new_id);
    cluster.submit("second");
    let names: Vec<String> = cluster
        .jobs_after(0)
        .into_iter()
        .map(|job| job.name)
        .collect();
    assert_eq!(names, ["first", "second"]);
}

/// Enough for the log, its reserve and the next segment, with space to spare.
const DISK_OPTIONS: &str = "size=600m";

/// Brings free space below the coordinator's threshold for writes.
const FILLER_BYTES: u64 = 300 << 20;

/// Takes `FOLDER OPTIONS COMMAND...`: mounts a tmpfs on the folder, then runs the command.
pub(crate) const ON_TMPFS_SCRIPT: &str = r#"folder=$1 options=$2; shift 2
mkdir "$folder" && mount -t tmpfs -o "$options" test "$folder" || exit 99
exec "$@""#;

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn coordinator_on_a_full_disk_rejects_writes_and_serves_reads() {
    let Some(namespace) = mount_namespace() else {
        return;
    };
    let coordinators = Coordinators::prepare_single();
    let data = coordinators.data_folder(1);
    let log = File::create(coordinators.folder().join("log")).unwrap();
    let child = Command::new("unshare")
        .args([namespace, "sh", "-c", ON_TMPFS_SCRIPT, "sh"])
        .arg(&data)
        .arg(DISK_OPTIONS)
        .arg(binary("convoy-coordinator"))
        .arg("--config")
        .arg(coordinators.config_path(1))
        .arg("--create-cluster")
        .stdin(Stdio::null())
        .stderr(log)
        .spawn();
    let mut process = KillOnDrop(child.unwrap());
    let cluster = Cluster::new(coordinators);
    let job = cluster.submit("first");
    // The tmpfs is visible only through the process's mount namespace.
    let mounted_folder = format!("/proc/{}/root{}", process.0.id(), data.display());
    let filler = Path::new(&mounted_folder).join("filler");
    let mut file = File::create(&filler).unwrap();
    let zeroes = vec![0; 1 << 20];
    for _ in 0..FILLER_BYTES >> 20 {
        file.write_all(&zeroes).unwrap();
    }
    // Close the file, or deleting it would not free its space.
    drop(file);
    let jobs = cluster.client();
    let submit = || cluster.block_on(jobs.submit(spec("more"), 1));
    let message = cluster.eventually("a refusal", || match submit() {
        Ok(_) => None,
        Err(ClientError::Rejected { message, .. }) => Some(message),
        Err(
            error @ (ClientError::Unreachable(_)
            | ClientError::ConnectionLost { .. }
            | ClientError::Untrusted { .. }
            | ClientError::Malformed { .. }),
        ) => panic!("{error}"),
    });
    let prefix = "the cluster's state can't be changed right now: ";
    let suffix =
        " bytes are free on the disk of the data folder; writes are refused below 268435456 bytes";
    assert!(
        message.starts_with(prefix) && message.ends_with(suffix),
        "{message}"
    );
    let view = cluster.block_on(jobs.describe(&job)).unwrap();
    assert_eq!(view.name, "first");
    fs::remove_file(&filler).unwrap();
    cluster.eventually("writes to be taken again", || submit().ok());
    signal(process.0.id(), "TERM");
    assert_eq!(process.0.wait().unwrap().code(), Some(0));
}
