//! The GPU stand-in: fake GPUs for tests on machines without real ones. Convoy's programs run on it
//! unchanged.
//!
//! `driver/` replaces NVIDIA's driver, NVML, NVRTC and NCCL. `libtorch/` is a `libtorch_cuda.so`
//! that runs CPU kernels on CUDA tensors. The README lists the mistakes that they detect.
//!
//! - Process tests start programs with the environment of a [`StandIn`].
//! - PyTorch scripts import `python/gpu_stand_in.py`.
//! - Unit tests with CUDA tensors start with [`rerun_with_gpu`].
//! - Unit tests that need only the driver and NCCL use [`driver`], with threads as ranks.

pub mod driver;
mod own_process;
mod trace;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{env, fs};

use tempfile::TempDir;

pub use own_process::{Rerun, count_gpu_work, rerun_on, rerun_with_gpu};
pub use trace::GpuCounts;

/// The prefix of the environment variables that `driver/settings.h` reads.
const SETTING_PREFIX: &str = "GPU_STAND_IN_";

const LIBTORCH_CUDA: &str = "libtorch/torch/lib/libtorch_cuda.so";

/// A fault to inject into an NCCL collective. The values match `driver/collective_faults.h`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CollectiveFault {
    /// The call returns an error.
    ReturnsError = 1,
    /// The call succeeds, and the communicator reports an error later.
    AsyncError = 2,
    /// The collective hangs until the communicator is aborted.
    Hangs = 3,
    /// The abort hangs too, until [`driver::release_aborts`].
    HangsInAbort = 4,
    /// The process is killed, once all ranks have queued another collective behind this one.
    KillsProcess = 5,
}

/// The fake GPUs of one test, shared by all its processes.
pub struct StandIn {
    /// Used for the ranks' rendezvous, fault reports and traces.
    folder: TempDir,
    settings: BTreeMap<&'static str, String>,
}

impl StandIn {
    /// Four healthy GPUs with 16 GiB each.
    #[must_use]
    pub fn new() -> Self {
        Self {
            folder: tempfile::tempdir().expect("a temporary folder can be made"),
            settings: BTreeMap::new(),
        }
    }

    /// Sets the number of GPUs.
    #[must_use]
    pub fn devices(self, count: u32) -> Self {
        self.with("DEVICES", count)
    }

    /// Sets the newest CUDA that NVML reports for the driver: 12080 is 12.8.
    #[must_use]
    pub fn cuda_version(self, version: u32) -> Self {
        self.with("CUDA_VERSION", version)
    }

    /// Variables that hide all other GPUs from a process, in NVML too, as a device cgroup does.
    #[must_use]
    pub fn confined_to(index: u32) -> [(String, String); 2] {
        [("FIRST_DEVICE", index), ("DEVICES", index + 1)]
            .map(|(name, value)| (format!("{SETTING_PREFIX}{name}"), value.to_string()))
    }

    /// Puts each GPU into MIG mode, with `count` slices.
    #[must_use]
    pub fn slices(self, count: u32) -> Self {
        self.with("SLICES", count)
    }

    /// Limits what a process can allocate on a GPU. Kernels' own workspaces don't count.
    #[must_use]
    pub fn memory_bytes(self, bytes: u64) -> Self {
        self.with("MEMORY_BYTES", bytes)
    }

    /// Makes the low bits of an operator's results (for example `mm`) vary between calls.
    #[must_use]
    pub fn jitter(self, operator: &str) -> Self {
        self.with("JITTER", operator)
    }

    /// Leaves no memory for the workspace of a convolution's backward pass `number` (zero-based),
    /// in the first process that reaches it. That one then computes other bits, without an error.
    #[must_use]
    pub fn without_workspace(self, number: u32) -> Self {
        self.with("NO_WORKSPACE_AT", number)
    }

    /// Makes an operator (`*` for all) fail as on a GPU that libtorch was not built for.
    #[must_use]
    pub fn without_kernel(self, operator: &str) -> Self {
        self.with("WITHOUT_KERNEL", operator)
    }

    /// Makes collective `number` (zero-based) fail on every rank of every communicator.
    #[must_use]
    pub fn fail_collective_always(self, number: u32, fault: CollectiveFault) -> Self {
        self.with("FAULT_AT", number).with("FAULT", fault as i32)
    }

    /// Makes collective `number` fail only once in the test, on the first rank that reaches it.
    #[must_use]
    pub fn fail_collective_once(self, number: u32, fault: CollectiveFault) -> Self {
        self.fail_collective_always(number, fault)
            .with("FAULT_ONCE", true)
    }

    /// Delays the loading of `libtorch_cuda.so`.
    #[must_use]
    pub fn load_delay_s(self, seconds: u32) -> Self {
        self.with("LOAD_DELAY_S", seconds)
    }

    /// Delays the creation of each communicator.
    #[must_use]
    pub fn connect_delay_s(self, seconds: u32) -> Self {
        self.with("CONNECT_DELAY_S", seconds)
    }

    /// Makes the default stream wait for each collective, as can happen after an allocation.
    #[must_use]
    pub fn collectives_hold_default_stream(self) -> Self {
        self.with("HOLD_DEFAULT_STREAM", true)
    }

    /// After one rank aborts, the other ranks' collectives succeed with wrong values, as can happen
    /// with real NCCL kernels.
    #[must_use]
    pub fn aborts_corrupt_peers(self) -> Self {
        self.with("ABORT_CORRUPTS", true)
    }

    /// Makes the next call of CUDA report a kernel's failed assertion, as when the host is slower
    /// than its GPU. By default, only a wait for the GPU or a query does.
    #[must_use]
    pub fn reports_assertions_early(self) -> Self {
        self.with("EARLY_ASSERTIONS", true)
    }

    /// Enables the trace that [`StandIn::steps`] reads.
    #[must_use]
    pub fn traced(self) -> Self {
        self.with("TRACE", true)
    }

    fn with(mut self, name: &'static str, value: impl ToString) -> Self {
        self.settings.insert(name, value.to_string());
        self
    }

    /// The environment that makes a process use the fake driver, NVML and NCCL.
    #[must_use]
    pub fn driver_environment(&self) -> BTreeMap<String, OsString> {
        let settings = self.settings.iter();
        settings
            .map(|(name, value)| (*name, value.into()))
            .chain([("FOLDER", self.folder.path().into())])
            .map(|(name, value)| (format!("{SETTING_PREFIX}{name}"), value))
            .chain([("LD_LIBRARY_PATH".to_owned(), artifact_path("driver").into())])
            .collect()
    }

    /// [`Self::driver_environment`], plus the variables that make Convoy's programs use the
    /// stand-in's libtorch.
    ///
    /// # Panics
    /// If the stand-in was built without libtorch.
    #[must_use]
    pub fn environment(&self) -> BTreeMap<String, OsString> {
        let torch = artifact_path("libtorch/torch");
        assert!(
            torch.exists(),
            "the GPU stand-in was built without libtorch: run `cargo xtask setup`"
        );
        let mut libraries = torch.join("lib").into_os_string();
        libraries.push(":");
        libraries.push(artifact_path("driver"));
        let mut environment = self.driver_environment();
        environment.insert("LD_LIBRARY_PATH".to_owned(), libraries);
        environment.insert("CONVOY_LIBTORCH".to_owned(), torch.into());
        environment
    }

    /// The environment that lets Python import `gpu_stand_in`. Keeps the existing `PYTHONPATH`
    /// entries.
    #[must_use]
    pub fn python_environment(&self) -> BTreeMap<String, OsString> {
        let module_folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("python");
        let inherited_path = env::var_os("PYTHONPATH");
        let folders = [module_folder]
            .into_iter()
            .chain(inherited_path.iter().flat_map(env::split_paths));
        let path = env::join_paths(folders).expect("no folder's name has a colon");
        let mut environment = self.driver_environment();
        environment.insert("PYTHONPATH".to_owned(), path);
        environment.insert("PYTHONDONTWRITEBYTECODE".to_owned(), "1".into());
        environment.insert(
            format!("{SETTING_PREFIX}LIBRARY"),
            artifact_path(LIBTORCH_CUDA).into(),
        );
        environment
    }

    /// Simulates a GPU falling off the bus: its kernels fail, and new processes don't find it.
    ///
    /// # Panics
    /// If the test's folder is gone.
    pub fn lose_device(&self, index: u32) {
        let marker = self.folder.path().join(format!("lost-gpu-{index}"));
        fs::write(marker, "").expect("the test's folder is writable");
    }

    /// Has NVML report an Xid event. The GPU keeps computing.
    pub fn raise_xid(&self, index: u32, xid: u32) {
        let name = format!("xids-{index}");
        let earlier = fs::read_to_string(self.folder.path().join(&name)).unwrap_or_default();
        self.publish(&name, &format!("{earlier} {xid}"));
    }

    /// Sets a GPU's count of uncorrectable ECC errors.
    pub fn set_ecc_errors(&self, index: u32, count: u64) {
        self.publish(&format!("ecc-{index}"), &count.to_string());
    }

    /// Has NVML report that a GPU's row remapping has failed.
    pub fn fail_row_remapping(&self, index: u32) {
        self.publish(&format!("remapping-{index}"), "1");
    }

    /// Sets what the driver says that a GPU needs, as NVML's `nvmlDeviceGpuRecoveryAction_t`.
    pub fn set_recovery_action(&self, index: u32, action: u32) {
        self.publish(&format!("recovery-{index}"), &action.to_string());
    }

    /// Sets why a GPU's clocks are lowered, as a mask of NVML's `nvmlClocksThrottleReason` bits.
    pub fn set_throttle_reasons(&self, index: u32, reasons: u64) {
        self.publish(&format!("throttling-{index}"), &reasons.to_string());
    }

    /// Sets the compute processes that NVML lists for a GPU: each pid with its memory in MiB.
    pub fn set_processes(&self, index: u32, processes: &[(u32, u64)]) {
        let line = |(pid, memory_mib): &(u32, u64)| format!("{pid} {}", memory_mib << 20);
        let lines = Vec::from_iter(processes.iter().map(line));
        self.publish(&format!("processes-{index}"), &lines.join("\n"));
    }

    /// Replaces a file that `driver/nvml.cpp` reads.
    fn publish(&self, name: &str, text: &str) {
        let staged = self.folder.path().join("staged");
        let written = fs::write(&staged, text);
        let renamed = written.and_then(|()| fs::rename(staged, self.folder.path().join(name)));
        renamed.expect("the test's folder is writable");
    }

    /// One line for each operation, by any process, that would fail or misbehave on a real GPU.
    #[must_use]
    pub fn faults(&self) -> String {
        fs::read_to_string(self.folder.path().join("faults")).unwrap_or_default()
    }

    /// Whether the fault of [`StandIn::fail_collective_once`] has been triggered.
    #[must_use]
    pub fn collective_has_failed(&self) -> bool {
        self.folder.path().join("collective-failed").exists()
    }

    /// Counts for each training step of the process that ran the most steps. A step ends when the
    /// worker reads the GPU clock, so it includes any evaluation or checkpoint before it. The first
    /// step is omitted because it would include loading.
    #[must_use]
    pub fn steps(&self) -> Vec<GpuCounts> {
        let files = fs::read_dir(self.folder.path()).expect("the folder is there");
        files
            .flatten()
            .filter(|file| file.file_name().to_string_lossy().starts_with("trace."))
            .map(|file| fs::read_to_string(file.path()).expect("a trace can be read"))
            .map(|trace| trace::steps(&trace))
            .max_by_key(Vec::len)
            .unwrap_or_default()
    }
}

impl Default for StandIn {
    fn default() -> Self {
        Self::new()
    }
}

/// Resolves `path` in the build script's output folder.
fn artifact_path(path: &str) -> PathBuf {
    Path::new(env!("OUT_DIR")).join(path)
}
