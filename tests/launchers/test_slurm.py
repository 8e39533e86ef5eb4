"""The commands of docs/how-to/run-on-slurm.md on a real Slurm; `cargo xtask test --long slurm` runs
this.
"""

import json
import os
import re
import shutil
import statistics
import subprocess
import sys
import time
import unittest

import sandbox
import slurm_cluster
from sandbox import ROOT, attempt, eventually, folder, run, start, weights, write_job

# Long enough for all that a test does to it.
EPOCHS = 40
SUMMARY = " --summary summary.json"
SAVED = r"to continue after step (\d+)"


def documented(beginning):
    flags = sandbox.documented("how-to/run-on-slurm.md", "GPUS=").split('"')[1]
    return sandbox.documented("how-to/run-on-slurm.md", beginning).replace("$GPUS", flags)


def wait_for(log, pattern, times=1):
    def look():
        found = re.findall(pattern, log.read_text()) if log.exists() else []
        return len(found) >= times and found[times - 1]

    return eventually(f"{log.name} has {pattern!r} {times} times", look, log.read_text)


def wait_for_epoch(log, epoch):
    def look():
        return log.exists() and sandbox.last_epoch(log.read_text()) >= epoch

    eventually(f"the job reaches epoch {epoch}", look, log.read_text)


def wait_for_step_after(log, saved):
    def look():
        return any(
            int(step) > saved
            for step in re.findall(r"checkpoint after step (\d+)", log.read_text().replace(",", ""))
        )

    eventually(f"the job is past step {saved}", look, log.read_text)


def seconds_until(line, pattern, path):
    began = time.monotonic()
    with subprocess.Popen(
        line, shell=True, cwd=path, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    ) as process:
        lines = [(time.monotonic() - began, text) for text in process.stdout]
    times = [seconds for seconds, text in lines if re.search(pattern, text)]
    assert process.returncode == 0 and times, lines
    return times[0]


class Slurm(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        slurm_cluster.set_up()

    def setUp(self):
        slurm_cluster.boot_nodes()
        self.path = folder(self.id())

    @classmethod
    def reference(cls):
        if not hasattr(cls, "weights"):
            cls.weights = sandbox.reference_weights(EPOCHS)
        return cls.weights

    def test_job_outlives_its_first_node_and_ends_with_the_weights_of_one_machine(self):
        write_job(self.path, EPOCHS)
        log = self.path / "output"
        srun = start(documented("srun -N3 --no-kill") + SUMMARY, log, cwd=self.path)
        wait_for_epoch(log, 3)
        slurm_cluster.kill_node("n1")
        wait_for(log, "node n2 is now showing the job's progress")
        self.assertEqual(srun.wait(sandbox.TIMEOUT_S), 0, log.read_text())
        self.assertEqual(weights(self.path / "summary.json"), self.reference(), log.read_text())

    def test_python_script_outlives_a_worker_and_ends_with_the_weights_of_one_machine(self):
        shutil.copytree(ROOT / "deploy/examples/python", self.path, dirs_exist_ok=True)
        shutil.copy(ROOT / "tests/harness/python/kills.py", self.path)
        (self.path / ".convoyignore").write_text("*.kill\n")
        with open(self.path / "lightning_classifier.py", "a") as script:
            script.write("import kills\nkills.install(globals())\n")
        packages = os.pathsep.join(
            str(ROOT / ".tools" / name) for name in ("lightning", "example-packages", "torchvision")
        )
        options = {"cwd": self.path, "env": {**os.environ, "PYTHONPATH": packages}}
        job = "lightning_classifier.toml --set training.data_shards=4" + SUMMARY
        run(f"convoy run {job} --workers 1", **options)
        reference = weights(self.path / "summary.json")
        (self.path / "20.kill").touch()
        output = run(
            documented("srun -N3 $GPUS convoy run").replace("job.toml", job) + " 2>&1", **options
        )
        self.assertFalse((self.path / "20.kill").exists(), output)
        for words in ("3 workers", "exactly once", reference):
            self.assertIn(words, output)
        print(f"\nweights {reference}", end=" ")

    def submit(self, epochs, line):
        write_job(self.path, epochs)
        (self.path / "train.sbatch").write_text((ROOT / "deploy/slurm/train.sbatch").read_text())
        job = run(line + SUMMARY, cwd=self.path).split()[-1]
        return job, self.path / f"slurm-{job}.out"

    def test_job_is_saved_and_requeued_before_its_time_limit_and_saved_at_scancel(self):
        job, log = self.submit(100_000, documented("sbatch ").replace("12:00:00", "2"))
        saved = int(wait_for(log, SAVED))
        wait_for_step_after(log, saved)
        run(f"scancel {job}")
        self.assertGreater(int(wait_for(log, SAVED, 2)), saved)
        eventually(
            "it stays cancelled",
            lambda: "JobState=CANCELLED" in run(f"scontrol show job {job}"),
            log.read_text,
        )

    def test_requeued_job_continues_on_fewer_nodes_and_ends_with_the_weights_of_one_machine(self):
        # The other nodes train on until Slurm notices the lost one, and must not finish by then.
        epochs = 4 * EPOCHS
        job, log = self.submit(epochs, documented("sbatch "))
        wait_for_epoch(log, 2)
        # As a preemption does.
        run(f"scontrol requeue {job}")
        wait_for_step_after(log, int(wait_for(log, SAVED)))
        # It also runs the batch script.
        slurm_cluster.kill_node("n1")
        wait_for(log, "on 2 tasks")
        eventually(
            "the job ends",
            lambda: "JobState=COMPLETED" in run(f"scontrol show job {job}"),
            log.read_text,
        )
        reference = sandbox.reference_weights(epochs)
        self.assertEqual(weights(self.path / "summary.json"), reference, log.read_text())
        self.assertEqual(
            log.read_text().count("exactly once: each of 2,400 samples in each of"),
            1,
            log.read_text(),
        )
        self.assertEqual([run.name for run in (self.path / "checkpoints").iterdir()], ["job-1"])

    def test_one_task_prints_and_names_the_key_that_leaves_tasks_without_a_worker(self):
        write_job(self.path, 1)
        ended = attempt("srun -N3 --ntasks-per-node=2 convoy run job.toml", cwd=self.path)
        self.assertEqual(ended.returncode, 0, ended.stderr)
        for words in (
            "3 workers for 1 epoch",
            "3 coordinators",
            "only 3 of 6 slots will be used, because training.data_shards = 3",
        ):
            self.assertEqual(ended.stderr.count(words), 1, ended.stderr)
        self.assertEqual(ended.stdout.count("weights SHA-256"), 1, ended.stdout)
        self.assertEqual([path.name for path in (self.path / ".convoy").glob(".slurm*")], [])

    def test_error_is_printed_once_and_ends_all_tasks(self):
        write_job(self.path, 1)
        (self.path / "data/train-labels").unlink()
        ended = attempt(documented("srun -N3 $GPUS convoy run"), cwd=self.path)
        self.assertNotEqual(ended.returncode, 0)
        self.assertEqual(
            len([line for line in ended.stderr.splitlines() if line.startswith("error:")]),
            1,
            ended.stderr,
        )
        self.assertIn("train-labels", ended.stderr)

    def test_too_few_tasks_are_refused_at_once(self):
        spec = write_job(self.path, 1) / "job.toml"
        spec.write_text(spec.read_text().replace("min_workers = 1", "min_workers = 3"))
        ended = attempt("srun -N2 convoy run job.toml --local-addr eth0", cwd=self.path)
        self.assertEqual(
            (ended.returncode, ended.stderr.count("elastic.min_workers = 3")), (1, 1), ended.stderr
        )

    def test_job_that_is_requeued_after_its_run_does_not_train_again(self):
        write_job(self.path, 1)
        script = (
            'srun convoy run job.toml --local-addr eth0; [ -n "$SLURM_RESTART_COUNT" ] || { '
            "scontrol requeue $SLURM_JOB_ID; sleep infinity; }"
        )
        job = run(
            f"sbatch -N2 --requeue --open-mode=append --parsable --wrap '{script}'", cwd=self.path
        )
        wait_for(self.path / f"slurm-{job}.out", "job-1 has already finished")

    def test_tasks_with_a_number_of_workers_stay_separate_jobs_and_say_so(self):
        write_job(self.path, 1)
        ended = attempt("srun -N3 convoy run job.toml --workers 1", cwd=self.path)
        self.assertEqual(
            (ended.returncode, ended.stderr.count("each of the 3 tasks trains a job of its own")),
            (0, 1),
            ended.stderr,
        )
        self.assertEqual(len(list((self.path / "checkpoints").iterdir())), 3)

    def test_task_of_an_array_requeues_only_itself(self):
        job, _ = self.submit(100_000, "sbatch --array=0-1 train.sbatch job.toml")
        self.addCleanup(run, f"scancel {job}")
        logs = [self.path / f"slurm-{job}_{task}.out" for task in (0, 1)]
        for log in logs:
            wait_for_epoch(log, 2)
        # The last task has the id of the array.
        run(f"scancel --signal=TERM {job}_1")
        wait_for(logs[1], "resuming from")
        self.assertIn("Restarts=0", run(f"scontrol show job {job}_0"))

    def on_terminal(self, line, typed=""):
        write_job(self.path, 1)
        log = self.path / "output"
        script = ["script", "--quiet", "--flush", "--return", "--command", line, log]
        with subprocess.Popen(
            script, cwd=self.path, text=True, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL
        ) as terminal:
            print(typed, file=terminal.stdin, flush=True)
            self.assertEqual(terminal.wait(sandbox.TIMEOUT_S), 0, log.read_text())
        return log.read_text()

    def test_interactive_shell_trains_on_its_own_node_and_can_launch_on_all(self):
        typed = "convoy run job.toml && srun --overlap bash -c 'convoy run job.toml; exit $?'; exit"
        output = self.on_terminal("srun -N2 --pty env HISTFILE= bash --norc", typed)
        self.assertEqual(
            re.findall(r"only this node|on \d tasks?", output),
            ["only this node", "on 1 task", "on 2 tasks"],
            output,
        )

    def test_script_on_a_terminal_trains_on_all_nodes(self):
        self.assertIn(
            "on 2 tasks", self.on_terminal("srun -N2 --pty bash -c 'convoy run job.toml; exit $?'")
        )

    def test_run_names_its_interface_and_suggests_infiniband(self):
        write_job(self.path, 1)
        with slurm_cluster.second_network("ib0"):
            default, chosen = (
                run(f"srun -N3 convoy run job.toml {flags} 2>&1", cwd=self.path)
                for flags in ("", "--local-addr ib0")
            )
        self.assertIn(
            "warning: gradients use eth0 [n1, n2, n3] [network-setup]\n"
            "  hint: InfiniBand is available; add --local-addr ib0",
            default,
        )
        self.assertIn("gradients use ib0 [n1, n2, n3]\n", chosen)

    def test_doctor_reports_once_on_what_the_flags_grant(self):
        report = run(documented("srun -N3 $GPUS convoy doctor"), cwd=self.path)
        for subject in ("CPUs", "memory", "network", "locks", "space", "Hub", "libtorch", "tasks"):
            self.assertEqual(report.count(f"ok      {subject} "), 1, report)
        if len(os.sched_getaffinity(0)) > 1:
            self.assertNotIn("1 CPU per", report)
        report = run("srun -N3 convoy doctor", cwd=self.path)
        self.assertIn("1 CPU per worker [n1, n2, n3]", report)

    def test_doctor_names_the_flag_if_nodes_do_not_share_the_work_folder(self):
        ended = attempt("srun -N3 sh -c 'convoy doctor --work-dir $SLURMD_NODENAME'", cwd=self.path)
        self.assertEqual(ended.returncode, 1, ended.stderr)
        self.assertRegex(ended.stdout, r"PROBLEM tasks +1 of 3 have reported\s+-> set --work-dir")

    def test_benchmarks_run_inside_an_allocation(self):
        write_job(self.path, 1)
        print(
            run(
                documented("srun -N3 $GPUS convoy bench allreduce")
                + " --sizes 1KiB,1MiB --json allreduce.json",
                cwd=self.path,
            )
        )
        self.assertEqual(
            json.loads((self.path / "allreduce.json").read_text())["nodes"], ["n1", "n2", "n3"]
        )
        print(
            run(
                documented("srun -N3 $GPUS convoy bench scaling")
                + " --seconds 2 --json scaling.json",
                cwd=self.path,
            )
        )
        rows = json.loads((self.path / "scaling.json").read_text())["rows"]
        self.assertEqual([(row["workers"], row["nodes"]) for row in rows], [(1, 1), (2, 2), (3, 3)])

    def test_first_step_is_timed_beside_torchrun(self):
        write_job(self.path, 1)
        # With compiled bytecode, as an ordinary installation has it.
        python = (
            f"env -u PYTHONDONTWRITEBYTECODE PYTHONPYCACHEPREFIX={folder('bytecode')} "
            f"{sys.executable}"
        )
        torchrun = (
            f"{python} -m torch.distributed.run --nnodes 3 --rdzv-backend c10d --rdzv-endpoint n1 "
            f"{ROOT}/tests/launchers/first_step.py"
        )
        # Convoy's line comes later than its first step, with the first report of one.
        convoy = documented("srun -N3 $GPUS convoy run")
        contenders = {
            "convoy": (convoy, r"step [1-9]"),
            "torchrun": (convoy.replace("convoy run job.toml", torchrun), "step 1 is done"),
        }
        seconds = {name: [] for name in contenders}
        # The first round fills the caches.
        for _ in range(4):
            for name, (line, pattern) in contenders.items():
                seconds[name].append(seconds_until(line, pattern, self.path))
        for name, (_, *times) in seconds.items():
            print(
                f"\nfrom srun to the first step, {name}: median {statistics.median(times):.2f} s, "
                f"{min(times):.2f} to {max(times):.2f}",
                end=" ",
            )


if __name__ == "__main__":
    code = sandbox.enter()
    unittest.main(warnings="ignore") if code is None else sys.exit(code)
