"""The fingerprint of a job's code names what its workers load from outside the job's folder."""

import importlib
import subprocess
import sys
from pathlib import Path

from convoy_worker.process.job_code import is_code_in
from convoy_worker.script.sources import Sources
from support.forks import fork, wait_for

# The smallest extension module. It is declared by hand, since Python's headers may be missing.
EXTENSION = """
void *PyModuleDef_Init(void *);
static struct { long head[5]; const char *name; void *rest[7]; } module = {{1}, "fast"};
int factor = FACTOR;
void *PyInit_fast(void) { return PyModuleDef_Init(&module); }
"""


def files_with_build(factor):
    """The names in the fingerprint of a worker that has imported this build of the extension."""
    Path("fast.c").write_text(EXTENSION)
    compiler = ["cc", "-shared", "-fPIC", f"-DFACTOR={factor}", "fast.c", "-o", "data/fast.so"]
    subprocess.run(compiler, check=True)

    def describe():
        sources = Sources(print)
        sys.path.append("data")
        importlib.import_module("fast")
        sources.complete()
        files = sources.describe()
        # A used file that only one worker has would count as changed code.
        assert not any(file["is_used"] for file in files.values())
        Path("names").write_text("\n".join(files))

    assert wait_for(fork(describe)) == 0
    return Path("names").read_text().splitlines()


def test_each_build_of_a_compiled_module_is_named(project):
    (first,) = files_with_build(1)
    (second,) = files_with_build(2)
    assert first.startswith("fast.so (build ") and second.startswith("fast.so (build ")
    assert first != second
    assert files_with_build(1) == [first]


def test_code_beside_an_environment_in_its_folder_belongs_to_the_job(monkeypatch):
    monkeypatch.setattr(sys, "prefix", "/project")
    for file in ["librispeech.py", "libs/losses.py"]:
        assert is_code_in(f"/project/{file}", Path("/project"))
    for file in ["lib", "lib/python3.11/os.py", "lib64/python3.11/os.py"]:
        assert not is_code_in(f"/project/{file}", Path("/project"))
