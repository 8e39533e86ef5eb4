"""Measures how much activation memory a user's script needs per sample. `convoy new` uses this to
choose a batch size.
"""

import torch
from torch import Tensor, nn

from convoy_worker.data.samples import named_tensors
from convoy_worker.diagnostics.inspection import Inspection
from convoy_worker.tensors.compilation import without_compilation
from convoy_worker.tensors.packing import storage_address

# A layer without gradients saves nothing for the backward pass, but up to three activations are
# assumed to exist at once: its input, its output, and an earlier one kept for a skip connection.
LIVE_OUTPUTS = 3
# The rows (positions in one data shard) that make up a small and a large test batch. Both use the
# same two samples, so the large batch differs only in its length, even if samples vary in size.
# BatchNorm needs at least two samples.
SMALL_ROWS = [0, 1]
LARGE_ROWS = [0, 1, 0, 1]


def bytes_per_sample(inspection: Inspection) -> int | None:
    """The activation memory of a forward pass per sample, or None if it can't be measured."""
    try:
        large_bytes = activation_bytes(inspection, LARGE_ROWS)
        small_bytes = activation_bytes(inspection, SMALL_ROWS)
    except Exception:  # noqa: BLE001 - the script may need batches of its usual size
        return None
    # Autograd also saves weights. They are the same in both passes, so the difference omits them.
    growth = large_bytes - small_bytes
    if growth <= 0:
        return None
    return growth // (len(LARGE_ROWS) - len(SMALL_ROWS))


def activation_bytes(inspection: Inspection, rows: list[int]) -> int:
    """Estimates a forward pass's memory as the tensors saved for backward plus live outputs."""
    runner = inspection.runner
    # The bytes of each saved storage, by its address, so that views of one storage count once.
    storages: dict[int, int] = {}
    output_sizes = [0]

    def record(tensor: Tensor) -> Tensor:
        address = storage_address(tensor)
        if address is not None:
            storages[address] = tensor.untyped_storage().nbytes()
        return tensor.detach()

    def record_output(_module: nn.Module, _inputs: object, output: object) -> None:
        output_sizes.extend(tensor.nbytes for _, tensor in named_tensors(output, ""))

    batch = runner.fetch(inspection.select(rows))
    recording = torch.autograd.graph.saved_tensors_hooks(record, lambda tensor: tensor)
    hook = nn.modules.module.register_module_forward_hook(record_output)
    with hook, without_compilation(), recording:
        inspection.run_forward(batch, len(rows))
    return sum(storages.values()) + LIVE_OUTPUTS * max(output_sizes)
