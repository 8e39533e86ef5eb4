//! Tests that jobs on GPUs go on while they are profiled. The stand-in has no CUPTI, so only real
//! GPUs show kernels.

use harness::python::ScriptJob;
use harness::{Run, TestBench, eventually};

use crate::gpus::Gpus;
use crate::python::on_stand_in;

/// Profiles the endless run of `job`, and then interrupts it.
fn assert_profile_has_operators(bench: &TestBench, job: &str, run: Run, work_dir: &str) {
    let job = format!("{job} --work-dir {work_dir}");
    eventually("a profile is recorded", || {
        let output = bench.command(&format!("profile {job}")).output().unwrap();
        String::from_utf8_lossy(&output.stdout).contains("OPERATOR")
    });
    harness::signal(run.pid(), "INT");
    let outcome = run.wait();
    assert_eq!(outcome.code, Some(130), "{}", outcome.text);
    assert!(!outcome.text.contains("generation 2"), "{}", outcome.text);
}

#[test]
fn graph_on_gpus_is_profiled() {
    let (gpus, workers) = Gpus::up_to(2);
    let bench = TestBench::new();
    let run = gpus.start(&bench, &bench.spec(10_000, |spec| spec), workers);
    assert_profile_has_operators(&bench, "tiny-1", run, "work");
}

#[test]
#[ignore = "starts PyTorch"]
fn long_script_on_a_gpu_is_profiled() {
    if let Some((job, _gpus)) = on_stand_in(ScriptJob::tiny("")) {
        let line = "run train.toml --gpus --workers 1 --set training.epochs=10000";
        let mut command = job.bench.command(line);
        command.envs(&job.variables);
        let run = Run::start(command, job.bench.folder.path());
        assert_profile_has_operators(&job.bench, "train-1", run, ".convoy");
    }
}
