"""Wraps the training script that `convoy bench train --script` measures; see gated_job.rs.

Re-exports the script's functions. The wrapped `loss` waits before step N while the file `gate-N`
exists, which pauses the job between its measurements.
"""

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
    # Log each call as "microseconds group step", so that the benchmark can count repeated steps.
    with (FOLDER / "shards.steps").open("a") as shards:
        shards.write(f"{time.time_ns() // 1000} 0 {progress.step}\n")
    return script.loss(model, batch, progress, **parameters)
