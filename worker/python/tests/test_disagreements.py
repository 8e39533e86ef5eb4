"""Ranks that make different calls get an error that says so, wherever they run."""

import pytest
from support.groups import Group, ScriptFailed
from support.projects import assert_contains

# What rank 0 calls, what the other ranks call, and a part of the error.
MISMATCHES = {
    "sizes of objects": (
        "dist.all_gather([torch.zeros(1).long() for _ in range(4)], torch.tensor([1 << 50]))",
        "dist.all_gather_object([None] * 4, 'text')",
        "is at all_gather_object",
    ),
    "size of a list": (
        "dist.broadcast(torch.tensor([1 << 50]), 0)",
        "dist.broadcast_object_list([None], 0)",
        "is at broadcast_object_list from rank 0",
    ),
    "uneven parts to sum": (
        "dist.reduce_scatter_tensor(torch.zeros(1), torch.zeros(4))",
        "dist.reduce_scatter_tensor(torch.zeros(1), torch.zeros(5))",
        "reduce_scatter (SUM) of float32 [5]",
    ),
    "uneven parts to exchange": (
        "dist.all_to_all_single(torch.zeros(4), torch.zeros(4))",
        "dist.all_to_all_single(torch.zeros(5), torch.zeros(5))",
        "all_to_all of float32 [5]",
    ),
}


def write_calls(project, first, others):
    code = f"""
def factor(state, batch, progress):
    {first} if dist.get_rank() == 0 else {others}
    return 1"""
    return project.linear(code)


def write_setup(project, call):
    code = f"""
plain_setup = setup
def setup(device):
    state = plain_setup(device)
    {call}
    return state"""
    return project.linear(code)


@pytest.mark.parametrize("workers", [1, 4])
@pytest.mark.parametrize("case", MISMATCHES)
def test_different_calls_are_reported(project, case, workers):
    first, others, expected = MISMATCHES[case]
    with pytest.raises(ScriptFailed) as failure:
        Group(write_calls(project, first, others), workers).train(1)
    assert_contains(str(failure.value), "the ranks disagree", expected)


def test_output_of_the_wrong_size_is_reported(project):
    call = "dist.all_gather([torch.zeros(3) for _ in range(4)], torch.zeros(2))"
    with pytest.raises(ScriptFailed, match="result has 2 elements, but its output has 3"):
        Group(write_calls(project, call, call)).train(1)


def test_call_that_depends_on_a_global_is_reported_by_the_check(project):
    # The gathered values have the shape of the lengths that precede a mismatch's descriptions.
    code = """
calls = 0
def factor(state, batch, progress):
    global calls
    calls += dist.get_rank() == 1
    if calls > 1:
        dist.barrier()
    dist.all_gather([torch.zeros(1).long() for _ in range(4)], torch.tensor([1 << 50]))
    return 1"""
    assert_contains(project.linear(code).error(), "the results of a step differ", "train.calls")


def test_broadcast_of_another_type_in_setup_is_reported(project):
    write_setup(
        project, "dist.broadcast(torch.ones(1) if dist.get_rank() else torch.tensor([1]), 0)"
    )
    with pytest.raises(ScriptFailed, match="but rank 0 did not make that call"):
        Group(project).train(1)


def test_broadcast_that_only_rank_zero_makes_in_setup_is_refused(project):
    write_setup(project, "dist.get_rank() or dist.broadcast(torch.ones(1), 0)")
    assert_contains(Group(project).train(1).refusal(), "fewer broadcasts")
