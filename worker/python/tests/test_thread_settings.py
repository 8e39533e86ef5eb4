"""The threads of a worker's ranks compute like its main thread, on which the script is set up."""

import contextvars

import pytest
import torch
from convoy_worker.distributed.rank_threads import RankThread
from convoy_worker.tensors.compilation import CUDA_GRAPHS, turn_off_cuda_graphs
from support.groups import Group

VARIABLE = contextvars.ContextVar("variable", default=0)
# How to change each setting, and how to observe it.
SETTINGS = {
    "default device": (lambda: torch.set_default_device("meta"), lambda: torch.ones(1).device),
    "gradients": (lambda: torch.set_grad_enabled(False), torch.is_grad_enabled),
    "autocast": (
        lambda: torch.autocast("cpu", torch.float16).__enter__(),
        lambda: (torch.ones(1, 1) @ torch.ones(1, 1)).dtype,
    ),
    "threads": (lambda: torch.set_num_threads(torch.get_num_threads() + 1), torch.get_num_threads),
    "context variable": (lambda: VARIABLE.set(1), VARIABLE.get),
}


def result_on(thread, work):
    thread.start(work)
    return thread.take_result()


@pytest.mark.parametrize("name", SETTINGS)
def test_setting_reaches_a_thread_that_already_exists(name):
    change, observe = SETTINGS[name]
    thread = RankThread()
    before = result_on(thread, observe)
    change()
    assert observe() != before
    assert result_on(thread, observe) == observe()


def test_new_thread_flushes_denormal_numbers_if_the_script_asked_for_it():
    def halve():
        return (torch.tensor(torch.finfo().tiny) / 2).item()

    torch.set_flush_denormal(True)
    assert result_on(RankThread(), halve) == halve()


def test_default_device_of_setup_applies_to_the_steps_but_not_to_convoy(project):
    code = """
plain_setup = setup
def setup(device):
    torch.set_default_device(None)
    state = plain_setup(device)
    torch.set_default_device('meta')
    return state
def factor(state, batch, progress):
    assert torch.ones(1).is_meta
    return 1"""
    expected = Group(project.linear()).train(2).digest()
    assert Group(project.linear(code), workers=2).train(2).digest() == expected


@pytest.mark.parametrize(
    ("options", "asks_for_graphs"),
    [
        ({"mode": "reduce-overhead"}, True),
        ({"mode": "max-autotune"}, True),
        ({"options": {CUDA_GRAPHS: True}}, True),
        ({}, False),
    ],
)
def test_compiler_is_configured_without_cuda_graphs(monkeypatch, options, asks_for_graphs):
    warnings = []
    backends = []

    def optimize(backend, **_options):
        backends.append(backend)
        return lambda function: function

    monkeypatch.setattr(torch._dynamo, "optimize", optimize)
    turn_off_cuda_graphs(lambda *warning: warnings.append(warning))
    torch.compile(torch.sin, **options)
    (backend,) = backends
    assert backend.config[CUDA_GRAPHS] is False
    assert backend.config.get("max_autotune", False) == (options.get("mode") == "max-autotune")
    assert bool(warnings) == asks_for_graphs
