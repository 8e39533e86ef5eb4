"""A script with its spec, and the check of `convoy new` and `convoy validate` on them.

The check is the real one of the Rust half. Only its fresh process is a fork instead of a new
program, so that torch is not imported again.
"""

import copy
import json
import os
import sys
from pathlib import Path

import convoy_native
from convoy_worker.process import lifecycle
from convoy_worker.training import reports

from support.forks import exit_now, fork, wait_for
from support.package import CRATE, ROOT

# Five steps an epoch with `tiny.py` and `linear.py`.
SPEC = {
    "name": "train",
    "python": {"script": "train.py"},
    "training": {
        "epochs": 4,
        "global_batch": 16,
        "data_shards": 4,
        "seed": 0,
        "precision": "f32",
        "reproducibility": "bitwise",
        "threads_per_worker": 1,
    },
    "checkpoints": {"folder": "checkpoints"},
}
# The process tests use most of these scripts too.
SCRIPT_FOLDERS = (
    CRATE / "tests/scripts",
    ROOT / "tests/harness/python",
    ROOT / "tests/processes/python",
)
EARLIER_RESULTS = Path("data/earlier-results")
OUTPUT = Path("data/output")
REPORT = Path("data/report.json")
# The exit code with which the first process of a check asks for the fresh one.
CONTINUES = 42


class CheckFailed(Exception):
    """Its message is all that the check printed."""


def read_script(name):
    return next(folder / name for folder in SCRIPT_FOLDERS if (folder / name).exists()).read_text()


class Project:
    """`train.py` in the working directory, and its spec."""

    def __init__(self):
        self.spec = copy.deepcopy(SPEC)

    def write(self, script, *additions):
        """Writes the named script, followed by code that may redefine its functions."""
        Path("train.py").write_text("\n".join([read_script(script), *additions, ""]))
        return self

    def insert_before(self, line, code):
        script = Path("train.py")
        script.write_text(script.read_text().replace(line, f"{code}\n{line}"))
        return self

    def tiny(self, *additions):
        """A script in the "loss" form."""
        return self.write("tiny.py", *additions).set(python={"clip_norm": 0.5})

    def linear(self, *additions):
        """A script in the "step" form."""
        return self.write("linear.py", *additions).set(python={"form": "step"})

    def set(self, **tables):
        for table, values in tables.items():
            self.spec.setdefault(table, {}).update(values)
        return self

    def validate(self, chosen_keys=()):
        """Returns the report of the check, or raises `CheckFailed`."""
        Path("data/spec.json").write_text(json.dumps(self.spec))
        flags = ["--spec-file=data/spec.json", f"--report={REPORT}"]
        flags += [f"--choose={key}" for key in chosen_keys]
        OUTPUT.write_text("")
        code = wait_for(fork(lambda: run_check(flags)))
        if code == CONTINUES:
            with EARLIER_RESULTS.open("rb") as file:
                flags.append(f"--earlier-results={file.fileno()}")
                code = wait_for(fork(lambda: run_check(flags)))
        if code:
            raise CheckFailed(OUTPUT.read_text())
        return json.loads(REPORT.read_text())

    def warnings(self):
        """The warnings of a check that passes, as one text."""
        return "\n".join(map(as_text, self.validate()["warnings"]))

    def refusal(self):
        """The features that the check finds and the spec does not accept, as one text."""
        refusal = self.validate().get("refusal")
        return as_text(refusal) if refusal else ""

    def findings(self):
        """Both the warnings and the refusal."""
        report = self.validate()
        return "\n".join(map(as_text, filter(None, [*report["warnings"], report.get("refusal")])))

    def error(self):
        """The output of a check that fails."""
        try:
            report = self.validate()
        except CheckFailed as failure:
            return str(failure)
        raise AssertionError(f"the script passed the check: {report}")

    def choose(self, *keys):
        """Sets these keys to what the script needs, as `convoy new` does. Returns those it set."""
        chosen = {}
        while needed := self.validate(set(keys) - set(chosen))["needed_keys"]:
            for key, value in needed.items():
                table, name = key.split(".")
                chosen[key] = self.spec[table][name] = json.loads(value)
        return chosen


def as_text(diagnostic):
    summary = ": ".join([diagnostic["headline"], *diagnostic.get("causes", [])])
    return "; ".join([summary, *diagnostic.get("hints", [])])


def run_check(flags):
    # The check changes its working directory.
    earlier_results = EARLIER_RESULTS.absolute()

    def ask_for_fresh_process(_program, arguments, _environment):
        descriptor = arguments[-1].removeprefix("--earlier-results=")
        earlier_results.write_bytes(Path("/proc/self/fd", descriptor).read_bytes())
        exit_now(CONTINUES)

    output = os.open(OUTPUT, os.O_WRONLY | os.O_APPEND)
    os.dup2(output, 1)
    os.dup2(output, 2)
    sys.stdout = sys.__stdout__
    sys.stderr = sys.__stderr__
    os.execve = ask_for_fresh_process
    lifecycle.exit_quickly = exit_now
    reports.OUTPUT_FOLDER = Path("data/files").absolute()
    sys.argv = ["-c", "libconvoy_python.so", "check", *flags]
    convoy_native.main()


def assert_contains(text, *phrases):
    for phrase in phrases:
        assert phrase in text, f"{phrase!r} is not in:\n{text}"
