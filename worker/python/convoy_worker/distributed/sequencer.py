"""Turns the collective calls of one step into all-reduces, and finds ranks that disagree.

All-reduces of different sizes would hang or mix unrelated values. So each call begins with a
*header* that holds a hash of its signature. In the group's first step, a worker waits for each
header before it sends anything else. Later steps use the calls of the previous step as their
*plan*, which all workers know:

- A call that matches the plan needs no wait, since the sizes of its all-reduces are agreed. Its
  header travels with its payload, and on a GPU it is checked only when the host must wait anyway.
- Another call first sends its header in the planned all-reduce, and waits. If all workers have left
  the plan in the same way, the call then runs as in the first step.
- A worker that finds a disagreement sends zeros in all remaining all-reduces of the plan, because
  the others may have queued those already. Then all report it together.

**Invariant:** until the headers of a call have been checked, a worker makes only the all-reduces of
the plan. So all workers always make the same all-reduces.
"""

import functools
import struct
from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple

import torch

from convoy_worker.distributed.call import Call, GpuCall, contributing
from convoy_worker.distributed.headers import (
    CPU,
    Header,
    frame_reduction,
    read_gpu_hashes,
    standalone_reduction,
)
from convoy_worker.distributed.peers import Peers
from convoy_worker.distributed.plan import PlannedCall, Reduction
from convoy_worker.process.errors import Code, ScriptError

DISAGREEMENT_CURES = (
    (
        "all ranks must call the same collectives and backward passes in the same order, with "
        "equal shapes"
    ),
    (
        "if a random choice decides which calls are made, broadcast it from rank 0, because each "
        "rank draws different random numbers"
    ),
)
HOST_HEADER = standalone_reduction(CPU)
# As in `exchange.rs`. Beyond this, `submit` waits, and counts the time that the worker's own GPU
# still computes as a wait for other workers. That would hide a slow or hung GPU.
MAX_IN_FLIGHT = 512
# A call submits at most a header and a payload before it waits.
MAX_REDUCTIONS_PER_CALL = 2


class Unchecked(NamedTuple):
    """A submitted header, with a description of the call of each contributing rank."""

    header: Header
    descriptions: dict[int, str]


class Sequencer:
    """Serves one step: call `run` for each collective, and then `finish` or `abandon`."""

    def __init__(self, peers: Peers) -> None:
        self.peers = peers
        # The calls of the plan that this step has not reached.
        self.remaining = deque(peers.plan.calls)
        # The second all-reduce of the current planned call, if this worker has left that out.
        self.omitted: Reduction | None = None
        # The calls of this step, which become the next plan.
        self.made: list[PlannedCall] = []
        self.unchecked: list[Unchecked] = []
        # The all-reduces of headers and of `GpuCall`s since the latest `check_headers`.
        self.in_flight = 0
        # On a CPU, a non-blocking collective is performed at the next call, so that its header is
        # reduced while the rank computes.
        self.deferred: Callable[[], Any] | None = None

    def run(self, calls: list[Call]) -> Any:
        """Makes one collective from one call of each rank, and returns its result."""
        call = calls[0]
        if any(other.signature != call.signature for other in calls):
            raise disagreement({other.rank.index: describe(other) for other in calls})
        if self.deferred:
            deferred = self.deferred
            self.deferred = None
            deferred()
        if self.in_flight + MAX_REDUCTIONS_PER_CALL > MAX_IN_FLIGHT:
            self.check_headers()
        planned = self.remaining.popleft() if self.remaining else None
        if planned and planned.signature == call.signature:
            self.made.append(planned)
            return self.run_as_planned(calls, planned)
        own = self.describe_for_plan(call)
        self.made.append(own)
        if planned:
            self.leave_plan(calls, planned)
        if isinstance(call, GpuCall):
            return self.run_on_gpu(call, calls, is_planned=False)
        return self.run_after_header(calls)

    def describe_for_plan(self, call: Call) -> PlannedCall:
        device = self.peers.device
        if isinstance(call, GpuCall):
            return PlannedCall(call.signature, standalone_reduction(device), call.reduction())
        words = call.frame_words(self.peers)
        first = HOST_HEADER if words is None else frame_reduction(words, device)
        return PlannedCall(call.signature, first, sets_gradients=call.sets_gradients)

    def run_as_planned(self, calls: list[Call], planned: PlannedCall) -> Any:
        call = calls[0]
        if isinstance(call, GpuCall):
            return self.run_on_gpu(call, calls, is_planned=True)
        if planned.first.operation == "sum":
            return self.run_in_frame(calls, planned.first)
        return self.run_after_header(calls)

    def leave_plan(self, calls: list[Call], planned: PlannedCall) -> None:
        """Checks that all workers make this call in place of the planned one."""
        self.omitted = planned.second
        self.submit(Header(calls[0].signature, planned.first), calls)
        self.check_headers()
        self.omitted = None

    def run_after_header(self, calls: list[Call]) -> Any:
        """Waits for a standalone header, and only then lets the call communicate."""
        call = calls[0]
        header = Header(call.signature, HOST_HEADER)
        own_magnitudes = call.measure(calls)
        magnitudes = header.magnitudes(len(own_magnitudes))
        if own_magnitudes:
            packed = bytearray(struct.pack(f"{len(own_magnitudes)}f", *own_magnitudes))
            magnitudes.copy_(torch.frombuffer(packed, dtype=torch.float32))
        self.submit(header, calls)
        perform = functools.partial(self.perform, calls, magnitudes)
        if call.is_blocking:
            return perform()
        self.deferred = perform
        return None

    def perform(self, calls: list[Call], magnitudes: torch.Tensor) -> Any:
        self.check_headers()
        return calls[0].perform(calls, magnitudes.tolist(), self.peers)

    def run_in_frame(self, calls: list[Call], frame: Reduction) -> Any:
        call = calls[0]
        header = Header(call.signature, frame)
        payload = header.payload()
        call.pack(contributing(calls), payload, self.peers)
        self.submit(header, calls)
        if self.peers.runs_ahead and not self.needs_confirmation(call):
            self.peers.wait_on_gpu()
        else:
            self.check_headers()
            self.peers.confirm()
        return call.unpack(payload, self.peers)

    def needs_confirmation(self, call: Call) -> bool:
        """Invalid gradients are harmless only in the step's last pass. A later pass could compute
        NaN with the updated weights, which fails the assertions of kernels such as `BCELoss`.
        """
        if call.sets_gradients and any(planned.sets_gradients for planned in self.remaining):
            return True
        return call.needs_confirmation

    def run_on_gpu(self, call: GpuCall, calls: list[Call], is_planned: bool) -> None:
        header = Header(call.signature, standalone_reduction(self.peers.device))
        own_magnitudes = call.measure_on_gpu(contributing(calls))
        magnitudes = header.magnitudes(len(own_magnitudes)).copy_(own_magnitudes)
        self.submit(header, calls)
        if not is_planned:
            self.check_headers()
        call.perform_on_gpu(contributing(calls), magnitudes, self.peers)
        self.in_flight += 1

    def submit(self, header: Header, calls: list[Call]) -> None:
        self.peers.submit(header.buffer, header.operation)
        self.in_flight += 1
        # A shadow (a spare worker's copy of rank 0) has no description, as that would be added to
        # rank 0's.
        descriptions = {call.rank.index: describe(call) for call in contributing(calls)}
        self.unchecked.append(Unchecked(header, descriptions))

    def check_headers(self) -> None:
        """Waits for all submitted all-reduces, and raises if the workers made different calls."""
        unchecked = self.unchecked
        self.unchecked = []
        self.in_flight = 0
        headers = [header for header, _ in unchecked]
        # Wait for the GPU before the all-reduces, so that its own work does not count as a wait for
        # other workers.
        self.peers.wait_on_gpu()
        gpu_hashes = iter(read_gpu_hashes(headers))
        self.peers.wait()
        for header, descriptions in unchecked:
            words = header.hash_words().tolist() if header.buffer.is_cpu else next(gpu_hashes)
            if not header.shows_agreement(words):
                self.complete_plan()
                raise disagreement(self.peers.gather_texts(descriptions))

    def complete_plan(self) -> None:
        reductions = [self.omitted]
        for planned in self.remaining:
            reductions += [planned.first, planned.second]
        for reduction in filter(None, reductions):
            self.peers.submit(reduction.zeros(), reduction.operation)
            self.peers.wait()

    def finish(self) -> None:
        """Call this after the last call of a complete step."""
        if self.unchecked:
            self.check_headers()
        self.peers.plan.calls = self.made

    def abandon(self) -> None:
        """Call this when a rank has raised an error. If it has computed with invalid results of
        collectives, this raises the cause of those instead.
        """
        if self.unchecked:
            self.check_headers()
        self.peers.check()


def describe(call: Call) -> str:
    return f"{call.signature}\n{call.line}"


def disagreement(descriptions: dict[int, str]) -> ScriptError:
    """The error for ranks that made different calls. Takes each rank's text from `describe`."""
    calls = [(rank, *description.split("\n", 1)) for rank, description in descriptions.items()]
    rank, signature, line = calls[0]
    other = next((call for call in calls if call[1] != signature), None)
    if other:
        other_rank, other_signature, other_line = other
        difference = f"rank {other_rank} is at {other_signature} in {other_line}"
    else:
        # All described calls agree, and only a spare's call is left out of the descriptions.
        difference = "the spare worker that mirrors rank 0 made a different call"
    return ScriptError(
        f"the ranks disagree: rank {rank} is at {signature} in {line}, but {difference}",
        hint=DISAGREEMENT_CURES,
        code=Code.RANKS_DISAGREE,
    )
