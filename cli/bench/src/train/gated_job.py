"""The training functions of the measured script, with a `loss` that waits between turns; see gated_job.rs."""

import functools
import importlib
import os
import sys
import time
from pathlib import Path
from typing import Any

SCRIPT = Path(os.environ["BENCH_SCRIPT"])
FOLDER = Path(os.environ["BENCH_FOLDER"])
POLL_INTERVAL_S = 0.1

os.chdir(SCRIPT.parent)
sys.path.insert(0, str(SCRIPT.parent))
script = importlib.import_module(SCRIPT.stem)
for name in ("model", "dataset", "optimizer", "collate", "after_step"):
    if hasattr(script, name):
        globals()[name] = getattr(script, name)


@functools.wraps(script.loss)
def loss(model: Any, batch: Any, progress: Any, **parameters: Any) -> Any:
    while (FOLDER / f"gate-{progress.step}").exists():
        time.sleep(POLL_INTERVAL_S)
    with (FOLDER / "shards.steps").open("a") as shards:
        shards.write(f"{time.time_ns() // 1000} 0 {progress.step}\n")
    return script.loss(model, batch, progress, **parameters)
