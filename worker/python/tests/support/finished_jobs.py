"""Runs a Trainer script plainly, and as a job followed by the rest of the script, to compare them.

The job has one data shard, and takes the samples in their order. This module stands in for the Rust
half, as `groups` does, and for `convoy finish`.
"""

import json
import os
import runpy
import sys
from pathlib import Path

import pytest
import torch
from convoy_worker import interface
from convoy_worker.process.errors import ConvoyError
from convoy_worker.tensors.files import write_tensors

from support.forks import fork, wait_for

RESULT = Path("data/result.json")
RETURNED_WEIGHTS = Path("data/returned.safetensors")


def run_in(folder, function):
    """Runs `function` in a fork with this working directory. Returns its exit code and output."""
    Path(folder).mkdir(exist_ok=True)
    output = Path("data/output").absolute()

    def run():
        os.chdir(folder)
        descriptor = os.open(output, os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
        os.dup2(descriptor, 1)
        os.dup2(descriptor, 2)
        sys.stdout = sys.__stdout__
        sys.stderr = sys.__stderr__
        try:
            return function()
        except ConvoyError as error:
            print(f"error: {error}", file=sys.stderr)
            return 1

    return wait_for(fork(run)), output.read_text()


def succeed_in(folder, function):
    code, output = run_in(folder, function)
    assert code == 0, output
    return output


def files_in(folder):
    files = [file for file in Path(folder).rglob("*") if file.is_file()]
    return sorted(str(file.relative_to(folder)) for file in files)


class Job:
    """The job of `train.py`. Workers run in the folder `worker`, and the rest in `rest`."""

    def __init__(self, project, source, form="loss", **python):
        Path("train.py").write_text(source)
        self.script = str(Path("train.py").absolute())
        settings = {"script": self.script, "main": True, "form": form}
        project.set(python=settings | python, training={"global_batch": 8, "data_shards": 1})
        self.spec = project.spec
        self.data = Path("data").absolute()

    def run_plainly(self):
        """Runs the script without Convoy, in the folder `plain`."""

        def run():
            sys.argv = [self.script]
            runpy.run_path(self.script, run_name="__main__")

        return succeed_in("plain", run)

    def start_worker(self):
        """Returns the exit code and the output of a worker's import of the script."""
        return run_in("worker", lambda: self.import_script() and 0)

    def import_script(self):
        return interface.import_script(json.dumps(self.spec), True, False, None, 1)

    def train(self, keep_best=1, keep_last=1, skipped=()):
        """Keeps the latest checkpoints, and those with the lowest validation loss. The "step" form
        discards the `skipped` steps, which count from 1.
        """
        succeed_in("worker", lambda: Training(self.import_script(), self.data, skipped).run())
        result = json.loads(RESULT.read_text())
        scored = [entry for entry in result["evaluations"] if "loss" in entry["metrics"]]
        ranked = sorted(scored, key=lambda entry: entry["metrics"]["loss"])
        best = [entry["step"] for entry in ranked[:keep_best]]
        latest = [entry["step"] for entry in result["evaluations"][-keep_last:]]
        result["checkpoints"] = [
            {"step": step, "file": f"{self.data}/{step}", "is_best": [step] == best[:1]}
            for step in sorted({*best, *latest})
        ]
        self.result = result
        return self

    def try_to_finish(self):
        arguments = json.dumps(self.spec), json.dumps(self.result), False
        return run_in("rest", lambda: interface.finish_script(*arguments))

    def finish(self):
        code, output = self.try_to_finish()
        assert code == 0, output
        return output


class Training:
    def __init__(self, runner, folder, skipped):
        self.skipped = skipped
        self.runner = runner
        self.folder = folder
        self.wants_to_stop = False
        self.size = runner.training["global_batch"]

    def run(self):
        runner = self.runner
        training = runner.training
        steps_per_pass = runner.sample_counts()[0] // self.size
        steps_per_epoch = training.get("evaluate_every_steps", steps_per_pass)
        steps = training.get("steps", steps_per_pass * training["epochs"])
        runner.set_pass(steps_per_pass, [self.size])
        runner.build(steps_per_epoch, steps, 0, None)
        runner.has_peers = False
        rows = []
        evaluations = []
        for step in range(1, steps + 1):
            passes, index = divmod(step - 1, steps_per_pass)
            batch = runner.request_batch(True, passes, self.indexes(index * self.size))
            train = self.train_rank if runner.script.has_ranks else self.train_model
            loss, values, rate = train(step - 1, batch)
            logged = {f"train/{name}": value for name, value in values}
            rows.append({"step": step, "train/loss": loss, "learning_rate": rate, **logged})
            if step % steps_per_epoch == 0 or step == steps or self.wants_to_stop:
                # As in a job, the checkpoint precedes the evaluation.
                write_tensors(self.folder / str(step), runner.state_tensors(""))
                metrics = self.evaluate(step)
                runner.finish_epoch(step, metrics)
                evaluations.append({"step": step, "metrics": metrics, "all_metrics": None})
            if self.wants_to_stop:
                break
        result = {
            "job": "train-1",
            "steps": step,
            "steps_per_epoch": steps_per_epoch,
            "stopped_early": self.wants_to_stop,
            "training_seconds": 100.0,
            "evaluations": evaluations,
            "rows": rows,
            "returned_weights": str(self.folder / RETURNED_WEIGHTS.name),
            "backup_folder": str(self.folder / "backups"),
            "deleted_folder": str(self.folder / "deleted"),
        }
        (self.folder / RESULT.name).write_text(json.dumps(result))

    def indexes(self, start):
        return list(range(start, start + self.size))

    def train_rank(self, step, batch):
        self.runner.own_ranks([0])
        trained = self.runner.train(step, [(0, batch, self.size)], False, False, None)
        if step + 1 in self.skipped:
            self.runner.skip()
        else:
            self.runner.commit()
        self.wants_to_stop = trained.wants_to_stop
        return trained.losses[0], trained.logged[0], trained.learning_rate

    def train_model(self, step, batch):
        runner = self.runner
        optimization = runner.optimization
        loss = runner.forward(runner.fetch(batch), step, 0)
        weights = [weight for weight in optimization.trained.values() if weight.requires_grad]
        gradients = torch.autograd.grad(loss, weights, allow_unused=True)
        for weight, gradient in zip(weights, gradients, strict=True):
            weight.grad = gradient
        rate = optimization.learning_rate()
        optimization.update()
        optimization.advance("step", step + 1, {})
        runner.state.steps = step + 1
        return loss.item(), runner.latest_values.complete([]), rate

    def evaluate(self, steps):
        runner = self.runner
        if runner.script.step_metrics:
            return dict(runner.step_metrics(0) or [])
        runner.begin_evaluation(steps)
        for start in range(0, runner.sample_counts()[1], self.size):
            batch = runner.request_batch(False, 0, self.indexes(start))
            runner.evaluate(batch, 0, start, self.size)
        return dict(runner.merge_evaluations([runner.export_evaluation()]))


def assert_same_results():
    """Compares the `results.json` of the rest with that of the plain script, and returns it."""
    plain = json.loads(Path("plain/results.json").read_text())
    rest = json.loads(Path("rest/results.json").read_text())
    for name, value in plain.items():
        assert rest[name] == pytest.approx(value, abs=1e-5), f"{name}: {rest[name]}, not {value}"
    return rest
