"""Writes a PyTorch module as an ONNX or .pt2 file for `convoy export`, and loads such a file again
so that its outputs can be checked.
"""

from __future__ import annotations

import importlib.util
import json
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import torch
from convoy_export.problems import explained, refuse
from torch import Tensor

from .model import Deployed

Runner = Callable[[Sequence[Tensor]], list[Tensor]]

# The metadata key for the model's image preprocessing and class names.
METADATA_KEY = "convoy"
# A Protocol Buffers message is limited to 2 GiB.
MAX_ONNX_BYTES = 2_000_000_000


def require_onnx() -> None:
    missing = [
        name
        for name in ("onnx", "onnxscript", "onnxruntime")
        if importlib.util.find_spec(name) is None
    ]
    if missing:
        refuse(
            f"ONNX export requires {', '.join(missing)}: run {sys.executable} -m pip install "
            f"{' '.join(missing)}"
        )


def write(model: Deployed, example: Sequence[Tensor], metadata: Any, path: Path) -> None:
    """Exports `model` with a dynamic batch size. The suffix of `path` selects the format."""
    if (
        path.suffix == ".onnx"
        and (size := sum(one.nbytes for one in model.buffers())) > MAX_ONNX_BYTES
    ):
        refuse(
            f"the model is too large for ONNX ({size:,} bytes; the limit is {MAX_ONNX_BYTES:,}): "
            "export to a .pt2 file instead"
        )
    shapes = (tuple({0: torch.export.Dim.DYNAMIC} for _ in example),)
    program = torch.export.export(model, tuple(example), dynamic_shapes=shapes, strict=False)
    if path.suffix == ".pt2":
        program.example_inputs = None
        torch.export.save(program, path, extra_files={METADATA_KEY: json.dumps(metadata)})
        return
    try:
        exported = torch.onnx.export(
            program, input_names=model.input_names, output_names=model.output_names, verbose=False
        )
    except torch.onnx.OnnxExporterError as error:
        refuse(
            f"PyTorch can't convert the model to ONNX: {explained(first_cause(error), None)}; "
            "export to a .pt2 file instead"
        )
    for value in (*exported.model.graph.inputs, *exported.model.graph.outputs):
        value.shape = type(value.shape)(["batch", *value.shape[1:]])
    # Node metadata contains local file paths, so remove it.
    for node in exported.model.graph:
        node.metadata_props.clear()
    exported.model.metadata_props[METADATA_KEY] = json.dumps(metadata)
    exported.save(path, external_data=False)


def first_cause(error: BaseException) -> BaseException:
    return first_cause(error.__cause__) if error.__cause__ else error


def load(path: Path) -> Runner:
    """Returns a function that runs the exported file on a list of input tensors."""
    if path.suffix == ".pt2":
        module = torch.export.load(path).module()
        return lambda given: list(module(*given))
    import onnxruntime

    options = onnxruntime.SessionOptions()
    # Don't busy-wait, since workers decode images on the same CPUs.
    options.add_session_config_entry("session.intra_op.allow_spinning", "0")
    session = onnxruntime.InferenceSession(path, options, providers=["CPUExecutionProvider"])
    return lambda given: [
        torch.from_numpy(one) for one in session.run(None, feed(session.get_inputs(), given))
    ]


def feed(inputs: Sequence[Any], given: Sequence[Tensor]) -> dict[str, Any]:
    return {one.name: values.numpy() for one, values in zip(inputs, given, strict=True)}
