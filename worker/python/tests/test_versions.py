"""Versions that are too old are refused, newer ones get a note, and the claimed ones are tested."""

import re

import pytest
import torch
from convoy_worker.process import versions
from support.package import CRATE, ROOT
from support.projects import assert_contains

LIBRARIES = [value for value in vars(versions).values() if isinstance(value, versions.Library)]


@pytest.mark.parametrize("end", ["oldest", "newest"])
def test_claimed_versions_are_those_that_the_long_tests_install(end):
    lines = (CRATE / f"tests/versions/{end}.txt").read_text().splitlines()
    pins = dict(line.split("==") for line in lines if "==" in line)
    # The tests of the trackers install one version of each.
    installer = (ROOT / "deploy/xtask/src/python.rs").read_text()
    pins |= re.findall(r'"(mlflow|wandb)==([\d.]+)"', installer)
    for library in LIBRARIES:
        assert versions.parse(pins[library.name.lower()]) == getattr(library, end), library


def test_manual_states_the_claimed_versions():
    manual = (ROOT / "docs/reference/compatibility.md").read_text()
    for name, oldest, newest in LIBRARIES[:7]:
        assert f"| {name} | {versions.to_text(oldest)} | {versions.to_text(newest)} |" in manual


def test_old_torch_is_refused(project):
    torch.__version__ = "2.4.1+cu121"
    assert_contains(project.tiny().error(), "has torch 2.4.1+cu121, but Convoy needs 2.5 or newer")


def test_untested_torch_gets_a_note(project):
    torch.__version__ = type(torch.__version__)("3.0.0a0")
    notes = "\n".join(project.tiny().validate()["notes"])
    assert_contains(notes, "tested with torch up to", "this is 3.0.0a0")


def test_version_without_numbers_is_accepted():
    versions.TORCH.require("private")
    assert versions.TORCH.notes("private") == []


@pytest.mark.parametrize("is_main", [False, True])
def test_long_old_lightning_is_refused(project, lightning, is_main):
    lightning.__version__ = "2.0.9"
    project.write("lightning_main.py").set(python={"main": is_main, "arguments": ["--lr=0.1"]})
    assert_contains(project.error(), "has Lightning 2.0.9, but Convoy needs 2.1 or newer")


def test_long_old_transformers_is_refused_only_with_its_trainer(project, transformers):
    transformers.__version__ = "4.49.0"
    project.tiny("import transformers.trainer").validate()
    project.write("hugging_face_main.py")
    project.set(
        python={"main": True, "arguments": ["--output_dir=data/out", "--eval_strategy=epoch"]}
    )
    assert_contains(project.error(), "has transformers 4.49.0, but Convoy needs 4.50 or newer")
