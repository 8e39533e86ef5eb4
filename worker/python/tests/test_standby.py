"""The preloaded library holds back what a standby would do to the world."""

import os
import subprocess
import sys

import convoy_native
import pytest
from convoy_worker.process import pins

# A line of input activates the standby.
STANDBY = """
import ctypes, os, shutil, socket, sqlite3, subprocess, sys
library = ctypes.CDLL(None)
assert library.convoy_hold_effects() & 1
if os.fork() == 0:
    sys.stdin.readline()
    library.convoy_release_effects()
    os._exit(0)
"""
WAITS = "the standby waits here until it is needed"


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Starts a standby in a project with the pinned file `old`, and an empty folder."""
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

    def start_standby(code):
        return subprocess.Popen(
            [sys.executable, "-I", "-u", "-c", STANDBY + code],
            env=os.environ | variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    return start_standby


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
def test_effect_waits_for_the_activation(start, tmp_path, effect):
    before = contents(tmp_path / "project")
    with start(effect) as standby:
        assert standby.stdout.readline().startswith(WAITS)
        assert contents(tmp_path / "project") == before
        standby.communicate("\n")
    assert standby.returncode == 0
    assert contents(tmp_path / "project") != before


def test_connection_waits_for_the_activation(start):
    code = "server = socket.create_server(('127.0.0.1', 0))\n"
    with start(code + "socket.socket().connect(server.getsockname())") as standby:
        assert standby.stdout.readline().startswith(f"{WAITS}: opening a connection")
        standby.communicate("\n")
    assert standby.returncode == 0


def test_reading_and_making_an_existing_folder_do_not_wait(start):
    code = "os.makedirs('folder', exist_ok=True); open(os.devnull, 'w'); print(open('old').read())"
    with start(code) as standby:
        assert standby.stdout.readline() == "pinned\n"
        standby.communicate("\n")


def test_pinned_file_that_a_worker_wrote_meanwhile_is_read_as_written(start, tmp_path):
    written = tmp_path.resolve() / "project/old"
    with start("os.mkdir('new'); print(open('old').read())") as standby:
        assert standby.stdout.readline().startswith(WAITS)
        written.write_text("written")
        (tmp_path / "copy.written").write_bytes(os.fsencode(written) + b"\0")
        assert standby.communicate("\n")[0] == "written\n"
