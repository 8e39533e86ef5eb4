"""Implements `convoy export --int8`: quantises an ONNX file with onnxruntime, and measures the
effect on its size, latency and metrics.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

from convoy_export.problems import refuse
from torch import Tensor

from .formats import Runner, feed, load
from .model import Deployed
from .worker import exchange

LAYERS = ("Conv", "ConvTranspose", "Gemm", "MatMul")
TIMED_ROUNDS = 15


def quantise(plan: Any, model: Deployed, source: Path, path: Path) -> list[str]:
    """Writes a quantised copy of `source` to `path`, and returns the lines of a report."""
    import onnx
    from onnxruntime.quantization import QuantType, quantize_static

    samples: list[list[Tensor]] = []
    exchange(plan, "calibration", lambda batch: samples.append(model.inputs(batch)))
    if not samples:
        refuse("int8 calibration failed: none of the training samples could be read")
    graph = onnx.load(source).graph
    inner = inner_nodes(graph.node)
    if not inner:
        refuse("the model has too few layers to be quantised: remove --int8")
    feeds = (feed(graph.input, sample) for sample in samples)

    class Reader:
        def get_next(self) -> dict[str, Any] | None:
            return next(feeds, None)

    # On x86 CPUs without VNNI, sums of full 8-bit products can saturate. `reduce_range` avoids that
    # by using only 7 bits per weight.
    quantize_static(
        source,
        path,
        Reader(),
        per_channel=True,
        reduce_range=True,
        activation_type=QuantType.QUInt8,
        weight_type=QuantType.QInt8,
        nodes_to_quantize=inner,
    )
    runners = [load(source), load(path)]
    before, after = (measure(plan, model, runner) for runner in runners)
    sizes, times = (
        [one.stat().st_size / 1e6 for one in (source, path)],
        milliseconds(runners, samples[0]),
    )
    return [
        f"int8, calibrated on {len(samples)} training samples:",
        f"  size: {sizes[0]:.2f} MB -> {sizes[1]:.2f} MB",
        f"  latency at batch size 1 on this machine: {times[0]:.2f} ms -> {times[1]:.2f} ms",
        *(
            f"  {name}: {value:.4f} -> {after[name]:.4f} ({after[name] - value:+.4f})"
            for name, value in before.items()
            if name in after
        ),
    ]


def inner_nodes(nodes: Sequence[Any]) -> list[str]:
    """Returns the names of the nodes between the first and last layers. All other nodes stay in
    float32, since quantising them would cost the most accuracy.
    """

    def reached(order: Iterable[Any], sources: str, targets: str) -> set[str]:
        """The nodes that come after some layer, following edges from `sources` to `targets`."""
        values: set[str] = set()
        found = set()
        for node in order:
            if any(name in values for name in getattr(node, sources)):
                found.add(node.name)
            if node.name in found or node.op_type in LAYERS and node.input[1] not in computed:
                values.update(filter(None, getattr(node, targets)))
        return found

    # A product of two computed tensors has no weights, so it does not count as a layer.
    computed = {name for node in nodes for name in node.output}
    after_layer = reached(nodes, "input", "output") | {
        node.name for node in nodes if node.op_type in LAYERS
    }
    return sorted(after_layer & reached(reversed(nodes), "output", "input"))


def measure(plan: Any, model: Deployed, runner: Runner) -> dict[str, float]:
    """Evaluates `runner` on the job's data, and returns the metrics."""
    return exchange(plan, "rows", lambda batch: model.rows(runner(model.inputs(batch))))


def milliseconds(runners: Sequence[Runner], sample: Sequence[Tensor]) -> list[float]:
    """Returns each runner's median latency. The runners alternate, so that noise affects all."""

    def timed(runner: Runner) -> float:
        began = time.perf_counter()
        runner(sample)
        return 1e3 * (time.perf_counter() - began)

    rounds = [[timed(runner) for runner in runners] for _ in range(TIMED_ROUNDS)]
    return [statistics.median(times) for times in zip(*rounds, strict=True)]
