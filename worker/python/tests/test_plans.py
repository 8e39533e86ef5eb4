"""Steps that follow the previous step's plan give the same bits as those that wait for each header,
and still find ranks that disagree.

The code for GPUs runs here on CPU tensors. `Group` fails if its workers ever make different
all-reduces, which would hang real ones.
"""

import itertools
from pathlib import Path

import pytest
import torch
from convoy_worker.distributed import buckets, sequencer
from convoy_worker.distributed.peers import Peers
from convoy_worker.distributed.rank import Rank
from support.groups import Exchange, Group, ScriptFailed

SCRIPT = """
import torch
import torch.distributed as dist
from torch import nn

def dataset():
    points = torch.randn(512, 3, 4, 4, generator=torch.Generator().manual_seed(1))
    return torch.utils.data.TensorDataset(points)

class Network(nn.Module):
    def __init__(self):
        super().__init__()
        self.frozen = nn.Conv2d(3, 3, 1).requires_grad_(False)
        self.layers = nn.Sequential(
            nn.Conv2d(3, 5, 3), nn.SyncBatchNorm(5), nn.Flatten(), nn.Linear(20, 600),
            nn.Linear(600, 600),
        )
        self.rare = nn.Parameter(torch.ones(3, dtype=torch.bfloat16))
        self.unused = nn.Parameter(torch.ones(3))

    def forward(self, points):
        loss = self.layers(self.frozen(points)).square().mean()
        return loss * self.rare.sum() if dist.get_rank() == 1 else loss

def setup():
    network = Network().to(memory_format=torch.channels_last)
    model = nn.parallel.DistributedDataParallel(network, find_unused_parameters=True)
    return {'model': model, 'optimizer': torch.optim.AdamW(model.parameters(), 1e-3)}

def before(step, rank):
    pass

def after(step, rank):
    pass

def step(state, batch, progress):
    before(progress.step, dist.get_rank())
    state['optimizer'].zero_grad()
    loss = state['model'](batch[0])
    loss.backward()
    assert state['model'].module.unused.grad is None
    assert state['model'].module.rare.grad.all()
    state['optimizer'].step()
    after(progress.step, dist.get_rank())
    return loss
"""


@pytest.fixture(params=["cpu", "gpu"])
def device_code(request, monkeypatch):
    if request.param == "gpu":
        monkeypatch.setattr(buckets, "bucket_class", lambda device: buckets.GpuBucket)
        monkeypatch.setattr(Peers, "runs_ahead", True)


def write(project, code=""):
    Path("train.py").write_text(SCRIPT + code)
    return project.set(python={"form": "step"})


def test_plan_saves_all_reduces_and_changes_no_bit(project, device_code, monkeypatch):
    planned = Group(write(project), workers=2).train(3)
    # A new group starts without a plan.
    numbers = itertools.count(1000)
    monkeypatch.setattr(Exchange, "group_number", lambda _: next(numbers))
    waiting = Group(project, workers=2).train(3)
    assert planned.digest() == waiting.digest() == Group(project).train(3).digest()
    assert planned.reductions < waiting.reductions


def test_sync_batch_norm_takes_one_all_reduce_for_each_pass(project, device_code):
    with_sync = Group(write(project)).train(2).reductions
    without = Group(write(project, "nn.SyncBatchNorm = nn.BatchNorm2d")).train(2).reductions
    assert with_sync == without + 2


def test_all_ranks_may_leave_the_plan_together(project, device_code):
    code = """
def before(step, rank):
    for size in range(step % 3):
        total = torch.ones(size + step)
        dist.all_reduce(total)
        assert total.eq(dist.get_world_size()).all()"""
    write(project, code)
    assert Group(project, workers=2).train(5).digest() == Group(project).train(5).digest()


EARLY_BARRIER = """
def before(step, rank):
    if step == 2 and rank > 1:
        dist.barrier()"""
ADDED_BARRIER = EARLY_BARRIER.replace("before", "after")
OMITTED_BARRIER = ADDED_BARRIER.replace("step == 2 and", "step < 2 or")
BARRIER_FOR_BACKWARD = """
plain = torch.Tensor.backward
def before(step, rank):
    skips = step == 2 and rank > 1
    torch.Tensor.backward = (lambda _: dist.barrier()) if skips else plain"""


@pytest.mark.parametrize(
    ("code", "other_call"),
    [
        (EARLY_BARRIER, "buffers"),
        (ADDED_BARRIER, "end of the step"),
        (OMITTED_BARRIER, "end of the step"),
        (BARRIER_FOR_BACKWARD, "backward pass"),
    ],
    ids=["first call", "added call", "omitted call", "no backward pass"],
)
def test_long_worker_that_leaves_the_plan_alone_is_reported(project, device_code, code, other_call):
    group = Group(write(project, code), workers=2).train(2)
    with pytest.raises(ScriptFailed, match="the ranks disagree") as raised:
        group.step()
    assert "barrier" in str(raised.value)
    assert other_call in str(raised.value)


def test_frozen_weights_get_no_sums():
    parameters = [torch.empty(1000, requires_grad=False), torch.empty(16, requires_grad=True)]
    summation = buckets.Summation(torch.device("cpu"), is_bitwise=True, world_size=2)
    trained, frozen = buckets.plan_buckets(parameters, [0, 1], summation)
    trained.add([[torch.ones(16)]], [1.0], ranks=1)
    assert (trained.allocated_bytes(), frozen.allocated_bytes()) == (64, 0)


@pytest.mark.parametrize("is_bitwise", [True, False])
def test_buckets_of_cpus_and_gpus_give_the_same_means(is_bitwise):
    torch.manual_seed(0)
    factors = [0.0, 1e-42, 1e-30, 1.0, 3e37, torch.inf]
    parameters = [torch.zeros(40 + index, requires_grad=True) for index in range(len(factors))]
    ranks = [
        [torch.rand_like(value) * factor for value, factor in zip(parameters, factors, strict=True)]
        for _ in range(2)
    ]
    summation = buckets.Summation(torch.device("cpu"), is_bitwise, world_size=2)
    (host,) = buckets.plan_buckets(parameters, [0] * len(factors), summation)
    host.add(ranks, host.measure(ranks), ranks=2)
    host.assign(parameters)
    expected = [parameter.grad.clone() for parameter in parameters]
    gpu = buckets.GpuBucket(host.members, host.length, summation)
    gpu.add(ranks, gpu.measure(ranks))
    gpu.divide(ranks=2)
    gpu.assign(parameters)
    for parameter, mean in zip(parameters[:-1], expected, strict=False):
        assert torch.equal(parameter.grad, mean)
    assert not parameters[-1].grad.isfinite().any() and not expected[-1].isfinite().any()


def confirmations_in_planned_step(project, monkeypatch):
    """How often the host verifies NCCL's results while the script's second step runs."""
    log = Path("confirmations").absolute()

    def confirm(_):
        if Rank.current.is_in_step:
            log.write_text(log.read_text() + "x")

    monkeypatch.setattr(buckets, "bucket_class", lambda device: buckets.GpuBucket)
    monkeypatch.setattr(Peers, "runs_ahead", True)
    monkeypatch.setattr(Exchange, "confirm", confirm)
    log.write_text("")
    group = Group(project).train(1)
    log.write_text("")
    group.step()
    return len(log.read_text())


INDEX_BUFFER = """
plain_setup = setup
def setup():
    state = plain_setup()
    state['model'].module.register_buffer('positions', torch.arange(4))
    return state"""
TWO_UPDATES = """
plain_step = step
def step(state, batch, progress):
    plain_step(state, batch, progress)
    return plain_step(state, batch, progress)"""


@pytest.mark.parametrize(
    ("code", "expected"),
    [("", 0), (INDEX_BUFFER, 1), (TWO_UPDATES, 1)],
    ids=["plain", "index buffer", "two updates"],
)
def test_results_that_could_fail_a_kernel_are_confirmed(project, monkeypatch, code, expected):
    assert confirmations_in_planned_step(write(project, code), monkeypatch) == expected


def test_buffers_of_any_type_are_broadcast_under_autocast(project):
    code = """
plain_setup = setup
def setup():
    state = plain_setup()
    for name in ('first', 'second'):
        state['model'].module.register_buffer(name, torch.ones(4, dtype=torch.float16))
    return state"""
    Group(write(project, code).set(training={"precision": "bf16"})).train(1)


def test_host_waits_for_its_gpu_before_the_slots_run_out(project, monkeypatch):
    """A wait for a slot would count the GPU's own work as a wait for other workers."""
    submit = Exchange.submit
    in_flight = []

    def limited_submit(exchange, tensor, is_max):
        in_flight.append(tensor)
        assert len(in_flight) <= 4
        submit(exchange, tensor, is_max)

    monkeypatch.setattr(buckets, "bucket_class", lambda device: buckets.GpuBucket)
    monkeypatch.setattr(Peers, "runs_ahead", True)
    monkeypatch.setattr(sequencer, "MAX_IN_FLIGHT", 4)
    monkeypatch.setattr(Exchange, "submit", limited_submit)
    monkeypatch.setattr(Exchange, "wait", lambda _: in_flight.clear())
    monkeypatch.setattr(Exchange, "confirm", lambda _: in_flight.clear())
    Group(write(project), workers=2).train(2)


def test_scattering_collectives_give_each_rank_its_own_part(project):
    code = """
def factor(state, batch, progress):
    rank = dist.get_rank()
    own = torch.arange(8.0).view(4, 2)[rank]
    total = torch.zeros(2)
    dist.reduce_scatter_tensor(total, torch.arange(8.0))
    assert torch.equal(total, 4 * own)
    parts = torch.zeros(8)
    dist.all_to_all_single(parts, torch.arange(8.0) + 10 * rank)
    assert torch.equal(parts, torch.cat([own + 10 * sender for sender in range(4)]))
    return 1"""
    Group(project.linear(code), workers=2).train(2)
