"""Implements `torch.distributed` for scripts with `python.ranks`.

Each data shard (a fixed part of the batch) appears to the script as one rank, so the world size
stays the same however many workers the job has. One worker may run several ranks, taking turns.

Every collective is built from `Gather`, `Broadcast` or `AllReduce`, whose `send` blocks until it
can return the whole result. Each rank then takes its own part. So even a call with `async_op=True`
is complete when it returns.
"""

import functools
import os
import re
import sys
import types
from collections.abc import Callable, Iterable
from typing import Any, NoReturn

import torch
import torch.distributed as dist
from torch import Tensor

from convoy_worker import patches
from convoy_worker.distributed.exchanges import AllReduce, Barrier, Broadcast, Gather
from convoy_worker.distributed.rank import Rank, World
from convoy_worker.process.errors import Code, NodeError, ScriptError
from convoy_worker.process.job_code import Job, calling_line, is_job_code

BACKEND = "convoy"
# The modules whose frames `outside_graphs` puts between a function and its caller.
WRAPPING_MODULES = ("convoy_worker.", "torch._compile", "torch._dynamo.")
RANK_NAME = re.compile(r"_?(global_|world_|ddp_)?rank", re.IGNORECASE)


# torch's stubs describe how Python calls a process group, which differs from how C++ calls ours.
ProcessGroup: Any = dist.ProcessGroup


class ShardGroup(ProcessGroup):
    """The process group. All of a worker's ranks share one object, since scripts and torch keep
    references to it. The names and arguments of its methods are dictated by torch.
    """

    def rank(self) -> int:
        return Rank.current.index

    def getBackendName(self) -> str:
        return BACKEND

    def getGroupName(self) -> str:
        """torch's functional collectives look up the group by this name."""
        return dist.distributed_c10d._world.pg_names[self]

    @property
    def group_name(self) -> str:
        return self.getGroupName()

    def barrier(self, opts: Any = None) -> Any:
        Barrier("barrier").send()
        return deliver([], [])

    def broadcast(self, tensors: list[Tensor], opts: Any) -> Any:
        name = called_name("broadcast")
        received = [Broadcast(name, tensor, opts.rootRank).send() for tensor in tensors]
        return deliver(tensors, received)

    def allreduce(self, tensors: list[Tensor], opts: Any = None) -> Any:
        totals = [AllReduce("all_reduce", tensor, operation_of(opts)).send() for tensor in tensors]
        return deliver(tensors, totals)

    allreduce_coalesced = allreduce

    def reduce(self, tensors: list[Tensor], opts: Any) -> Any:
        totals = [
            AllReduce(f"reduce to rank {opts.rootRank}", tensor, operation_of(opts)).send()
            for tensor in tensors
        ]
        return deliver(tensors, totals) if self.rank() == opts.rootRank else deliver([], [])

    def allgather(self, outputs: list[list[Tensor]], inputs: list[Tensor], opts: Any = None) -> Any:
        parts = Gather(called_name("all_gather"), inputs[0]).send()
        return deliver(one_for_each_rank("all_gather", outputs[0]), parts)

    def _allgather_base(self, output: Tensor, tensor: Tensor, opts: Any = None) -> Any:
        return deliver([output], [Gather(called_name("all_gather"), tensor).send()])

    def allgather_into_tensor_coalesced(
        self, outputs: list[Tensor], inputs: list[Tensor], opts: Any = None
    ) -> Any:
        return deliver(outputs, [Gather("all_gather", tensor).send() for tensor in inputs])

    def gather(self, outputs: list[list[Tensor]], inputs: list[Tensor], opts: Any) -> Any:
        parts = Gather(f"{called_name('gather')} to rank {opts.rootRank}", inputs[0]).send()
        if self.rank() != opts.rootRank:
            return deliver([], [])
        return deliver(one_for_each_rank("gather", outputs[0]), parts)

    def gather_single(self, output: Tensor, tensor: Tensor, opts: Any) -> Any:
        parts = Gather(f"gather to rank {opts.rootRank}", tensor).send()
        if self.rank() != opts.rootRank:
            return deliver([], [])
        return deliver([output], [parts])

    def scatter(self, outputs: list[Tensor], inputs: list[list[Tensor]], opts: Any) -> Any:
        # The source broadcasts all parts, and each rank keeps its own. Other ranks pass a
        # placeholder of the same shape.
        parts = inputs[0] if self.rank() == opts.rootRank else outputs * self.size()
        name = called_name("scatter")
        received = Broadcast(name, stack(name, parts), opts.rootRank).send()
        return deliver(outputs, [received[self.rank()]])

    def reduce_scatter(
        self, outputs: list[Tensor], inputs: list[list[Tensor]], opts: Any = None
    ) -> Any:
        return self._reduce_scatter_base(outputs[0], stack("reduce_scatter", inputs[0]), opts)

    def _reduce_scatter_base(self, output: Tensor, tensor: Tensor, opts: Any = None) -> Any:
        return self.reduce_scatter_tensor_coalesced([output], [tensor], opts)

    def reduce_scatter_tensor_coalesced(
        self, outputs: list[Tensor], inputs: list[Tensor], opts: Any = None
    ) -> Any:
        totals = [
            AllReduce("reduce_scatter", tensor.flatten(), operation_of(opts)).send()
            for tensor in inputs
        ]
        return deliver(outputs, [own_part(total) for total in totals])

    def alltoall(self, outputs: list[Tensor], inputs: list[Tensor], opts: Any = None) -> Any:
        parts = Gather("all_to_all", stack("all_to_all", inputs)).send()
        return deliver(one_for_each_rank("all_to_all", outputs), parts[:, self.rank()])

    def alltoall_base(
        self,
        output: Tensor,
        tensor: Tensor,
        output_sizes: list[int],
        input_sizes: list[int],
        opts: Any = None,
    ) -> Any:
        if len({*output_sizes, *input_sizes}) > 1:
            refuse("all_to_all_single with parts of different sizes", "pad them to one size")
        tensors = Gather("all_to_all", tensor.flatten()).send()
        return deliver([output], [own_part(tensors)])

    # Since 2.13, torch calls these methods by other names.
    all_gather_single = _allgather_base
    all_gather_single_coalesced = allgather_into_tensor_coalesced
    reduce_scatter_single = _reduce_scatter_base
    reduce_scatter_single_coalesced = reduce_scatter_tensor_coalesced
    all_to_all_single = alltoall_base


def called_name(collective: str) -> str:
    """torch builds each collective of objects from several of tensors, the first of which sends
    sizes. Their own name keeps a rank from taking another rank's tensor for a size.
    """
    return Rank.current.object_collective or collective


def own_part(tensor: Tensor) -> Tensor:
    """Splits the last dimension evenly among the ranks. Call this after the collective, so that
    ranks with different sizes get the error that they disagree.
    """
    size = Rank.world.size
    if tensor.shape[-1] % size:
        raise ScriptError(
            f"{calling_line(Rank.world.script)}: {tensor.shape[-1]} elements can't be split "
            f"evenly among {size} ranks",
            hint="pad the tensor to a multiple of get_world_size()",
        )
    return tensor.tensor_split(size, dim=-1)[Rank.current.index]


def deliver(outputs: list[Tensor], values: Iterable[Tensor]) -> Any:
    """Copies `values` into `outputs`, and returns an already completed `Work`."""
    for output, value in zip(outputs, values, strict=True):
        if output.numel() != value.numel():
            raise ScriptError(
                f"{calling_line(Rank.world.script)}: the collective's result has {value.numel()} "
                f"elements, but its output has {output.numel()}",
                hint="size the output by get_world_size(), which is training.data_shards",
            )
        # Write through `.data`, so that the tensor's version and autograd graph stay unchanged, as
        # with Gloo and NCCL.
        output.data.copy_(value.reshape(output.shape))
    future: Any = torch.futures.Future()
    future.set_result(outputs)
    return torch._C._distributed_c10d._create_work_from_future(future)  # type: ignore[attr-defined]


def operation_of(options: Any) -> str:
    return options.reduceOp.op.name if options else "SUM"


def one_for_each_rank(name: str, tensors: list[Tensor]) -> list[Tensor]:
    """Returns `tensors`, after checking that the collective `name` got one for each rank."""
    if len(tensors) != Rank.world.size:
        line = calling_line(Rank.world.script)
        raise ScriptError(
            f"{line}: {name} got a list of {len(tensors)} tensors, but there are "
            f"{Rank.world.size} ranks",
            hint="use get_world_size()",
        )
    return tensors


def stack(name: str, tensors: list[Tensor]) -> Tensor:
    if len({tensor.shape for tensor in one_for_each_rank(name, tensors)}) > 1:
        refuse(f"{name} with tensors of different shapes", "pad them to one shape")
    return torch.stack([tensor.detach() for tensor in tensors])


def refuse(subject: str, cure: str, *_arguments: Any, **_options: Any) -> NoReturn:
    """Rejects an unsupported feature. `cure` is the hint. Further arguments are ignored, so that
    this can replace any function of torch.
    """
    raise ScriptError(
        f"{calling_line(Rank.world.script)}: {subject} is not supported",
        hint=cure,
        code=Code.UNSUPPORTED_FEATURE,
    )


def new_group(ranks: Iterable[int] | None = None, *_arguments: Any, **_options: Any) -> Any:
    if ranks is not None and sorted(ranks) != list(range(Rank.world.size)):
        refuse(
            "a process group with a subset of ranks",
            "use all_gather, and select the results of the ranks you need",
        )
    return dist.group.WORLD


def do_nothing(*_arguments: Any, **_options: Any) -> None:
    """Replaces process group setup and teardown, which Convoy does itself."""


def join_world(world: World) -> None:
    """Initialises and patches `torch.distributed`. Call this before importing the script, which may
    import the functions by name.
    """
    if not dist.is_available():
        raise NodeError(
            f"torch {torch.__version__} lacks torch.distributed, which this script needs",
            hint="install a build with distributed support",
            code=Code.MISSING_PROGRAM,
        )
    Rank.world = world
    # The placeholder rank that is current while the script is imported, and whenever no real rank
    # is active.
    importing = Rank(0, [])
    importing.activate()
    # Each rank sees one device.
    os.environ.update(WORLD_SIZE=str(world.size), LOCAL_RANK="0", LOCAL_WORLD_SIZE="1")
    # Nothing listens at this address, but code written for torchrun requires one to be set.
    os.environ.update(MASTER_ADDR="127.0.0.1", MASTER_PORT="29500")
    dist.Backend.register_backend(
        BACKEND,
        lambda _store, rank, size, _timeout: ShardGroup(rank, size),
        devices=["cpu", "cuda"],
    )
    dist.init_process_group(BACKEND, store=dist.HashStore(), rank=0, world_size=world.size)
    stop_folding_ranks()
    patch_functions(importing)


def patch_functions(importing: Rank) -> None:
    """Replaces the functions of `torch.distributed`. None of them may enter a compiled graph."""

    def refusing(cure: str) -> Callable[[str, Any], Any]:
        return lambda name, _original: outside_graphs(functools.partial(refuse, f"{name}()", cure))

    def monitored_barrier(*_arguments: Any, **_options: Any) -> None:
        Barrier("barrier").send()

    patches.COLLECTIVES.wrap(lambda name, original: outside_graphs(naming_objects(name, original)))
    patches.BARRIER.wrap(lambda _name, original: outside_graphs(original))
    patches.RANK.wrap(lambda _name, original: outside_graphs(watching_rank(original, importing)))
    patches.MONITORED_BARRIER.replace(outside_graphs(monitored_barrier))
    patches.GROUP_SETUP.replace(outside_graphs(do_nothing))
    patches.NEW_GROUP.replace(outside_graphs(new_group))
    patches.POINT_TO_POINT.wrap(refusing("use broadcast or all_gather"))
    patches.SUBGROUPS.wrap(refusing("every collective must include all ranks"))


def naming_objects(name: str, collective: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps a collective of objects for `called_name`. Returns any other unchanged."""
    if "object" not in name:
        return collective

    @functools.wraps(collective)
    def named(*arguments: Any, **options: Any) -> Any:
        rank = Rank.current
        rank.object_collective = name
        try:
            return collective(*arguments, **options)
        finally:
            rank.object_collective = None

    return named


def watching_rank(torch_get_rank: Callable[..., int], importing: Rank) -> Callable[..., int]:
    """Wraps `get_rank`, to refuse a call by the script while the rank `importing` is current."""
    worker_pid = os.getpid()

    def get_rank(group: Any = None) -> int:
        if Rank.current is importing and os.getpid() == worker_pid:
            line = calling_line(Rank.world.script)
            # Refuse only calls from the job's code, which have a line number. Libraries call
            # this just to decide whether to log.
            matters = ":" in line and may_select_data(sys._getframe(1))
            if matters and Job.is_main:
                Rank.world.was_rank_read = True
            elif matters and Rank.world.size > 1:
                Rank.world.refuse(
                    "global_rank",
                    f"get_rank() in {line} returns 0 for all ranks, since they share globals and "
                    "datasets",
                    "call get_rank() in setup(), sampler() or a step",
                )
        return torch_get_rank(group)

    return get_rank


def may_select_data(caller: types.FrameType) -> bool:
    """False for a library that the script merely uses, such as torch's DataLoader."""
    while caller.f_back and str(caller.f_globals.get("__name__")).startswith(WRAPPING_MODULES):
        caller = caller.f_back
    is_sampler = isinstance(caller.f_locals.get("self"), torch.utils.data.Sampler)
    return is_sampler or is_job_code(caller.f_code.co_filename, Rank.world.script)


def stop_folding_ranks() -> None:
    """Stops torch.compile from treating the result of `dist.get_rank` as a constant."""
    from torch._dynamo import trace_rules

    for rules in patches.RANK_IN_DYNAMO.values():
        rules.pop("torch.distributed.get_rank", None)
    trace_rules.get_torch_obj_rule_map.cache_clear()


def refuse_global_ranks(modules: list[types.ModuleType]) -> None:
    """Refuses globals that seem to hold a rank which the job's code read while being imported."""
    if Rank.world.size == 1:
        return
    for module in modules:
        for name, value in vars(module).items():
            if RANK_NAME.fullmatch(name) and type(value) is int and value == 0:
                Rank.world.refuse(
                    "global_rank",
                    f"{module.__name__}.{name} is 0 for all ranks, since they share the script's "
                    "globals",
                    "call get_rank() wherever the rank matters",
                )


def outside_graphs(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps `function` so that torch.compile makes a graph break at the call, and runs it eagerly.
    A worker's ranks share their compiled graphs, so none may contain anything specific to one rank.
    """

    @functools.wraps(function)
    def wrapper(*arguments: Any, **options: Any) -> Any:
        return function(*arguments, **options)

    # Unlike `torch.compiler.disable`, this imports the compiler only at the first call.
    return torch._disable_dynamo(wrapper)
