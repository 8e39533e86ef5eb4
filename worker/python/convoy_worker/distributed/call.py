"""The base class of the collective calls that ranks make."""

from typing import Any

from torch import Tensor

from convoy_worker.distributed.peers import Peers
from convoy_worker.distributed.plan import Reduction
from convoy_worker.distributed.rank import Rank
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.process.job_code import calling_line


class Call:
    """One rank's call of a collective. This base class only waits for the other ranks.

    Once all of a worker's ranks have made their call, `Sequencer` invokes the methods below on the
    first of them, with the list of all of them as `calls`. It uses either `measure` and `perform`,
    with a header in between, or `pack` and `unpack`, with a single all-reduce in between. Both ways
    must give the same bits.
    """

    # If False, the rank continues immediately and gets no result.
    is_blocking = True
    # False for calls that Convoy makes itself, about which an evaluation need not warn.
    is_from_script = True
    # After a lost worker, NCCL may return arbitrary values. If False, such a result does no harm
    # until the step is discarded, so the host need not wait to verify it. A value that fails a
    # kernel's assertion, such as an index out of range, does harm: it ends the CUDA context.
    needs_confirmation = True
    # Whether the result becomes gradients, and so reaches the weights of any later pass.
    sets_gradients = False

    def __init__(self, signature: str) -> None:
        """`signature` describes the call in errors, and must be equal on all ranks."""
        self.signature = signature
        self.rank = Rank.current
        self.line = calling_line(Rank.world.script)

    def send(self) -> Any:
        """Makes the call and returns its result. Don't modify that: all local ranks share it."""
        lockstep = self.rank.lockstep
        return lockstep.send(self) if lockstep else self.answer_outside_step()

    def answer_outside_step(self) -> Any:
        """Fails by default: outside a step, ranks are built independently and can't communicate."""
        raise ScriptError(
            f"{self.line}: {self.signature} is called outside a step, where only barrier() and "
            "broadcasts from rank 0 are allowed",
            hint=[
                (
                    "move the call into the step, or compute the value on each rank; all ranks "
                    "start from the same seed"
                ),
                (
                    "if setup() makes this call only because training changed a global variable, "
                    "add that variable to the dict that setup() returns"
                ),
            ],
            code=Code.UNSUPPORTED_FEATURE,
        )

    def digest(self) -> str:
        """Hashes this rank's contribution."""
        return ""

    def measure(self, calls: list[Any]) -> list[float]:
        """Returns the *magnitudes* (largest absolute values) of the tensors to be summed in fixed
        point. `perform` gets the maximum of each over all workers.
        """
        return []

    def perform(self, calls: list[Any], magnitudes: list[float], peers: Peers) -> Any:
        """Communicates with the other workers, and returns the collective's result."""
        return None

    def frame_words(self, peers: Peers) -> int | None:
        """The number of int64 values that `pack` fills, or None if the call needs `perform`."""
        return 0

    def pack(self, calls: list[Any], words: Tensor, peers: Peers) -> None:
        """Writes the values of the contributing `calls` into `words`, which are zeros."""

    def unpack(self, words: Tensor, peers: Peers) -> Any:
        """Returns the collective's result, given the sum of all workers' `words`."""
        return None


class GpuCall(Call):
    """A call whose magnitudes stay on the GPU. It makes one all-reduce after its header, and has no
    result. Its methods get only the contributing calls.
    """

    is_blocking = False

    def reduction(self) -> Reduction:
        """Describes the all-reduce of `perform_on_gpu`."""
        raise NotImplementedError

    def measure_on_gpu(self, calls: list[Any]) -> Tensor:
        raise NotImplementedError

    def perform_on_gpu(self, calls: list[Any], magnitudes: Tensor, peers: Peers) -> None:
        """`magnitudes` may be used after `peers.wait_on_gpu`."""
        raise NotImplementedError


def contributing(calls: list[Any]) -> list[Any]:
    """The calls whose values count: all but that of a spare worker's rank; see `is_shadow`."""
    return [call for call in calls if not call.rank.is_shadow]
