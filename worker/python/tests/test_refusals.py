"""Features that Convoy can't run are refused, unless `python.accept` lists them."""

import json

import pytest
from convoy_worker import interface
from convoy_worker.process.errors import ScriptError
from convoy_worker.script.refusals import Refusals
from support.groups import Group
from support.projects import assert_contains

REFUSES = """
import gc
(script,) = [value for value in gc.get_objects() if type(value).__name__ == "Script"]
script.refuse_unless_accepted("strategy", "fsdp is not used", "use ddp")
script.refuse_unless_accepted("limit", "all batches are used")
"""


def test_check_reports_the_features_that_are_not_accepted(project):
    # The check may not reach the step in which a hook changes the data.
    accept = ["limit", "typo", "changed_data"]
    project.tiny(REFUSES).set(python={"accept": accept})
    report = project.validate()
    assert report["refusal"]["causes"] == ["fsdp is not used"]
    assert_contains(report["refusal"]["hints"][0], '"typo", "changed_data", "strategy"]')
    assert_contains(str(report["warnings"]), 'python.accept lists ["typo"]')


def test_worker_refuses_a_feature_that_shows_only_in_training():
    refusals = Refusals(["limit"])
    refusals.refuse("limit", "all batches are used")
    refusals.enforce()
    with pytest.raises(ScriptError, match="fsdp is not used"):
        refusals.refuse("strategy", "fsdp is not used")


def refusal_of(project):
    return str(project.validate().get("refusal"))


QUEUE = """
plain_model, plain_loss = model, loss
def model():
    network = plain_model()
    network.register_buffer('queue', torch.zeros(8))
    return network
def loss(model, batch, progress):
    model.queue.copy_(batch[0][0])
    return plain_loss(model, batch, progress)"""


def test_buffer_that_averaging_would_corrupt_is_refused_without_ranks(project):
    assert_contains(refusal_of(project.tiny(QUEUE)), "model.queue", "averaged_buffers")
    assert project.validate(["python.ranks"])["needed_keys"] == {"python.ranks": "true"}


def test_arguments_that_the_script_does_not_read_are_refused(project):
    project.tiny().set(python={"arguments": ["--lr=0.5"]})
    assert_contains(refusal_of(project), "has not read its command line", "unread_arguments")


@pytest.mark.parametrize("is_kept", [True, False])
def test_optimizer_outside_the_state_is_refused_if_it_outlives_a_step(project, is_kept):
    code = f"""
plain_setup, plain_step = setup, step
def setup(device):
    state = plain_setup(device)
    parameters = list(state['model'].parameters())
    kept = torch.optim.Adam(parameters)
    return state | {{'adam': lambda: kept if {is_kept} else torch.optim.Adam(parameters)}}
def step(state, batch, progress):
    losses = plain_step(state, batch, progress)
    adam = state['adam']()
    adam.step()
    adam.step()
    return losses"""
    group = Group(project.linear(code)).train(2)
    assert ("the Adam in train.py:" in group.refusal()) == is_kept
    assert "Adam" not in group.warnings()


def test_accepted_mean_of_buffers_needs_no_ranks_and_is_noted(project):
    project.tiny(QUEUE).set(python={"accept": ["averaged_buffers"]})
    report = project.validate(["python.ranks"])
    assert not report.get("needed_keys")
    assert_contains(str(report["notes"]), "accepted: data shards write different values")


IN_LOSS = """
plain_loss = loss
def loss(model, batch, progress):
    {}
    return plain_loss(model, batch, progress)"""
POOL = """
import concurrent.futures
pool = concurrent.futures.ThreadPoolExecutor()
plain_item = Points.__getitem__
def read(points, index):
    return pool and plain_item(points, index)
"""
AVERAGE = """
plain_setup = setup
def setup(device):
    state = plain_setup(device)
    state['ema'] = [weight.detach().clone() for weight in state['model'].parameters()]
    return state | {}"""
# For each name in `python.accept`: the script that it extends, and the code.
DIFFERENCES = {
    "collectives": ("tiny", IN_LOSS.format("torch.distributed.all_reduce(torch.ones(1))")),
    "eval_mode": ("tiny", "model = lambda: [(m := Network(0)), m.layers.eval()][0]"),
    "forked_objects": ("tiny", POOL + "Points.__getitem__ = lambda *item: read(*item)"),
    "global_rank": ("linear", "RANK = torch.distributed.get_rank()"),
    "unfetched_average": ("linear", AVERAGE),
    "unused_functions": ("tiny", "def after_steps(model, progress): pass"),
    "evaluation_collectives": (
        "linear",
        """
def evaluate(state, batch):
    torch.distributed.all_reduce(torch.ones(1))
    return {'loss': 1.0}""",
    ),
    "plateau_interval": (
        "tiny",
        """
def optimizer(model, steps):
    sgd = torch.optim.SGD(model.parameters())
    plateau = torch.optim.lr_scheduler.ReduceLROnPlateau(sgd)
    return sgd, {'scheduler': plateau, 'interval': 'step', 'frequency': 3}""",
    ),
}


@pytest.mark.parametrize("name", DIFFERENCES)
def test_difference_from_the_script_alone_is_refused_by_name(project, name):
    script, code = DIFFERENCES[name]
    getattr(project, script)(code)
    assert_contains(refusal_of(project), f'python.accept = ["{name}"]')


def test_helper_with_a_name_like_that_of_a_function_is_not_refused(project):
    project.tiny("def after_steps(): pass", IN_LOSS.format("after_steps()"))
    assert refusal_of(project) == "None"


def test_buffer_that_training_adds_is_refused(project):
    code = "def after_step(model, progress):\n    model.register_buffer('late', torch.ones(1))"
    spec = json.dumps(project.tiny(code).spec)
    runner = interface.import_script(spec, False, False, None, 4)
    runner.build(5, 20, 0, None)
    runner.enforce_refusals()
    runner.apply(0, None, 1.0)
    with pytest.raises(ScriptError, match=r"added or removed model\.late.*new_tensors"):
        runner.buffer_check.check_names()


def test_pool_that_no_dataset_uses_is_not_refused(project):
    assert project.tiny(POOL, IN_LOSS.format("assert pool")).refusal() == ""


def test_average_is_not_refused_if_a_module_can_hold_it(project):
    assert project.linear(AVERAGE.format("{'copy': nn.Linear(8, 4)}")).refusal() == ""


@pytest.mark.parametrize(("samples", "is_refused"), [(88, False), (89, True), (84, True)])
def test_long_short_last_batch_is_refused_unless_ranks_get_equal_parts(
    project, samples, is_refused
):
    project.linear().set(training={"short_last_batch": True})
    project.set(python={"parameters": {"samples": samples}})
    assert ("uneven_ranks" in project.refusal()) == is_refused
    assert project.set(training={"drop_last": True}).refusal() == ""


def test_rank_that_only_a_late_step_reads_is_found_by_the_check(project):
    helper = "def is_main():\n    return torch.distributed.get_rank() == 0"
    project.tiny(helper, IN_LOSS.format("progress.step == 19 and is_main()"))
    assert project.choose("python.ranks") == {"python.ranks": True}


def test_refusal_that_the_script_catches_still_fails_the_step(project):
    code = """
def after_step(model, progress):
    try:
        torch.distributed.all_reduce(torch.ones(1))
    except Exception:
        pass"""
    runner = interface.import_script(json.dumps(project.tiny(code).spec), False, False, None, 4)
    runner.build(5, 20, 0, None)
    runner.enforce_refusals()
    with pytest.raises(ScriptError, match="collectives"):
        runner.apply(0, None, 1.0)
