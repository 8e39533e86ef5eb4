"""With ranks, a step must not change an entry of the state that can't be saved."""

import sys

import pytest
from support.groups import Group, ScriptFailed, assert_kills_change_nothing
from support.projects import assert_contains

# The entry is built by `make`, and `use` gets it in each step from this one on.
FIRST_USE = 11
SCRIPT = f"""
import collections, functools, io, itertools, logging, queue, random
import numpy
plain_setup = setup
def setup(device):
    state = plain_setup(device)
    return state | {{'entry': make(state)}}
def factor(state, batch, progress):
    if progress.step >= {FIRST_USE}:
        use(state['entry'])
    return 1
def forever(items):
    while True:
        for item in items:
            yield item
def primed(iterator):
    next(iterator)
    return iterator
loader = torch.utils.data.DataLoader(range(100), 4)
use = next
"""

# Each case has the name that the error gives, and its code.
ITERATORS = {
    "generator": ("entry", "make = lambda _: forever(loader)"),
    "started generator": ("entry", "make = lambda _: primed(forever([0] * 9))"),
    "loader": ("entry", "make = lambda _: iter(loader)"),
    "cycle": ("entry", "make = lambda _: itertools.cycle(zip(range(9), itertools.repeat(1)))"),
    "in a list": ("entry.1", "make = lambda _: [0, iter('abc')]\nuse = lambda e: next(e[1])"),
    "in a closure": (
        "entry",
        """
def make(state):
    numbers = itertools.count()
    return lambda: next(numbers)
use = lambda entry: entry()""",
    ),
    "in an object": (
        "entry.batches",
        """
class Source:
    def __init__(self, state):
        self.batches = iter(loader)
make, use = Source, lambda entry: next(entry.batches)""",
    ),
    "in a state_dict": (
        "entry.batches",
        """
class Source:
    def __init__(self, state):
        self.batches = iter(loader)
    state_dict = lambda self: vars(self)
    load_state_dict = lambda self, state: vars(self).update(state)
make, use = Source, lambda entry: next(entry.batches)""",
    ),
}
COUNTER = """
def make(state):
    calls = 0
    def count():
        nonlocal calls
        calls += 1
        return calls
    return count
use = lambda entry: entry()"""
OTHERS = {
    "closure": ("entry", COUNTER),
    "library's object": ("entry", "make, use = lambda _: queue.Queue(), lambda e: e.put(1)"),
    "partial": (
        "entry",
        """
make = lambda _: functools.partial(torch.add, torch.ones(2), 1)
use = lambda entry: entry.args[0].mul_(2)""",
    ),
    "file": ("entry", "make = lambda _: open('train.py', 'rb')"),
    "replaced function": (
        "entry.0",
        "make, use = lambda _: [torch.sin], lambda entry: entry.__setitem__(0, torch.cos)",
    ),
    "random generator in a generator": (
        "entry",
        """
def noise():
    generator = numpy.random.default_rng(0)
    while True:
        yield generator.random()
make = lambda _: primed(noise())""",
    ),
    "module in a closure": (
        "entry",
        """
def make(state):
    average = nn.Linear(2, 2).requires_grad_(False)
    return lambda: average.weight.mul_(0.9)
use = lambda entry: entry()""",
    ),
    "slot": (
        "entry",
        """
class Meter:
    __slots__ = ('total',)
    def __init__(self, state):
        self.total = 0
make, use = Meter, lambda entry: setattr(entry, 'total', entry.total + 1)""",
    ),
    "attribute of a list": (
        "entry.oldest",
        """
class Ring(list):
    def __init__(self, state):
        self.oldest = 0
make, use = Ring, lambda entry: setattr(entry, 'oldest', entry.oldest + 1)""",
    ),
}
HARMLESS = """
import concurrent.futures, csv, pathlib, tqdm
class Meter:
    total = 0
def make(state):
    model, sgd, decay = state['model'], state['sgd'], state['decay']
    state.update(meter=Meter(), totals=torch.zeros(1), history=[], draws=random.Random())
    meter, totals, history, draws = (state[key] for key in ('meter', 'totals', 'history', 'draws'))
    weights, group = list(model.state_dict().values()), sgd.param_groups[0]
    def update():
        meter.total += group['lr'] * decay.last_epoch * len(model.module)
        totals.add_(weights[0].sum())
        history.append(draws.random())
    file = open('data/log.csv', 'a')
    return dict(
        update=update,
        logger=logging.getLogger('train'),
        file=file,
        rows=csv.DictWriter(file, ['loss']),
        bar=tqdm.tqdm(file=io.StringIO()),
        pool=concurrent.futures.ThreadPoolExecutor(1),
        cached=functools.cache(lambda size: torch.ones(size)),
        autocast=torch.autocast('cpu'),
        path=pathlib.Path('data'),
        loader=loader,
        best=object(),
    )
def use(entry):
    entry['update']()
    entry['logger'].warning('step')
    entry['rows'].writerow({'loss': 1})
    entry['bar'].update()
    entry['pool'].submit(int).result()
    entry['cached'](entry['bar'].n)
    with entry['autocast']:
        str(entry['path'])
    next(iter(entry['loader']))
    entry['best'] = 0.5"""

SPLIT_OPTIMIZER = """
class Split(torch.optim.Optimizer):
    is_split = True
    def step(self):
        for index, weight in enumerate(self.param_groups[0]['params']):
            if index == dist.get_rank() or not self.is_split:
                self.state[weight]['momentum'] = weight.grad.clone()
plain_setup = setup
def setup(device):
    state = plain_setup(device)
    return state | {'split': Split(state['model'].parameters(), {})}
plain_step = step
def step(state, batch, progress):
    losses = plain_step(state, batch, progress)
    state['split'].step()
    return losses"""


def write(project, code):
    return project.linear(SCRIPT, code)


def error_at_first_use(project):
    group = Group(project).train(FIRST_USE)
    with pytest.raises(ScriptFailed) as failure:
        group.step()
    return str(failure.value)


HIDDEN_POSITION = pytest.mark.skipif(
    sys.version_info >= (3, 15), reason="a loop over a list has no iterator object"
)
ITERATOR_CASES = [
    pytest.param(case, marks=HIDDEN_POSITION if case == "started generator" else ())
    for case in ITERATORS
]


@pytest.mark.parametrize("case", ITERATOR_CASES)
def test_long_iterator_is_refused_in_the_step_that_first_advances_it(project, case):
    name, code = ITERATORS[case]
    error = error_at_first_use(write(project, code))
    assert_contains(error, f"advances an iterator in the state entry `{name}`", "sampler()")


@pytest.mark.parametrize("case", OTHERS)
def test_other_entry_is_refused_in_the_step_that_first_changes_it(project, case):
    name, code = OTHERS[case]
    error = error_at_first_use(write(project, code))
    assert_contains(error, f"changes the state entry `{name}`", "state_dict()")


def test_logs_caches_and_references_to_saved_entries_may_change(project):
    assert Group(write(project, HARMLESS)).train(FIRST_USE + 2).findings() == ""


def test_long_compiled_function_and_accelerator_may_change(project):
    code = """
import accelerate
def make(state):
    return torch.compile(lambda x: x.sin(), backend='eager'), accelerate.Accelerator()
def use(entry):
    compiled, accelerator = entry
    accelerator.gather(compiled(torch.ones(2)))"""
    assert Group(write(project, code)).train(FIRST_USE + 2).findings() == ""


def test_long_cures_for_an_iterator_survive_kills(project):
    code = """
labelled, unlabelled = dataset(), dataset(30)
class Pairs:
    def __len__(self):
        return len(labelled)
    def __getitem__(self, indexes):
        first, second = indexes
        return *labelled[first], unlabelled[second][0]
del validation_dataset
dataset = lambda: Pairs()
sampler = lambda dataset: [(index, index % 30) for index in range(80)]
make = lambda _: [0.5, 1, 2]
def factor(state, batch, progress):
    items = state['entry']
    return batch[3].square().mean() * items[progress.step % len(items)]"""
    assert_kills_change_nothing(write(project, code).set(python={"sampler": True}))


def test_optimizer_that_is_split_among_ranks_is_refused_with_its_entries(project):
    error = project.linear(SPLIT_OPTIMIZER).error()
    names = "split.state[0.weight].momentum, split.state[0.bias].momentum"
    assert_contains(error, f"ranks 0 and 1 differ in {names}", "for a single device")
    project.linear(SPLIT_OPTIMIZER, "Split.is_split = False").validate()


def test_scheduler_that_follows_the_loss_of_one_rank_is_refused_with_its_entry(project):
    code = """
plain_setup = setup
def setup(device):
    state = plain_setup(device)
    return state | {'plateau': torch.optim.lr_scheduler.ReduceLROnPlateau(state['sgd'])}
def factor(state, batch, progress):
    state['plateau'].step(average(batch[0].mean()))
    return 1
average = float"""
    assert_contains(project.linear(code).error(), "differ in plateau.best", "all_reduce()")
    cure = "def average(value):\n    dist.all_reduce(value)\n    return float(value)"
    project.linear(code, cure).validate()
