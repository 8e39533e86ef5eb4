"""The warnings about files that have changed since the job was created."""

import os
from pathlib import Path

import pytest
from convoy_worker.process import pins


@pytest.mark.parametrize("is_output", [False, True])
def test_file_that_another_worker_has_written_is_no_changed_code(tmp_path, monkeypatch, is_output):
    root = tmp_path.resolve()
    for folder in ("copy", "original"):
        (root / folder).mkdir()
        (root / folder / "best.pt").write_text(folder)
    (root / "copy.list").write_bytes(b"0 best.pt\0")
    monkeypatch.setattr(pins, "COPY", str(root / "copy"))
    monkeypatch.setattr(pins, "ORIGINAL", str(root / "original"))
    monkeypatch.setattr(pins, "WRITTEN_LIST", str(root / "copy.written"))
    # A new table counts one program that has not loaded the library.
    (root / "table").write_bytes(pins.encode_table(pins.read_list(), __file__))
    monkeypatch.setenv(pins.TABLE_VARIABLE, str(root / "table"))
    if is_output:
        Path(pins.WRITTEN_LIST).write_bytes(os.fsencode(root / "original/best.pt") + b"\0")
    assert len(list(pins.Pins().new_warnings())) == (0 if is_output else 1)
