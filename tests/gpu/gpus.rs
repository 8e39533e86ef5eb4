//! The GPUs that a test runs on: the stand-in, or in the bundle those of the machine.

use std::env;
use std::path::Path;
use std::process::Command;

use convoy_gpu_stand_in::{Counts, StandIn};
use harness::{Bench, Run, binary, interruptible, say_skipped};
use serde_json::Value;

/// Set by `deploy/gpu/run`, to the number of the machine's GPUs.
const REAL_GPUS: &str = "CONVOY_REAL_GPUS";

/// Dropping it fails the test if the stand-in has caught a fault. A job may succeed in spite of
/// one, as its worker is replaced.
pub(crate) struct Gpus {
    stand_in: Option<StandIn>,
}

impl Gpus {
    /// None, and the test is skipped, if the machine has real GPUs and fewer.
    pub(crate) fn at_least(count: u32) -> Option<Self> {
        let stand_in = match real_gpus() {
            None => Some(StandIn::new().devices(count)),
            Some(real) if real >= count => None,
            Some(real) => {
                say_skipped(&format!("needs {count} GPUs, and this machine has {real}"));
                return None;
            }
        };
        Some(Self { stand_in })
    }

    /// `count` GPUs, or all that the machine has if it has real ones and fewer; and their number.
    pub(crate) fn up_to(count: u32) -> (Self, u32) {
        let count = real_gpus().map_or(count, |real| real.min(count));
        (Self::at_least(count).unwrap(), count)
    }

    /// For a test that injects faults or counts calls. None, and it is skipped, on real GPUs.
    pub(crate) fn stand_in(stand_in: StandIn) -> Option<Self> {
        if lacks_stand_in() {
            return None;
        }
        let stand_in = Some(stand_in);
        Some(Self { stand_in })
    }

    /// Lets `command` and all that it starts find these GPUs.
    pub(crate) fn offer_to(&self, command: &mut Command) {
        if let Some(stand_in) = &self.stand_in {
            command
                .env_remove("CUDA_VISIBLE_DEVICES")
                .envs(stand_in.environment());
        }
    }

    /// One of our programs.
    pub(crate) fn command(&self, program: &str) -> Command {
        let mut command = interruptible(binary(program));
        self.offer_to(&mut command);
        command
    }

    pub(crate) fn convoy(&self) -> Command {
        self.command("convoy")
    }

    /// Starts `convoy run --gpus`.
    pub(crate) fn start(&self, bench: &Bench, spec: &Path, workers: u32) -> Run {
        bench.run_by(self.convoy(), spec, workers, &["--gpus"])
    }

    /// The summary of a job that must finish.
    pub(crate) fn train(&self, bench: &Bench, spec: &Path, workers: u32) -> Value {
        let ended = self.start(bench, spec, workers).wait();
        assert_eq!(ended.code, Some(0), "{}", ended.text);
        bench.summary()
    }

    /// As [`StandIn::lose_device`].
    pub(crate) fn lose_device(&self, index: u32) {
        self.stand_in.as_ref().unwrap().lose_device(index);
    }

    /// As [`StandIn::steps`].
    pub(crate) fn steps(&self) -> Vec<Counts> {
        self.stand_in.as_ref().unwrap().steps()
    }

    /// As [`StandIn::collective_has_failed`].
    pub(crate) fn collective_has_failed(&self) -> bool {
        self.stand_in.as_ref().unwrap().collective_has_failed()
    }
}

impl Drop for Gpus {
    fn drop(&mut self) {
        let faults = self.stand_in.as_ref().map(StandIn::faults);
        let faults = faults.unwrap_or_default();
        if std::thread::panicking() {
            eprint!("{faults}");
        } else {
            assert!(faults.is_empty(), "{faults}");
        }
    }
}

/// True, and the test is skipped, on real GPUs.
pub(crate) fn lacks_stand_in() -> bool {
    let is_real = real_gpus().is_some();
    if is_real {
        say_skipped("needs the stand-in, to inject faults or count calls");
    }
    is_real
}

fn real_gpus() -> Option<u32> {
    env::var(REAL_GPUS).ok().map(|count| count.parse().unwrap())
}
