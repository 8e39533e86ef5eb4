//! GPUs for tests on machines that have none. Convoy's programs run on them unchanged.
//!
//! `driver/` is NVIDIA's driver, NVML and NCCL. `libtorch/` is a `libtorch_cuda.so` whose tensors
//! are on CUDA devices and whose kernels are the CPU's. docs/gpus.md says what they catch.
//!
//! - A test of programs gives them the environment of a [`StandIn`].
//! - A script of PyTorch imports `python/gpu_stand_in.py`.
//! - A unit test with CUDA tensors begins with [`rerun_with_gpu`].
//! - A unit test that needs only the driver and NCCL uses [`driver`]. Its ranks are threads.

pub mod driver;
mod own_process;
mod trace;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{env, fs};

use tempfile::TempDir;

pub use own_process::{Rerun, counts_of, rerun_on, rerun_with_gpu};
pub use trace::Counts;

/// Begins the names of the variables that `driver/settings.h` reads.
const SETTING_PREFIX: &str = "GPU_STAND_IN_";

const CUDA_PART: &str = "libtorch/torch/lib/libtorch_cuda.so";

/// How a collective goes wrong. The numbers are those of `driver/collective_faults.h`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CollectiveFault {
    /// The call returns an error.
    Refused = 1,
    /// The call succeeds, and the communicator reports an error later.
    Breaks = 2,
    /// It does not end until the communicator is aborted.
    Hangs = 3,
    /// The abort hangs too, until [`driver::release_aborts`].
    HangsInAbort = 4,
    /// The process is killed, once all ranks have queued another collective behind this one.
    Kills = 5,
}

/// The GPUs of one test, which all its processes share.
pub struct StandIn {
    /// Where ranks meet, and faults and traces are written.
    folder: TempDir,
    settings: BTreeMap<&'static str, String>,
}

impl StandIn {
    /// Four GPUs of 16 GiB that work.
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

    /// Puts each GPU into MIG mode, with so many slices.
    #[must_use]
    pub fn slices(self, count: u32) -> Self {
        self.with("SLICES", count)
    }

    /// Limits what a process can allocate on a GPU. Kernels' own workspaces don't count.
    #[must_use]
    pub fn memory_bytes(self, bytes: u64) -> Self {
        self.with("MEMORY_BYTES", bytes)
    }

    /// The last bits of this operator's results, such as `mm`'s, differ from call to call.
    #[must_use]
    pub fn jitter(self, operator: &str) -> Self {
        self.with("JITTER", operator)
    }

    /// This operator, or with `*` every one, fails as on a GPU that libtorch was not built for.
    #[must_use]
    pub fn without_kernel(self, operator: &str) -> Self {
        self.with("WITHOUT_KERNEL", operator)
    }

    /// The collective with this number, from 0, fails on every rank of every communicator.
    #[must_use]
    pub fn fail_collective_always(self, number: u32, fault: CollectiveFault) -> Self {
        self.with("FAULT_AT", number).with("FAULT", fault as i32)
    }

    /// The same, but only on the first rank of the whole test that gets so far.
    #[must_use]
    pub fn fail_collective_once(self, number: u32, fault: CollectiveFault) -> Self {
        self.fail_collective_always(number, fault)
            .with("FAULT_ONCE", true)
    }

    /// Loading the CUDA part of libtorch takes so long.
    #[must_use]
    pub fn load_delay_s(self, seconds: u32) -> Self {
        self.with("LOAD_DELAY_S", seconds)
    }

    /// Making a communicator takes so long.
    #[must_use]
    pub fn connect_delay_s(self, seconds: u32) -> Self {
        self.with("CONNECT_DELAY_S", seconds)
    }

    /// The default stream waits for each collective, as it can after an allocation.
    #[must_use]
    pub fn collectives_hold_default_stream(self) -> Self {
        self.with("HOLD_DEFAULT_STREAM", true)
    }

    /// Once a rank has aborted, the collectives of the others end without an error, with wrong
    /// values. NCCL's kernels can do that.
    #[must_use]
    pub fn aborts_corrupt_peers(self) -> Self {
        self.with("ABORT_CORRUPTS", true)
    }

    /// Records what [`StandIn::steps`] counts.
    #[must_use]
    pub fn traced(self) -> Self {
        self.with("TRACE", true)
    }

    fn with(mut self, name: &'static str, value: impl ToString) -> Self {
        self.settings.insert(name, value.to_string());
        self
    }

    /// The variables with which a process finds this driver, NVML and NCCL.
    #[must_use]
    pub fn driver_environment(&self) -> BTreeMap<String, OsString> {
        let settings = self.settings.iter();
        settings
            .map(|(name, value)| (*name, value.into()))
            .chain([("FOLDER", self.folder.path().into())])
            .map(|(name, value)| (format!("{SETTING_PREFIX}{name}"), value))
            .chain([("LD_LIBRARY_PATH".to_owned(), built("driver").into())])
            .collect()
    }

    /// The same, and those with which Convoy's programs and their workers find its libtorch.
    ///
    /// # Panics
    /// If that was not built.
    #[must_use]
    pub fn environment(&self) -> BTreeMap<String, OsString> {
        let torch = built("libtorch/torch");
        assert!(
            torch.exists(),
            "the GPU stand-in was built without libtorch: run `cargo xtask setup`"
        );
        let mut libraries = torch.join("lib").into_os_string();
        libraries.push(":");
        libraries.push(built("driver"));
        let mut environment = self.driver_environment();
        environment.insert("LD_LIBRARY_PATH".to_owned(), libraries);
        environment.insert("CONVOY_LIBTORCH".to_owned(), torch.into());
        environment
    }

    /// The variables with which Python can import `gpu_stand_in`, and what it found before.
    #[must_use]
    pub fn python_environment(&self) -> BTreeMap<String, OsString> {
        let own = Path::new(env!("CARGO_MANIFEST_DIR")).join("python");
        let others = env::var_os("PYTHONPATH");
        let folders = [own]
            .into_iter()
            .chain(others.iter().flat_map(env::split_paths));
        let path = env::join_paths(folders).expect("no folder's name has a colon");
        let mut environment = self.driver_environment();
        environment.insert("PYTHONPATH".to_owned(), path);
        environment.insert("PYTHONDONTWRITEBYTECODE".to_owned(), "1".into());
        environment.insert(format!("{SETTING_PREFIX}LIBRARY"), built(CUDA_PART).into());
        environment
    }

    /// This GPU falls off the bus: kernels on it fail from now on, and new processes don't find it.
    ///
    /// # Panics
    /// If the test's folder is gone.
    pub fn lose_device(&self, index: u32) {
        let marker = self.folder.path().join(format!("lost-gpu-{index}"));
        fs::write(marker, "").expect("the test's folder is writable");
    }

    /// What any process has done that would fail or go wrong on a GPU, a line for each.
    #[must_use]
    pub fn faults(&self) -> String {
        fs::read_to_string(self.folder.path().join("faults")).unwrap_or_default()
    }

    /// Whether the fault of [`StandIn::fail_collective_once`] has struck.
    #[must_use]
    pub fn collective_has_failed(&self) -> bool {
        self.folder.path().join("collective-failed").exists()
    }

    /// The training steps of the process that made most. A step ends where the worker reads the
    /// GPU's clock, so one that follows an evaluation or a checkpoint includes that. The first
    /// would include loading, and is left out.
    #[must_use]
    pub fn steps(&self) -> Vec<Counts> {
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

/// Something that the build script made.
fn built(path: &str) -> PathBuf {
    Path::new(env!("OUT_DIR")).join(path)
}
