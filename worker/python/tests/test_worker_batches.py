"""Each worker gets a Trainer's whole batch, and the job has the steps of as many DDP processes."""

import pytest
from support.projects import Project, assert_contains

BATCH_KEYS = ("training.global_batch", "training.data_shards")
LENGTH_KEYS = ("training.epochs", "training.steps", "training.evaluate_every_steps")
# Twelve batches of four samples.
LOADER = """
Module.has_batch_norm = False
Module.train_dataloader = lambda self: DataLoader(samples(48, 0), 4, shuffle=True)
Module.val_dataloader = lambda self: DataLoader(samples(7, 1), 4)
OPTIONS["logger"] = False"""


def write_lightning(project: Project, options: str, workers: int) -> None:
    project.write("lightning_trainer.py", LOADER, f"OPTIONS.update({options})", "main()")
    project.set(python={"main": True}, training={"data_shards": workers, "short_last_batch": True})
    project.set(training={"global_batch": 2 * workers})


def choose(project: Project, *keys: str) -> dict[str, int]:
    """Like `Project.choose`, but with short names, and without the trial steps of a last round."""
    needed = project.validate(keys)["needed_keys"]
    chosen = {key.removeprefix("training."): int(value) for key, value in needed.items()}
    project.set(training=chosen)
    return chosen


@pytest.mark.usefixtures("lightning")
@pytest.mark.parametrize(
    ("options", "workers", "batch", "shards"),
    [
        ("", 1, 4, 1),
        ("", 3, 12, 3),
        ("devices=2", 1, 8, 2),
        ("devices=2", 3, 12, 3),
        ("accumulate_grad_batches=2", 2, 16, 2),
    ],
)
def test_each_worker_gets_the_trainers_batch(project, options, workers, batch, shards):
    write_lightning(project, options, workers)
    assert choose(project, *BATCH_KEYS) == {"global_batch": batch, "data_shards": shards}


@pytest.mark.usefixtures("lightning")
@pytest.mark.parametrize(
    ("options", "length"),
    [
        ("max_steps=12", {"epochs": 2}),
        ("val_check_interval=0.5", {"steps": 18, "evaluate_every_steps": 3}),
    ],
)
def test_lightning_on_two_workers_has_the_length_of_two_devices(project, options, length):
    write_lightning(project, options, workers=2)
    project.set(training={"global_batch": 8})
    assert choose(project, *LENGTH_KEYS) == length


@pytest.mark.usefixtures("lightning")
def test_long_check_says_that_each_worker_gets_the_batch_and_refuses_nothing(project):
    write_lightning(project, "", workers=2)
    report = project.set(training={"global_batch": 8, "epochs": 3}).validate()
    assert_contains("\n".join(report["notes"]), "batch of 4, as under DDP", "a step has 8 samples")
    assert not report.get("refusal")


@pytest.mark.usefixtures("transformers")
def test_long_hugging_face_on_two_workers_has_the_batch_and_length_of_two_devices(project):
    arguments = '{"gradient_accumulation_steps": 1, "eval_strategy": "steps", "eval_steps": 2}'
    project.write("hugging_face_callbacks.py")
    python = {"main": True, "arguments": [arguments]}
    project.set(python=python, training={"data_shards": 2})
    assert choose(project, *BATCH_KEYS) == {"global_batch": 8, "data_shards": 2}
    assert choose(project, *LENGTH_KEYS) == {"steps": 9, "evaluate_every_steps": 2}


def test_ported_script_with_batches_of_one_sample_keeps_them(project):
    assert project.tiny("BATCH_SIZE = 1").validate(["training.drop_last"])["needed_keys"]


@pytest.mark.usefixtures("lightning")
def test_long_endless_trainer_leaves_the_length_to_the_user(project):
    write_lightning(project, "max_epochs=-1", workers=1)
    report = project.set(training={"global_batch": 4}).validate(LENGTH_KEYS)
    assert report["needed_keys"] == {}
    assert not report.get("refusal")
