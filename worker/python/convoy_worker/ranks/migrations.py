"""Converts the state of a job that an earlier release ran with an imitation of its Trainer; see
`state.migrations`. The adapter loads it into a new rank, of which all ranks then get a copy.
"""

import functools

from convoy_worker.distributed.lockstep import Task
from convoy_worker.distributed.peers import Peers
from convoy_worker.distributed.rank import Rank
from convoy_worker.ranks.evaluation import run_alone
from convoy_worker.ranks.imitated_ranks import ImitatedRanks, has_imitated_ranks
from convoy_worker.ranks.local_ranks import LocalRanks
from convoy_worker.ranks.snapshot import Recipe, Snapshot
from convoy_worker.script import hook_files
from convoy_worker.script.refusals import refuse_nothing
from convoy_worker.state.format import is_loss_form
from convoy_worker.state.migrations import LossFormState
from convoy_worker.tensors.gpu import Downloads
from convoy_worker.tensors.packing import Tensors

# Differs from every real recipe, so that a fork keeps its own settings.
OTHER_RECIPE = Recipe("", "")


def migrate(ranks: LocalRanks, tensors: Tensors, is_fork: bool) -> Tensors:
    """Returns any other state unchanged. The snapshot of `ranks` stays as it is."""
    script = ranks.script
    if not script.load_loss_form:
        return tensors
    # With `python.main`, ranks have always had the real Trainer.
    had_ranks = not script.is_main and has_imitated_ranks(tensors)
    if not (had_ranks or is_loss_form(tensors)):
        return tensors
    world = Rank.world
    with hook_files.discarding():
        local = ranks.build(0)
        state = local.state
        local.mark_changed()
        stored: ImitatedRanks | LossFormState
        if had_ranks:
            stored = ImitatedRanks(tensors, state)
            has_same_recipe = False
        else:
            stored = LossFormState(tensors, world.device)
            optimizer = next(iter(state.optimizers.values()))
            schedulers = list(state.schedulers.values())
            settings = script.schedule_settings() if ranks.can_replay else None
            has_same_recipe = stored.has_recipe(optimizer, schedulers, settings)
        if is_fork and script.batch_changes.own:
            stored.steps = script.batch_changes.own.new_step
        load = functools.partial(script.load_loss_form, state.root, stored)
        run_alone(Task(local.rank, local.seeder, load), refuse_nothing)
    recipe = ranks.snapshot.recipe if has_same_recipe else OTHER_RECIPE
    snapshot = Snapshot(world.size, world.device, state.order, recipe, {}, has_fixed_names=False)
    with local.rank.activated():
        captured = state.capture()
    update = snapshot.prepare({0: captured}, False, Peers([0], world.device), Downloads())
    private = dict.fromkeys(range(world.size), update.private[0])
    snapshot.replace(update._replace(private=private), {})
    return snapshot.tensors(stored.engine)
