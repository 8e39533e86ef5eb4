"""The copies of hooks' files follow their originals, whichever worker changes those."""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest
from convoy_worker.training import hook_copies


@pytest.fixture
def new_worker(project, monkeypatch):
    """The tests log their own writes, since they run without the preloaded library."""
    monkeypatch.setattr(hook_copies, "FOLDER", Path("data/copies").absolute())
    monkeypatch.setattr(hook_copies, "LIBC", SimpleNamespace(convoy_log_writes=lambda _path: None))
    monkeypatch.setattr(hook_copies, "PROCESS_START", 1000.0)
    Path("run").mkdir()
    return lambda: hook_copies.HookCopies({Path("run"): Path()}, [], pytest.fail)


def write(worker, name, text, modified=None):
    path = Path("run", name).absolute()
    path.write_text(text)
    if modified is not None:
        os.utime(path, (modified, modified))
    with open(f"/proc/self/fd/{worker.log.descriptor}", "ab") as log:
        log.write(os.fsencode(path) + b"\0")
    worker.update()


def copies():
    return {path.name: path.read_text() for path in Path("data/copies").glob("*")}


def test_file_of_a_lost_worker_is_deleted_with_its_original(new_worker):
    lost, survivor = new_worker(), new_worker()
    write(lost, "best-1", "old")
    survivor.update()
    Path("run/best-1").unlink()
    write(survivor, "best-2", "new")
    assert copies() == {"best-2": "new"}


def test_copy_from_another_node_stays(new_worker):
    write(new_worker(), "picture", "first node")
    Path("run/picture").unlink()
    new_worker().update()
    assert copies() == {"picture": "first node"}
    write(new_worker(), "picture", "earlier job", modified=0)
    assert copies() == {"picture": "first node"}


def test_input_that_is_opened_for_writing_is_copied_only_once_it_changes(new_worker):
    worker = new_worker()
    write(worker, "samples.db", "unchanged", modified=0)
    assert copies() == {}
    write(worker, "samples.db", "changed")
    assert copies() == {"samples.db": "changed"}
