"""Rejects datasets whose samples change when they are read, for example by in-place augmentation.

Loader processes last for all epochs, so that caches work. Such changes would therefore accumulate,
differently in each loader. Filling a cache also changes a dataset, so only the returned samples are
compared: from time to time, a loader rereads an earlier batch (a *reference*), first with different
random numbers and then with the original ones, and checks that it gets the same batch as before.

**Invariant:** the clock decides when batches are compared, but never what they contain. A
comparison therefore calls `set_epoch` only with the epoch of the batch being loaded.

A *split* is the training or the validation dataset. Each loader process has its own `SampleCheck`.
"""

import dataclasses
import random
import re
import time
import types
from typing import Any, NamedTuple

from convoy_worker.data.contents import changed_paths, contents_of
from convoy_worker.data.datasets import Datasets
from convoy_worker.data.loading import Request
from convoy_worker.data.mutations import Search
from convoy_worker.objects.attributes import Snapshot
from convoy_worker.process.errors import (
    DATASET_CURE,
    NODE_ERRORS,
    RANDOMNESS_CURE,
    Code,
    ScriptError,
    classify,
    list_names,
)
from convoy_worker.process.known_errors import Note
from convoy_worker.process.warning_log import Warn

# Comparisons may take this fraction of a loader's time, so cheap samples are compared more often. A
# loader earns credit as time passes, and spends it on comparisons.
TIME_SHARE = 0.05
INITIAL_CREDIT_S = 0.25
# Limits the credit earned while idle, so that a spare worker doesn't run a burst of comparisons
# when it takes over.
MAX_CREDITED_GAP_S = 2.0
MAX_REFERENCES = 64
# A reference to a batch of raw samples keeps all their bytes in memory.
MAX_RAW_REFERENCES = 1

IN_PLACE_CURE = (
    "if __getitem__ or the collate function changes stored data in place, copy the data first with "
    "clone(), copy() or copy.deepcopy()"
)
DECODE_CURE = "code that decodes, filters or collates must not count or remember samples"
OPT_OUT_CURE = "to make this only a warning, set checks.recompute_every_steps = 0"


class Reference(NamedTuple):
    request: Request
    contents: Snapshot


class Rules(NamedTuple):
    # Whether `training.reproducibility` is "bitwise", which requires equal results on all workers,
    # rather than "fast".
    is_bitwise: bool
    # If False, only the first batch of each split is compared, and a difference causes only a
    # warning.
    keeps_comparing: bool


@dataclasses.dataclass
class Split:
    """What is known about the training or the validation samples."""

    references: list[Reference] = dataclasses.field(default_factory=list)
    was_compared: bool = False
    # Whether the latest comparison found a difference.
    latest_differed: bool = False
    has_warned: bool = False
    # Set after two differences in a row that were tolerated. It ends the comparisons.
    is_unreproducible: bool = False


class SampleCheck:
    def __init__(
        self,
        datasets: Datasets,
        modules: list[types.ModuleType],
        rules: Rules,
        warn: Warn,
    ) -> None:
        self.datasets = datasets
        self.search = Search(datasets, modules)
        self.rules = rules
        self.warn = warn
        self.training = Split()
        self.validation = Split()
        self.generator = random.Random(0)
        self.credit_s = INITIAL_CREDIT_S
        self.latest_load = time.monotonic()

    def load(self, request: Request) -> Any:
        """Loads a batch like `Datasets.load`, after running a comparison if one is due."""
        now = time.monotonic()
        self.credit_s += TIME_SHARE * min(now - self.latest_load, MAX_CREDITED_GAP_S)
        self.latest_load = now
        self.enter_epoch(request.epoch)
        split = self.training if request.is_training else self.validation
        # A difference is confirmed with the next batch, so that a slow machine finds it as early.
        may_compare = self.credit_s > 0 or split.latest_differed
        is_due = not split.was_compared or (self.rules.keeps_comparing and may_compare)
        # Only diagnostics ask for selected rows of a batch.
        is_diagnostic = request.rows is not None
        if not is_due or is_diagnostic or split.is_unreproducible:
            return self.datasets.load(request)
        split.was_compared = True
        start = time.monotonic()
        batch = self.compare_and_load(split, request)
        self.credit_s -= time.monotonic() - start
        return batch

    def enter_epoch(self, epoch: int) -> None:
        """If the dataset has `set_epoch`, drops the references of other epochs, because rereading
        them would break the module's invariant.
        """
        if self.datasets.epoch_aware and self.datasets.epoch != epoch:
            self.training.references.clear()
            self.validation.references.clear()
            self.datasets.set_epoch(epoch)

    def compare_and_load(self, split: Split, request: Request) -> Any:
        """Compares one reference, then loads the batch and keeps its contents as a reference."""
        # Without an earlier batch to use as the reference, make one by reading this batch an extra
        # time. If that raises, `Search.read` returns None, and nothing is compared.
        first_read = None if split.references else self.search.read(request)
        if first_read is not None:
            self.compare(split, Reference(request, first_read))
        elif split.references:
            self.compare(split, self.generator.choice(split.references))
        try:
            # Load the real batch last, because a dataset may reuse the memory of its batches.
            batch = self.datasets.load(request)
        except NODE_ERRORS:
            raise
        except Exception as error:
            # The extra read succeeded, so reading may have damaged the dataset. Say so if it
            # changes attributes.
            if first_read is not None and (paths := self.search.find(request).paths):
                cause = f"the first read worked, but {describe_fault(request, paths)}"
                raise classify(error, Note(cause, [IN_PLACE_CURE])) from None
            raise
        max_references = MAX_RAW_REFERENCES if request.raw else MAX_REFERENCES
        if len(split.references) == max_references:
            del split.references[self.generator.randrange(max_references)]
        split.references.append(Reference(request, contents_of(batch)))
        return batch

    def compare(self, split: Split, reference: Reference) -> None:
        """Rereads the reference's batch, and calls `judge` if its contents have changed."""
        # First read it with other random numbers, as a later epoch would. The same numbers could
        # hide an in-place change, such as erasing the same pixels again. Validation batches have
        # the same seeds in every epoch.
        if reference.request.is_training:
            self.search.read_variant(reference.request)
        # Confirm a difference with a second read, because a dataset may substitute another sample
        # after a read error.
        if self.differs(reference) and self.differs(reference):
            self.judge(split, reference.request)
        else:
            split.latest_differed = False

    def differs(self, reference: Reference) -> bool:
        """Reads the batch again. A read that raises does not count as a difference."""
        contents = self.search.read(reference.request)
        return contents is not None and bool(changed_paths(reference.contents, contents))

    def judge(self, split: Split, request: Request) -> None:
        """Fails or warns after a batch differed. It only warns unless `keeps_comparing` is set.

        Modified samples (`mutations.accumulate`) are an error at once. Any other difference may
        come from a read error in the reference, so it counts only if the next comparison differs
        too. It is then an error for training in "bitwise" mode. In "fast" mode and in validation,
        it is tolerated as unseeded randomness, and the split is no longer compared.
        """
        mutations = self.search.find(request)
        fault = describe_fault(request, mutations.paths)
        if request.raw:
            cures = [DECODE_CURE, RANDOMNESS_CURE]
        elif mutations.accumulate:
            cures = [IN_PLACE_CURE, DATASET_CURE]
        else:
            cures = [DATASET_CURE, IN_PLACE_CURE if mutations.paths else RANDOMNESS_CURE]
        must_be_equal = self.rules.is_bitwise and request.is_training
        is_error = mutations.accumulate or (must_be_equal and split.latest_differed)
        if self.rules.keeps_comparing and is_error:
            raise ScriptError(fault, hint=[*cures, OPT_OUT_CURE], code=Code.NONDETERMINISTIC)
        if not split.has_warned:
            self.warn(Code.NONDETERMINISTIC, fault, *cures)
        split.has_warned = True
        split.is_unreproducible = split.latest_differed
        split.latest_differed = True
        # Discard the other references, which the same read error may have affected.
        split.references.clear()


def describe_fault(request: Request, mutated_paths: list[str]) -> str:
    split = "training" if request.is_training else "validation"
    fault = f"the {split} samples differ when they are read again with the same seed"
    if not mutated_paths:
        return fault
    # Strip trailing indexes and keys, so that `dataset.cache['a'][0]` becomes `dataset.cache`.
    containers = (re.sub(r"(\[[^\]]*\])+$", "", path) for path in mutated_paths)
    return f"{fault}, and reading them changes {list_names(containers)}"
