"""Trains a script with ranks on forked workers, without a cluster.

The test's process stands in for the Rust half: it assigns the data shards, and performs the
all-reduces of the workers, which it can kill at any of them. There are no evaluations.
"""

import functools
import itertools
import json
import multiprocessing
import os
import signal
from typing import NamedTuple

import convoy_native
import numpy
import torch
from convoy_worker import interface
from convoy_worker.process.errors import classify
from convoy_worker.tensors.packing import pack, unpack

from support.forks import fork, wait_for


class ScriptFailed(Exception):
    """Its message is what the job would fail with."""


class Reduction(NamedTuple):
    values: numpy.ndarray
    is_max: bool


class Exchange:
    """Stands in for `convoy_native.Exchange`. Each all-reduce is complete when `submit` returns."""

    def __init__(self, connection):
        self.connection = connection
        # The test's process sets this before each step.
        self.number = 0

    def group_number(self):
        return self.number

    def submit(self, tensor, is_max):
        self.connection.send(Reduction(tensor.numpy(), is_max))
        result = self.connection.recv()
        if result is None:
            raise convoy_native.GroupBroken("a worker was killed")
        tensor.numpy()[...] = result

    def wait(self):
        pass

    confirm = check = wait_on_gpu = wait


class Worker:
    """The part that runs in a worker's process."""

    def __init__(self, spec, connection):
        training = spec["training"]
        self.exchange = Exchange(connection)
        self.shards = training["data_shards"]
        runs_trainer_loop = spec["python"].get("main", False)
        self.runner = interface.import_script(
            json.dumps(spec), True, False, None, self.shards, plans_all_draws=runs_trainer_loop
        )
        self.batches = self.plan_batches(training)
        self.steps_per_epoch = len(self.batches)
        steps = self.steps_per_epoch * training["epochs"]
        last_sizes = [len(self.positions(-1, shard)) for shard in range(self.shards)]
        self.runner.set_pass(self.steps_per_epoch, last_sizes)
        self.runner.build(self.steps_per_epoch, steps, 0, None)

    def plan_batches(self, training):
        """The positions of each step of a pass, as in `common/src/partition.rs`."""
        samples, size = self.runner.sample_counts()[0], training["global_batch"]
        is_short = self.runner.script.runs_trainer_loop and not training.get("drop_last")
        if not is_short or size == self.shards > 1:
            samples -= samples % size
        starts = list(range(0, samples, size))
        if self.shards > 1 and samples % size and len(starts) > 1:
            minimum = min(2 * self.shards, (size + samples % size) // 2)
            starts[-1] = min(starts[-1], samples - minimum)
        return [range(*bounds) for bounds in itertools.pairwise([*starts, samples])]

    def positions(self, step, shard):
        batch = self.batches[step % len(self.batches)]
        return batch[len(batch) * shard // self.shards : len(batch) * (shard + 1) // self.shards]

    def batch(self, step, shard):
        """Without a sampler, the samples come in their order."""
        epoch = step // self.steps_per_epoch
        positions = self.positions(step, shard)
        if self.runner.sampler:
            return self.runner.request_draws(epoch, positions.start, len(positions))[0]
        return self.runner.request_batch(True, epoch, list(positions))

    def train(self, step, shards, group_number):
        self.exchange.number = group_number
        self.runner.own_ranks(shards)
        batches = [
            (shard, self.batch(step, shard), len(self.positions(step, shard))) for shard in shards
        ]
        try:
            self.latest = self.runner.train(step, batches, False, False, self.exchange)
        except convoy_native.GroupBroken:
            self.runner.roll_back()
        else:
            self.runner.commit()

    def wants_to_stop(self):
        return self.latest.wants_to_stop

    def logged_values(self):
        return dict(self.latest.logged[0])

    def step_metrics(self):
        metrics = self.runner.step_metrics(next(iter(self.runner.ranks.built)))
        return metrics and dict(metrics)

    def validated_samples(self):
        return self.runner.validated_samples(next(iter(self.runner.ranks.built)))

    def save(self):
        return pack(self.runner.state_tensors("")).numpy()

    def load(self, packed):
        self.runner.load_state(unpack(torch.from_numpy(packed)), False)

    def digest(self):
        return self.runner.digest_state(self.runner.state_tensors(""))

    def warnings(self):
        return "\n".join(map(str, self.runner.warning_log.warnings.values()))

    def refusal(self):
        return self.runner.refusal() or ""

    def draws(self, epoch):
        return [list(keys) for keys in self.runner.sampler.batches(epoch)]


class WorkerProcess:
    def __init__(self, spec):
        self.connection, own_end = multiprocessing.Pipe()
        self.pid = fork(functools.partial(serve, spec, own_end))
        own_end.close()
        self.receive()

    def call(self, method, *arguments):
        self.connection.send((method, arguments))
        return self.receive()

    def receive(self):
        message = self.connection.recv()
        if isinstance(message, ScriptFailed):
            raise message
        return message

    def kill(self):
        os.kill(self.pid, signal.SIGKILL)
        wait_for(self.pid)


def serve(spec, connection):
    try:
        worker = Worker(spec, connection)
        connection.send(None)
        while True:
            method, arguments = connection.recv()
            connection.send(getattr(worker, method)(*arguments))
    except Exception as error:  # noqa: BLE001 - the test raises it
        connection.send(ScriptFailed(str(classify(error))))


class Group:
    def __init__(self, project, workers=1):
        self.spec = project.spec
        self.workers = [WorkerProcess(self.spec) for _ in range(workers)]
        self.steps = 0
        # Counts the changes of the workers.
        self.number = 0
        # The number of all-reduces in the latest complete step.
        self.reductions = 0

    def train(self, steps):
        for _ in range(steps):
            self.step()
        return self

    def step(self, kill_at=None):
        """Trains one step, unless the last worker is killed at the all-reduce with this index."""
        shards = numpy.array_split(range(self.spec["training"]["data_shards"]), len(self.workers))
        for worker, own in zip(self.workers, shards, strict=True):
            worker.connection.send(("train", (self.steps, own.tolist(), self.number)))
        count = 0
        while all(messages := [worker.receive() for worker in self.workers]):
            if count == kill_at:
                self.workers.pop().kill()
                self.number += 1
                self.answer(None)
            else:
                layouts = {(values.shape, values.dtype, is_max) for values, is_max in messages}
                assert len(layouts) == 1, f"the workers make different all-reduces: {layouts}"
                operation = numpy.maximum if messages[0].is_max else numpy.add
                self.answer(functools.reduce(operation, [message.values for message in messages]))
            count += 1
        assert not any(messages), "the workers made different numbers of all-reduces"
        if kill_at is None or kill_at >= count:
            self.steps += 1
            self.reductions = count

    def answer(self, result):
        for worker in self.workers:
            worker.connection.send(result)

    def add_worker(self):
        """Starts a worker, and hands it the state of the first."""
        worker = WorkerProcess(self.spec)
        worker.call("load", self.workers[0].call("save"))
        self.workers.append(worker)
        self.number += 1

    def digest(self):
        """The digest of the whole state, which all workers must agree on."""
        (digest,) = {worker.call("digest") for worker in self.workers}
        return digest

    def warnings(self):
        return self.workers[0].call("warnings")

    def refusal(self):
        return self.workers[0].call("refusal")

    def findings(self):
        return self.warnings() + self.refusal()

    def wants_to_stop(self):
        return any(worker.call("wants_to_stop") for worker in self.workers)

    def logged_values(self):
        """What rank 0 has logged in the latest step."""
        return self.workers[0].call("logged_values")

    def step_metrics(self):
        """What the validation in the latest step has measured, or None."""
        return self.workers[-1].call("step_metrics")

    def validated_samples(self):
        return self.workers[-1].call("validated_samples")

    def draws(self, epoch=0):
        """The keys of each data shard of an epoch, in the order of the steps."""
        return self.workers[0].call("draws", epoch)


def assert_kills_change_nothing(project):
    """Kills one of two workers at each all-reduce of a step in turn, with a step in between. The
    survivor and the replacement must end with the state of one undisturbed worker.
    """
    group = Group(project, workers=2).train(2)
    for reduction in range(group.reductions):
        group.step(kill_at=reduction)
        if len(group.workers) == 1:
            group.add_worker()
        group.step()
    assert group.digest() == Group(project).train(group.steps).digest()
