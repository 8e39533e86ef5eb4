"""Sets up the unit tests of `convoy_worker`; `cargo xtask test python` runs them.

pytest-xdist starts one process for each core, which imports torch and the package once. Each test
then runs in a fork of it, because loading a script patches torch and sets global state.
"""

import gc
import os
from pathlib import Path

import pytest
from support import package

SLOW_PREFIX = "test_long_"
FRAMEWORK_FIXTURES = {"lightning", "transformers"}


def pytest_addoption(parser):
    parser.addoption("--long", action="store_true", help=f"also run the tests {SLOW_PREFIX}*")
    parser.addoption("--report-time", action="store_true", help="print results as Rust's tests do")


def pytest_configure(config):
    only_hands_out_tests = config.getoption("numprocesses") and not hasattr(config, "workerinput")
    if not only_hands_out_tests:
        package.load()


def pytest_collection_modifyitems(config, items):
    if not config.getoption("long"):
        items[:] = [item for item in items if not item.name.startswith(SLOW_PREFIX)]
    # An imported framework changes how scripts are adapted, so its tests come last.
    items.sort(key=lambda item: not FRAMEWORK_FIXTURES.isdisjoint(item.fixturenames))


def pytest_pyfunc_call(pyfuncitem):
    from support.forks import run_in_fork

    arguments = {name: pyfuncitem.funcargs[name] for name in pyfuncitem._fixtureinfo.argnames}
    # A collection in the fork would copy all pages with torch's objects.
    gc.freeze()
    run_in_fork(pyfuncitem.obj, **arguments)
    return True


def pytest_report_teststatus(report, config):
    """Replaces pytest's dots by the lines from which xtask reads the result of each test."""
    is_result = report.when == "call" or not report.passed
    if not (config.getoption("report_time") and is_result):
        return None
    name = report.nodeid.replace(".py::", "::").rpartition("/")[2]
    if report.skipped:
        return report.outcome, f"\ntest {name} ... ignored\n", "ignored"
    outcome = "ok" if report.passed else "FAILED"
    return report.outcome, f"\ntest {name} ... {outcome} <{report.duration:.3f}s>\n", outcome


@pytest.fixture
def project(tmp_path, monkeypatch):
    """An empty project folder, which is also the working directory."""
    from support.projects import Project

    monkeypatch.chdir(tmp_path)
    Path("data").mkdir()
    return Project()


@pytest.fixture(scope="session")
def lightning():
    """Imports Lightning once for all tests that use it."""
    import lightning
    import pytorch_lightning  # noqa: F401

    return lightning


@pytest.fixture(scope="session")
def transformers():
    """Imports the Trainer of transformers once for all tests that use it."""
    import transformers.trainer_seq2seq

    return transformers


@pytest.fixture(scope="session")
def wds():
    import webdataset

    return webdataset


@pytest.fixture(scope="session")
def datasets(tmp_path_factory):
    """Imports Hugging Face's datasets once, with a cache of its own and without the Hub."""
    os.environ["HF_DATASETS_CACHE"] = str(tmp_path_factory.mktemp("datasets"))
    os.environ["HF_DATASETS_OFFLINE"] = "1"
    import datasets

    datasets.disable_progress_bars()
    # After each pass over Parquet files, newer versions sleep for their threads.
    datasets.config.SLEEP_TIME_ON_THREADS_SHUTDOWN = 0
    return datasets
