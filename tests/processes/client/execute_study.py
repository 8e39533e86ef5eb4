"""Executes the example study in the working directory, and compares its trials with their runs."""

import json
import math
import runpy
from pathlib import Path

import convoy
import numpy
from convoy._settings import set_flags

runpy.run_path("make_images.py")["make_images"](Path("shapes"))
study = runpy.run_path("study.py")["study"]
runs = {}
for run in convoy.jobs(work_dir=".convoy"):
    spec = json.loads(Path(".convoy", run["job"], "spec.json").read_text())
    runs[spec["optimizer"]["learning_rate"]] = convoy.job(run["job"], work_dir=".convoy")
assert len(runs) == len(study.trials) == 6
for trial in study.trials:
    if trial.value is not None:
        assert runs[trial.params["learning_rate"]].results()["validation/loss"] == trial.value
assert study.best_value < math.log(3), "no better than guessing"

values = {
    "a": numpy.float64(0.1),
    "b": numpy.float32(0.5),
    "c": numpy.int64(3),
    "d": numpy.True_,
    "e": numpy.arange(2),
}
assert set_flags(values) == [
    "--set=a=0.1",
    "--set=b=0.5",
    "--set=c=3",
    "--set=d=true",
    "--set=e=[0, 1]",
]
