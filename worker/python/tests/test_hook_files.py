"""Computations that are not part of a job leave nothing in the files of a Trainer's hooks."""

import concurrent.futures
import contextlib
import importlib
import os
import runpy
import shutil
import tempfile
from pathlib import Path

import pytest
import torch
from convoy_worker import interface
from convoy_worker.process.job_code import Job
from convoy_worker.script import hook_files
from convoy_worker.training import kept_metrics
from support.groups import Group, Worker

TESTS_FOR_A_STOP_FILE = """
import builtins
import os
from contextlib import suppress as ignore
Missing = FileNotFoundError
FILE_ERRORS = (PermissionError, FileNotFoundError)
def should_stop_unless_ignored():
    with ignore(*FILE_ERRORS):
        remove()
        return True
    return False
def remove():
    os.remove("run/stop")
def should_stop():
    try:
        remove()
    {handler}:
        return False
    return True
def remove_or_fail():
    try:
        remove()
    {handler}:
        raise RuntimeError("can't remove it")
"""
KEEPS_THE_BEST = """
import shutil
import safetensors.torch
class Best(transformers.TrainerCallback):
    def on_train_begin(self, args, state, control, **_):
        Path("run/history").write_text("step\\n")
    def on_evaluate(self, args, state, control, model, **_):
        with open("run/history", "a") as file:
            print(state.global_step, file=file)
        Path("run/new").mkdir()
        safetensors.torch.save_file(model.state_dict(), "run/new/weights")
        shutil.rmtree("run/best", ignore_errors=True)
        Path("run/new").rename("run/best")
        safetensors.torch.load_file("run/best/weights")
        torch.save(state.global_step, "run/step.pt")
def customize(options):
    Path("run").mkdir(exist_ok=True)
    Path("run/download").write_text("data")
    options["callbacks"] = [Best()]
"""


def contents(folder="run"):
    return {str(path): path.is_file() and path.read_bytes() for path in Path(folder).rglob("*")}


def keeping_the_best(project):
    project.write("hugging_face_callbacks.py").insert_before("def main():", KEEPS_THE_BEST)
    python = {"main": True, "form": "step", "arguments": ["{}"]}
    return project.set(python=python, training={"epochs": 3, "global_batch": 8, "data_shards": 1})


def test_trial_keeps_only_what_the_script_writes_before_training(project, transformers):
    keeping_the_best(project).validate()
    assert contents() == {"run/download": b"data"}


def test_native_library_that_misses_a_temporary_folder_gets_a_hint(project, transformers):
    code = "        import sqlite3; sqlite3.connect('run/best/scores.db')"
    keeping_the_best(project).insert_before("        torch.save(state.global_step", code)
    assert "create it before the training call too" in project.error()


def test_checks_of_a_worker_leave_the_files_of_the_real_steps(project, transformers):
    worker = Worker(keeping_the_best(project).spec, None)
    worker.runner.train_without_peers()
    checks = interface.create_checks(worker.runner)
    for step in range(3):
        worker.train(step, [0], 0)
    trained = contents()
    assert trained["run/history"] == b"step\n3\n"
    checks.check_drift(worker.batch(2, 0), 2, None)
    worker.runner.sample_metrics()
    assert contents() == trained


def test_worker_that_joins_later_does_not_empty_the_files_of_the_job(project, transformers):
    group = Group(keeping_the_best(project)).train(3)
    Path(kept_metrics.FOLDER).mkdir()
    group.add_worker()
    assert Path("run/history").read_text() == "step\n3\n"


@pytest.mark.parametrize("workers", [1, 2])
def test_long_only_the_first_shard_writes_after_an_evaluation(project, transformers, workers):
    Group(keeping_the_best(project).set(training={"data_shards": 2}), workers).train(6)
    assert Path("run/history").read_text() == "step\n3\n6\n"
    assert sorted(os.listdir("run")) == ["best", "download", "history", "step.pt"]


@pytest.fixture
def run(tmp_path):
    os.chdir(tmp_path)
    Path("run/best/inner").mkdir(parents=True)
    Path("run/best/inner/weights").write_text("real")
    Path("run/history").write_text("real\n")
    hook_files.cover([tmp_path])


def test_check_sees_its_own_changes_and_leaves_none(run):
    before = contents()
    with hook_files.discarding():
        with open("run/history", "a") as file:
            file.write("check\n")
        assert Path(file.name).read_text() == "real\ncheck\n"
        shutil.copytree("run/best", "run/copy")
        os.rename("run/best", "run/old")
        Path("run/old/inner/weights").write_text("check")
        shutil.rmtree("run/old")
        with tempfile.NamedTemporaryFile(dir="run", delete=False) as file:
            torch.save(1, file.name)
        os.replace(file.name, "run/one.pt")
        os.symlink("one.pt", "run/latest")
        assert torch.load("run/latest") == 1
        assert sorted(os.listdir("run")) == ["copy", "history", "latest", "one.pt"]
        assert Path("run/copy/inner/weights").read_text() == "real"
    with hook_files.discarding():
        shutil.rmtree("run")
        assert not Path("run/history").exists()
    assert contents() == before


def test_hook_of_other_rank_succeeds_while_the_first_shard_changes_the_same_files(run):
    with hook_files.discarding_if(True), concurrent.futures.ThreadPoolExecutor(1) as first_shard:
        Path("run/best").mkdir()
        first_shard.submit(os.rename, "run/best", "run/moved").result()
        first_shard.submit(os.remove, "run/history").result()
        Path("run/best/inner/weights").write_text("duplicate")
        Path("run/history").write_text("duplicate")
        os.remove("run/earlier.pt")
        shutil.rmtree("run/earlier")
    assert os.listdir("run") == ["moved"]
    assert Path("run/moved/inner/weights").read_text() == "real"


def test_hook_of_other_rank_that_handles_a_missing_file_gets_the_error(run):
    found = []
    with hook_files.discarding_if(True):
        try:
            os.remove("run/stop")
            found.append("try")
        except FileNotFoundError:
            pass
        with contextlib.suppress(OSError):
            Path("run/stop").unlink()
            found.append("suppress")
    assert found == []


@pytest.mark.parametrize(
    "kind", ["IOError", "Exception", "", "Missing", "FILE_ERRORS", "os.error", "builtins.OSError"]
)
def test_other_rank_gets_the_error_that_an_outer_function_handles(run, monkeypatch, kind):
    script = Path("hook.py").absolute()
    script.write_text(TESTS_FOR_A_STOP_FILE.format(handler=f"except {kind}"))
    monkeypatch.setattr(Job, "script", script)
    hook = runpy.run_path(str(script))
    with hook_files.discarding_if(True):
        assert not hook["should_stop"]()
        assert not hook["should_stop_unless_ignored"]()
        hook["remove_or_fail"]()


@pytest.mark.parametrize(("kind", "gets_error"), [("OSError", True), ("Exception", False)])
def test_outer_function_of_a_library_gets_the_error_only_if_it_names_it(run, kind, gets_error):
    library = Path("library.py").absolute()
    library.write_text(TESTS_FOR_A_STOP_FILE.format(handler=f"except {kind}"))
    should_stop = runpy.run_path(str(library))["should_stop"]
    with hook_files.discarding_if(True):
        assert should_stop() != gets_error


def test_tokenizer_is_saved_only_in_the_check(run, transformers):
    tokenizers = importlib.import_module("tokenizers")
    backend = tokenizers.Tokenizer(tokenizers.models.BPE())
    tokenizer = transformers.PreTrainedTokenizerFast(tokenizer_object=backend)
    Path("run/tokenizer.json").write_text("real")
    before = contents()
    with hook_files.discarding():
        for folder in ("run", "run/new"):
            tokenizer.save_pretrained(folder)
            assert "BPE" in Path(folder, "tokenizer.json").read_text()
    assert contents() == before


def test_background_thread_writes_real_files_during_a_check(run):
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()
        with hook_files.discarding():
            pool.submit(Path("run/history").write_text, "later").result()
    assert Path("run/history").read_text() == "later"


def test_log_that_a_start_hook_opens_again_gets_only_real_lines(run):
    with hook_files.keeping_only_new_files():
        log = Path("run/history").open("w")  # noqa: SIM115 - it outlasts the block
        log.write("header\n")
        Path("run/new").write_text("new")
    with log:
        log.write("first\n")
        with hook_files.discarding():
            log.write("check\n")
        log.write("second\n")
    assert Path("run/history").read_text() == "real\nfirst\nsecond\n"
    assert Path("run/new").read_text() == "new"


@pytest.mark.parametrize("folder", ["save_dir", "log_dir"])
def test_long_trial_leaves_no_files_in_a_logger_folder_outside_the_project(
    project, lightning, tmp_path_factory, folder
):
    logs = tmp_path_factory.mktemp("logs")
    code = f"""
import os
OPTIONS["logger"] = pl.pytorch.loggers.CSVLogger({str(logs)!r}, "run", version=0)
os.makedirs(OPTIONS["logger"].log_dir, exist_ok=True)
def on_train_batch_end(self, *_):
    open(self.logger.{folder} + "/note.txt", "w").close()
Module.on_train_batch_end = on_train_batch_end"""
    project.write("lightning_trainer.py", code, "main()")
    python = {"main": True, "form": "step"}
    training = {"epochs": 3, "global_batch": 4, "data_shards": 1}
    project.set(python=python, training=training).validate()
    assert not list(logs.rglob("note.txt"))
