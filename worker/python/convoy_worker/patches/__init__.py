"""Every change that Convoy makes to another library, with its reason.

The replacements live with the features that need them, and are applied only through a `Patch` of
this module. Each patch is tested with the oldest and the newest version of its `library`.

Terms in the reasons below:

- "With ranks" and "without ranks" say whether the job sets `python.ranks`. If it does, each data
  shard (a fixed part of the batch) acts as one rank of `torch.distributed`, and a worker may run
  several. If not, each shard runs in a world of size 1.
- "Breaks compiled graphs" means a deliberate *graph break*: torch.compile ends its graph at the
  call, and runs the call eagerly. A worker's ranks share their graphs, so a graph must not contain
  anything specific to one rank.

`patches.takeover` has the patches that apply only while a script with a Trainer runs on its own.
"""

import contextlib
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple

from convoy_worker.process import versions
from convoy_worker.process.errors import Code, NodeError
from convoy_worker.process.versions import Library


@contextlib.contextmanager
def replacing(owner: object, /, **values: Any) -> Iterator[None]:
    """Gives one object other attributes or methods within the block."""
    attributes = vars(owner)
    earlier = {name: attributes[name] for name in values if name in attributes}
    attributes.update(values)
    try:
        yield
    finally:
        for name in values.keys() - earlier.keys():
            del attributes[name]
        attributes.update(earlier)


class Target(NamedTuple):
    """An attribute of a module or class."""

    owner: Any
    name: str


@dataclass(frozen=True)
class Patch:
    """Names what to patch. Nothing changes until a feature calls `replace` or `wrap`."""

    library: Library
    reason: str
    # Each of these modules is patched if it has been imported. A patch never imports one.
    modules: tuple[str, ...]
    # Attributes of these modules, such as "Trainer.fit".
    names: tuple[str, ...]
    # Whether some versions of the library lack some of the names. If so, missing ones are skipped.
    is_optional: bool = False

    def replace(self, replacement: Any) -> None:
        self.wrap(lambda _name, _original: replacement)

    def wrap(
        self, wrapper: Callable[[str, Any], Any], only_in: str | None = None
    ) -> contextlib.ExitStack:
        """Replaces each target by `wrapper(name, original)`. Closing the result undoes that."""
        undo = contextlib.ExitStack()
        for owner, name in self.targets(only_in):
            original = getattr(owner, name)
            undo.callback(setattr, owner, name, original)
            setattr(owner, name, wrapper(name, original))
        return undo

    def values(self) -> list[Any]:
        """The current value of each target, for a patch that changes a table in place."""
        return [getattr(owner, name) for owner, name in self.targets()]

    def targets(self, only_in: str | None = None) -> Iterator[Target]:
        """`only_in` selects one of the modules."""
        for module in self.modules:
            if module not in sys.modules or only_in not in (None, module):
                continue
            for path in self.names:
                owner_name, _, name = path.rpartition(".")
                owner: Any = sys.modules[module]
                if owner_name:
                    owner = getattr(owner, owner_name, None)
                if hasattr(owner, name):
                    yield Target(owner, name)
                elif not self.is_optional:
                    raise self.unsupported_version(f"{module}.{path}")

    def unsupported_version(self, missing: str) -> NodeError:
        name, oldest, newest = self.library
        return NodeError(
            f"the {name} in {sys.executable} has no {missing}, which Convoy needs",
            hint=f"install a version from {versions.to_text(oldest)} to {versions.to_text(newest)}",
            code=Code.MISSING_PROGRAM,
        )


SOURCE_LOADER = Patch(
    versions.PYTHON,
    "Records the code that a script imports, and bypasses .pyc files, which can hide an edit.",
    ("importlib.machinery",),
    ("SourceFileLoader.get_code",),
)

DISTRIBUTED = ("torch.distributed",)
COLLECTIVES = Patch(
    versions.TORCH,
    "Without ranks, warns that a call sees one data shard. With ranks, breaks compiled graphs.",
    DISTRIBUTED,
    (
        "all_gather",
        "all_gather_into_tensor",
        "all_gather_object",
        "all_gather_single",
        "all_reduce",
        "all_reduce_coalesced",
        "all_to_all",
        "all_to_all_single",
        "broadcast",
        "broadcast_object_list",
        "gather",
        "gather_into_tensor",
        "gather_object",
        "gather_single",
        "reduce",
        "reduce_scatter",
        "reduce_scatter_single",
        "reduce_scatter_tensor",
        "scatter",
        "scatter_object_list",
    ),
    is_optional=True,
)
WORLD_SIZE = Patch(
    versions.TORCH,
    "Without ranks, warns of the call, because most code skips its collective in a world of 1.",
    DISTRIBUTED,
    ("get_world_size",),
)
RANK = Patch(
    versions.TORCH,
    "With ranks, warns of a call during the import, and breaks compiled graphs. Without ranks, "
    "warns of a call in the loss.",
    DISTRIBUTED,
    ("get_rank",),
)
RANK_IN_DYNAMO = Patch(
    versions.TORCH,
    "Stops torch.compile from treating the rank as a constant, since ranks share their graphs.",
    ("torch._dynamo.trace_rules",),
    ("manual_torch_name_rule_map",),
)
BARRIER = Patch(versions.TORCH, "With ranks, breaks compiled graphs.", DISTRIBUTED, ("barrier",))
MONITORED_BARRIER = Patch(
    versions.TORCH,
    "With ranks, becomes a plain barrier, since torch offers it only for Gloo.",
    DISTRIBUTED,
    ("monitored_barrier",),
)
GROUP_SETUP = Patch(
    versions.TORCH,
    "With ranks, does nothing, since Convoy has created the process group.",
    DISTRIBUTED,
    ("init_process_group", "destroy_process_group"),
)
NEW_GROUP = Patch(
    versions.TORCH,
    "With ranks, returns the one group that there is.",
    DISTRIBUTED,
    ("new_group",),
)
SUBGROUPS = Patch(
    versions.TORCH,
    "With ranks, fails with a clear error.",
    DISTRIBUTED,
    ("new_subgroups", "new_subgroups_by_enumeration", "split_group", "init_device_mesh"),
    is_optional=True,
)
POINT_TO_POINT = Patch(
    versions.TORCH,
    "With ranks, fails with a clear error.",
    DISTRIBUTED,
    ("send", "recv", "isend", "irecv", "batch_isend_irecv", "send_object_list", "recv_object_list"),
    is_optional=True,
)
DATA_PARALLEL = Patch(
    versions.TORCH,
    "DDP arranges its buckets by earlier steps, so a new worker would compute different sums.",
    ("torch.nn.parallel", "torch.nn.parallel.distributed"),
    ("DistributedDataParallel",),
)
BACKWARD = Patch(
    versions.TORCH,
    "With ranks, finishes averaging the gradients when the outermost backward pass ends.",
    ("torch.autograd",),
    ("backward",),
)
SYNC_BATCH_NORM = Patch(
    versions.TORCH,
    "The original works only on GPUs.",
    ("torch.nn",),
    ("SyncBatchNorm.forward",),
)
CUDA_KERNELS = Patch(
    versions.TORCH,
    'In "bitwise" mode, the dispatcher gets deterministic CUDA kernels for these operators.',
    ("torch.ops",),
    (
        "aten.grid_sampler_2d_backward",
        "aten.grid_sampler_3d_backward",
        "aten.cudnn_grid_sampler_backward",
        "aten._adaptive_avg_pool2d_backward",
        "aten._adaptive_avg_pool3d_backward",
        "aten.avg_pool3d_backward",
        "aten.adaptive_max_pool2d_backward",
        "aten.adaptive_max_pool3d_backward",
        "aten.fractional_max_pool2d_backward",
        "aten.fractional_max_pool3d_backward",
        "aten.max_pool3d_with_indices_backward",
        "aten.max_unpool2d",
        "aten.max_unpool3d",
        "aten.upsample_linear1d_backward",
        "aten.upsample_bilinear2d_backward",
        "aten.upsample_trilinear3d_backward",
        "aten.upsample_bicubic2d_backward",
        "aten._upsample_bilinear2d_aa_backward",
        "aten._upsample_bicubic2d_aa_backward",
        "aten.reflection_pad1d_backward",
        "aten.reflection_pad2d_backward",
        "aten.reflection_pad3d_backward",
        "aten.replication_pad1d_backward",
        "aten.replication_pad2d_backward",
        "aten.replication_pad3d_backward",
        "aten.nll_loss2d_forward",
        "aten._ctc_loss_backward",
    ),
)
LINEAR_INTERPOLATION = Patch(
    versions.TORCH,
    "Calls the native operator. The deterministic version in Python holds a copy of the output for "
    "each corner of a cell.",
    ("torch._decomp.decompositions",),
    ("_upsample_linear_vec",),
    is_optional=True,
)
SHARDED_OPTIMIZER = Patch(
    versions.TORCH,
    "Returns the ordinary optimizer, since a lost worker would take its part of the state along.",
    ("torch.distributed.optim.zero_redundancy_optimizer",),
    ("ZeroRedundancyOptimizer.__new__",),
)
CUDA_GRAPHS = Patch(
    versions.TORCH,
    "With several ranks on GPUs, turns off CUDA graphs, which the ranks' threads can't share.",
    ("torch",),
    ("_TorchCompileInductorWrapper.__init__",),
)
ROI_ALIGN = Patch(
    versions.TORCHVISION,
    "Calls the native operator, since the deterministic version in Python can need hundreds of GB.",
    ("torchvision.ops.roi_align",),
    ("_roi_align",),
    is_optional=True,
)
ROI_ALIGN_KERNEL = Patch(
    versions.TORCHVISION,
    'In "bitwise" mode, the native operator gets a deterministic backward kernel for CUDA.',
    ("torch.ops",),
    ("torchvision._roi_align_backward",),
    is_optional=True,
)
ACCELERATE_RANK = Patch(
    versions.ACCELERATE,
    "accelerate reads the rank once per process, but a worker switches between ranks.",
    ("accelerate.state",),
    ("PartialState._shared_state", "AcceleratorState._shared_state"),
)
ACCELERATE_ACCUMULATION = Patch(
    versions.ACCELERATE,
    "In the step form, each rank needs its own record of whether gradients are synchronised.",
    ("accelerate.state",),
    ("GradientState._shared_state",),
)
ACCELERATE_HARDWARE = Patch(
    versions.ACCELERATE,
    "In the step form, selects the CPU if the worker uses it. accelerate would ignore the ranks.",
    ("accelerate.state",),
    ("PartialState.__init__",),
)
ACCELERATE_NCCL_CHECK = Patch(
    versions.ACCELERATE,
    "In the step form, accelerate must not demand settings of NCCL, which only Convoy uses.",
    ("accelerate.state",),
    ("check_cuda_p2p_ib_support",),
)
ACCELERATOR = ("accelerate.accelerator",)
ACCELERATOR_CREATION = Patch(
    versions.ACCELERATE,
    "In the step form, adds the step count and the GradScaler to the rank's state.",
    ACCELERATOR,
    ("Accelerator.__init__",),
)
ACCELERATOR_USE = Patch(
    versions.ACCELERATE,
    "In the step form, reports an Accelerator that several ranks share.",
    ACCELERATOR,
    ("Accelerator.prepare", "Accelerator.accumulate"),
)
ACCELERATOR_UPDATE = Patch(
    versions.ACCELERATE,
    "In the step form, updates at the end of a pass, which accelerate would learn from its loader.",
    ACCELERATOR,
    ("Accelerator._do_sync",),
)
ACCELERATE_LOCAL_MAIN = Patch(
    versions.ACCELERATE,
    "In the step form, only rank 0 is the main process of its machine during a step.",
    ("accelerate.state",),
    ("PartialState.is_local_main_process",),
)
ACCELERATOR_METRICS = Patch(
    versions.ACCELERATE,
    "In an evaluation of the step form, returns the rank's own samples, which Convoy merges.",
    ACCELERATOR,
    ("Accelerator.gather_for_metrics",),
)

LIGHTNING_RANK = Patch(
    versions.LIGHTNING,
    "Lightning reads the rank once per process, but a worker switches between ranks.",
    ("lightning.fabric.utilities.rank_zero", "lightning_fabric.utilities.rank_zero"),
    ("rank_zero_only.rank",),
)
FABRIC_CREATION = Patch(
    versions.LIGHTNING,
    "In the step form, selects this worker's device and ranks, and saves the GradScaler.",
    ("lightning.fabric.fabric", "lightning_fabric.fabric"),
    ("Fabric.__init__",),
)
PROFILER_START = Patch(
    versions.TORCH,
    "During a profile, stops Convoy's profiler before the script starts its own, which would fail.",
    ("torch.autograd.profiler",),
    ("profile._prepare_trace",),
)
FABRIC_DATA_PARALLEL = Patch(
    versions.LIGHTNING,
    "Fabric imports DDP by name, so it has torch's class if it was imported before the script.",
    ("lightning.fabric.strategies.ddp", "lightning_fabric.strategies.ddp"),
    ("DistributedDataParallel",),
)
FABRIC_BACKWARD = Patch(
    versions.LIGHTNING,
    "In the step form, each rank needs its own record of whether `Fabric.backward` is running.",
    ("lightning.fabric.wrappers", "lightning_fabric.wrappers"),
    ("_in_fabric_backward",),
    is_optional=True,
)

HUGGING_FACE_TRAINER = ("transformers.trainer",)

LIGHTNING_TRAINERS = ("lightning.pytorch.trainer.trainer", "pytorch_lightning.trainer.trainer")
