"""Seeds every random generator of a script from the job's seed and the current position in the job,
such as the step and data shard. Random numbers therefore never depend on which worker draws them.
"""

import contextlib
import functools
import hashlib
import random
import sys
from collections.abc import Callable, Iterator
from typing import Any

import torch

from convoy_worker.objects.attributes import Attributes, Snapshot
from convoy_worker.objects.generators import get_state, set_state, state_bytes

try:
    import numpy.random as numpy_random
except ImportError:
    numpy_random = None

NUMPY_GENERATORS = (numpy_random.Generator, numpy_random.RandomState) if numpy_random else ()


class Seeder:
    """Seeds the global generators of torch, `random`, NumPy and OpenCV, and those in `found`. No
    random state carries over: each call of `seed` derives all seeds anew from its arguments.
    """

    def __init__(self, job_seed: int) -> None:
        self.job_seed = job_seed
        # The script's own generators, by the path at which they were found.
        self.found: dict[str, Any] = {}
        # For each generator whose seed should differ between ranks, the rank to mix into the seed.
        # Only `Sampler.list_batches` sets this.
        self.rank_by_generator: dict[str, int] = {}

    def find_generators(self, attributes: Attributes) -> None:
        """From now on, also seeds the generators that the script holds itself."""
        self.attributes = attributes
        self.find_again()

    def find_again(self) -> None:
        """Repeats the search of `find_generators`, which must have been called before."""
        self.found = {
            path: value
            for path, value in self.attributes.walk()
            if isinstance(value, (random.Random, torch.Generator, *NUMPY_GENERATORS))
        }

    def seed(self, *place: object) -> None:
        """Seeds all generators for `place`, such as ("shard", step, shard)."""

        def derive(name: str) -> int:
            """The 64-bit seed of the generator `name`."""
            key = place
            if name in self.rank_by_generator:
                key = (*place, self.rank_by_generator[name])
            identity = repr((self.job_seed, name, key)).encode()
            return int.from_bytes(hashlib.blake2b(identity, digest_size=8).digest(), "little")

        torch.default_generator.manual_seed(derive("torch"))
        # This is False in a forked loader process, which must not touch the GPU.
        has_gpu = torch.cuda.is_initialized()
        if has_gpu:
            torch.cuda.manual_seed(derive("cuda"))
        random.seed(derive("random"))
        if numpy_random:
            numpy_random.seed(derive("numpy") % 2**32)
        if "cv2" in sys.modules:
            sys.modules["cv2"].setRNGSeed(derive("cv2") % 2**31)
        for path, generator in self.found.items():
            if isinstance(generator, torch.Generator):
                if has_gpu or generator.device.type == "cpu":
                    generator.manual_seed(derive(path))
            elif hasattr(generator, "bit_generator"):
                # A NumPy `Generator` has no `seed` method, so copy the state of a new one.
                generator.bit_generator.state = type(generator.bit_generator)(derive(path)).state
            else:
                generator.seed(derive(path) % 2**32)

    def states(self) -> Snapshot:
        """A digest of each generator's state, apart from those of CUDA and OpenCV."""
        generators = {
            "torch": torch.default_generator,
            "random": random,
            "numpy": numpy_random,
            **self.found,
        }
        readable = [
            (name, generator)
            for name, generator in generators.items()
            if generator and not isinstance(generator, random.SystemRandom)
        ]
        return {
            name: hashlib.sha256(state_bytes(generator)).hexdigest() for name, generator in readable
        }

    @contextlib.contextmanager
    def keeping_generators(self) -> Iterator[None]:
        """Restores the generators' states unless the block raises. OpenCV's can't be read, and is
        left out. A rank uses this while it waits, since other ranks then use the global generators.
        """
        generators = [torch.default_generator, random, *self.found.values()]
        if numpy_random:
            generators.append(numpy_random)
        if torch.cuda.is_initialized():
            generators.append(torch.cuda.default_generators[0])
        restorers = [save_generator(generator) for generator in generators]
        yield
        for restore in restorers:
            restore()


def save_global_generators() -> Callable[[], None]:
    """Like `save_generator`, for the CPU generators of torch, `random` and NumPy."""
    generators = [torch.default_generator, random, numpy_random]
    restorers = [save_generator(generator) for generator in generators if generator]

    def restore_all() -> None:
        for restore in restorers:
            restore()

    return restore_all


def reset_cudnn_dropout() -> None:
    """Makes cuDNN seed the dropout of recurrent layers again, as after any `set_state`."""
    save_generator(torch.cuda.default_generators[0])()


def save_generator(generator: Any) -> Callable[[], None]:
    """Returns a function that takes the generator back to its present state."""
    if isinstance(generator, random.SystemRandom):
        # It reads from the operating system, and has no state.
        return lambda: None
    return functools.partial(set_state, generator, get_state(generator))
