//! Tests of the GPU preflight checks: `convoy-worker --check` and `convoy doctor --gpus`.

use std::fs;

use convoy_gpu_stand_in::{CollectiveFault, StandIn};
use harness::{Run, TestFolder, files_below, signal};

use crate::gpus::Gpus;

const SECRET: &str = "not-for-a-bug-report";

/// `convoy doctor --gpus` in an empty folder, which also holds its temporary files.
struct Doctor {
    run: Run,
    folder: TestFolder,
}

impl Doctor {
    fn start(gpus: &Gpus) -> Self {
        let (folder, mut command) = (TestFolder::new(), gpus.convoy());
        command.args(["doctor", "--gpus"]).current_dir(&folder);
        command.env("TMPDIR", folder.path());
        // The stand-in can't run DDP or reach into a sandbox. `convoy doctor --train` covers those.
        command.env("CONVOY_PYTHON", "/nonexistent");
        // Keeps the hang test under three minutes.
        command.env("CONVOY_STARTUP_TIMEOUT_S", "60");
        command
            .env("HF_TOKEN", SECRET)
            .env("NCCL_PLUGIN_KEY", SECRET);
        let run = Run::start(command, folder.path());
        Self { run, folder }
    }

    /// Waits for exit `code` and returns the report, which must contain each of `lines` and be the
    /// only file left.
    fn expect(self, code: i32, lines: &[&str]) -> String {
        let outcome = self.run.wait_long();
        let report = fs::read_to_string(self.folder.path().join("convoy-gpu-report.txt"));
        let report = report.unwrap_or_else(|error| panic!("{error}: {}", outcome.text));
        assert_eq!(outcome.code, Some(code), "{report}");
        for line in lines {
            assert!(report.contains(line), "{line}: {report}");
        }
        assert!(!report.contains(SECRET), "{report}");
        assert_eq!(files_below(self.folder.path()).len(), 1);
        report
    }
}

#[test]
fn check_rejects_a_gpu_that_lacks_a_kernel_and_gives_a_hint() {
    for (operator, probe) in [
        ("convolution_backward", "a convolution"),
        ("prod", "(prod)"),
    ] {
        let Some(gpus) = Gpus::stand_in(StandIn::new().without_kernel(operator)) else {
            return;
        };
        let mut command = gpus.command("convoy-worker");
        let output = command.args(["--check", "--gpu"]).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && stderr.lines().count() == 1,
            "{stderr}"
        );
        for phrase in [probe, "no kernel image", "compute capability 7.5"] {
            assert!(stderr.contains(phrase), "{stderr}");
        }
    }
}

#[test]
fn doctor_trains_on_each_gpu_kills_a_worker_and_compares_bits() {
    let Some(gpus) = Gpus::at_least(2) else {
        return;
    };
    let lines = [
        "libtorch 2.11.0",
        "ok      driver",
        "ok      GPU 1",
        "ok      NCCL",
        "ok      training",
        "workers with a GPU each",
        "ok      kill",
        "ok      bits",
        "ok      fused",
        "set CONVOY_GPU_KERNELS=1",
        "killed by signal 9",
        "worker-0.log\n",
    ];
    Doctor::start(&gpus).expect(0, &lines);
}

#[test]
fn doctor_without_a_usable_gpu_reports_the_reason() {
    let cases = [
        (StandIn::new().devices(0), "finds no GPU"),
        (StandIn::new().without_kernel("*"), "compute capability 7.5"),
    ];
    for (stand_in, reason) in cases {
        let Some(gpus) = Gpus::stand_in(stand_in) else {
            return;
        };
        Doctor::start(&gpus).expect(1, &[reason, "PROBLEM training  skipped"]);
    }
}

#[test]
fn doctor_that_is_interrupted_leaves_only_its_report() {
    let Some(gpus) = Gpus::at_least(1) else {
        return;
    };
    let mut doctor = Doctor::start(&gpus);
    doctor.run.wait_for_line("training with 1 worker");
    signal(doctor.run.pid(), "INT");
    doctor.expect(130, &["PROBLEM training  interrupted"]);
}

#[test]
#[ignore = "trains two jobs"]
fn long_doctor_lets_two_workers_share_a_single_gpu() {
    let Some(gpus) = Gpus::stand_in(StandIn::new().devices(1)) else {
        return;
    };
    Doctor::start(&gpus).expect(0, &["2 workers that share one GPU", "ok      bits"]);
}

#[test]
#[ignore = "waits for the doctor's time limit"]
fn long_doctor_stops_a_group_that_hangs_and_keeps_its_logs() {
    let stand_in = StandIn::new().devices(2);
    let Some(gpus) = Gpus::stand_in(stand_in.fail_collective_always(1, CollectiveFault::Hangs))
    else {
        return;
    };
    let lines = [
        "ok      training",
        "PROBLEM group",
        "node-1/doctor-1/logs/worker-1.log\n",
    ];
    Doctor::start(&gpus).expect(1, &lines);
}
