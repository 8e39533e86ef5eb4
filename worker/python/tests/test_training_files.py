"""The second start of a Trainer's script loses no file that training has written."""

import os
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch
from convoy_worker.frameworks.training_files import TrainingFiles
from convoy_worker.process.errors import ScriptError

pytestmark = pytest.mark.usefixtures("project")


def watch():
    files = TrainingFiles(Path("data/backups").absolute(), Path("data/deleted").absolute())
    files.watch()
    return files


def write_text(value):
    Path("best").write_text(str(value))


def replace(value):
    Path("new").write_text(str(value))
    os.replace("new", "best")


def save_with_torch(value):
    torch.save(torch.tensor(value), "best")


def save_with_safetensors(value):
    pytest.importorskip("safetensors.torch").save_file({"value": torch.tensor(value)}, "best")


@pytest.mark.parametrize("write", [write_text, replace, save_with_torch, save_with_safetensors])
def test_file_that_is_overwritten_with_as_many_bytes_is_kept(write):
    write(1)
    trained = Path("best").read_bytes()
    files = watch()
    write(0)
    assert "best.job" in files.restore("job")[0]
    assert Path("best.job").read_bytes() == trained


def test_only_new_content_gets_a_copy_and_keeps_the_earlier_copies():
    write_text(1)
    for value in (1, 2, 1, 2):
        files = watch()
        write_text(value)
        files.restore("job")
    copies = {path.name: path.read_text() for path in Path().glob("best.*")}
    assert copies == {"best.job": "1", "best.job.2": "2"}


def test_long_large_file_is_put_back():
    size = 257 << 20
    with open("best", "wb") as file:
        file.truncate(size)
    files = watch()
    Path("best").write_bytes(b"")
    files.restore("job")
    assert Path("best").stat().st_size == size


def test_file_stays_if_its_backup_cannot_be_written():
    write_text(1)
    Path("data/backups").touch()
    watch()
    with pytest.raises(NotADirectoryError):
        write_text(0)
    assert Path("best").read_text() == "1"


def test_file_stays_if_its_backup_would_fill_the_disk(monkeypatch):
    write_text(1234)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=7))
    watch()
    with pytest.raises(ScriptError, match="more than half"):
        write_text(0)
    assert Path("best").read_text() == "1234"


@pytest.mark.parametrize(("folder", "copies"), [(".cache/run", 1), ("out/.cache/huggingface", 0)])
def test_only_the_caches_of_libraries_get_no_backup(folder, copies):
    Path(folder).mkdir(parents=True)
    Path(folder, "best").write_text("1")
    files = watch()
    Path(folder, "best").write_text("0")
    assert len(files.restore("job")) == copies
