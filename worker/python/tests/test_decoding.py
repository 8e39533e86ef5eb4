"""The check of scripts that decode the samples of [data] themselves."""

import errno
import io
import tarfile
from pathlib import Path

import pytest
from support.projects import assert_contains

DECODE = """
del dataset, validation_dataset
def decode(sample):
    index = int(sample["txt"])
    return Points(80, 0.1)[index]
def validation_decode(sample):
    return Points(80, 0.0)[int(sample["txt"])]
"""


def write_shard(name, samples):
    with tarfile.open(Path("data", name), "w") as shard:
        for index in range(samples):
            member = tarfile.TarInfo(f"{index}.txt")
            member.size = len(str(index))
            shard.addfile(member, io.BytesIO(str(index).encode()))
    return str(Path("data", name).absolute())


def decoding(project, *additions, **data):
    """`tiny.py` with 80 training and 12 test samples in tar shards."""
    splits = {"train": write_shard("train.tar", 80), "test": write_shard("test.tar", 12)}
    project.tiny(DECODE, *additions)
    return project.set(python={"decode": True}, data={"format": "raw", **splits, **data})


def test_script_that_decodes_passes_the_check(project):
    report = decoding(project).validate()
    assert (report["train_samples"], report["validation_samples"]) == (80, 12)
    assert report["metrics"] == ["accuracy", "loss"]
    assert report["warnings"] == []


def test_own_validation_dataset_can_replace_the_test_split(project):
    decoding(project, "def validation_dataset(): return Points(21, 0.0)")
    assert_contains(project.error(), "own validation dataset, but the job spec has data.test")
    del project.spec["data"]["test"]
    assert project.validate()["validation_samples"] == 21


def test_own_training_dataset_is_refused(project):
    error = decoding(project, "def dataset(): return Points(80, 0.0)").error()
    assert_contains(error, "has its own training dataset", "remove dataset()")


def test_missing_decode_is_named(project):
    assert_contains(decoding(project, "del decode").error(), "must define decode(sample)")


def test_decode_without_its_key_gets_the_way_to_use_it(project):
    error = project.tiny(DECODE).error()
    assert_contains(error, "must define dataset()", "convoy new --data", "python.decode = true")


def test_missing_member_is_shown_with_the_sample_and_its_keys(project):
    error = decoding(project, "def decode(sample): return sample['jpg']").error()
    assert_contains(
        error, "KeyError: 'jpg'", "__key__, __url__, txt", "train.tar", 'data.on_broken = "skip"'
    )


@pytest.mark.parametrize(
    ("kind", "arguments"),
    [("OSError", (errno.EMFILE, "Too many open files")), ("TimeoutError", ("timed out",))],
)
def test_error_of_the_node_is_never_skipped(project, kind, arguments):
    code = f"def decode(sample): raise {kind}(*{arguments})"
    error = decoding(project, code, on_broken="skip").error()
    assert_contains(error, f"the script raised {kind}", arguments[-1])
    assert "on_broken" not in error


@pytest.mark.parametrize(
    ("code", "phrases"),
    [
        ("def decode(sample): pass", ["kept none of", "since None drops it"]),
        ("def decode(sample): return typo", ["kept none of", "NameError", "remove data.on_broken"]),
        ("def validation_decode(sample): pass", ["kept none of the 12 validation samples"]),
    ],
)
def test_dropping_every_sample_is_an_error(project, code, phrases):
    assert_contains(decoding(project, code, on_broken="skip").error(), *phrases)


@pytest.mark.parametrize("has_ranks", [False, True])
def test_check_passes_although_nearly_all_samples_are_dropped(project, has_ranks):
    code = """
def decode(sample):
    return validation_decode(sample) if sample["txt"] == b"11" else None"""
    assert decoding(project, code).set(python={"ranks": has_ranks}).validate()["metrics"]


def test_data_shard_of_one_sample_is_not_enlarged(project):
    code = """
def model(): return torch.nn.Linear(1, 1)
def optimizer(model, steps): return torch.optim.SGD(model.parameters(), 0.1)
def decode(sample): return torch.ones(1)
def validation_decode(sample): return decode(sample)
def evaluate(model, batch): return {"loss": model(batch).mean()}
def loss(model, batch, progress):
    assert len(batch) == 1
    return model(batch).mean()"""
    training = {"global_batch": 4, "data_shards": 4, "drop_last": True}
    decoding(project, code).set(training=training).validate()


def test_unseeded_randomness_in_decode_is_refused(project):
    code = """
def decode(sample):
    return Points(80, random.SystemRandom().random())[int(sample["txt"])]"""
    assert_contains(decoding(project, code).error(), "nondeterministic")


def test_generator_of_the_script_is_seeded_for_each_sample(project):
    code = """
generator = random.Random()
def decode(sample):
    return Points(80, generator.random())[int(sample["txt"])]"""
    assert decoding(project, code).findings() == ""


def test_random_validation_gets_the_advice_to_define_validation_decode(project):
    warnings = decoding(project, "del validation_decode").warnings()
    assert_contains(warnings, "augmented at random", "define validation_decode(sample)")


def test_decode_that_fails_only_in_a_loader_process_is_found(project):
    code = """
import os
PID = os.getpid()
def decode(sample):
    assert os.getpid() == PID
    return validation_decode(sample)"""
    assert_contains(decoding(project, code).error(), "not in a forked data loader")
