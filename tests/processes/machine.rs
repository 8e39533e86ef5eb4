//! Tests the errors of `convoy run` on a misconfigured machine: a full or read-only checkpoint
//! disk, a missing or wrong libtorch, or no file locking.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use harness::{RunOutcome, TestBench, binary, convoy, report_forbidden};

use super::{assert_run_failed, unchanged};
use crate::training::free_address;

/// Takes `FOLDER OPTIONS LISTING COMMAND...`. Runs the command with a tmpfs on the folder, then
/// writes a listing of the tmpfs, which is invisible outside the namespace.
const RUN_ON_TMPFS: &str = r#"folder=$1 options=$2 left=$3; shift 3
mount -t tmpfs -o "$options" test "$folder" || exit 99
"$@"; code=$?
find "$folder" -mindepth 1 > "$left"; exit $code"#;

/// The `unshare` flags that let this user mount. Returns `None` and reports a skip if none do.
pub(crate) fn mount_namespace() -> Option<&'static str> {
    let namespace = ["-rm", "-m"].into_iter().find(|options| {
        let mount = ["sh", "-c", "mount -t tmpfs none /mnt"];
        let result = Command::new("unshare")
            .arg(options)
            .args(mount)
            .stderr(Stdio::null())
            .status();
        result.is_ok_and(|status| status.success())
    });
    if namespace.is_none() {
        report_forbidden(
            "a disk of its own needs `unshare -rm` with `mount -t tmpfs`, which this machine forbids",
        );
    }
    namespace
}

/// Runs a job with its checkpoints on a tmpfs mounted with `options`. Also returns the paths left
/// there.
fn run_with_disk(bench: &TestBench, namespace: &str, options: &str) -> (RunOutcome, Vec<String>) {
    let checkpoints = bench.folder.path().join("checkpoints");
    let leftovers = bench.folder.path().join("left");
    fs::create_dir(&checkpoints).unwrap();
    fs::write(&leftovers, "").unwrap();
    let mut command = Command::new("unshare");
    command
        .args([namespace, "sh", "-c", RUN_ON_TMPFS, "sh"])
        .arg(&checkpoints)
        .arg(options)
        .arg(&leftovers)
        .arg(binary("convoy"));
    let spec = bench.spec(2, unchanged);
    let outcome = bench.run_with(command, &spec, 2, &[]).wait();
    let leftovers = fs::read_to_string(leftovers).unwrap();
    (outcome, leftovers.lines().map(str::to_owned).collect())
}

/// Runs a command with a checkpoint disk that is too full for even the smallest checkpoint slice,
/// until the file `filler` is removed.
const RUN_ON_FULL_TMPFS: &str = r#"folder=$1; shift
mount -t tmpfs -o size=64m test "$folder" || exit 99
head -c $((64 * 1024 * 1024 - 32 * 1024)) /dev/zero > "$folder/filler" || exit 98
exec "$@""#;

#[test]
fn full_disk_is_reported_and_job_finishes_once_space_is_freed() {
    let Some(namespace) = mount_namespace() else {
        return;
    };
    let bench = TestBench::new();
    let checkpoints = bench.folder.path().join("checkpoints");
    fs::create_dir(&checkpoints).unwrap();
    let mut command = Command::new("unshare");
    command
        .args([namespace, "sh", "-c", RUN_ON_FULL_TMPFS, "sh"])
        .arg(&checkpoints)
        .arg(binary("convoy"));
    let address = free_address();
    let mut run = bench.run_with(
        command,
        &bench.spec(2, unchanged),
        2,
        &["--listen", &address],
    );
    run.wait_for_line("warning: worker ");
    let describe = || -> serde_json::Value {
        let describe = convoy()
            .args(["describe", "tiny-1", "-o", "json", "--coordinators"])
            .arg(format!("http://{address}"))
            .output()
            .unwrap();
        serde_json::from_slice(&describe.stdout).unwrap()
    };
    // Despite the full disk, training continues through the final evaluation.
    harness::eventually("the last evaluation", || {
        describe()["evaluations"][1]["step"] == 20
    });
    harness::eventually("a warning", || describe()["warnings"][0].is_string());
    let job = describe();
    let reason = job["reason"].as_str().unwrap();
    let suffix = "; checkpoints currently can't be written";
    assert!(reason.ends_with(suffix), "{job:#}");
    let warning = job["warnings"][0].as_str().unwrap();
    for expected in [
        "is not written yet: cannot write",
        "No space left on device",
        "free up space or choose another folder",
    ] {
        assert!(warning.contains(expected), "{warning}");
    }
    // The tmpfs is visible only through the process's mount namespace.
    let mounted_folder = format!("/proc/{}/root{}", run.pid(), checkpoints.display());
    fs::remove_file(Path::new(&mounted_folder).join("filler")).unwrap();
    run.wait_for_line("checkpoint after step 20");
    let outcome = run.wait();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
}

#[test]
fn read_only_disk_is_rejected_before_start() {
    let Some(namespace) = mount_namespace() else {
        return;
    };
    let bench = TestBench::new();
    let (outcome, leftovers) = run_with_disk(&bench, namespace, "ro");
    assert_eq!(outcome.code, Some(1), "{}", outcome.text);
    let folder = bench.folder.path().join("checkpoints");
    let expected = [
        "checkpoints.folder can't be written to",
        "Read-only file system",
        folder.to_str().unwrap(),
        "choose another folder",
    ];
    assert_run_failed(&bench, &outcome, &expected);
    assert!(!outcome.text.contains("agent started"), "{}", outcome.text);
    assert!(leftovers.is_empty(), "{leftovers:?}");
}

#[test]
fn worker_check_exits_if_its_parent_is_gone() {
    let check = Command::new(binary("convoy-worker"))
        .args(["--check", "--parent-pid", &u32::MAX.to_string()])
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&check.stderr).into_owned();
    assert_eq!(check.status.code(), Some(1), "{stderr}");
    assert!(
        stderr.starts_with("error: the parent process (pid 4294967295) has exited"),
        "{stderr}"
    );
}

/// Copies `convoy` and the agent to a new folder, with `worker` as the content of `convoy-worker`.
fn convoy_with_worker(bench: &TestBench, worker: &[u8]) -> Command {
    let folder = bench.folder.path().join("bin");
    fs::create_dir(&folder).unwrap();
    let bin_path = |name: &str| -> PathBuf { folder.join(name) };
    for name in ["convoy", "convoy-agent"] {
        fs::copy(binary(name), bin_path(name)).unwrap();
    }
    write_program(&bin_path("convoy-worker"), worker);
    let mut command = Command::new(bin_path("convoy"));
    command.env_remove("LD_LIBRARY_PATH");
    command
}

fn write_program(path: &Path, bytes: &[u8]) {
    fs::write(path, bytes).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

#[test]
fn missing_libtorch_is_reported_with_a_hint() {
    let bench = TestBench::new();
    // Patch the real worker binary to depend on a library that does not exist.
    let mut worker = fs::read(binary("convoy-worker")).unwrap();
    let (name, missing_name) = (b"libtorch_cpu.so\0", b"libtorch_xyz.so\0");
    let offsets: Vec<usize> = (0..worker.len() - name.len())
        .filter(|offset| worker[*offset..].starts_with(name))
        .collect();
    assert!(
        !offsets.is_empty(),
        "convoy-worker needs no libtorch_cpu.so"
    );
    for offset in offsets {
        worker[offset..offset + missing_name.len()].copy_from_slice(missing_name);
    }
    let command = convoy_with_worker(&bench, &worker);
    let outcome = bench
        .run_with(command, &bench.spec(1, unchanged), 2, &[])
        .wait();
    let expected = [
        "libtorch 2.11.0 was not found",
        "libtorch_xyz.so",
        "convoy setup",
    ];
    assert_run_failed(&bench, &outcome, &expected);
}

#[test]
fn wrong_libtorch_version_is_reported_with_a_hint() {
    let bench = TestBench::new();
    // Imitates the worker's error for a version mismatch. The detection is tested in
    // `worker/torch`.
    let worker = "#!/bin/sh\necho 'error: the loaded libtorch is version 2.10.0, this convoy-worker was built for \
                  2.11.0: run `convoy setup`, or name the folder of a libtorch 2.11.0 in CONVOY_LIBTORCH' >&2\nexit 1\n";
    let command = convoy_with_worker(&bench, worker.as_bytes());
    let outcome = bench
        .run_with(command, &bench.spec(1, unchanged), 2, &[])
        .wait();
    let expected = [
        "could not be started: the loaded libtorch is version 2.10.0",
        "2.11.0",
        "convoy setup",
    ];
    assert_run_failed(&bench, &outcome, &expected);
}

#[test]
fn undefined_symbol_is_reported_with_a_hint() {
    let bench = TestBench::new();
    // Imitates the dynamic linker's error for a libtorch that does not match its declared version.
    let worker = "#!/bin/sh\necho \"$0: symbol lookup error: $0: undefined symbol: _ZN2at4sumE\" >&2\nexit 127\n";
    let command = convoy_with_worker(&bench, worker.as_bytes());
    let outcome = bench
        .run_with(command, &bench.spec(1, unchanged), 2, &[])
        .wait();
    let expected = ["lack _ZN2at4sumE", "2.11.0", "convoy setup"];
    assert_run_failed(&bench, &outcome, &expected);
}

/// Makes `flock` fail as under Lustre's `noflock`. Uses seccomp because the journal bypasses libc's
/// wrapper.
const NO_FLOCK: &str = "#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
__attribute__((constructor)) static void fail_flock(void) {
  struct sock_filter rules[] = {
    BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 0),
    BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_flock, 0, 1),
    BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | ENOSYS),
    BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
  };
  prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
  prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &(struct sock_fprog){4, rules});
}";

#[test]
fn work_folder_without_flock_is_rejected_with_a_hint() {
    let bench = TestBench::new();
    let folder = bench.folder.path();
    fs::write(folder.join("noflock.c"), NO_FLOCK).unwrap();
    let mut compile = Command::new("cc");
    compile.args(["-shared", "-fPIC", "-o", "noflock.so", "noflock.c"]);
    assert!(compile.current_dir(folder).status().unwrap().success());
    let spec = bench.spec(1, unchanged);
    let spec = spec.to_str().unwrap();
    for arguments in [
        &["run", spec, "--workers=1"][..],
        &["run", spec, "--nnodes=1"],
        &["doctor", "--nnodes=1"],
    ] {
        let mut command = convoy();
        command
            .args(arguments)
            .current_dir(folder)
            .env("HF_HUB_OFFLINE", "1");
        command.env("LD_PRELOAD", folder.join("noflock.so"));
        let outcome = harness::Run::start(command, folder).wait();
        assert_eq!(outcome.code, Some(1), "{}", outcome.text);
        assert!(
            outcome
                .text
                .contains("--work-dir to a folder on a file system that supports flock"),
            "{}",
            outcome.text
        );
    }
}
