//! Runs coordinators as real processes that tests can kill and restart.
//!
//! Unlike the benchmark coordinators in `cli/testbed`, these show their logs when a test fails, and
//! can join, be paused, or exit on their own.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::thread;

use convoy_testbed::coordinator_files::CoordinatorFiles;

use crate::{TestFolder, binary, eventually, signal};

/// Each cluster in a test process takes the next port. Other processes use different IP addresses.
const FIRST_PORT: u16 = 7_710;

const INITIAL_COUNT: u64 = 3;

/// A cluster's coordinators, three by default. They are killed on drop.
pub struct Coordinators {
    folder: TestFolder,
    port: u16,
    running: BTreeMap<u64, Child>,
    initial_count: u64,
    allows_chaos: bool,
    /// The `cluster` in configurations that are written from now on.
    name: String,
}

impl Coordinators {
    /// Creates a cluster and starts all its coordinators.
    #[must_use]
    pub fn start() -> Self {
        Self::prepare(INITIAL_COUNT, false).start_all()
    }

    /// Like [`Self::start`], with fault injection allowed.
    #[must_use]
    pub fn start_with_chaos() -> Self {
        Self::prepare(INITIAL_COUNT, true).start_all()
    }

    /// Like [`Self::start`], with these tables in each configuration.
    #[must_use]
    pub fn start_with_tables(tables: &str) -> Self {
        let cluster = Self::prepare(INITIAL_COUNT, false);
        for id in cluster.ids() {
            cluster.write_config(id, tables);
        }
        cluster.start_all()
    }

    fn start_all(self) -> Self {
        let mut cluster = self;
        for id in cluster.ids() {
            cluster.launch(id, &["--create-cluster"]);
        }
        cluster
    }

    /// Configures a cluster with a single coordinator (id 1), without starting it.
    #[must_use]
    pub fn prepare_single() -> Self {
        Self::prepare(1, false)
    }

    fn prepare(initial_count: u64, allows_chaos: bool) -> Self {
        static CLUSTERS: AtomicU16 = AtomicU16::new(0);
        let cluster = Self {
            folder: TestFolder::new(),
            port: FIRST_PORT + CLUSTERS.fetch_add(1, Ordering::Relaxed),
            running: BTreeMap::new(),
            initial_count,
            allows_chaos,
            name: "test".to_owned(),
        };
        for id in cluster.ids() {
            cluster.write_config(id, "");
        }
        cluster
    }

    /// Deletes all data and starts a new cluster at the same addresses. All coordinators must have
    /// exited.
    pub fn recreate(&mut self) {
        for id in self.ids() {
            fs::remove_dir_all(self.data_folder(id)).unwrap();
            self.launch(id, &["--create-cluster"]);
        }
    }

    /// Runs `--recover-from` for a stopped coordinator.
    #[must_use]
    pub fn try_recover(&self, id: u64, source: &Path) -> Output {
        let mut command = self.command(id);
        command.arg("--recover-from").arg(source);
        command.stdout(Stdio::piped()).output().unwrap()
    }

    /// Recovers a coordinator without a data folder from `source`, and starts it under the cluster
    /// name that recovery prints. Later joiners use the new name; other configurations are
    /// unchanged.
    pub fn recover(&mut self, id: u64, source: &Path) {
        let output = self.try_recover(id, source);
        assert!(output.status.success(), "{output:?}");
        let stdout = String::from_utf8(output.stdout).unwrap();
        let name = stdout.lines().last().unwrap().strip_prefix("cluster = ");
        name.unwrap().trim_matches('"').clone_into(&mut self.name);
        self.write_config(id, "");
        self.restart(id);
    }

    /// Starts a coordinator with `join = true`. It is not a member yet.
    pub fn join(&mut self, id: u64) {
        self.write_config(id, "join = true\n");
        self.launch(id, &[]);
    }

    /// The ids of the initial coordinators.
    #[must_use]
    pub fn ids(&self) -> Vec<u64> {
        (1..=self.initial_count).collect()
    }

    /// The folder with all configurations, data and logs.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Whether fault injection is allowed.
    #[must_use]
    pub fn allows_chaos(&self) -> bool {
        self.allows_chaos
    }

    #[must_use]
    pub fn data_folder(&self, id: u64) -> PathBuf {
        self.folder().join(format!("data-{id}"))
    }

    #[must_use]
    pub fn config_path(&self, id: u64) -> PathBuf {
        self.files(id).config()
    }

    /// A coordinator's stderr, across all restarts.
    #[must_use]
    pub fn log(&self, id: u64) -> String {
        fs::read_to_string(self.files(id).log()).unwrap_or_default()
    }

    /// Prints the status of coordinators that exited on their own.
    fn print_exits(&mut self) {
        for id in self.running() {
            if let Ok(Some(status)) = self.child(id).try_wait() {
                eprintln!("coordinator {id} has exited: {status}");
            }
        }
    }

    fn files(&self, id: u64) -> CoordinatorFiles<'_> {
        let folder = self.folder();
        CoordinatorFiles { folder, id }
    }

    /// The URL of a coordinator: `http://HOST:PORT`.
    #[must_use]
    pub fn endpoint(&self, id: u64) -> String {
        format!("http://{}", self.address(id))
    }

    /// The initial coordinators' endpoints, comma-separated as clients expect them.
    #[must_use]
    pub fn endpoints(&self) -> String {
        let endpoints: Vec<_> = self.ids().iter().map(|id| self.endpoint(*id)).collect();
        endpoints.join(",")
    }

    fn address(&self, id: u64) -> SocketAddr {
        // Ports are fixed in the configuration, so derive the loopback address from our pid to
        // avoid collisions with other processes.
        let [low, high, ..] = std::process::id().to_le_bytes();
        let host = Ipv4Addr::new(127, 1 + low % 250, high, u8::try_from(id).unwrap());
        (host, self.port).into()
    }

    fn write_config(&self, id: u64, extra_settings: &str) {
        let settings = format!(
            "cluster = \"{}\"\ndata_dir = \"data-{id}\"\nallow_chaos = {}\n{extra_settings}",
            self.name, self.allows_chaos
        );
        let mut peers = self.ids();
        if !peers.contains(&id) {
            peers.push(id);
        }
        // A single coordinator lists no peers.
        let peers = peers.into_iter().filter(|_| self.initial_count > 1);
        let peers = peers.map(|peer| (peer, self.address(peer)));
        self.files(id)
            .write_config(self.address(id), &settings, peers)
            .unwrap();
    }

    /// The command that runs a coordinator, without the flags for a first start.
    #[must_use]
    pub fn command(&self, id: u64) -> Command {
        let mut command = self.files(id).command(&binary("convoy-coordinator"));
        command.stdin(Stdio::null()).stdout(Stdio::null());
        command
    }

    pub fn restart(&mut self, id: u64) {
        self.launch(id, &[]);
    }

    pub(crate) fn launch(&mut self, id: u64, extra_args: &[&str]) {
        let mut command = self.command(id);
        command
            .args(extra_args)
            .stderr(append(&self.files(id).log()));
        let previous = self.running.insert(id, command.spawn().unwrap());
        assert!(previous.is_none(), "coordinator {id} runs already");
    }

    fn child(&mut self, id: u64) -> &mut Child {
        self.running.get_mut(&id).unwrap()
    }

    /// Starts a coordinator that is expected to exit. Returns its status and new log output.
    pub fn run_to_exit(&mut self, id: u64, extra_args: &[&str]) -> (ExitStatus, String) {
        let log_offset = self.log(id).len();
        self.launch(id, extra_args);
        let status = self.wait(id);
        (status, self.log(id).split_off(log_offset))
    }

    /// Sends SIGKILL to all of `ids`, then waits for them.
    ///
    /// # Panics
    /// If one of them has already exited.
    pub fn kill(&mut self, ids: &[u64]) {
        for id in ids {
            self.assert_running(*id);
            self.child(*id).kill().unwrap();
        }
        for id in ids {
            self.running.remove(id).unwrap().wait().unwrap();
        }
    }

    /// Freezes a coordinator with SIGSTOP. Its connections stay open.
    pub fn pause(&mut self, id: u64) {
        self.assert_running(id);
        signal(self.pid(id), "STOP");
    }

    /// Undoes [`Self::pause`].
    pub fn resume(&mut self, id: u64) {
        signal(self.pid(id), "CONT");
    }

    /// Stops a coordinator gracefully with SIGTERM, and waits for it to exit.
    pub fn terminate(&mut self, id: u64) -> ExitStatus {
        self.assert_running(id);
        signal(self.pid(id), "TERM");
        self.wait(id)
    }

    /// Waits for a coordinator to exit.
    pub fn wait(&mut self, id: u64) -> ExitStatus {
        let mut status = None;
        eventually("the coordinator ends", || {
            status = self.child(id).try_wait().unwrap();
            status.is_some()
        });
        self.running.remove(&id);
        status.unwrap()
    }

    pub fn pid(&mut self, id: u64) -> u32 {
        self.child(id).id()
    }

    /// The coordinators that were started and not yet killed or waited for. Some may have exited.
    #[must_use]
    pub fn running(&self) -> Vec<u64> {
        self.running.keys().copied().collect()
    }

    /// # Panics
    /// If the coordinator has exited. The message includes its log.
    pub fn assert_running(&mut self, id: u64) {
        let exit_status = self.child(id).try_wait().unwrap();
        if let Some(status) = exit_status {
            panic!(
                "coordinator {id} ended by itself, {status}:\n{}",
                self.log(id)
            );
        }
    }
}

impl Drop for Coordinators {
    fn drop(&mut self) {
        if thread::panicking() {
            self.print_exits();
        }
        for child in self.running.values_mut() {
            // The process may already have exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn append(path: &Path) -> File {
    OpenOptions::new()
        .create(true)
        .append(true)
        .open(path)
        .unwrap()
}
