"""What the cases do. Each check returns its line of the table, or raises `CaseFailure`."""

import dataclasses
import json
import os
import re
import signal
import sys
from typing import Any

from workbench import CaseFailure, Process, Workbench, require

# Workers share the GPU even on a machine that has several, so that results can be compared.
GPU_FLAGS = "--gpus --share-gpus"
KERNELS_SWITCH = "CONVOY_GPU_KERNELS=1"
NORM_KERNEL = "norm_apply"
# Rounding alone changes the course of a short run.
MAX_ACCURACY_LOSS = 0.1
GENERATION = r"training: generation \d+ with {} worker"


@dataclasses.dataclass(frozen=True)
class Job:
    spec: str
    # Values for `--set`, separated by spaces.
    settings: str = ""
    # Further values that make the job small enough for the stand-in.
    rehearsal: str = ""
    # A shell command that writes the job's data, network or spec.
    preparation: str = ""
    workers: int = 2
    reads_photos: bool = False
    # f16 may skip steps while it looks for its loss scale.
    may_skip_steps: bool = False
    # If the stand-in lacks something that the job needs, it is rehearsed on CPUs.
    fits_stand_in: bool = True
    uses_kernels: bool = False

    def prepare(self, bench: Workbench) -> None:
        if self.reads_photos and bench.options.photos:
            (bench.folder / "photos").symlink_to(bench.options.photos)
        elif self.reads_photos:
            bench.run("photos", "python3 draw_photos.py ../photos")
        if self.preparation:
            bench.run("preparation", self.preparation)

    def set_flags(self, bench: Workbench, name: str) -> str:
        settings = [f"checkpoints.folder=../{name}/checkpoints", *self.settings.split()]
        if bench.options.is_rehearsal:
            settings += self.rehearsal.split()
        return " ".join(f"--set {setting}" for setting in settings)

    def start(self, bench: Workbench, name: str, flags: str, log: str = "") -> Process:
        """Starts `convoy run`, which writes to the folder `name` next to the project."""
        if self.fits_stand_in or not bench.options.is_rehearsal:
            flags += f" {GPU_FLAGS}"
        command = (
            f"convoy run {self.spec} {flags} --plain --verbose --work-dir ../{name} "
            f"--summary ../{name}.json {self.set_flags(bench, name)}"
        )
        if self.uses_kernels:
            command = f"{KERNELS_SWITCH} {command}"
        return bench.start(log or name, command)


def read_summary(bench: Workbench, name: str) -> dict[str, Any]:
    text = (bench.folder / f"{name}.json").read_text()
    (bench.logs / f"{name}.json").write_text(text)
    summary = json.loads(text)
    require(summary["outcome"] == "finished", f"{name}: {summary['reason']}")
    return summary


def compare_with_reference(bench: Workbench, job: Job, name: str) -> str:
    reference = read_summary(bench, "reference")
    summary = read_summary(bench, name)
    bench.run("audit", f"convoy audit {summary['job']} --work-dir ../{name}")
    require(reference["weights_sha256"], "the reference has no weights")
    for key in ("weights_sha256", "test_loss", "skipped_steps"):
        require(summary[key] == reference[key], f"{key}: {summary[key]}, not {reference[key]}")
    steps, skipped = summary["steps"], summary["skipped_steps"]["count"]
    require(skipped < steps / 2, f"{skipped} of {steps} steps were skipped")
    require(job.may_skip_steps or not skipped, f"{skipped} steps were skipped")
    detail = f"equal weights {summary['weights_sha256'][:8]} after {steps} steps"
    if skipped:
        detail += f", {skipped} skipped"
    if job.reads_photos and not bench.options.photos:
        detail += "; on drawings, for lack of --photos"
    return detail


def survives_kill(job: Job, bench: Workbench) -> str:
    """Kills a worker after the first checkpoint. Of two workers, the other waits for the
    replacement. Of three, the others go on, and the replacement joins them.
    """
    job.prepare(bench)
    reference = job.start(bench, "reference", "--workers 1")
    killed = job.start(bench, "killed", f"--workers {job.workers} --set elastic.min_workers=2")
    whole_group = GENERATION.format(job.workers)
    killed.wait_for(rf"(?s){whole_group}.*\ncheckpoint after step")
    os.kill(int(killed.wait_for(r"worker 1 started: pid (\d+)")[1]), signal.SIGKILL)
    output = killed.wait()
    reference.wait()
    detail = compare_with_reference(bench, job, "killed")
    if job.uses_kernels:
        require(has_loaded(bench, "killed", NORM_KERNEL), "BatchNorm was left to libtorch")
    events = [r"worker 1 ended: killed by signal 9", whole_group]
    if job.workers > 2:
        events.insert(1, GENERATION.format(job.workers - 1))
    require(re.search("(?s)" + ".*".join(events), output), f"no replacement joined; {detail}")
    starts = len(re.findall(r"worker \d+ started", output))
    require(starts == job.workers + 1, f"{starts} workers started in {job.workers} slots; {detail}")
    return detail


def resumes_and_verifies(job: Job, bench: Workbench) -> str:
    job.prepare(bench)
    reference = job.start(bench, "reference", "--workers 1")
    job.start(bench, "resumed", "--workers 2 --pause-after-epoch 1", log="paused").wait()
    job.start(bench, "resumed", "--workers 1 --resume").wait()
    reference.wait()
    detail = compare_with_reference(bench, job, "resumed")
    name = read_summary(bench, "resumed")["job"]
    bench.run("verify", f"convoy verify {name} --all --work-dir ../resumed")
    return f"{detail}; verified"


def has_loaded(bench: Workbench, name: str, kernel: str) -> bool:
    """Workers load a kernel when they first use it, and log its name."""
    return any(kernel in log.read_text() for log in (bench.folder / name).rglob("worker-*.log"))


def train_with_and_without_kernels(job: Job, bench: Workbench, kernel: str) -> None:
    job.prepare(bench)
    reference = job.start(bench, "reference", "--workers 1")
    dataclasses.replace(job, uses_kernels=True).start(bench, "kernels", "--workers 1").wait()
    reference.wait()
    for name, is_expected in [("reference", False), ("kernels", True)]:
        is_loaded = has_loaded(bench, name, kernel)
        require(is_loaded == is_expected, f"{name}: the kernels were loaded: {is_loaded}")


def keeps_bits_with_kernels(job: Job, bench: Workbench) -> str:
    """For scripts, which use only the kernels for gradient sums."""
    train_with_and_without_kernels(job, bench, "add_gradients")
    return compare_with_reference(bench, job, "kernels")


def keeps_accuracy_with_kernels(job: Job, bench: Workbench) -> str:
    """For graphs, whose BatchNorm rounds differently with the kernels."""
    train_with_and_without_kernels(job, bench, NORM_KERNEL)
    plain = read_summary(bench, "reference")["test_accuracy"]
    fused = read_summary(bench, "kernels")["test_accuracy"]
    detail = f"accuracy {fused:.1%} with the kernels, {plain:.1%} without"
    require(fused >= plain - MAX_ACCURACY_LOSS or bench.options.is_rehearsal, detail)
    return detail


def passes_sanitizer(bench: Workbench) -> str:
    if bench.options.is_rehearsal:
        return "left to `cargo xtask test convoy-torch::gpu_norm`"
    tools = ["memcheck", "racecheck"]
    for tool in tools:
        # Without libtorch's cache, each tensor is an allocation whose bounds can be checked.
        bench.run(
            tool,
            "LD_LIBRARY_PATH=$CONVOY_LIBTORCH/lib:$LD_LIBRARY_PATH "
            "PYTORCH_NO_CUDA_MEMORY_CACHING=1 "
            f"compute-sanitizer --tool {tool} --error-exitcode 1 "
            "--kernel-name 'regex=^(norm_|add_gradients|divide_sums)' convoy-worker try-kernels",
        )
    return "ok: " + ", ".join(tools)


def survives_lack_of_memory(job: Job, bench: Workbench) -> str:
    if bench.options.is_rehearsal:
        return "left to `cargo xtask test gpu::workspaces`"
    reference = job.start(bench, "reference", "--workers 1")
    marker = bench.folder / "limit-memory"
    marker.touch()
    job.start(bench, "short", f"--workers 2 --set env.LIMIT_MEMORY={marker}").wait()
    reference.wait()
    logs = [log.read_text() for log in (bench.folder / "short").rglob("worker-*.log")]
    require("would give other bits" in "".join(logs), "no worker noticed a missing workspace")
    return compare_with_reference(bench, job, "short")


def sweeps_in_parallel(job: Job, bench: Workbench) -> str:
    job.prepare(bench)
    output = bench.run(
        "sweep",
        f"convoy sweep {job.spec} --over optimizer.learning_rate=0.01,0.02,0.03 --parallel 3 "
        f"{GPU_FLAGS} --work-dir ../sweep {job.set_flags(bench, 'sweep')}",
    )
    require("3 trials up to" in output and "failed" not in output, "not all trials finished")
    return "3 trials at a time"


def passes_doctor(bench: Workbench) -> str:
    # Doctor skips its script without a Python. That would take an hour on the stand-in.
    python = "/nonexistent" if bench.options.is_rehearsal else sys.executable
    output = bench.run("doctor", f"CONVOY_PYTHON={python} convoy doctor --gpus --report report.log")
    return "ok: " + ", ".join(re.findall(r"(?m)^ok +(\w+)", output))


def survives_lost_gpu(bench: Workbench) -> str:
    bench.run("chaos", "convoy chaos gpu-lost --gpus --plain")
    return "all checks of the scenario hold"


def passes_suite(bench: Workbench) -> str:
    """Runs the tests of `tests/gpu` that have not passed yet. Some skip themselves, because they
    need the stand-in or more GPUs.
    """
    if bench.options.is_rehearsal:
        return "left to `cargo xtask test gpu`"
    record = bench.logs.with_name("passed-tests.txt")
    record.touch()
    skips = " ".join(f"--skip {test}" for test in record.read_text().split())
    count = "CONVOY_REAL_GPUS=$(python3 -c 'import torch; print(torch.cuda.device_count())')"
    threads = max(1, len(os.sched_getaffinity(0)) // 2)
    flags = f"--include-ignored --test-threads={threads} --exact {skips}"
    suite = bench.start("suite", f"{count} gpu-tests {flags}")
    try:
        suite.wait()
    except CaseFailure:
        failed = re.findall(r"test (\S+) \.\.\. FAILED", suite.output())
        require(not failed, " ".join(failed))
        raise
    finally:
        passed = re.findall(r"test (\S+) \.\.\. ok", suite.output())
        record.write_text("\n".join(record.read_text().split() + passed))
    return f"{len(passed)} tests, of which {suite.output().count('SKIPPED test')} were skipped"


def measures_speed(models: str, bench: Workbench) -> str:
    """Times Convoy with its own kernels, and then without them beside PyTorch."""
    command, peer = f"convoy bench train --gpu --model {models}", f"--python {sys.executable}"
    if bench.options.is_rehearsal:
        command = "convoy bench train --gpu --model small_cnn --batch 16 --steps 2"
        peer = "--without-python"
    flags = f"--without-python --json {bench.logs}/kernels.json"
    bench.run("kernels", f"{KERNELS_SWITCH} {command} {flags}")
    bench.run("speed", f"{command} {peer} --json {bench.logs}/speed.json")
    return f"see speed.log and kernels.log in {bench.logs.name}"
