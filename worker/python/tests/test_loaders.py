"""Reads many kinds of dataset through real loader processes."""

# ruff: noqa: SIM115 - datasets keep their files open

import collections
import copy
import ctypes
import errno
import functools
import io
import itertools
import multiprocessing
import os
import pickle
import random
import select
import signal
import subprocess
import tarfile
import tempfile
import threading
import types
import zipfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import numpy as np
import pytest
import torch
from convoy_worker.data import contents, mutations, open_files, sample_check
from convoy_worker.data.datasets import Datasets
from convoy_worker.data.fork_hazards import refuse_fork_hazards
from convoy_worker.data.loading import Loader, Request, WrongThread
from convoy_worker.data.raw_file import RawFile, RawSample
from convoy_worker.objects.attributes import Attributes
from convoy_worker.process import pins
from convoy_worker.process.errors import NodeError, ScriptError
from convoy_worker.process.memfd import memfd_create
from convoy_worker.script.refusals import Refusals
from convoy_worker.script.seeding import Seeder
from PIL import Image

# Longer than the part of a list that `Attributes` looks at.
SAMPLES = 300
BATCH = 4


@pytest.fixture(autouse=True)
def strict_settings(project, monkeypatch):
    # Every batch is compared, however slow this machine is.
    monkeypatch.setattr(sample_check, "INITIAL_CREDIT_S", 1e9)
    monkeypatch.setattr(mutations, "MAX_SEARCH_S", 1e9)
    monkeypatch.setattr(mutations, "MAX_SEARCH_READS", 20)
    # As in a Python that was built against an old glibc, such as conda's.
    for missing in ["memfd_create", "MFD_CLOEXEC"]:
        monkeypatch.delattr(os, missing, raising=False)


class Samples:
    def __init__(self, data, read):
        self.data = data
        self.read = read
        self.epochs_set = []
        self.epoch = -1

    def __len__(self):
        return SAMPLES

    def __getitem__(self, index):
        return self.read(self, index)

    def set_epoch(self, epoch):
        self.epoch = epoch
        self.epochs_set.append(epoch)


def load(
    data,
    read,
    loaders=1,
    is_training=True,
    is_bitwise=True,
    keeps_comparing=True,
    collate=list,
    wrap=lambda dataset: dataset,
    key_of=None,
):
    """The last samples in each of three epochs, and the warnings if there are no loaders."""
    dataset = Samples(data, read)
    script = types.SimpleNamespace(
        has_data=False,
        has_decode=False,
        has_sampler=False,
        bound={"collate": collate, "dataset": None},
        call=lambda name: wrap(dataset),
    )
    warnings = []
    seeder = Seeder(0)
    seeder.find_generators(Attributes({}))
    check = sample_check.SampleCheck(
        Datasets(script, seeder),
        [],
        sample_check.Rules(is_bitwise, keeps_comparing),
        lambda code, headline, *hints: warnings.append(headline),
    )
    loader = Loader(check.load, loaders)
    requests = itertools.product(range(3), range(SAMPLES - 3 * BATCH, SAMPLES, BATCH))
    # One at a time, so that a shared offset is wrong every time.
    batches = []
    for epoch, start in requests:
        indexes = list(range(start, start + BATCH))
        keys = [key_of(index) for index in indexes] if key_of else None
        batches.append(loader.submit(Request(is_training, epoch, indexes, keys=keys))())
    assert loaders or dataset.epochs_set == [0, 1, 2], dataset.epochs_set
    return [sample for batch in batches for sample in batch], warnings


def decode_batches(decode):
    """Decodes four batches of one raw sample each, and returns the warnings."""
    warnings = []
    script = types.SimpleNamespace(
        path=Path("train.py"),
        has_decode=True,
        stream_samples=(SAMPLES, 0),
        decode_sample=None,
        data={},
        bound={"collate": list, "decode": decode},
        call=lambda name: None,
    )
    seeder = Seeder(0)
    seeder.find_generators(Attributes({}))
    check = sample_check.SampleCheck(
        Datasets(script, seeder),
        [],
        sample_check.Rules(is_bitwise=True, keeps_comparing=True),
        lambda code, headline, *hints: warnings.append(headline),
    )
    for index in range(4):
        file = memfd_create("raw")
        size = os.write(file, pickle.dumps({"number": index}))
        raw = RawFile(file, [RawSample(index, 0, 0, "a.tar", size)])
        check.load(Request(is_training=True, epoch=0, indexes=[index], raw=raw))
    return warnings


def test_decode_that_counts_its_samples_is_refused():
    calls = itertools.count()
    with pytest.raises(ScriptError, match="must not count or remember samples"):
        decode_batches(lambda sample: sample["number"] + next(calls))


def test_decode_may_draw_random_numbers_and_change_its_sample():
    assert decode_batches(lambda sample: sample.pop("number") + random.random()) == []


def assert_refused(data, read, phrase="reading them changes dataset.data", **options):
    try:
        load(data, read, **options)
    except ScriptError as error:
        assert phrase in str(error), error
    else:
        raise AssertionError(f"{read} with {options} was accepted")


def test_difference_is_confirmed_even_if_no_time_for_comparisons_is_left(monkeypatch):
    monkeypatch.setattr(sample_check, "INITIAL_CREDIT_S", -1e9)
    assert_refused(None, lambda self, index: random.Random().random(), "with the same seed")


def record(index):
    return index.to_bytes(2, "little") * 1500


def assert_reads_records(data, read):
    samples, _ = load(data, lambda self, index: read(self.data, index) == record(index), loaders=3)
    assert all(samples), (data, samples)


def read_at(file, index):
    file.seek(index * len(record(0)))
    return file.read(len(record(0)))


def test_loaders_have_their_own_offsets():
    records = b"".join(map(record, range(SAMPLES)))
    with open("records", "wb") as file:
        file.write(records)
    deleted = tempfile.TemporaryFile()
    deleted.write(records)
    for file in [open("records", "rb"), open("records", "a+b"), deleted]:
        # Fills the buffer, as a dataset that has read its header does.
        read_at(file, SAMPLES - 3 * BATCH - 1)
        assert_reads_records(file, read_at)

    with tarfile.open("records.tar", "w") as tar, zipfile.ZipFile("records.zip", "w") as archive:
        for index in range(SAMPLES):
            member = tarfile.TarInfo(str(index))
            member.size = len(record(index))
            tar.addfile(member, io.BytesIO(record(index)))
            archive.writestr(str(index), record(index))
    tar = tarfile.open("records.tar")
    members = tar.getmembers()
    assert_reads_records(tar, lambda tar, index: tar.extractfile(members[index]).read())
    assert_reads_records(
        zipfile.ZipFile("records.zip"), lambda archive, index: archive.read(str(index))
    )

    libc = ctypes.CDLL(None)
    libc.fopen.restype = ctypes.c_void_p

    def read_in_c(stream, index):
        buffer = ctypes.create_string_buffer(len(record(0)))
        libc.fseek(stream, ctypes.c_long(index * len(buffer)), os.SEEK_SET)
        libc.fread(buffer, ctypes.c_size_t(len(buffer)), ctypes.c_size_t(1), stream)
        return buffer.raw

    assert_reads_records(ctypes.c_void_p(libc.fopen(b"records", b"rb")), read_in_c)

    with mock.patch.object(
        open_files, "reopen", side_effect=PermissionError(13, "Permission denied")
    ):
        load(None, lambda self, index: index)
        assert_refused(
            open("records", "rb"),
            lambda self, index: read_at(self.data, index),
            "/records, so their reads interfere",
        )


def test_logs_keep_the_lines_of_all_loaders():
    for mode in ["w", "a", "a+"]:
        with open(f"log-{mode}", mode) as log:
            load(log, lambda self, index: print(os.getpid(), file=self.data, flush=True), loaders=3)
        assert len(set(open(f"log-{mode}"))) == 3, mode


def erase(values):
    values[random.randrange(len(values))] = 0
    return values


def erase_sample(self, index):
    return erase(self.data[index])


def test_changes_in_place_are_refused_with_keys_that_are_not_integers():
    def move_box(self, key):
        # The random number hides the change from a comparison of two reads.
        self.data[key[0]]["box"][0] += 1
        return self.data[key[0]], random.SystemRandom().random()

    annotations = [{"box": [0, 0, 1, 1]} for _ in range(SAMPLES)]
    assert_refused(annotations, move_box, is_bitwise=False, key_of=lambda index: (index, "view"))


def test_changes_in_place_are_refused():
    def move_box(self, index):
        self.data[index][0]["box"][0] += 1
        return self.data[index]

    def paint(self, index):
        self.data[index].putpixel((random.randrange(64), 0), 1)
        return self.data[index]

    def erase_late(self, index):
        if self.epoch > 0 and index == SAMPLES - 2 * BATCH + 1:
            erase(self.data[index])
        return self.data[index]

    def scale(self, index):
        return self.data[index].mul_(0.5)

    def ones():
        return torch.ones(SAMPLES, 64)

    def annotations():
        return {index: [{"box": [0, 0, 1, 1]}] for index in range(SAMPLES)}

    for options in [{"loaders": 0}, {"loaders": 2}, {"is_bitwise": False}]:
        assert_refused(ones(), erase_sample, **options)
    assert_refused(ones().numpy(), erase_sample)
    assert_refused(ones().tolist(), erase_sample)
    assert_refused(list(ones()), erase_sample)
    assert_refused(ones().share_memory_(), erase_sample, loaders=2)
    assert_refused(annotations(), move_box)
    assert_refused(
        annotations(),
        lambda self, index: self.data[index][0].pop("box"),
        "KeyError: 'box': the first read worked, but",
    )
    assert_refused(annotations(), lambda self, index: self.data[index][0].pop("box"))
    assert_refused([Image.new("L", (64, 1)) for _ in range(SAMPLES)], paint)
    assert_refused(
        functools.cache(lambda index: torch.ones(64)), lambda self, index: erase(self.data(index))
    )
    assert_refused({}, lambda self, index: erase(self.data.setdefault(index, np.ones(64))))
    assert_refused(ones(), erase_late)
    assert_refused(
        ones(), lambda self, index: erase(self.data[SAMPLES - 1 - index]), is_bitwise=False
    )
    assert_refused(
        ones(),
        scale,
        "changes dataset.dataset.data",
        is_bitwise=False,
        wrap=lambda dataset: torch.utils.data.Subset(dataset, range(SAMPLES)[::-1]),
    )
    assert_refused(annotations(), move_box, "checks.recompute_every_steps = 0", is_bitwise=False)
    _, warnings = load(ones(), erase_sample, loaders=0, keeps_comparing=False)
    assert len(warnings) == 1 and "changes dataset.data" in warnings[0], warnings
    with mock.patch.multiple(contents, MAX_SNAPSHOT_BYTES=1024, MIN_VALUE_BYTES=1024):
        for data in [ones(), ones().numpy(), list(ones())]:
            assert_refused(data, erase_sample, is_bitwise=False)
        assert_refused(
            [list(ones()), ones()], lambda self, index: erase(self.data[1][index]), is_bitwise=False
        )
    assert_refused(ones(), scale, "the validation samples differ", is_training=False)
    assert_refused(
        ones(),
        lambda self, index: self.data[index],
        collate=lambda samples: [erase(sample) for sample in samples],
    )


def test_caches_and_copies_change_no_sample():
    def decode(index):
        return [float(index)] * 8

    def from_dict(self, index):
        if index not in self.data:
            self.data[index] = decode(index)
        return erase(copy.copy(self.data[index]))

    def from_array(self, index):
        if not self.data[index].any():
            self.data[index] = torch.tensor(decode(index))
        return erase(self.data[index].tolist())

    expected = load(None, lambda self, index: erase(decode(index)), loaders=0)
    with multiprocessing.get_context("fork").Manager() as manager:
        shared = manager.dict({0: decode(0)})
        assert len(shared) == 1
        for loaders in [0, 2]:
            assert load({}, from_dict, loaders) == expected
            assert load(shared, from_dict, loaders) == expected
            assert load(torch.zeros(SAMPLES, 8).share_memory_(), from_array, loaders) == expected
            assert (
                load(
                    functools.lru_cache(3)(decode),
                    lambda self, index: erase(list(self.data(index))),
                    loaders,
                )
                == expected
            )

    decoded = []
    load(functools.cache(decoded.append), lambda self, index: self.data(index), loaders=0)
    assert len(decoded) == 3 * BATCH, "a cache lasts for all epochs"


def test_unseeded_randomness_is_refused_only_in_bitwise_training():
    def read(self, index):
        return random.SystemRandom().random()

    assert_refused(None, read, "draw random numbers")
    for options in [{"is_bitwise": False}, {"is_training": False}]:
        _, warnings = load(None, read, loaders=0, **options)
        assert len(warnings) == 1 and "differ when they are read again" in warnings[0], warnings


def test_caches_and_logs_do_not_make_unseeded_randomness_an_error():
    def count(data, index):
        data["reads"] += 1

    def count_sample(data, index):
        data[index] += 1

    def keep_recent(data, index):
        for chosen in [index, random.randrange(SAMPLES)]:
            if data.images[chosen] is None:
                data.images[chosen] = np.full(8, chosen)
                data.buffer.append(chosen)
            if len(data.buffer) > 6:
                data.images[data.buffer.pop(0)] = None

    def cases():
        yield [], lambda data, index: data.append(random.random())
        yield collections.deque(maxlen=5), lambda data, index: data.append(random.random())
        yield {"reads": 0}, count
        yield torch.zeros(SAMPLES), count_sample
        yield torch.zeros(8, 8), lambda data, index: data.normal_()
        yield {}, lambda data, index: data.setdefault(index, np.ones(8))
        yield (
            torch.zeros(SAMPLES, 8),
            lambda data, index: data.index_fill_(
                0, torch.tensor([index, random.randrange(SAMPLES)]), 1
            ),
        )
        yield (
            functools.lru_cache(3)(lambda index: torch.full((8,), index)),
            lambda data, index: data(index),
        )
        yield types.SimpleNamespace(images=[None] * SAMPLES, buffer=[]), keep_recent

    def read(self, index):
        data, note = self.data
        note(data, index)
        return random.SystemRandom().random()

    for options in [{"is_bitwise": False}, {"is_training": False}]:
        for case in cases():
            _, warnings = load(list(case), read, loaders=0, **options)
            assert len(warnings) == 1, warnings


def test_read_errors_in_comparisons_end_no_job():
    def substitute(self, index):
        self.data.log.append(index)
        return index + (len(self.data.log) in self.data.failing)

    def fail(self, index):
        self.data.log.append(index)
        if len(self.data.log) in self.data.failing:
            raise RuntimeError("the store did not answer")
        return index

    # The first batch is read as a reference, as a variant, for the comparison, and for training.
    for failing, warning_count in [([1], 1), ([BATCH + 1], 0), ([2 * BATCH + 1], 0)]:
        _, warnings = load(types.SimpleNamespace(log=[], failing=failing), substitute, loaders=0)
        assert len(warnings) == warning_count, warnings
        samples, warnings = load(types.SimpleNamespace(log=[], failing=failing), fail, loaders=0)
        assert samples == 3 * list(range(SAMPLES - 3 * BATCH, SAMPLES)) and not warnings

    def substitute_once_in_each_epoch(self, index):
        is_first_read = self.epoch not in self.data
        self.data.add(self.epoch)
        return index + is_first_read

    load(set(), substitute_once_in_each_epoch, loaders=0)


def test_pools_and_subprocesses_that_loaders_would_share_are_named():
    def hazards(data):
        refusals = Refusals([])
        script = types.SimpleNamespace(modules=list, refuse_unless_accepted=refusals.refuse)
        refuse_fork_hazards({"dataset": Samples(data, None)}, script)
        return refusals.found.get("forked_objects")

    with (
        subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as helper,
        multiprocessing.Pool(1) as pool,
        ThreadPoolExecutor() as executor,
    ):
        for data in (helper, [pool], executor):
            assert "dataset.data can't be shared" in hazards(data)[0]
    assert not hazards([helper, pool, executor, threading.Lock()])


def test_crash_of_a_loader_names_its_samples_and_line():
    def crash(self, index):
        return ctypes.string_at(0) if index == SAMPLES - 1 else index

    try:
        load(None, crash)
    except NodeError as error:
        assert "signal 11 while loading training samples 296, 297, 298, 299" in str(
            error
        ) and " in crash" in str(error), error
    else:
        raise AssertionError("the crash was not noticed")


PIDFD_OPEN = 434


def test_pool_of_a_loader_ends_with_it():
    def pids(self, index):
        if not self.data:
            self.data.append(multiprocessing.Pool(1))
        return os.getpid(), self.data[0].apply(os.getpid)

    [(loader, child), *_], _ = load([], pids)
    # `os.pidfd_open` is missing from Pythons that were built for old kernels.
    exit_of_child = ctypes.CDLL(None).syscall(PIDFD_OPEN, child, 0)
    os.kill(loader, signal.SIGKILL)
    assert select.select([exit_of_child], [], [], 120)[0]


def test_only_memory_files_of_pinned_code_are_inherited():
    assert not os.get_inheritable(memfd_create("batch"))
    table = pins.memory_file("table", b"content")
    assert os.get_inheritable(table) and os.pread(table, 100, 0) == b"content"


def test_failure_to_create_a_memory_file_has_its_cause():
    try:
        memfd_create("a name that is too long" * 20)
    except OSError as error:
        assert error.errno == errno.EINVAL, error
    else:
        raise AssertionError("the failure was not noticed")


FORKED_CUDA_ERRORS = [
    "Cannot re-initialize CUDA in forked subprocess. To use CUDA with multiprocessing",
    "CUDA error: initialization error",
]


@pytest.mark.parametrize("message", FORKED_CUDA_ERRORS)
def test_batches_that_need_the_gpu_are_loaded_by_the_worker_with_the_same_seeds(message):
    worker = os.getpid()

    def draw(self, index):
        return random.random(), torch.get_num_threads()

    def draw_on_gpu(self, index):
        if os.getpid() != worker:
            raise RuntimeError(message)
        return draw(self, index)

    assert load([], draw_on_gpu, loaders=2) == load([], draw, loaders=2)


def test_only_the_split_that_needs_the_gpu_leaves_its_loader_and_never_for_another_thread():
    worker = os.getpid()

    def pid_of_loader(request):
        if request.is_training and os.getpid() != worker:
            raise RuntimeError(FORKED_CUDA_ERRORS[0])
        return os.getpid()

    loader = Loader(pid_of_loader, 1)
    batch = loader.submit(Request(True, 0, [0]))
    with ThreadPoolExecutor() as other_thread, pytest.raises(WrongThread):
        other_thread.submit(batch).result()
    assert batch() == worker
    assert loader.submit(Request(False, 0, [0]))() != worker
