"""Reads the files that `pins.rs` writes in every way, and prints what it finds."""

import ctypes
import glob
import os
import sqlite3
import subprocess
from pathlib import Path

import numpy as np
import torch
import yaml


def with_fopen(path):
    libc = ctypes.CDLL(None)
    libc.fopen.restype = ctypes.c_void_p
    file, buffer = ctypes.c_void_p(libc.fopen(path.encode(), b"r")), ctypes.create_string_buffer(16)
    libc.fread(buffer, 1, 15, file)
    libc.fclose(file)
    return buffer.value.decode()


def with_descriptor(path, folder=None):
    with open(os.open(path, os.O_RDONLY, dir_fd=folder)) as file:
        return file.read()


def query(address):
    return sqlite3.connect(address, uri=True).execute("select word from words").fetchone()[0]


def create(word):
    """What the user does before and after the job begins."""
    Path("sub").mkdir(exist_ok=True)
    for name in ("word.txt", "sub/word.txt", "sub/deleted.txt", "output.txt"):
        Path(name).write_text(word)
    np.save("word.npy", np.array(word))
    torch.save(word, "word.pt")
    for name in ("read.db", "updated.db"):
        Path(name).unlink(missing_ok=True)
        with sqlite3.connect(name) as database:
            database.execute(f"create table words as select '{word}' as word")


def find_all(original):
    return {
        "relative": Path("word.txt").read_text(),
        "absolute": Path(original, "word.txt").read_text(),
        "indirect": Path("sub/../link/word.txt").read_text(),
        "file": Path(__file__).with_name("word.txt").read_text(),
        "descriptor": with_descriptor("word.txt"),
        "folder": with_descriptor("word.txt", os.open("sub", os.O_RDONLY)),
        "yaml": yaml.safe_load(Path("word.txt").read_bytes()),
        "numpy": str(np.load("word.npy", mmap_mode="r")),
        "torch": torch.load("word.pt", mmap=True),
        "fopen": with_fopen("word.txt"),
        "sqlite": query("file:read.db?mode=ro"),
        "program": subprocess.check_output(["cat", "word.txt"], text=True),
        "shell": subprocess.check_output("cd sub && cat < word.txt", shell=True, text=True),
        "deleted": "".join(
            Path(name).read_text() for name in glob.glob("sub/del*") if os.path.isfile(name)
        ),
    }


def check(original):
    wrong = {way: word for way, word in find_all(original).items() if word != "pinned"}
    assert not wrong, wrong
    assert os.path.getsize("word.txt") == len("pinned")
    assert Path("data/ignored.txt").read_text() == "ignored"


def write():
    Path("output.txt").write_text("own")
    assert Path("output.txt").read_text() == "own"
    torch.save("own", "new.pt")
    # These two can't be redirected.
    query("file:updated.db")
    subprocess.run(["/bin/true"], env={}, check=True)
