"""An object that wraps an optimizer is saved, restored and forked like the optimizer itself."""

import copy
import types

import pytest
import torch
from convoy_worker.ranks.fork import load_with_own_schedules
from convoy_worker.state.optimization import load_optimizer, with_own_settings
from convoy_worker.tensors.packing import unpack
from support.groups import Group, ScriptFailed
from support.projects import assert_contains

WRAPPERS = """
class Delegating:
    def __init__(self, inner):
        self.inner = inner
    def __getattr__(self, name):
        return getattr(self.inner, name)
    def state_dict(self):
        return {'inner': self.inner.state_dict()}
    def load_state_dict(self, state):
        self.inner.load_state_dict(state['inner'])
class ReadOnly(Delegating):
    param_groups = property(lambda self: self.inner.param_groups)
class Sharing(Delegating):
    def __init__(self, inner):
        self.inner = inner
        self.param_groups = inner.param_groups
"""
KINDS = ("Delegating", "ReadOnly", "Sharing")
WRAPPED_SETUP = """
plain_setup = setup
def setup(device):
    state = plain_setup(device)
    return state | {{'sgd': {kind}(state['sgd'])}}
def factor(state, batch, progress):
    state['sgd'].param_groups[0]['lr'] *= 0.5
    return 1"""
SHARDED_SETUP = """
def setup(device):
    from torch.distributed.optim import ZeroRedundancyOptimizer as Zero
    model = DistributedDataParallel(nn.Sequential(nn.Linear(8, 4)))
    sgd = {kind}(model.parameters(), torch.optim.SGD, lr=0.2, momentum=0.5, {option})
    decay = torch.optim.lr_scheduler.ExponentialLR(sgd, 0.99)
    return dict(model=model, sgd=sgd, decay=decay, seen=0)
def factor(state, batch, progress):
    state['sgd'].consolidate_state_dict(to=0)
    return 1"""


def wrap(kind, inner):
    classes = {}
    exec(WRAPPERS, classes)  # noqa: S102 - the scripts need these classes as text
    return classes[kind](inner)


def weights_of(group):
    tensors = unpack(torch.from_numpy(group.workers[0].call("save")))
    return tensors["model.0.weight"].tolist()


@pytest.mark.parametrize("kind", ["ReadOnly", "Sharing"])
def test_wrapped_optimizer_trains_like_the_plain_one_on_a_restored_worker(project, kind):
    plain = Group(project.linear(WRAPPED_SETUP.format(kind=""))).train(3)
    wrapped = Group(project.linear(WRAPPERS, WRAPPED_SETUP.format(kind=kind))).train(1)
    wrapped.add_worker()
    wrapped.train(2).digest()
    assert weights_of(wrapped) == weights_of(plain)


def test_loss_form_accepts_a_wrapper_that_forwards_its_step(project):
    code = """
def optimizer(model, steps):
    return Delegating(torch.optim.Adam(model.parameters()))"""
    assert project.tiny(WRAPPERS, code).findings() == ""


@pytest.mark.parametrize("kind", KINDS)
def test_loading_keeps_the_groups_shared_and_the_moments_exact(kind):
    weight = torch.nn.Parameter(torch.ones(1, dtype=torch.bfloat16))
    inner = torch.optim.SGD([weight], 0.1)
    inner.state[weight]["master"] = torch.tensor([1.001])
    wrapper = wrap(kind, inner)
    stored = copy.deepcopy(wrapper.state_dict())
    wrapper.param_groups[0]["lr"] = 0.5
    load_optimizer(wrapper, stored)
    assert wrapper.param_groups is inner.param_groups
    assert inner.param_groups[0]["lr"] == 0.1
    assert inner.state[weight]["master"].equal(torch.tensor([1.001]))


def test_fork_gives_its_own_settings_to_a_nested_optimizer():
    weights = [torch.nn.Parameter(torch.ones(1))]
    parent = wrap("ReadOnly", torch.optim.SGD(weights, 0.1))
    parent.state[weights[0]]["count"] = 7
    fork = wrap("ReadOnly", torch.optim.SGD(weights, 0.2))
    load_optimizer(fork, with_own_settings(fork, parent.state_dict()))
    assert fork.param_groups[0]["lr"] == 0.2
    assert fork.state[weights[0]]["count"] == 7


def test_fork_replays_the_schedule_of_an_inner_optimizer_from_its_start():
    def build():
        inner = torch.optim.SGD([torch.nn.Parameter(torch.ones(1))], 1.0)
        return wrap("ReadOnly", inner), torch.optim.lr_scheduler.ExponentialLR(inner, 0.5)

    parent, decay = build()
    parent.step()
    decay.step()
    stored = {"sgd": parent.state_dict(), "decay": decay.state_dict()}
    fork, decay = build()
    state = types.SimpleNamespace(
        optimizers={"sgd": fork},
        schedulers={"decay": decay},
        tracker=None,
        load_optimizers=lambda states: load_optimizer(fork, states["sgd"]),
    )
    load_with_own_schedules(state, stored, has_same_optimizers=True, refuse=None)
    assert fork.param_groups[0]["lr"] == 0.5


def test_sharded_optimizer_runs_as_the_ordinary_one_with_a_warning(project):
    plain = Group(project.linear()).train(3)
    code = SHARDED_SETUP.format(kind="Zero", option="parameters_as_bucket_view=True")
    sharded = Group(project.linear(code)).train(1)
    sharded.add_worker()
    assert sharded.train(2).digest() == plain.digest()
    assert_contains(sharded.warnings(), "train.py:", "runs as a plain SGD, so it saves no memory")


def test_sharded_optimizer_runs_without_ranks(project):
    code = """
from torch.distributed.optim import ZeroRedundancyOptimizer
def optimizer(model, steps):
    return ZeroRedundancyOptimizer(model.parameters(), optimizer_class=torch.optim.Adam)"""
    assert_contains(project.tiny(code).warnings(), "runs as a plain Adam")


@pytest.mark.parametrize(
    ("kind", "option", "phrase"),
    [
        ("Zero", "overlap_with_ddp=True", "remove that option"),
        ("type('Own', (Zero,), {})", "", "Own is a subclass"),
    ],
)
def test_sharded_optimizer_that_has_no_ordinary_equal_is_refused(project, kind, option, phrase):
    with pytest.raises(ScriptFailed, match=phrase):
        Group(project.linear(SHARDED_SETUP.format(kind=kind, option=option)))


@pytest.mark.skipif(torch.__version__ < "2.6", reason="torch has no public fully_shard")
def test_sharded_model_is_refused_by_name(project):
    code = """
def setup(device):
    from torch.distributed.fsdp import fully_shard
    model = fully_shard(nn.Sequential(nn.Linear(8, 4)))
    return {"model": model, "sgd": torch.optim.SGD(model.parameters(), lr=0.2)}"""
    with pytest.raises(ScriptFailed, match=r"the parameter model\.0\.weight is sharded"):
        Group(project.linear(code))
