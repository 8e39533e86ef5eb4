"""All that the Rust half of the worker offers to `convoy_worker`; see `src/native.rs`.

Every tensor must be contiguous, and on the CPU unless it is submitted to an all-reduce.
"""

from collections.abc import Iterable

from torch import Tensor

class GroupBroken(BaseException):
    """Ends a step whose group of workers has failed. `except Exception` does not catch it."""

class Link:
    """Starts the all-reduces of a step without ranks. Its methods may raise `GroupBroken`."""

    def submit(self, index: int) -> None:
        """Starts summing the tensor with this index in the result of `Runner.build`."""

    def check(self) -> None:
        """Raises if the group has failed."""

class Exchange:
    """Runs the all-reduces of a step with ranks. Its methods may raise `GroupBroken`."""

    def submit(self, tensor: Tensor, is_max: bool) -> None:
        """Starts a sum or a maximum in place. Don't use the tensor until `wait` has returned."""

    def wait(self) -> None:
        """Waits for all submitted all-reduces."""

    def wait_on_gpu(self) -> None:
        """Makes the default stream wait for the all-reduces of GPU tensors. The host goes on."""

    def group_number(self) -> int:
        """Changes whenever this worker joins a new group."""

    def confirm(self) -> None:
        """Like `wait`, but also verifies that the results are valid."""

    def check(self) -> None:
        """Raises if the group has failed."""

class GpuKernels:
    """The kernels of `worker/kernels/src/gpu.rs`, which take addresses on a GPU. A part is a
    tensor's address and dtype, the address of its sums, and its length.
    """

    def add_gradients(
        self,
        stream: int,
        parts: list[tuple[int, str, int, int]],
        rounding: tuple[int, float],
        magnitudes: int | None,
        is_first: bool,
    ) -> None:
        """`rounding` is (scales, limit)."""

    def divide_sums(
        self, stream: int, parts: list[tuple[int, str, int, int]], divisors: int
    ) -> None: ...

class ReaderBatch:
    """A batch from Convoy's own readers. Each method fills a tensor of the right size."""

    def copy_images(self, tensor: Tensor) -> None: ...
    def copy_labels(self, tensor: Tensor) -> None: ...
    def copy_field(self, index: int, tensor: Tensor) -> None: ...

class StackChannel:
    """Lets a worker ask one loader process for its stacks. Create it before the fork."""

    def register(self) -> None:
        """Call this in the worker."""

    def serve(self) -> None:
        """Call this in the loader."""

def main() -> None:
    """Runs the command line in `sys.argv`, and exits Python."""

def add_gradient(
    gradient: Tensor, sums: Tensor, rounding: tuple[float, float] | None, is_first: bool
) -> float:
    """Adds to `sums`, as integers if `rounding` is (scale, limit). Returns the largest value."""

def to_floats(sums: Tensor, factor: float) -> None:
    """Converts int32 values to float32 in place, and multiplies them by `factor`."""

def magnitudes(tensors: list[Tensor]) -> list[float]:
    """The largest absolute value of each float32 tensor, or infinity if it contains a NaN."""

def add_gradients(
    gradients: list[Tensor | None],
    sums: Tensor,
    offsets: list[int],
    rounding: tuple[list[float], float] | None,
    is_first: bool,
) -> None:
    """Like `add_gradient`, for all parameters of a bucket. `rounding` is (scales, limit)."""

def write_means(
    gradients: list[Tensor | None],
    sums: Tensor,
    offsets: list[int],
    divisors: list[float],
    are_integers: bool,
) -> None:
    """Overwrites each gradient with its part of `sums`, divided by its divisor."""

def gpu_kernels(ordinal: int) -> GpuKernels | None:
    """None unless CONVOY_GPU_KERNELS is 1."""

def bucket_layout(
    sizes: list[int], groups: list[int], on_gpu: bool
) -> tuple[list[int], list[int], list[int]]:
    """Returns each parameter's offset, each parameter's bucket, and each bucket's length."""

def digest(tensors: Iterable[Tensor]) -> str:
    """Hashes the bytes of the tensors, and returns 32 hexadecimal digits."""

def to_bytes(tensor: Tensor) -> bytes: ...
def encode_png(pixels: Tensor, width: int, height: int) -> bytes:
    """`pixels` has the red, green and blue bytes of each pixel, row by row."""

def install_package() -> None:
    """Makes `convoy_worker` importable in a process other than a worker."""

def wait_until_worker() -> None:
    """Blocks while this process is a standby."""

def redirect_library() -> bytes:
    """The shared library that is built from `redirect/redirect.c`."""

def die_with_parent(parent: int) -> None:
    """Makes Linux kill this process when the process with the pid `parent` ends."""

def set_activity(text: str) -> str:
    """Sets what `convoy stack` shows as this process's work, and returns the previous text."""

def set_compiling(is_compiling: bool) -> None:
    """A compilation has a timeout of its own."""

def set_validating() -> None:
    """Gives the rest of the current step the timeout of an evaluation."""

def set_waiting_for_batch(is_waiting: bool) -> None:
    """While the job is loading, a wait for a batch has a timeout of its own."""

def list_samples(is_training: bool, indexes: list[int]) -> str:
    """Names a batch's samples for a message."""

def diagnostic_codes() -> list[str]:
    """For tests: the codes of `common/src/diagnostic/code.rs`."""

def python_names() -> list[tuple[str, str, list[str] | None]]:
    """For tests: the module or class, the name, and any parameters of all that Rust uses."""
