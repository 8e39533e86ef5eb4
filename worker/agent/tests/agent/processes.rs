//! Starts agents and fake workers as processes. Where a shell script is not enough, the test binary
//! re-executes itself as `role_in_a_child`: as a worker that dies with its agent, or as an agent's
//! parent.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use convoy_process::python::EXTENSION_FILE;
use convoy_process::{Child, ExitDescription, Signal, Spawner, die_with_parent};
use convoy_proto::v1;
use tempfile::TempDir;

use crate::coordinator::{Coordinator, DEADLINE};

const ROLE: &str = "CONVOY_AGENT_TEST_ROLE";

/// A worker script that idles until it is stopped or its agent dies.
pub(crate) const WAIT: &str = r#"exec env CONVOY_AGENT_TEST_ROLE=worker "$SELF" --exact processes::role_in_a_child --nocapture"#;

/// A worker script that keeps one CPU busy.
pub(crate) const BUSY: &str = r#"exec env CONVOY_AGENT_TEST_ROLE=busy "$SELF" --exact processes::role_in_a_child --nocapture"#;

/// A worker script that allocates and holds [`HOG_MIB`] of memory.
pub(crate) const HOG_MEMORY: &str = r#"exec env CONVOY_AGENT_TEST_ROLE=glutton "$SELF" --exact processes::role_in_a_child --nocapture"#;

/// Far more than an idle test binary uses.
pub(crate) const HOG_MIB: usize = 192;

/// An agent process with a temporary folder. It stops on drop, or when the test process dies.
pub(crate) struct Agent {
    pub(crate) child: Child,
    pub(crate) folder: TempDir,
}

impl Agent {
    /// An agent of two slots whose worker is `fake-worker.sh`.
    pub(crate) fn start(coordinator: &Coordinator) -> Self {
        Self::start_with(
            coordinator,
            &["--worker-binary", fake_worker().to_str().unwrap()],
        )
    }

    pub(crate) fn start_with(coordinator: &Coordinator, extra_args: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let work_dir = folder.path().join("work");
        Self::start_in(folder, &work_dir, coordinator, extra_args)
    }

    pub(crate) fn start_with_env(
        coordinator: &Coordinator,
        extra_args: &[&str],
        environment: &[(&str, &Path)],
    ) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let work_dir = folder.path().join("work");
        let mut command = command(&coordinator.url, folder.path(), &work_dir);
        command.args(extra_args).envs(environment.iter().copied());
        Self {
            child: spawn(command),
            folder,
        }
    }

    pub(crate) fn start_in(
        folder: TempDir,
        work_dir: &Path,
        coordinator: &Coordinator,
        extra_args: &[&str],
    ) -> Self {
        let mut command = command(&coordinator.url, folder.path(), work_dir);
        command.args(extra_args);
        Self {
            child: spawn(command),
            folder,
        }
    }

    /// Starts an agent with only `--config`, after writing `text` to a file in `folder`.
    pub(crate) fn configured(folder: TempDir, text: &str) -> Self {
        let file = folder.path().join("agent.toml");
        fs::write(&file, text).unwrap();
        let mut command = bare_command(folder.path());
        command.arg("--config").arg(file);
        Self {
            child: spawn(command),
            folder,
        }
    }

    /// Starts an agent that has a dummy for the Python extension beside it.
    pub(crate) fn with_extension(coordinator: &Coordinator, python: &Path) -> Self {
        let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let (built, linked) = (
            env!("CARGO_BIN_EXE_convoy-agent"),
            folder.path().join("convoy-agent"),
        );
        fs::hard_link(built, &linked).unwrap();
        fs::copy(fake_worker(), folder.path().join(EXTENSION_FILE)).unwrap();
        let usual = command(&coordinator.url, folder.path(), Path::new("work"));
        let flags = usual.get_args().skip_while(|word| *word != built).skip(1);
        let mut command = Command::new(linked);
        command.args(flags).arg("--python").arg(python);
        command.current_dir(&folder).stderr(Stdio::null());
        Self {
            child: spawn(command),
            folder,
        }
    }

    pub(crate) fn signal(&self, signal: Signal) {
        assert!(self.child.signal(signal).unwrap(), "the agent runs");
    }

    /// Waits for the agent to exit.
    pub(crate) async fn exit(&self) -> ExitDescription {
        let child = self.child.clone();
        let exit = tokio::task::spawn_blocking(move || child.wait_timeout(DEADLINE))
            .await
            .unwrap();
        exit.expect("the agent did not end")
    }

    /// The agent's standard error so far.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.folder.path().join("agent.log")).unwrap()
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.child.begin_stop(Duration::ZERO);
        let _ = self.child.wait_timeout(DEADLINE);
    }
}

pub(crate) fn fake_worker() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/agent/fake-worker.sh")
}

/// The agent command without arguments, logging to `folder`.
fn bare_command(folder: &Path) -> Command {
    let log = fs::File::create(folder.join("agent.log")).unwrap();
    let mut command = Command::new("env");
    command
        // SIGINT may be inherited as ignored, for example if a script runs the tests in the
        // background.
        .arg("--default-signal=INT")
        .arg(env!("CARGO_BIN_EXE_convoy-agent"))
        .env("SELF", std::env::current_exe().unwrap())
        .stdout(Stdio::null())
        .stderr(log);
    command
}

fn command(url: &str, folder: &Path, work_dir: &Path) -> Command {
    let mut command = bare_command(folder);
    command
        .args([
            "--coordinator",
            url,
            "--node-id",
            "local",
            "--slots",
            "2",
            "--work-dir",
        ])
        .arg(work_dir);
    command
}

fn spawn(command: Command) -> Child {
    Spawner::start().unwrap().spawn(command, |_| ()).unwrap()
}

/// Spawns a process that starts an agent in `folder` and then idles.
pub(crate) fn spawn_agent_parent(coordinator: &Coordinator, folder: &Path) -> Child {
    let mut command = Command::new("/bin/sh");
    command
        .args([
            "-c",
            r#"export PARENT=$2; exec "$0" --exact processes::role_in_a_child --nocapture"#,
        ])
        .arg(std::env::current_exe().unwrap())
        .envs([(ROLE, "parent"), ("URL", &coordinator.url)])
        .env("FOLDER", folder)
        .stdout(Stdio::null());
    spawn(command)
}

/// Not a real test: the entry point of child processes, which play the role named in [`ROLE`].
#[test]
fn role_in_a_child() {
    let Ok(role) = std::env::var(ROLE) else {
        return;
    };
    die_with_parent(
        std::env::var("PARENT").unwrap().parse().unwrap(),
        Signal::KILL,
    )
    .unwrap();
    let _agent = match role.as_str() {
        "worker" => {
            println!("waiting");
            None
        }
        "busy" => loop {
            std::hint::spin_loop();
        },
        "glutton" => {
            // Write every page, so that it is resident.
            let memory = vec![1u8; HOG_MIB << 20];
            println!("holding {} bytes", std::hint::black_box(&memory).len());
            loop {
                std::thread::park();
            }
        }
        "parent" => {
            let folder = PathBuf::from(std::env::var("FOLDER").unwrap());
            let mut command = command(
                &std::env::var("URL").unwrap(),
                &folder,
                &folder.join("work"),
            );
            command.arg("--worker-binary").arg(fake_worker());
            command.args(["--drain-s", "0"]);
            Some(spawn(command))
        }
        unknown => panic!("no role {unknown}"),
    };
    loop {
        std::thread::park();
    }
}

/// An assignment of a worker to slot `id` that runs `script` in a shell.
pub(crate) fn assignment(id: u32, incarnation: u64, script: &str) -> v1::Assignment {
    assignment_with(id, incarnation, &[("WORK", script)])
}

pub(crate) fn assignment_with(
    id: u32,
    incarnation: u64,
    environment: &[(&str, &str)],
) -> v1::Assignment {
    let environment: serde_json::Map<_, _> = environment
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).into()))
        .collect();
    v1::Assignment {
        token: String::new(),
        worker: Some(worker(id, incarnation)),
        slot: id,
        is_confined: false,
        user: String::new(),
        owner: Some(v1::JobOwner::default()),
        spec_json: serde_json::json!({
            "name": "toy",
            "model": {"name": "small_cnn", "classes": 10},
            "data": {
                "format": "idx", "mean": [0.5], "std": [0.5],
                "train_images": "/data/a", "train_labels": "/data/b",
                "test_images": "/data/c", "test_labels": "/data/d",
            },
            "training": {"epochs": 1, "global_batch": 64, "threads_per_worker": 3},
            "optimizer": {"name": "sgd", "learning_rate": 0.1},
            "checkpoints": {"folder": "/data/checkpoints"},
            "env": environment,
        })
        .to_string(),
        rendezvous: None,
    }
}

pub(crate) fn worker(id: u32, incarnation: u64) -> v1::WorkerRef {
    v1::WorkerRef {
        job_id: "toy-1".to_owned(),
        worker_id: id,
        incarnation,
    }
}

pub(crate) async fn wait_for_exit(pid: u32) {
    // A zombie counts as exited, since reaping it is up to whichever process inherited it.
    eventually(&format!("process {pid} is gone"), || {
        fs::read_to_string(format!("/proc/{pid}/stat")).map_or(true, |stat| {
            stat.rsplit(')')
                .next()
                .is_some_and(|rest| rest.starts_with(" Z"))
        })
    })
    .await;
}

pub(crate) async fn eventually(description: &str, condition: impl Fn() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(
            started.elapsed() < DEADLINE,
            "never happened: {description}"
        );
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}
