"""Without ranks, results must not depend on attributes that steps change."""

import json

import pytest
from convoy_worker import interface
from convoy_worker.process.errors import ScriptError
from support.projects import assert_contains

STEPS_PER_EPOCH = 5
# A case defines `factor`, which scales the loss, or `score`, which is a metric.
SCRIPT = """
import copy, itertools, types
plain_loss, Network.gain = loss, 1.0
def factor(model, progress):
    return 1
def score(model):
    return 1
def loss(model, batch, progress):
    return plain_loss(model, batch, progress) * factor(model, progress)
def evaluate(model, batch):
    return {'score': score(model)}
"""

# In each case, the name is that of the value.
READ_BY_EVALUATE = {
    "model.gain": """
def factor(model, progress):
    model.gain = 1 + progress.epoch
    return model.gain
score = lambda model: model.gain""",
    "model.latest": """
def factor(model, progress):
    model.latest = torch.rand(())
    return 1
score = lambda model: getattr(model, 'latest', 0)""",
    "train.average.weight": """
average = nn.Linear(100, 100)
def after_step(model, progress):
    average.weight.data += progress.epoch
score = lambda model: average.weight.sum()""",
    "train.history": """
history = []
def after_step(model, progress):
    history.append(progress.step)
score = lambda model: len(history)""",
}
READ_BY_LOSS = {
    "model.gain": """
def after_step(model, progress):
    if progress.step == 11:
        model.gain = 0.5
factor = lambda model, progress: model.gain""",
    "train.Network.gain": """
def after_step(model, progress):
    Network.gain = 1 + progress.epoch // 2
factor = lambda model, progress: model.gain""",
    "train.settings.scales": """
settings = types.SimpleNamespace(scales=torch.ones(2))
def after_step(model, progress):
    settings.scales.fill_(1 + progress.epoch // 2)
factor = lambda model, progress: settings.scales[0]""",
    "train.factor.calls": """
def counting():
    calls = 0
    def factor(model, progress):
        nonlocal calls
        calls += 1
        return calls if progress.epoch >= 2 else 1
    return factor
factor = counting()""",
    "train.gains": """
gains = itertools.cycle(range(1, 100))
factor = lambda model, progress: next(gains) if progress.epoch >= 2 else 1""",
}
HARMLESS = {
    "value from progress": """
def factor(model, progress):
    model.gain = 1 + progress.epoch
    return model.gain""",
    "cache": """
def table(model, size):
    if getattr(model, 'size', None) != size:
        model.size, model.table = size, torch.arange(size)
    return model.table.sum()
factor = lambda model, progress: table(model, 2 + progress.epoch)
score = lambda model: table(model, 7)""",
    "log": """
import logging
history, logger, calls = [], logging.getLogger('log'), itertools.count()
def factor(model, progress):
    history.append(next(calls))
    logger.info('step')
    return 1""",
    "lazy mapping": """
import collections
class Lazy(collections.OrderedDict):
    items = values = keys = __iter__ = None
models = Lazy()""",
    "extra state": """
Network.get_extra_state = lambda self: {'gain': self.gain}
Network.set_extra_state = lambda self, state: vars(self).update(state)
def after_step(model, progress):
    model.gain *= 0.9
factor = lambda model, progress: model.gain
score = lambda model: model.gain""",
    "value that loading sets": """
plain_model = model
def model():
    network = plain_model()
    network.register_load_state_dict_post_hook(after_step)
    return network
def after_step(model, _):
    model.gain = model.rare.sum().item()
def optimizer(model, steps):
    model.gain = 0
    return torch.optim.SGD(model.parameters())
score = lambda model: model.gain""",
    "saved values under other names": """
plain_optimizer = optimizer
def optimizer(model, steps):
    global cosine, groups, weight
    adamw, cosine = plain_optimizer(model, steps)
    groups, weight = adamw.param_groups, model.rare.detach()
    return adamw, cosine
def after_step(model, progress):
    model.rare.mul_(0.9)
score = lambda model: cosine.last_epoch + groups[0]['lr'] + weight.sum()""",
}

SCHEDULE_FREE = """
class ScheduleFree(torch.optim.SGD):
    train = eval = lambda self: None
optimizer = lambda model, steps: ScheduleFree(model.parameters())"""


class Worker:
    """Runs the steps without their updates, and the check of a checkpoint after each epoch."""

    def __init__(self, project, code):
        project.tiny(SCRIPT, code)
        self.runner = interface.import_script(json.dumps(project.spec), False, False, None, 4)
        self.runner.build(STEPS_PER_EPOCH, 4 * STEPS_PER_EPOCH, 0, None)
        self.checks = interface.create_checks(self.runner)
        self.checks.check_start(self.batch(), self.batch(), self.batch())
        self.steps = 0

    def batch(self, is_training=True):
        return self.runner.request_batch(is_training, 0, [0, 1, 2, 3])

    def train(self, epochs):
        for _ in range(epochs * STEPS_PER_EPOCH):
            self.checks.probe(self.batch(), self.steps, 0)
            self.runner.apply(self.steps, None, 1.0)
            self.steps += 1
            if self.steps % STEPS_PER_EPOCH == 0 and self.checks.has_new_drift():
                self.checks.check_drift(self.batch(), self.steps - 1, (self.batch(False), 4))
        return self

    def error(self):
        with pytest.raises(ScriptError) as failure:
            self.train(3)
        return str(failure.value)


@pytest.mark.parametrize("name", READ_BY_EVALUATE)
def test_evaluation_that_reads_what_steps_set_is_refused(project, name):
    error = Worker(project, READ_BY_EVALUATE[name]).error()
    assert_contains(error, "The affected metrics are score", name, "in evaluate() too")


def test_evaluation_that_fails_without_an_attribute_from_steps_is_refused(project):
    code = """
def after_step(model, progress):
    model.threshold = 0.5
score = lambda model: model.threshold"""
    error = Worker(project, code).error()
    assert_contains(error, "evaluate() would fail on a new worker", "model.threshold")


@pytest.mark.parametrize("name", READ_BY_LOSS)
def test_loss_that_reads_an_unsaved_value_in_the_third_epoch_is_refused(project, name):
    worker = Worker(project, READ_BY_LOSS[name]).train(2)
    assert_contains(worker.error(), "the gradients of loss() differ", "after step 15", name)


@pytest.mark.parametrize("case", HARMLESS)
def test_values_that_results_do_not_depend_on_may_change(project, case):
    Worker(project, HARMLESS[case]).train(3)


def test_check_accepts_a_model_that_rejects_entries_of_its_own_state_dict(project):
    code = """
history = []
def after_step(model, progress):
    history.append(progress.step)
def save_with_constant(model, destination, prefix, keep_vars):
    nn.Module._save_to_state_dict(model, destination, prefix, keep_vars)
    destination[prefix + 'absmax'] = torch.ones(2)
Network._save_to_state_dict = save_with_constant"""
    Worker(project, code).train(1)


def test_check_leaves_the_values_as_training_has_set_them(project):
    code = """
history, total = [], torch.zeros(())
def after_step(model, progress):
    history.append(progress.step)
    total.add_(1)
    model.latest = progress.step"""
    runner = Worker(project, code).train(2).runner
    script = runner.script.module
    assert (script.history, script.total, runner.model.latest) == (list(range(10)), 10, 9)


@pytest.mark.parametrize("has_ranks", [False, True])
def test_schedule_free_optimizer_is_refused(project, has_ranks):
    project.tiny(SCHEDULE_FREE).set(python={"ranks": has_ranks})
    phrases = ["does not call ScheduleFree.eval()", "define setup() and step()"]
    assert_contains(project.error(), *phrases)


def test_trial_refuses_an_evaluation_that_reads_what_steps_set(project):
    project.tiny(SCRIPT, READ_BY_EVALUATE["model.gain"])
    assert_contains(project.error(), "The affected metrics are score", "model.gain")


def test_harmless_attribute_rebuilds_a_rank_only_twice_in_an_epoch(project):
    code = """
def factor(state, batch, progress):
    state['model'].module.latest = progress.step
    return 1.0"""
    runner = interface.import_script(json.dumps(project.linear(code).spec), True, False, None, 1)
    runner.build(STEPS_PER_EPOCH, 4 * STEPS_PER_EPOCH, 0, None)
    checks = interface.create_checks(runner)
    indexes = list(range(16))
    rebuilding_steps = []
    for step in range(2 * STEPS_PER_EPOCH):
        checks.probe(runner.request_batch(True, 0, indexes), step, 0)
        setup_calls = runner.ranks.setup_calls
        if checks.has_new_drift():
            checks.check_drift(runner.request_batch(True, 0, indexes), step, None)
        if runner.ranks.setup_calls > setup_calls:
            rebuilding_steps.append(step)
    assert rebuilding_steps == [0, 1, STEPS_PER_EPOCH]
