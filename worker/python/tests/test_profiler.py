"""Convoy's profiler records operators, and never gets in the way of the script's own."""

import json
import os
import sys
import threading
from pathlib import Path

import pytest
import torch
from convoy_worker.diagnostics import profiler
from convoy_worker.diagnostics.profiler import Profiler
from support.groups import Worker

needs_limiter = pytest.mark.skipif(not profiler.HAS_GLOBAL_CONTROL, reason="needs torch 2.9")


def start(has_ranks: bool = False, max_seconds: float | None = None) -> Profiler:
    return Profiler(on_gpu=False, has_ranks=has_ranks, with_shapes=False, max_seconds=max_seconds)


def operators(trace: Path) -> set[str]:
    return {event["name"] for event in json.loads(trace.read_text())["traceEvents"]}


def test_profile_imports_nothing_of_torch_and_draws_no_random_numbers(tmp_path):
    modules, generator = set(sys.modules), torch.get_rng_state()
    recording = start()
    torch.ones(2).tanh()
    assert recording.finish(str(tmp_path / "trace.json")) is None
    assert "aten::tanh" in operators(tmp_path / "trace.json")
    assert not [name for name in set(sys.modules) - modules if name.startswith("torch._dynamo")]
    assert torch.equal(torch.get_rng_state(), generator)


def test_script_that_starts_its_own_profiler_takes_over(tmp_path):
    recording = start()
    torch.ones(2).tanh()
    with torch.autograd.profiler.profile(use_kineto=True) as own:
        torch.ones(2).sigmoid()
    assert "later operators" in recording.finish(str(tmp_path / "trace.json"))
    assert "aten::sigmoid" in {event.name for event in own.function_events}
    assert operators(tmp_path / "trace.json") & {"aten::tanh", "aten::sigmoid"} == {"aten::tanh"}


def test_profiler_of_the_script_that_warms_up_is_left_alone(tmp_path):
    own = torch.autograd.profiler.profile(use_kineto=True)
    own._prepare_trace()
    assert "no operators" in start().finish(str(tmp_path / "trace.json"))
    own._start_trace()
    torch.ones(2).sigmoid()
    own.__exit__(None, None, None)
    assert "aten::sigmoid" in {event.name for event in own.function_events}
    assert start().finish(str(tmp_path / "trace.json")) is None


def test_rank_may_stop_the_recording_from_its_own_thread(tmp_path):
    recording = start(has_ranks=True)
    torch.ones(2).tanh()
    rank = threading.Thread(target=profiler.stop_early, args=("the script began to validate",))
    rank.start()
    rank.join()
    torch.ones(2).sigmoid()
    was_stopped = recording.finish(str(tmp_path / "trace.json")) is not None
    assert was_stopped or torch.__version__ < "2.9"
    assert "aten::tanh" in operators(tmp_path / "trace.json")
    assert ("aten::sigmoid" in operators(tmp_path / "trace.json")) != was_stopped


def finish_after_limit(recording: Profiler, trace: Path) -> str | None:
    """Asserts that nothing is recorded once the limiter has ended."""
    recording.limiter.join()
    torch.ones(2).sigmoid()
    limitation = recording.finish(str(trace))
    assert "aten::sigmoid" not in operators(trace)
    return limitation


@needs_limiter
def test_step_is_recorded_only_until_the_time_limit(tmp_path, capfd):
    limitation = finish_after_limit(start(max_seconds=0), tmp_path / "trace.json")
    assert limitation == "later operators were not recorded, because 0 s had passed"
    assert "Toggling" not in capfd.readouterr().err


@needs_limiter
def test_recording_ends_when_the_process_has_grown_and_keeps_earlier_calls(tmp_path, monkeypatch):
    monkeypatch.setattr(profiler, "MIN_SECONDS", 0)
    monkeypatch.setattr(profiler, "MAX_GROWTH_MIB", 32)
    recording = start(max_seconds=60)
    torch.ones(2).tanh()
    _ballast = b"x" * (64 << 20)
    assert "had grown by 32 MiB" in finish_after_limit(recording, tmp_path / "trace.json")
    assert "aten::tanh" in operators(tmp_path / "trace.json")


def test_other_threads_record_nothing_while_the_profiler_stops(tmp_path, monkeypatch):
    """If they did, they could write to memory that the profiler has freed."""
    recording = start(has_ranks=True)
    stop = recording.profile.__exit__

    def stop_beside_a_thread(*arguments: None) -> None:
        thread = threading.Thread(target=torch.ones(2).sigmoid)
        thread.start()
        thread.join()
        stop(*arguments)

    monkeypatch.setattr(recording.profile, "__exit__", stop_beside_a_thread)
    torch.ones(2).tanh()
    assert recording.finish(str(tmp_path / "trace.json")) is None
    assert operators(tmp_path / "trace.json") & {"aten::tanh", "aten::sigmoid"} == {"aten::tanh"}


@pytest.mark.parametrize(("cuda", "value"), [("11.8", None), ("12.6", "1"), ("13.0", "1")])
def test_cupti_is_detached_only_where_cuda_graphs_survive_that(monkeypatch, cuda, value):
    monkeypatch.setattr(os, "environ", {})
    monkeypatch.setattr(torch.version, "cuda", cuda)
    profiler.request_cupti_teardown()
    assert os.environ.get("TEARDOWN_CUPTI") == value


def test_closure_of_an_optimizer_has_a_row_of_its_own(project, tmp_path):
    code = """
plain_step = step
def step(state, batch, progress):
    state['sgd'].step(closure=lambda: None)
    return plain_step(state, batch, progress)"""
    worker = Worker(project.linear(code).set(training={"data_shards": 1}).spec, None)
    worker.runner.train_without_peers()
    recording = start(has_ranks=True)
    worker.train(0, [0], 0)
    recording.finish(str(tmp_path / "trace.json"))
    assert profiler.CLOSURE_LABEL in operators(tmp_path / "trace.json")
