"""The `Runner` for a script with `python.ranks`, which runs its training steps and evaluations.

Each of the worker's data shards (fixed parts of the batch) is a *rank* with its own model and
optimizer. The *snapshot* is the worker's copy of the state of all ranks after the last complete
step: the weights, the *shared* part (optimizers and schedulers, equal on all ranks), and each
rank's *private* part (the rest, such as buffers). A spare worker has no shard. To keep its weights
current, it runs a *shadow*: a rank that repeats the step of rank 0 but contributes nothing.

**Invariant:** the ranks are only a cache of the snapshot. A rank is *valid* while its `version`
equals the snapshot's, and `self.ranks.get` restores an invalid rank before returning it. `train`
invalidates its ranks (`mark_changed`) before it changes them, and does not change the snapshot.
`commit` then writes the result to the snapshot, and marks those ranks as valid again.
"""

import contextlib
import functools
import math
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import convoy_native
import torch
from torch import Tensor

from convoy_worker.data.datasets import BatchSource
from convoy_worker.distributed import data_parallel, pending_gradients
from convoy_worker.distributed.lockstep import Lockstep, Task
from convoy_worker.distributed.peers import GroupPeers, MissingRank, Peers
from convoy_worker.distributed.process_group import join_world, refuse_global_ranks
from convoy_worker.distributed.rank import Rank, World
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.process.heap import Heap
from convoy_worker.ranks import optimizer_hooks
from convoy_worker.ranks.cures import PENDING_NOTE
from convoy_worker.ranks.evaluation import run_alone
from convoy_worker.ranks.fork import Parent, load_with_own_schedules
from convoy_worker.ranks.libraries import accelerate, installation
from convoy_worker.ranks.local_ranks import LocalRank, LocalRanks
from convoy_worker.ranks.migrations import migrate
from convoy_worker.ranks.own_tensors import own_tensors
from convoy_worker.ranks.readout import Readout
from convoy_worker.ranks.refusals import refuse_uneven_ranks, refuse_unfetched_average
from convoy_worker.ranks.shorthand import Shorthand
from convoy_worker.ranks.snapshot import Recipe, Update, with_prefix
from convoy_worker.ranks.state import Captured
from convoy_worker.ranks.step import RankProgress, StepResult, TrainedStep, Work, parse_result
from convoy_worker.ranks.trainer_loop import TrainerLoopRunner
from convoy_worker.script import hook_files
from convoy_worker.script.contract import form_of
from convoy_worker.state.encoding import JSON_NAME, ROOT
from convoy_worker.tensors.compilation import turn_off_cuda_graphs
from convoy_worker.tensors.gpu import Downloads
from convoy_worker.tensors.packing import Tensors
from convoy_worker.training.runner import AUTOCAST_TYPES

# The JSON part of a rank's state is encoded and sent in every step, so warn if it exceeds this
# size.
LARGE_JSON_BYTES = 1 << 18


class RankRunner(TrainerLoopRunner):
    def join_world(self, script: Path) -> None:
        warn = self.warning_log.warn
        refuse = self.refusals.refuse
        join_world(World(self.data_shards, self.device, self.is_bitwise, script, warn, refuse))
        data_parallel.install()
        if self.device.type != "cpu" and self.data_shards > 1:
            turn_off_cuda_graphs(warn)
        if self.python.get("main"):
            accelerate.hide_ranks()
        installation.install(has_own_loop=form_of(self.python) == "step")

    def adapt_script(self) -> None:
        # A script in the "loss" form defines `loss()`; `Shorthand` supplies `setup()` and `step()`.
        self.shorthand = Shorthand(self) if self.script.form == "loss" else None
        self.connect_hooks()
        # A Trainer's script sees one process, as it does without Convoy.
        if not self.script.runs_trainer_loop:
            refuse_global_ranks(self.script.modules())
        optimizer_hooks.install(self)

    def build_model(self) -> dict[str, Any]:
        refuse_uneven_ranks(self.script, self.sample_counts()[0])
        _, raw_test_samples = self.script.stream_samples
        if self.datasets.validation_samples or self.script.has_data or raw_test_samples:
            self.require_evaluate()
        self.ranks = LocalRanks(
            self.script, self.setup, self.training["seed"], self.script.schedule_settings()
        )
        first = self.ranks.get(0).state
        refuse_unfetched_average(first, self.refusals.refuse)
        self.sizes = [parameter.numel() for parameter in first.optimized_parameters()]
        self.has_peers = True
        self.failed_shard: int | None = None
        self.heap = Heap()
        # Set from `train` until `commit` or `roll_back`: the pending change to the snapshot, and
        # the ranks that already hold the new state, which `commit` will mark as valid.
        self.update: Update | None = None
        self.stepped: list[LocalRank] = []
        # The rank that an evaluation has loaded with rank 0's private part. It is invalid for
        # training, and is remembered only so that it is not loaded again for every batch.
        self.evaluated: LocalRank | None = None
        return {}

    def require_evaluate(self) -> None:
        if not self.shorthand and "evaluate" not in self.script.functions:
            raise ScriptError(
                f"{self.script.path.name} has validation data, but no evaluate(state, batch)",
                hint="define that function, which may return None",
            )

    def setup(self) -> Any:
        state = self.shorthand.setup() if self.shorthand else self.script.call("setup")
        # Apply the kernel settings again, since the script may have changed them.
        self.kernels.apply()
        return state

    def build_state(self) -> list[Tensor]:
        """Returns no fixed tensors to all-reduce, since the script makes its own collectives."""
        return []

    def trained_sizes(self) -> list[int]:
        return self.sizes

    def model_tensors(self) -> Tensors:
        return self.ranks.snapshot.model_tensors()

    def optimizer_tensors(self) -> Tensors:
        return with_prefix(self.ranks.snapshot.shared, f"{ROOT}.")

    def own_tensors(self, is_new: bool) -> Tensors:
        return own_tensors(self.ranks, is_new)

    def monitors(self) -> list[str]:
        return self.shorthand.monitors if self.shorthand else []

    def state_tensors(self, engine: str) -> Tensors:
        return self.ranks.state_tensors(engine)

    def load_state(self, tensors: Tensors, is_fork: bool) -> str:
        """Loads a checkpoint or another worker's state into the snapshot, and returns Rust's part.
        A *fork* is a new job that starts from a parent job's checkpoint. If its *recipe* (digests
        of the optimizer and scheduler settings) differs from the parent's, its own settings apply.
        """
        snapshot = self.ranks.snapshot
        update, description = snapshot.read(migrate(self.ranks, tensors, is_fork), is_fork)
        if is_fork:
            parent = Parent(self.script, Recipe(*description["recipe"]), len(description["large"]))
            parent.warn_of_other_ranks()
            if parent.recipe != snapshot.recipe or (parent.is_resized and self.ranks.can_replay):
                update = update._replace(shared=self.shared_state_of_fork(update, parent))
        snapshot.replace(update, description["metrics"])
        if not description["keeps_gradients"]:
            snapshot.drop_gradients()
        return description["engine"]

    def shared_state_of_fork(self, update: Update, parent: Parent) -> Tensors:
        """Combines the parent job's optimizer moments with this job's settings and schedules."""
        snapshot = self.ranks.snapshot
        # Load the parent's state, but keep the optimizers and schedulers of this job's `setup()`.
        snapshot.replace(update._replace(shared=snapshot.shared), {})
        state = self.ranks.get_as_rank_zero(0).state
        stored = state.decode_shared(update.shared).value
        if self.shorthand:
            self.shorthand.load_with_own_schedule(state, stored["optimizer"])
        else:
            has_same_optimizers = parent.recipe.optimizers == snapshot.recipe.optimizers
            refuse = self.refusals.refuse
            load_with_own_schedules(state, stored, has_same_optimizers, refuse, parent)
        return state.capture().shared

    def extra_state_names(self) -> list[str]:
        return list(self.ranks.get(0).state.describe().private["extra"])

    def train_without_peers(self) -> None:
        self.has_peers = False
        self.script.is_trial = True

    def progress(self, step: int) -> RankProgress:
        return RankProgress(
            **vars(super().progress(step)), metrics=dict(self.ranks.snapshot.metrics)
        )

    def own_ranks(self, indexes: list[int]) -> None:
        """Prepares the ranks of the next step, and frees all others."""
        self.evaluated = None
        self.ranks.capacity = max(self.ranks.capacity, len(indexes))
        self.ranks.keep_only(indexes)
        self.read_ahead.batches_at_once = len(indexes)
        # Retain freed memory only for a single rank. Several ranks have one thread each, and every
        # thread's heap would stay at its peak size.
        self.heap.set_retaining(self.device.type == "cpu" and len(indexes) == 1)
        for index in indexes:
            self.ranks.get(index)

    def train(
        self,
        step: int,
        shards: list[tuple[int, BatchSource, int]],
        is_shadow: bool,
        traces_rank_zero: bool,
        exchange: convoy_native.Exchange,
    ) -> TrainedStep:
        """Runs one step. Each of `shards` is (index, batch, number of samples). The caller must
        then call `commit`, `skip` or `roll_back`.
        """
        self.failed_shard = None
        started = time.perf_counter()
        works = [self.fetch_work(index, source, samples) for index, source, samples in shards]
        data_seconds = time.perf_counter() - started
        peers: Peers
        if self.has_peers:
            peers = GroupPeers(exchange, self.data_shards, self.device)
        else:
            peers = Peers([0], self.device)
        first = works[0].local
        first.rank.is_shadow = is_shadow
        trace: list[str] = []
        first.rank.trace = trace if traces_rank_zero and first.rank.index == 0 else None
        try:
            with self.training_step(step):
                results = self.compute(works, step, peers)
        except MissingRank:
            # This happens only in the trial run of `convoy validate`, which has no other ranks.
            # Report the step as skipped.
            return TrainedStep([math.nan], [], [], False, 0.0, [])
        finally:
            first.rank.is_shadow = False
        wants_to_stop = any(self.script.wants_to_stop(work.local.state.root) for work in works)
        captured = self.capture(works)
        # `prepare` waits for all of these at once.
        downloads = Downloads()
        readout = Readout(results, [work.local.state for work in works], downloads)
        frozen = self.ranks.compare_frozen(first, captured[works[0].shard].weights, downloads)
        update = self.ranks.snapshot.prepare(captured, is_shadow, peers, downloads)
        self.update = update._replace(unchanged=frozen.unchanged_names())
        # In "fast" mode, a shadow's private part may differ from that of the real rank 0, which
        # the snapshot gets. The shadow then stays invalid, and is restored before the next step.
        self.stepped = [] if is_shadow and not self.is_bitwise else [work.local for work in works]
        trained = readout.finish(first.rank.learning_rate or 0.0, trace)
        return trained._replace(
            validation_seconds=self.validation_seconds(),
            wants_to_stop=wants_to_stop,
            data_seconds=data_seconds,
        )

    def capture(self, works: list[Work]) -> dict[int, Captured]:
        captured = {}
        for work in works:
            state = work.local.state
            # The optimizers are equal on all ranks, so only the first rank's are captured. The
            # members are still as `end_step` has listed them.
            captured[work.shard] = state.capture(work is works[0], state.listed_members)
        if len(captured[works[0].shard].private[JSON_NAME]) > LARGE_JSON_BYTES:
            self.warning_log.warn(
                Code.MACHINE_RESOURCES,
                "the state has long lists or arrays, and saving them after every step slows "
                "training",
                "keep running sums or a single tensor instead",
            )
        return captured

    def fetch_work(self, shard: int, source: BatchSource, samples: int) -> Work:
        local = self.ranks.get(shard)
        with self.noting_failure(shard):
            return Work(local, self.fetch(source), shard, samples)

    @contextlib.contextmanager
    def noting_failure(self, shard: int) -> Iterator[None]:
        try:
            yield
        except Exception:
            self.failed_shard = shard
            raise

    def last_failed_shard(self) -> int | None:
        """The shard whose exception has ended the latest step."""
        return self.failed_shard

    def commit(self) -> None:
        assert self.update
        self.ranks.snapshot.commit(self.update)
        self.update = None
        for local in self.stepped:
            self.ranks.mark_committed(local)
        self.stepped = []
        self.save_step_files()

    def skip(self) -> None:
        """Discards a non-finite step, and the gradients that earlier steps have accumulated."""
        self.roll_back()
        self.ranks.snapshot.drop_gradients()

    def roll_back(self) -> None:
        """Discards the step. There is nothing to undo here: the snapshot is unchanged, and the
        ranks that ran are still marked as invalid, so the next `self.ranks.get` restores them.
        """
        self.update = None
        self.stepped = []

    def compute(self, works: list[Work], step: int, peers: Peers) -> list[StepResult]:
        """Runs the script's step. This leaves the ranks invalid, and the snapshot unchanged."""
        progress = self.progress(step)
        tasks = []
        for work in works:
            run = functools.partial(self.run_step, work, progress)
            tasks.append(Task(work.local.rank, work.local.seeder, run))
        for work in works:
            work.local.mark_changed()
            work.local.rank.learning_rate = None
        is_real = self.is_training and not works[0].local.rank.is_shadow
        files = contextlib.nullcontext() if is_real else hook_files.discarding()
        try:
            with files, hook_files.explaining_missing_folders(), self.kernels.strict_determinism():
                results = Lockstep(tasks, peers).run()
        except BaseException:
            # Free the interrupted ranks, so that `get` builds new ones. A restore would not reset
            # what `state_dict` omits, such as a GradScaler's stage within the step.
            interrupted = [work.local.rank.index for work in works]
            self.ranks.keep_only([index for index in self.ranks.built if index not in interrupted])
            raise
        for work in works:
            self.end_step(work.local)
        return results

    def run_step(self, work: Work, progress: RankProgress) -> StepResult:
        work.local.rank.begin_step(progress.step, self.ends_pass(progress))
        work.local.seeder.seed("shard", progress.step, work.shard)
        with (
            self.noting_failure(work.shard),
            self.debugging(work.shard),
            work.local.unsaved.watching(),
        ):
            return self.call_step(work, progress)

    def call_step(self, work: Work, progress: RankProgress) -> StepResult:
        if self.shorthand:
            return self.shorthand.step(work.local, work.batch, progress, work.samples)
        dtype = AUTOCAST_TYPES.get(self.training["precision"])
        autocast: contextlib.AbstractContextManager[Any]
        # A Trainer applies the precision itself.
        if dtype and not self.script.runs_trainer_loop:
            # Disable the weight cache, which would be stale after an update inside the step.
            autocast = torch.autocast(self.device.type, dtype, cache_enabled=False)
        else:
            autocast = contextlib.nullcontext()
        with autocast:
            returned = self.script.call("step", work.local.state.root, work.batch, progress)
        return parse_result(returned, work.samples, self.warning_log.warn)

    def end_step(self, local: LocalRank) -> None:
        rank = local.rank
        rank.trace = None
        Rank.world.globals.require_same_objects(rank.globals, local.state.root)
        optimized = local.state.optimized_parameters()
        rank.clearing_check.end_step(optimized)
        parameters = local.state.named_parameters()
        has_pending = pending_gradients.drop_all_but_pending(parameters, optimized)
        if has_pending and PENDING_NOTE not in self.script.notes:
            self.script.notes.append(PENDING_NOTE)
        # Report a learning rate even if the step made no update.
        for optimizer in local.state.optimizers.values():
            rank.note_learning_rate(optimizer)
        # An *average* does the gradient averaging of one DDP module. Each forward pass arms it for
        # the next backward pass, and that must not carry over into the next step.
        for average in rank.averages:
            average.disarm()

    def begin_evaluation(self, steps: int) -> None:
        super().begin_evaluation(steps)
        self.evaluated = None

    def run_in_eval_mode(
        self, function: Callable[[Any], Any], shard: int, seed: tuple[object, ...]
    ) -> Any:
        """Evaluates a shard on its own rank, but with rank 0's buffers, so that the metrics match
        the model that `convoy fetch` returns.
        """
        if not self.evaluated or self.evaluated.rank.index != shard:
            # Drop the reference first, so that building this rank can free the previous one.
            self.evaluated = None
            self.evaluated = self.ranks.get_as_rank_zero(shard)
        local = self.evaluated
        modes = [(module, module.training) for module in local.state.modules.values()]
        for module, _ in modes:
            module.eval()
        local.seeder.seed(*seed)
        work = functools.partial(function, self.script.select_evaluated(local.state.root))
        results = run_alone(Task(local.rank, local.seeder, work), self.refusals.refuse)
        # Call `train` instead of setting the flag, because a module may override `train` and
        # `eval`.
        for module, mode in modes:
            module.train(mode)
        return results

    def finish_epoch(self, steps: int, metrics: dict[str, float]) -> None:
        self.ranks.snapshot.metrics = dict(sorted(metrics.items()))
