"""Runs one training step of all the ranks on this worker, for a script with `python.ranks`.

The ranks take turns: each runs until its next collective and pauses. When the last rank arrives, it
performs the collective for all of them, together with the other workers. At a *non-blocking* call
(one of DDP's gradient buckets) a rank does not pause, so it may queue several calls in one turn.

**Invariant:** the last rank runs only while each other rank is paused in a blocking call, which is
the newest in that rank's queue. Each call of the last rank takes the oldest call from every queue.
When it takes the blocking ones, the last rank pauses too, or fails because its own call differs.
It therefore never finds a queue empty. This also holds for a rank that has finished its work,
because `complete` ends with a blocking call.

Every collective begins by all-reducing a fixed-size *header*, which holds a hash of the call's
signature and the *magnitudes* (largest absolute values) of any tensors to be summed in fixed point.
Ranks that make different calls thus get an error, instead of hanging in mismatched all-reduces.
"""

import contextlib
import functools
import hashlib
import struct
from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple

import torch
from torch import Tensor

from convoy_worker.distributed.call import Call
from convoy_worker.distributed.peers import Peers
from convoy_worker.distributed.rank import Rank
from convoy_worker.distributed.rank_threads import RankThread, idle_threads
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.script.seeding import Seeder
from convoy_worker.tensors.packing import pack_text, unpack_text

# A header holds two hash words and their complements, so that a single max all-reduce yields both
# the largest and the smallest hash. If those differ, every worker sees that its words have changed.
HASH_WORDS = 4
# With the hash words, this makes a header of 256 int32 values.
MAX_MAGNITUDES = 252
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


class StepAborted(BaseException):
    """Unwinds a rank after another rank has failed. `except Exception` does not catch it."""


class Task(NamedTuple):
    rank: Rank
    # Holds the rank's random generators.
    seeder: Seeder
    work: Callable[[], Any]


class Collective(NamedTuple):
    """One call from each of this worker's ranks, with the header that was submitted for them."""

    calls: list[Call]
    hash_words: list[int]
    magnitude_count: int
    header: Tensor


class Lockstep:
    """Serves one step: call `run` once. The tasks then reach `send` through `Call.send`."""

    def __init__(self, tasks: list[Task], peers: Peers) -> None:
        self.tasks = {task.rank: task for task in tasks}
        self.last_rank = tasks[-1].rank
        self.peers = peers
        # Each rank's calls that the last rank has not reached yet.
        self.unmatched_calls: dict[Rank, deque[Call]] = {rank: deque() for rank in self.tasks}
        # A single rank runs on the calling thread.
        self.threads: dict[Rank, RankThread] = {}
        if len(tasks) > 1:
            self.threads = dict(zip(self.tasks, idle_threads(len(tasks)), strict=True))
        # A non-blocking collective is performed at the next call, so that its header is reduced
        # while the rank computes.
        self.deferred: Collective | None = None
        # The result of the latest blocking collective, which each rank reads when it resumes.
        self.answer: Any = None
        # Once this is set, every rank raises it in `send`.
        self.failure: BaseException | None = None

    def run(self) -> list[Any]:
        """Returns the result of each task."""
        outside = Rank.current
        for rank in self.tasks:
            rank.lockstep = self
        try:
            if self.threads:
                return self.run_threads()
            self.last_rank.activate()
            return [self.complete(self.last_rank)]
        finally:
            outside.activate()
            for rank in self.tasks:
                rank.lockstep = None
            # Drop the exception, whose traceback would keep the step's tensors alive.
            self.failure = None

    def complete(self, rank: Rank) -> Any:
        """Runs the rank's task to its end, and returns its result."""
        # By default, all backward passes on a GPU share one autograd thread, which a rank waiting
        # in a collective would block.
        with torch.autograd.set_multithreading_enabled(False):
            result = self.tasks[rank].work()
        # End with a final collective, so that a rank that finishes early causes a mismatch error
        # instead of leaving the others waiting.
        end = Call("the end of the step")
        end.line = Rank.world.script.name
        end.is_from_script = False
        end.send()
        return result

    def run_threads(self) -> list[Any]:
        try:
            for rank, thread in self.threads.items():
                work = functools.partial(self.complete, rank)
                self.switch_to(rank, functools.partial(thread.start, work))
            # Each round runs every rank up to its next blocking collective.
            while self.threads[self.last_rank].is_working:
                for rank, thread in self.threads.items():
                    self.switch_to(rank, thread.resume)
        except BaseException:
            self.abort_threads()
            raise
        return [thread.take_result() for thread in self.threads.values()]

    def switch_to(self, rank: Rank, run: Callable[[], None]) -> None:
        """Gives the rank one turn. `run` starts or resumes its thread, and waits for it."""
        rank.activate()
        run()
        if self.threads[rank].error:
            # This raises the thread's exception.
            self.threads[rank].take_result()

    def abort_threads(self) -> None:
        self.failure = StepAborted()
        for rank, thread in self.threads.items():
            rank.activate()
            # A resumed rank finds `self.failure` in `send`, and unwinds.
            while thread.is_working:
                thread.resume()
            with contextlib.suppress(BaseException):
                thread.take_result()

    def send(self, call: Call) -> Any:
        """Queues a rank's call. For a blocking one, pauses the rank and returns the result."""
        # Raise an earlier failure again, since the script may have caught it.
        if self.failure:
            raise self.failure
        rank = call.rank
        if rank.trace is not None:
            rank.trace.append(call.digest())
        self.unmatched_calls[rank].append(call)
        if not call.is_blocking:
            # There is no answer to wait for: `advance` returns None, and the rank keeps its turn.
            return self.advance(rank)
        # All threads share the autocast cache, and any of them may empty it. Clear it before
        # switching ranks, so that results don't depend on the other local ranks.
        torch.clear_autocast_cache()
        with rank.observer.around_wait():
            self.advance(rank)
            if self.threads:
                # The other ranks use the same global random generators in the meantime.
                with self.tasks[rank].seeder.keeping_generators():
                    self.threads[rank].pause()
        if self.failure:
            raise self.failure
        return self.answer

    def advance(self, rank: Rank) -> None:
        """Starts the collective if `rank` is the last one, since all others have called by then."""
        try:
            self.peers.check()
            if rank is self.last_rank:
                with torch.no_grad():
                    # No queue is empty; see the module's invariant.
                    self.begin([calls.popleft() for calls in self.unmatched_calls.values()])
        except BaseException as error:
            self.failure = error
            raise

    def begin(self, calls: list[Call]) -> None:
        """Submits the header for one call of each rank, and performs or defers the collective."""
        first = calls[0]
        if any(call.signature != first.signature for call in calls):
            raise disagreement({call.rank.index: describe(call) for call in calls})
        if self.deferred:
            self.perform(self.deferred)
            self.deferred = None
        hash_words = hash_signature(first.signature)
        magnitudes = first.measure(calls)
        # Send the magnitudes as int32: non-negative floats have the same order as their bit
        # patterns. The only negative one, `ABSENT` for "no tensor", is also negative as an int32.
        magnitude_bytes = struct.pack(f"{len(magnitudes)}f", *magnitudes)
        magnitude_words = struct.unpack(f"{len(magnitudes)}i", magnitude_bytes)
        words = [*hash_words, *magnitude_words]
        header = torch.zeros(HASH_WORDS + MAX_MAGNITUDES, dtype=torch.int32, device="cpu")
        header[: len(words)] = torch.tensor(words, dtype=torch.int32, device="cpu")
        self.peers.submit(header, "max")
        collective = Collective(calls, hash_words, len(magnitudes), header)
        if first.is_blocking:
            self.answer = self.perform(collective)
        else:
            self.deferred = collective

    def perform(self, collective: Collective) -> Any:
        """Waits for the header, which is reduced in place, and then performs the collective."""
        calls = collective.calls
        self.peers.wait()
        # Another worker made a different call. Gather all descriptions, for the error message.
        # A shadow (a spare worker's copy of rank 0) sends none, as it would be added to rank 0's.
        if collective.header[:HASH_WORDS].tolist() != collective.hash_words:
            own = {
                call.rank.index: [pack_text(describe(call))]
                for call in calls
                if not call.rank.is_shadow
            }
            gathered = self.peers.gather_words(own, 1)
            raise disagreement({rank: unpack_text(text) for rank, (text,) in gathered.items()})
        magnitude_words = collective.header[HASH_WORDS : HASH_WORDS + collective.magnitude_count]
        magnitudes = magnitude_words.view(torch.float32).tolist()
        return calls[0].perform(calls, magnitudes, self.peers)


@functools.lru_cache(4096)
def hash_signature(signature: str) -> list[int]:
    first, second = struct.unpack("2i", hashlib.blake2b(signature.encode(), digest_size=8).digest())
    return [first, ~first, second, ~second]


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
