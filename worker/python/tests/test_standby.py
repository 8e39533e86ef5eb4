"""The preloaded library keeps a standby from changing anything."""

import os
import signal
import subprocess
import sys

import convoy_native
import pytest
from convoy_worker.process import pins

STANDBY = """
import ctypes, os, shutil, socket, sqlite3, subprocess, sys
library = ctypes.CDLL(None)
assert library.convoy_forbid_effects() & 1
"""
REFUSAL = "a standby can't load this script"


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Runs a standby in a project with the pinned file `old`, and an empty folder."""
    root = tmp_path.resolve()
    for folder in ("copy", "project"):
        (root / folder).mkdir()
        (root / folder / "old").write_text("pinned")
    (root / "project/folder").mkdir()
    (root / "copy.list").write_bytes(b"0 old\0")
    (root / "library.so").write_bytes(convoy_native.redirect_library())
    monkeypatch.setattr(pins, "COPY", str(root / "copy"))
    monkeypatch.setattr(pins, "ORIGINAL", str(root / "project"))
    monkeypatch.setattr(pins, "WRITTEN_LIST", str(root / "copy.written"))
    monkeypatch.chdir(root / "project")
    (root / "table").write_bytes(pins.encode_table(pins.read_list(), str(root / "library.so")))
    variables = {"LD_PRELOAD": str(root / "library.so"), pins.TABLE_VARIABLE: str(root / "table")}

    def run_standby(code):
        return subprocess.run(
            [sys.executable, "-I", "-c", STANDBY + code],
            env=os.environ | variables,
            capture_output=True,
            text=True,
            check=False,
        )

    return run_standby


def contents(folder):
    return {file: file.is_file() and file.read_bytes() for file in folder.rglob("*")}


@pytest.mark.parametrize(
    "effect",
    [
        "open('old', 'w')",
        "open('new', 'a')",
        "sqlite3.connect('new').execute('create table t(x)')",
        "os.truncate('old', 0)",
        "os.remove('old')",
        "os.rename('old', 'new')",
        "os.symlink('old', 'new')",
        "os.mkdir('new')",
        "shutil.rmtree('folder')",
        "os.system('touch new')",
        "subprocess.run(['touch', 'new'])",
        "os.waitpid(pid, 0) if (pid := os.fork()) else open('new', 'w')",
    ],
)
def test_effect_kills_a_standby_but_not_a_worker(run, tmp_path, effect):
    before = contents(tmp_path / "project")
    standby = run(effect)
    assert standby.returncode == -signal.SIGKILL
    assert standby.stderr.startswith(REFUSAL)
    assert contents(tmp_path / "project") == before
    assert run(f"library.convoy_activate(); {effect}").returncode == 0
    assert contents(tmp_path / "project") != before


@pytest.mark.parametrize("call", ["bind", "connect"])
def test_network_is_closed_to_a_standby(run, call):
    standby = run(f"socket.socket().{call}(('127.0.0.1', 8080))")
    assert standby.returncode == -signal.SIGKILL
    assert "using the network" in standby.stderr


def test_standby_may_bind_a_port_that_the_system_chooses(run):
    assert run("socket.socket().bind(('127.0.0.1', 0))").returncode == 0


def test_standby_may_read_and_make_an_existing_folder(run):
    code = "os.makedirs('folder', exist_ok=True); open(os.devnull, 'w'); print(open('old').read())"
    assert run(code).stdout == "pinned\n"


def test_pinned_file_that_a_worker_wrote_meanwhile_is_read_as_written(run, tmp_path):
    written = tmp_path.resolve() / "project/old"
    written.write_text("written")
    (tmp_path / "copy.written").write_bytes(os.fsencode(written) + b"\0")
    standby = run("print(open('old').read()); library.convoy_activate(); print(open('old').read())")
    assert standby.stdout == "pinned\nwritten\n"
