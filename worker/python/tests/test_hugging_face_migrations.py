"""Jobs from releases that imitated the Trainer of transformers continue and finish with it.

A ported script in the "loss" form takes the place of that imitation, and stores the same state.
"""

import copy
import json
from pathlib import Path

import pytest
import torch
from convoy_worker import interface
from convoy_worker.tensors.files import read_tensors, write_tensors
from support.finished_jobs import Job, Training, assert_same_results, files_in, succeed_in
from support.projects import read_script

pytestmark = pytest.mark.usefixtures("transformers")

IN_ORDER = "transformers.Trainer._get_train_sampler = lambda *_: range(32)\n"
IMITATION = """
dataset = lambda: trainer.train_dataset
validation_dataset = lambda: trainer.eval_dataset
collate = lambda samples: trainer.data_collator(samples)
model = lambda: trainer.model.train()
loss = lambda model, batch, progress: model(**batch).loss
def optimizer(model, steps):
    trainer.create_optimizer_and_scheduler(steps)
    if trainer.args.lr_scheduler_type == "linear":
        return trainer.optimizer, {"scheduler": trainer.lr_scheduler, "interval": "step"}
    return trainer.optimizer, {"scheduler": trainer.lr_scheduler, "monitor": "loss"}
"""
PLATEAU = """
options["lr_scheduler_type"] = "reduce_lr_on_plateau"
options["lr_scheduler_kwargs"] = {"patience": 0, "factor": 0.5}
"""
STEPS = 16
STEPS_PER_EPOCH = 4


class Imitation(Training):
    """Also saves the state before each step, as a pause would."""

    def train_model(self, step, batch):
        write_tensors(self.folder / f"paused-{step}", self.runner.state_tensors(""))
        return super().train_model(step, batch)


def imitated_job(project, code=""):
    """Runs the plain script, and then the whole job as an earlier release."""
    source = read_script("hugging_face_to_finish.py").replace("# before the Trainer", code)
    source = source.replace("# after train", "print(trainer.lr_scheduler.last_epoch, file=ticks)")
    source = source.replace("# before train", "# before train\nticks = open('ticks', 'w', 1)")
    job = Job(project, source, clip_norm=1.0, load_best=True)
    Path("train.py").write_text(source.replace("def samples", IN_ORDER + "def samples"))
    job.run_plainly()
    Path("train.py").write_text(source.partition("# before train")[0] + IMITATION)
    spec = copy.deepcopy(job.spec)
    spec["python"].update(main=False, form="loss", load_best=False)

    def train():
        runner = interface.import_script(json.dumps(spec), False, False, None, 1)
        Imitation(runner, job.data, ()).run()

    succeed_in("worker", train)
    Path("train.py").write_text(source)
    job.result = json.loads(Path("data/result.json").read_text())
    ranked = sorted(job.result["evaluations"], key=lambda entry: entry["metrics"]["loss"])
    job.result["checkpoints"] = [
        {"step": step, "file": f"{job.data}/{step}", "is_best": step == ranked[0]["step"]}
        for step in range(STEPS_PER_EPOCH, STEPS + 1, STEPS_PER_EPOCH)
    ]
    return job


def continue_job(job, file, steps, is_fork=False):
    """Replaces the checkpoints after `steps`. Returns the validation losses by step."""

    def train():
        runner = job.import_script()
        training = Training(runner, job.data, ())
        runner.set_pass(STEPS_PER_EPOCH, [training.size])
        runner.build(STEPS_PER_EPOCH, STEPS, 0, None)
        runner.has_peers = False
        runner.load_state(read_tensors(job.data / file), is_fork)
        runner.own_ranks([0])
        losses = {}
        for step in range(steps, STEPS + 1):
            if step > steps:
                passes, index = divmod(step - 1, STEPS_PER_EPOCH)
                indexes = training.indexes(index * training.size)
                training.train_rank(step - 1, runner.request_batch(True, passes, indexes))
            if step % STEPS_PER_EPOCH == 0:
                losses[step] = dict(runner.step_metrics(0))["loss"]
            if step in losses and step > steps:
                write_tensors(job.data / str(step), runner.state_tensors(""))
        (job.data / "losses").write_text(json.dumps(list(losses.items())))

    succeed_in("worker", train)
    return dict(json.loads(Path("data/losses").read_text()))


def history_in(folder):
    return json.loads(Path(folder, "out/trainer_state.json").read_text())["log_history"]


def logged(folder, name):
    return {entry["step"]: entry[name] for entry in history_in(folder) if name in entry}


def assert_finishes_like_plain_script(job):
    assert "warning: " not in job.finish()
    assert files_in("rest") == files_in("plain")
    assert_same_results()
    assert Path("rest/ticks").read_text() == Path("plain/ticks").read_text()
    assert [entry["step"] for entry in history_in("rest")] == [
        entry["step"] for entry in history_in("plain")
    ]
    # Older versions round the losses that they log.
    for name in ("epoch", "loss", "eval_loss"):
        assert logged("rest", name) == pytest.approx(logged("plain", name), abs=1e-4), name
    rest, plain = (read_tensors(Path(name, "out/model.safetensors")) for name in ("rest", "plain"))
    torch.testing.assert_close(rest["classifier.weight"], plain["classifier.weight"])


def test_ended_job_finishes_like_the_plain_script(project):
    assert_finishes_like_plain_script(imitated_job(project))


def test_long_plateau_scheduler_of_an_ended_job_sees_the_last_evaluation(project):
    assert_finishes_like_plain_script(imitated_job(project, PLATEAU))


def test_long_job_that_was_paused_within_an_epoch_ends_like_the_plain_script(project):
    job = imitated_job(project)
    assert list(continue_job(job, "paused-9", steps=9)) == [12, 16]
    assert_finishes_like_plain_script(job)


@pytest.mark.parametrize(
    ("file", "is_fork"),
    [("12", False), ("paused-12", False), ("12", True)],
    ids=["before", "after", "fork"],
)
def test_long_plateau_scheduler_sees_the_evaluation_at_the_pause_once(project, file, is_fork):
    job = imitated_job(project, PLATEAU)
    expected = {step: logged("plain", "eval_loss")[step] for step in (12, 16)}
    assert continue_job(job, file, 12, is_fork) == pytest.approx(expected, abs=1e-5)
    assert_finishes_like_plain_script(job)
