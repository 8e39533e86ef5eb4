//! Several tasks of a Slurm step, as its variables describe them, share the GPUs of one host.

use std::path::Path;

use harness::{Bench, Run};

use crate::gpus::Gpus;

/// Two tasks, which see these GPUs. Returns what the first has printed.
fn run_step(
    gpus: &Gpus,
    visible: [&str; 2],
    folder: &Path,
    line: impl Fn(usize) -> String,
) -> String {
    let tasks = [0, 1].map(|task| {
        let mut command = gpus.convoy();
        command.args(line(task).split(' ')).current_dir(folder);
        command.envs([
            ("SLURM_JOB_ID", "7"),
            ("SLURM_STEP_ID", "0"),
            ("SLURM_STEP_NUM_NODES", "1"),
            ("SLURM_STEP_NUM_TASKS", "2"),
        ]);
        command
            .env("SLURM_PROCID", task.to_string())
            .env("CUDA_VISIBLE_DEVICES", visible[task]);
        Run::start(command, folder)
    });
    let [first, second] = tasks.map(Run::wait);
    assert_eq!(
        (first.code, second.code),
        (Some(0), Some(0)),
        "{}\n{}",
        first.text,
        second.text
    );
    assert_eq!(second.text, "", "one task prints");
    first.text
}

#[test]
fn tasks_of_a_step_get_one_worker_for_each_gpu() {
    let Some(gpus) = Gpus::at_least(2) else {
        return;
    };
    let bench = Bench::new();
    let spec = bench.spec(1, |spec| spec);
    let text = run_step(&gpus, ["0,1"; 2], bench.folder.path(), |_| {
        format!("run {}", spec.display())
    });
    assert!(
        text.contains("on 2 tasks with 2 GPUs and 1 coordinator"),
        "{text}"
    );
    assert!(text.contains("begins with 2 workers"), "{text}");
}

#[test]
#[ignore = "only changes of `convoy bench` need it"]
fn long_allreduce_across_nodes_with_gpus_goes_over_nccl() {
    let Some(gpus) = Gpus::at_least(2) else {
        return;
    };
    let folder = tempfile::tempdir().unwrap();
    // An address and a GPU for each, so that they are a pair of hosts too.
    let line = |task| {
        format!(
            "bench allreduce --nodes 2 --sizes 4KiB --rounds 1 --local-addr 127.0.0.{}",
            task + 1
        )
    };
    let text = run_step(&gpus, ["0", "1"], folder.path(), line);
    assert!(text.contains("on 2 nodes, over NCCL"), "{text}");
}
