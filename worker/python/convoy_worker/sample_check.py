"""Refuses datasets whose samples change when they are read, as by an augmentation in place.

Loaders last for all epochs, so that caches work. Such changes would therefore accumulate, and
differently in each loader. A cache changes a dataset too, so only the samples are compared: from
time to time, a loader reads an earlier batch with other random numbers, and then as it did before.

**Invariant:** the clock decides when batches are compared, never what they contain.
"""

import contextlib
import random
import re
import time
import types
from collections.abc import Callable
from typing import Any, NamedTuple

from .attributes import PLAIN, Snapshot
from .contents import Contents, changed_paths
from .datasets import Datasets
from .errors import DATASET_CURE, NODE_ERRORS, RANDOMNESS_CURE, ScriptError, list_names
from .loading import Request

# Comparisons take this share of a loader's time, so cheap samples are compared more often.
TIME_SHARE = 0.05
INITIAL_CREDIT_S = 0.25
# A spare must not save up comparisons for the moment at which it takes over.
MAX_CREDITED_GAP_S = 2.0
MAX_REFERENCES = 64
# The search for the attribute repeats its reads, since an augmentation may be rare.
MAX_SEARCH_READS = 200
MAX_SEARCH_S = 2.0

IN_PLACE_CURE = "If __getitem__ or collate() changes stored data in place, let it work on a clone(), copy() or copy.deepcopy() of them."


class Reference(NamedTuple):
    request: Request
    contents: Snapshot


class Rules(NamedTuple):
    is_bitwise: bool
    # Otherwise only the first batch of each split is compared.
    keeps_comparing: bool
    epochs: int


class Suspects(NamedTuple):
    """The attributes that reading changes."""

    paths: list[str]
    # Whether later reads change them again, and they are more than counters.
    accumulate: bool


class SampleCheck:
    def __init__(self, datasets: Datasets, modules: list[types.ModuleType], rules: Rules, warn: Callable[[str], None]) -> None:
        self.datasets = datasets
        self.attributes = Contents({"dataset": datasets.training, "validation_dataset": datasets.validation}, modules)
        self.rules = rules
        self.warn = warn
        # These two have `Request.is_training` as keys.
        self.references: dict[bool, list[Reference]] = {True: [], False: []}
        self.unreproducible: set[bool] = set()
        self.generator = random.Random(0)
        self.variant = 0
        self.credit_s = INITIAL_CREDIT_S
        self.latest_load = time.monotonic()

    def load(self, request: Request) -> Any:
        """Returns what `Datasets.load` does."""
        now = time.monotonic()
        self.credit_s += TIME_SHARE * min(now - self.latest_load, MAX_CREDITED_GAP_S)
        self.latest_load = now
        references = self.references[request.is_training]
        is_due = not references or (self.rules.keeps_comparing and self.credit_s > 0)
        if not is_due or request.rows is not None or request.is_training in self.unreproducible:
            return self.datasets.load(request)
        if not references:
            self.load_as_reference(request)
        start = time.monotonic()
        self.compare(self.generator.choice(references), request.epoch)
        # Last, because a dataset may reuse the memory of its batches.
        batch = self.load_as_reference(request)
        self.credit_s -= time.monotonic() - start
        return batch

    def load_as_reference(self, request: Request) -> Any:
        batch = self.datasets.load(request)
        references = self.references[request.is_training]
        if len(references) == MAX_REFERENCES:
            del references[self.generator.randrange(MAX_REFERENCES)]
        references.append(Reference(request, contents_of(batch)))
        return batch

    def compare(self, reference: Reference, epoch: int) -> None:
        request = reference.request
        if request.is_training:
            self.read_variant(request._replace(epoch=epoch))
        try:
            contents = contents_of(self.datasets.load(request))
        except NODE_ERRORS:
            # It says nothing about the samples.
            return
        except Exception as error:
            if suspects := self.find_suspects(request, epoch).paths:
                raise ScriptError(f"{describe_fault(request, suspects)}\nThe second read raised {error!r:.200}\n{IN_PLACE_CURE}") from None
            raise
        if changed_paths(reference.contents, contents):
            self.judge(request, self.find_suspects(request, epoch))

    def read_variant(self, request: Request) -> None:
        """Training never draws these random numbers, so their errors don't count."""
        self.variant += 1
        with contextlib.suppress(Exception):
            self.datasets.load(request._replace(variant=self.variant))

    def judge(self, request: Request, suspects: Suspects) -> None:
        """Unseeded randomness is tolerated in "fast" and in validation."""
        fault = describe_fault(request, suspects.paths)
        if suspects.accumulate:
            raise ScriptError(f"{fault}\n{IN_PLACE_CURE} {DATASET_CURE}")
        if self.rules.is_bitwise and (request.is_training or suspects.paths):
            raise ScriptError(f"{fault}\n{DATASET_CURE} {IN_PLACE_CURE} {RANDOMNESS_CURE}")
        self.unreproducible.add(request.is_training)
        self.warn(f"{fault}. {RANDOMNESS_CURE} {IN_PLACE_CURE}")

    def find_suspects(self, request: Request, epoch: int) -> Suspects:
        """Prefers attributes that change in repeated reads, since a cache changes only once."""
        samples = self.datasets.samples if request.is_training else self.datasets.validation_samples
        # The request's own samples may be unable to change any further.
        others = request._replace(indexes=[(index + len(request.indexes)) % samples for index in request.indexes])
        # Later epochs are tried only if the job ends anyway.
        epochs = self.rules.epochs if self.rules.is_bitwise and request.is_training else epoch + 1

        def read_attributes() -> Snapshot:
            self.datasets.set_epoch(request.epoch)
            return self.attributes.read()

        before = read_attributes()
        self.read_variant(request)
        self.read_variant(others)
        after_first = read_attributes()
        deadline = time.monotonic() + MAX_SEARCH_S
        for read in range(MAX_SEARCH_READS):
            self.read_variant(request._replace(epoch=(epoch + read) % epochs))
            self.read_variant(others._replace(epoch=(epoch + read) % epochs))
            if time.monotonic() > deadline:
                break
        repeated = changed_paths(after_first, read_attributes())
        counters = {path for path, value in self.attributes.walk() if issubclass(type(value), PLAIN) and "[" not in path}
        if data := [path for path in repeated if path not in counters]:
            return Suspects(data, accumulate=True)
        return Suspects(repeated + changed_paths(before, after_first), accumulate=False)


def contents_of(batch: Any) -> Snapshot:
    return Contents({"batch": batch}).read()


def describe_fault(request: Request, suspects: list[str]) -> str:
    function = "dataset()" if request.is_training else "validation_dataset()"
    fault = f"the samples of {function} differ when they are read again with the same seed"
    containers = (re.sub(r"(\[[^\]]*\])+$", "", path) for path in suspects)
    return f"{fault}, and reading them changes {list_names(containers)}" if suspects else fault
