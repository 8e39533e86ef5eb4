"""Tests of `python.accept`, with a script that has two features that Convoy can't run."""

import pytest
from convoy_worker.process.errors import ScriptError
from convoy_worker.script.refusals import Refusals
from support.projects import assert_contains

REFUSES = """
import gc
(script,) = [value for value in gc.get_objects() if type(value).__name__ == "Script"]
script.refuse_unless_accepted("strategy", "fsdp is not used", "use ddp")
script.refuse_unless_accepted("limit", "all batches are used")
"""


def test_check_reports_the_features_that_are_not_accepted(project):
    # The check may not reach the step in which a hook changes the data.
    accept = ["limit", "typo", "changed_data"]
    project.tiny(REFUSES).set(python={"edition": 2, "accept": accept})
    report = project.validate()
    assert report["refusal"]["causes"] == ["fsdp is not used"]
    assert_contains(report["refusal"]["hints"][0], '"typo", "changed_data", "strategy"]')
    assert_contains(str(report["warnings"]), 'python.accept lists ["typo"]')


def test_first_edition_only_warns(project):
    report = project.tiny(REFUSES).validate()
    assert "refusal" not in report
    assert_contains(str(report["warnings"]), "fsdp is not used", "all batches are used")


def test_worker_refuses_a_feature_that_shows_only_in_training():
    refusals = Refusals(["limit"])
    refusals.add("limit", "all batches are used", ())
    refusals.enforce()
    with pytest.raises(ScriptError, match="fsdp is not used"):
        refusals.add("strategy", "fsdp is not used", ())
