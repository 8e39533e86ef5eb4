"""The entry point of the Python part of `convoy export`.

The CLI writes a JSON *plan* with the network's graphs and the export options. This module exports
the model accordingly, then checks that the file gives the same outputs as a Convoy worker.
"""

from __future__ import annotations

import json
import logging
import sys
import warnings
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import torch
from convoy_export.problems import Refused, explaining, refuse
from torch import Tensor

from . import formats
from .int8 import quantise
from .model import Deployed
from .worker import exchange

# The allowed difference, relative to the largest output. Rounding errors are far smaller, and the
# error from a wrong operator is far larger.
TOLERANCE = 1e-3
# The fraction of predicted values that may differ. Rounding can flip a close choice between two
# classes, for example at the borders in a mask.
MAX_TIPPED_SHARE = 0.01


def deploy(plan_file: str) -> None:
    """Writes the model to the plan's `out` path, and prints a summary."""
    warnings.simplefilter("ignore")
    logging.disable(logging.WARNING)
    try:
        with torch.no_grad():
            print("\n".join(export(json.loads(Path(plan_file).read_text()))))
    except Refused as refusal:
        sys.exit(f"error: {refusal}")
    except KeyboardInterrupt:
        sys.exit(130)


def export(plan: Any) -> list[str]:
    out = Path(plan["out"])
    if out.suffix == ".onnx":
        formats.require_onnx()
    # `plan["data"]` is set for --int8. The float model is then only an intermediate file.
    model, path = Deployed(plan).eval(), out.with_stem("float") if plan["data"] else out
    batches: list[list[Tensor]] = []
    # The worker supplies batches of random inputs, each followed by its own results.
    exchange(plan, "noise", batches.append)
    example = [one[:2].clone() for one in model.inputs(batches[-1])]
    names = {"inputs": model.input_names, "outputs": model.output_names}
    alphabets = {
        one["name"]: one["alphabet"] for one in model.network["predictions"] if one.get("alphabet")
    }
    with explaining(
        "PyTorch can't export the model",
        None,
        "; to save only the weights, export to a .safetensors file",
    ):
        formats.write(
            model,
            example,
            plan["metadata"] | names | ({"alphabets": alphabets} if alphabets else {}),
            path,
        )
    with explaining("the exported file failed to run and was discarded", None):
        runner = formats.load(path)
        difference = max(compare(model, batch, runner(model.inputs(batch))) for batch in batches)
    lines = [
        f"inputs: {', '.join(model.input_names)}; outputs: {', '.join(model.output_names)}",
        (
            "checked the exported file in float32: its outputs differ from Convoy's by "
            f"{difference:.1e} (relative to the largest output)"
        ),
    ]
    if plan["data"]:
        with explaining("onnxruntime can't quantise the model", None, "; remove --int8"):
            lines += quantise(plan, model, path, out)
    return lines


def compare(model: Deployed, batch: Sequence[Tensor], answers: Sequence[Tensor]) -> float:
    """Checks `answers`, the exported file's results, against the worker's, which are the last two
    tensors of `batch`. Returns the relative difference of the raw outputs.
    """
    outputs, samples = batch[-2], len(answers[-1])
    if not outputs.isfinite().all():
        refuse(
            "the model's outputs are not finite, so its training diverged: export an earlier "
            "checkpoint with --step or --best"
        )
    difference = float(
        (answers[-1].flatten() - outputs).abs().max() / outputs.abs().max().clamp_min(1e-30)
    )
    if not difference <= TOLERANCE:
        refuse(
            f"the exported file was discarded: its outputs differ from Convoy's by {difference:.1e}"
            f" relative to the largest output (tolerance: {TOLERANCE})"
        )
    expected = model.predictions(batch[-1].reshape(samples, -1)) if len(batch[-1]) else {}
    found = dict(zip(model.output_names, answers, strict=True))
    # To check non-maximum suppression, run it here on the file's own candidate boxes. Compare only
    # the scores (column 5), because rounding may reorder boxes with equal scores.
    for name, kept in model.kept(found).items():
        expected[name], found[name] = kept[..., 5], found[name][..., 5]
    for name, theirs in expected.items():
        share = float(
            (
                ~torch.isclose(
                    found[name].float(),
                    theirs.float(),
                    rtol=TOLERANCE,
                    atol=TOLERANCE,
                    equal_nan=True,
                )
            )
            .float()
            .mean()
        )
        if share > MAX_TIPPED_SHARE:
            refuse(
                f"the exported file was discarded: {share:.1%} of the values in its output {name} "
                "differ from Convoy's"
            )
    return difference
