"""Runs one step of a worker's ranks. Each runs up to its next collective, and the last one performs
that with the other workers.

Every collective begins with a *header* of fixed size, which has a hash of its signature. So ranks
that disagree get an error, where all-reduces of different sizes would hang.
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

from .errors import ScriptError
from .peers import Peers
from .rank import Call, Rank
from .rank_threads import RankThread, idle_threads
from .seeding import Seeder
from .tensors import pack_text, unpack_text

# A header has each word of the hash and its complement, so one maximum shows any difference.
HASH_WORDS = 4
MAX_MAGNITUDES = 252
DISAGREEMENT_CURE = (
    "All ranks must call the same collectives and backward passes in the same order, with equal shapes. "
    "Each rank has its own random numbers in a step, so broadcast a random decision from rank 0"
)


class StepAborted(BaseException):
    """Unwinds a rank whose step has failed on another. `except Exception` does not catch it."""


class Task(NamedTuple):
    rank: Rank
    # Has the rank's generators.
    seeder: Seeder
    work: Callable[[], Any]


class Collective(NamedTuple):
    """The calls of all of a worker's ranks, whose header has been submitted."""

    calls: list[Call]
    hash_words: list[int]
    magnitude_count: int
    header: Tensor


class Lockstep:
    def __init__(self, tasks: list[Task], peers: Peers) -> None:
        self.tasks = {task.rank: task for task in tasks}
        self.last_rank = tasks[-1].rank
        self.peers = peers
        self.unmatched_calls: dict[Rank, deque[Call]] = {rank: deque() for rank in self.tasks}
        # A single rank runs on the calling thread.
        self.threads: dict[Rank, RankThread] = dict(zip(self.tasks, idle_threads(len(tasks)), strict=True)) if len(tasks) > 1 else {}
        # A collective that does not block is performed at the next call, when its header is back.
        self.deferred: Collective | None = None
        self.answer: Any = None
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
            # Its traceback would keep the tensors of the step alive.
            self.failure = None

    def complete(self, rank: Rank) -> Any:
        # On a GPU, all backward passes would share one thread, which a collective would block.
        with torch.autograd.set_multithreading_enabled(False):
            result = self.tasks[rank].work()
        # A rank that ends early then disagrees with the others, instead of leaving them waiting.
        end = Call("the end of the step")
        end.line = Rank.world.script.name
        end.is_from_script = False
        end.send()
        return result

    def run_threads(self) -> list[Any]:
        try:
            for rank, thread in self.threads.items():
                self.switch_to(rank, functools.partial(thread.start, functools.partial(self.complete, rank)))
            while self.threads[self.last_rank].is_working:
                for rank, thread in self.threads.items():
                    self.switch_to(rank, thread.resume)
        except BaseException:
            self.abort_threads()
            raise
        return [thread.take_result() for thread in self.threads.values()]

    def switch_to(self, rank: Rank, run: Callable[[], None]) -> None:
        rank.activate()
        run()
        if self.threads[rank].error:
            self.threads[rank].take_result()

    def abort_threads(self) -> None:
        self.failure = StepAborted()
        for rank, thread in self.threads.items():
            rank.activate()
            while thread.is_working:
                thread.resume()
            with contextlib.suppress(BaseException):
                thread.take_result()

    def send(self, call: Call) -> Any:
        # The script may have caught the failure.
        if self.failure:
            raise self.failure
        rank = call.rank
        if rank.trace is not None:
            rank.trace.append(call.digest())
        self.unmatched_calls[rank].append(call)
        if not call.is_blocking:
            return self.advance(rank)
        # All threads share this cache, and any of them may empty it.
        torch.clear_autocast_cache()
        with rank.observer.around_wait():
            self.advance(rank)
            if self.threads:
                with self.tasks[rank].seeder.keeping_generators():
                    self.threads[rank].pause()
        if self.failure:
            raise self.failure
        return self.answer

    def advance(self, rank: Rank) -> None:
        """Once the last rank makes a call, all others have made theirs."""
        try:
            self.peers.check()
            if rank is self.last_rank:
                with torch.no_grad():
                    self.begin([calls.popleft() for calls in self.unmatched_calls.values()])
        except BaseException as error:
            self.failure = error
            raise

    def begin(self, calls: list[Call]) -> None:
        first = calls[0]
        if any(call.signature != first.signature for call in calls):
            raise disagreement({call.rank.index: describe(call) for call in calls})
        if self.deferred:
            self.perform(self.deferred)
            self.deferred = None
        hash_words = hash_signature(first.signature)
        magnitudes = first.measure(calls)
        # Floats that are not negative sort like their bits.
        words = [*hash_words, *struct.unpack(f"{len(magnitudes)}i", struct.pack(f"{len(magnitudes)}f", *magnitudes))]
        header = torch.zeros(HASH_WORDS + MAX_MAGNITUDES, dtype=torch.int32, device="cpu")
        header[: len(words)] = torch.tensor(words, dtype=torch.int32, device="cpu")
        self.peers.submit(header, "max")
        collective = Collective(calls, hash_words, len(magnitudes), header)
        if first.is_blocking:
            self.answer = self.perform(collective)
        else:
            self.deferred = collective

    def perform(self, collective: Collective) -> Any:
        calls = collective.calls
        self.peers.wait()
        if collective.header[:HASH_WORDS].tolist() != collective.hash_words:
            own = {call.rank.index: [pack_text(describe(call))] for call in calls if not call.rank.is_shadow}
            raise disagreement({rank: unpack_text(text) for rank, (text,) in self.peers.gather_words(own, 1).items()})
        magnitudes = collective.header[HASH_WORDS : HASH_WORDS + collective.magnitude_count].view(torch.float32).tolist()
        return calls[0].perform(calls, magnitudes, self.peers)


@functools.lru_cache(4096)
def hash_signature(signature: str) -> list[int]:
    first, second = struct.unpack("2i", hashlib.blake2b(signature.encode(), digest_size=8).digest())
    return [first, ~first, second, ~second]


def describe(call: Call) -> str:
    return f"{call.signature}\n{call.line}"


def disagreement(descriptions: dict[int, str]) -> ScriptError:
    calls = [(rank, *description.split("\n", 1)) for rank, description in descriptions.items()]
    rank, signature, line = calls[0]
    other = next((call for call in calls if call[1] != signature), None)
    found = f"rank {other[0]} at {other[1]} in {other[2]}" if other else "the spare worker that mirrors rank 0 made a different call"
    return ScriptError(f"the ranks disagree: rank {rank} is at {signature} in {line}, but {found}\n{DISAGREEMENT_CURE}")
