"""Runs `convoy-worker predict --exchange` as a subprocess, which supplies `convoy export` with
input batches and computes metrics from the exported model's predictions.
"""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Callable
from typing import Any

import torch
from convoy_export.problems import refuse
from torch import Tensor


def exchange(
    plan: Any, kind: str, answer: Callable[[list[Tensor]], Tensor | None]
) -> dict[str, float]:
    """Calls `answer` with each batch, sends any result back, and returns the worker's metrics.

    `kind` selects the batches: "noise" for random inputs, "calibration" for training samples, or
    "rows" for an evaluation.
    """
    command = [
        *plan["worker"],
        f"--exchange={kind}",
        *([] if kind == "noise" else ["--evaluate", f"--data={plan['data'][kind]}"]),
    ]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=os.environ | plan["environment"]
    ) as worker:
        assert worker.stdin and worker.stdout
        while line := worker.stdout.readline():
            reply = json.loads(line)
            if "Failed" in reply:
                refuse(reply["Failed"])
            if "Finished" in reply:
                return {
                    one["name"]: one["value"]
                    for one in reply["Finished"]
                    if one["value"] is not None
                }
            if "Batch" in reply:
                # The JSON line gives each tensor's length. The tensors follow it as raw float32
                # values.
                contents = [bytearray(worker.stdout.read(4 * length)) for length in reply["Batch"]]
                rows = answer(
                    [
                        torch.frombuffer(one, dtype=torch.float32) if one else torch.empty(0)
                        for one in contents
                    ]
                )
                if rows is not None:
                    worker.stdin.write(rows.numpy().tobytes())
                    worker.stdin.flush()
    refuse(f"the worker process exited with code {worker.returncode}")
    raise AssertionError
