//! Gives each worker a cgroup below the agent's own, in cgroup v1 or v2 (cgroups(7)).

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use convoy_client::random_u64;
use convoy_common::ids::WorkerRef;
use convoy_files::FileError;
use convoy_process::{Signal, cgroup_files, signal_process};

use super::{Violation, WorkerLimits};

/// The files with the line `oom_kill N` in cgroup v1 and v2.
pub(crate) const OOM_COUNTER_FILES: [&str; 2] = ["memory.oom_control", "memory.events"];

const WORKER_PREFIX: &str = "worker-";
const PROCESSES_FILE: &str = "cgroup.procs";

/// Killed processes leave their cgroup once their memory is freed, which can take seconds.
const REMOVAL_ATTEMPTS: u32 = 100;
const REMOVAL_DELAY: Duration = Duration::from_millis(100);

/// The folders of one cgroup for each controller. In cgroup v2 they are the same.
#[derive(Clone, Debug)]
pub(crate) struct Cgroups {
    memory: PathBuf,
    pids: PathBuf,
    cpu: PathBuf,
}

/// The cgroup of one worker. Dropping it kills the processes that are left in it.
#[derive(Debug)]
pub(crate) struct WorkerCgroup {
    cgroups: Cgroups,
    limits: WorkerLimits,
}

impl Cgroups {
    /// Prepares the agent's own cgroup for those of workers. Call it before starting any child.
    ///
    /// # Errors
    /// If the agent may not change the cgroup, or the cgroup lacks a controller.
    pub(crate) fn take_over() -> Result<Self, FileError> {
        // A container may have its cgroup mounted as the root.
        let own_folder = |controller| {
            let mut files = cgroup_files(controller, [PROCESSES_FILE; 2]).into_iter();
            let file = files.find(|file| file.exists());
            let missing = || {
                FileError::new(
                    "find a cgroup for",
                    Path::new(controller),
                    ErrorKind::NotFound,
                )
            };
            file.map(|file| file.with_file_name("")).ok_or_else(missing)
        };
        let own = Self {
            memory: own_folder("memory")?,
            pids: own_folder("pids")?,
            cpu: own_folder("cpu")?,
        };
        // Remove the empty cgroups that an earlier agent left behind.
        for folder in own.folders() {
            let entries = fs::read_dir(folder).into_iter().flatten().flatten();
            entries
                .filter(|entry| (entry.file_name().to_string_lossy()).starts_with(WORKER_PREFIX))
                .for_each(|entry| drop(fs::remove_dir(entry.path())));
        }
        // Move the agent into a child cgroup, because cgroup v2 limits children only if the parent
        // has no process of its own.
        own.create_child("agent")?.add(std::process::id())?;
        if own.is_v2() {
            write(&own.memory, "cgroup.subtree_control", "+memory +pids +cpu")?;
        }
        Ok(own)
    }

    pub(crate) fn create(
        &self,
        worker: &WorkerRef,
        limits: WorkerLimits,
    ) -> Result<WorkerCgroup, FileError> {
        let name = format!("{WORKER_PREFIX}{}-{}", worker.job, worker.incarnation);
        self.create_limited(&name, limits)
    }

    /// Creates a cgroup for a standby, or for installing a job's packages. Each gets a new name,
    /// since the previous one may still be being removed in the background.
    pub(crate) fn create_unique(&self, limits: WorkerLimits) -> Result<WorkerCgroup, FileError> {
        self.create_limited(&format!("{WORKER_PREFIX}{:x}", random_u64()), limits)
    }

    fn create_limited(&self, name: &str, limits: WorkerLimits) -> Result<WorkerCgroup, FileError> {
        let cgroups = self.create_child(name)?;
        let cgroup = WorkerCgroup { cgroups, limits };
        let Self { memory, pids, cpu } = &cgroup.cgroups;
        write(pids, "pids.max", limits.processes)?;
        // CPUs are shared by weight (the default weight per slot), so any worker can use idle ones.
        // The swap limit is optional, because not every kernel accounts for swap.
        if self.is_v2() {
            write(cpu, "cpu.weight", (100 * limits.slots).min(10_000))?;
            write(memory, "memory.max", limits.memory_bytes)?;
            write(memory, "memory.oom.group", 1)?;
            let _ = write(memory, "memory.swap.max", 0);
        } else {
            write(cpu, "cpu.shares", 1024 * limits.slots)?;
            write(memory, "memory.limit_in_bytes", limits.memory_bytes)?;
            let _ = write(memory, "memory.memsw.limit_in_bytes", limits.memory_bytes);
        }
        Ok(cgroup)
    }

    fn is_v2(&self) -> bool {
        self.memory == self.pids
    }

    fn folders(&self) -> BTreeSet<&PathBuf> {
        BTreeSet::from([&self.memory, &self.pids, &self.cpu])
    }

    fn create_child(&self, name: &str) -> Result<Self, FileError> {
        let child = Self {
            memory: self.memory.join(name),
            pids: self.pids.join(name),
            cpu: self.cpu.join(name),
        };
        for folder in child.folders() {
            fs::create_dir_all(folder).map_err(|error| FileError::new("create", folder, error))?;
        }
        Ok(child)
    }

    fn add(&self, pid: u32) -> Result<(), FileError> {
        let mut folders = self.folders().into_iter();
        folders.try_for_each(|folder| write(folder, PROCESSES_FILE, pid))
    }

    /// Kills the cgroup's processes and removes it. Blocks.
    fn remove(&self) {
        for _ in 0..REMOVAL_ATTEMPTS {
            // `is_gone` tries to remove a folder, which fails while the cgroup has processes.
            let is_gone = |folder: &&PathBuf| fs::remove_dir(folder).is_ok() || !folder.exists();
            let Some(folder) = self.folders().into_iter().find(|folder| !is_gone(folder)) else {
                return;
            };
            let pids = fs::read_to_string(folder.join(PROCESSES_FILE)).unwrap_or_default();
            for pid in pids.lines().flat_map(str::parse) {
                // It may have ended meanwhile.
                let _ = signal_process(pid, Signal::KILL);
            }
            std::thread::sleep(REMOVAL_DELAY);
        }
        tracing::warn!(folder = %self.memory.display(), "cannot remove a cgroup");
    }
}

impl WorkerCgroup {
    /// Moves a process into this cgroup. Its existing children stay where they are.
    pub(crate) fn add(&self, pid: u32) -> Result<(), FileError> {
        self.cgroups.add(pid)
    }

    pub(crate) fn oom_counter(&self) -> PathBuf {
        self.file_by_version(OOM_COUNTER_FILES)
    }

    /// The limit that the kernel has enforced, if any.
    pub(crate) fn violation(&self) -> Option<Violation> {
        let WorkerLimits {
            memory_bytes,
            processes,
            ..
        } = self.limits;
        // The counter `max` is the number of forks that failed at the limit.
        if read_counter(&self.cgroups.pids.join("pids.events"), "max ") > Some(0) {
            return Some(Violation::Processes { limit: processes });
        }
        // The OOM kill count also includes kills for lack of memory on the whole node. So blame
        // this cgroup's limit only if its peak use came within 5% of it.
        let peak_file = self.file_by_version(["memory.max_usage_in_bytes", "memory.peak"]);
        let reached_limit =
            read_counter(&peak_file, "").is_none_or(|peak| peak >= memory_bytes / 20 * 19);
        let was_killed = read_oom_kills(&self.oom_counter()) > Some(0);
        (was_killed && reached_limit).then_some(Violation::Memory {
            limit_mib: memory_bytes >> 20,
        })
    }

    fn file_by_version(&self, [v1, v2]: [&str; 2]) -> PathBuf {
        let name = if self.cgroups.is_v2() { v2 } else { v1 };
        self.cgroups.memory.join(name)
    }
}

impl Drop for WorkerCgroup {
    fn drop(&mut self) {
        let cgroups = self.cgroups.clone();
        tokio::task::spawn_blocking(move || cgroups.remove());
    }
}

pub(crate) fn read_oom_kills(file: &Path) -> Option<u64> {
    read_counter(file, "oom_kill ")
}

/// The number on the line of `file` that begins with `prefix`.
pub(super) fn read_counter(file: &Path, prefix: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    let mut lines = text.lines();
    lines.find_map(|line| line.strip_prefix(prefix)?.parse().ok())
}

fn write(folder: &Path, name: &str, value: impl ToString) -> Result<(), FileError> {
    let path = folder.join(name);
    let file = File::options().write(true).open(&path);
    file.and_then(|mut file| file.write_all(value.to_string().as_bytes()))
        .map_err(|error| FileError::new("write", &path, error))
}
