"""The snapshot of a script with ranks skips work that earlier steps have done, and must still hold
exactly what a full copy would.
"""

import threading

import pytest
import torch
from convoy_worker.data.read_ahead import ReadAhead
from convoy_worker.distributed.peers import Peers
from convoy_worker.ranks import frozen
from convoy_worker.ranks.members import Members
from convoy_worker.ranks.moments import SharedEncoder
from convoy_worker.ranks.private_parts import Splitter, gather
from convoy_worker.state.encoding import Encoder
from convoy_worker.tensors.copying import Copies, Packer
from convoy_worker.tensors.gpu import Downloads, keyed_row_sums, odd_keys
from convoy_worker.tensors.packing import digest, from_text, pack
from support import groups
from support.groups import Group, assert_kills_change_nothing
from torch import nn

CPU = torch.device("cpu")
# The loss depends on all of a large frozen weight. `change` may write to that.
FROZEN = """
plain_setup, plain_step = setup, step
class Teacher(nn.Linear):
    pass
def setup(device):
    return plain_setup(device) | {"teacher": Teacher(256, 130).requires_grad_(False)}
def factor(state, batch, progress):
    return 1 + state["teacher"].weight.square().mean(1) @ torch.linspace(0, 1, 130)
def change(weight, state, progress):
    pass
def step(state, batch, progress):
    change(state["teacher"].weight, state, progress)
    return plain_step(state, batch, progress)
"""
CHANGES = {
    "in place": "weight.mul_(1.1)",
    "through data": "weight.data.mul_(1.1)",
    "through numpy": "weight.detach().numpy()[-1, -1] += 1",
    "by new data": "weight.data = weight.data * 1.1",
    "by a new parameter": "state['teacher'].weight = nn.Parameter(weight * 1.1, False)",
}


def change_from(step, statement):
    return f"def change(weight, state, progress):\n    if progress.step >= {step}: {statement}"


def inspect_workers():
    """Adds methods to the workers that are started afterwards."""
    groups.Worker.frozen_names = lambda worker: list(worker.runner.ranks.snapshot.frozen.tensors)
    groups.Worker.copied_names = lambda worker: list(
        worker.runner.ranks.snapshot.weight_copies.tensors
    )


def digest_with_full_copies(project, steps):
    frozen.MIN_FROZEN_BYTES = 1 << 40
    return Group(project).train(steps).digest()


def test_frozen_weight_is_not_copied_until_a_step_changes_it(project):
    inspect_workers()
    group = Group(project.linear(FROZEN, change_from(2, CHANGES["through data"]))).train(2)
    (worker,) = group.workers
    assert worker.call("frozen_names") == ["model.teacher.weight"]
    assert "model.teacher.weight" not in worker.call("copied_names")
    group.step()
    assert worker.call("frozen_names") == []
    assert "model.teacher.weight" in worker.call("copied_names")


@pytest.mark.parametrize(
    ("change", "kill_step"), [*((change, 2) for change in CHANGES), ("through data", 3)]
)
def test_long_change_of_a_frozen_weight_survives_a_kill_in_or_after_its_step(
    project, change, kill_step
):
    project.linear(FROZEN, change_from(2, CHANGES[change])).set(training={"data_shards": 2})
    group = Group(project, workers=2).train(kill_step)
    # The last all-reduce follows the script's step, so the survivor restores the same rank.
    group.step(kill_at=group.reductions - 1)
    assert group.steps == kill_step
    group.add_worker()
    assert group.train(2).digest() == digest_with_full_copies(project, group.steps)


def test_long_weight_that_is_unfrozen_later_survives_kills(project):
    project.linear(
        FROZEN,
        """
def setup(device):
    layers = [nn.Linear(8, 4200).requires_grad_(False), nn.Linear(4200, 4)]
    model = DistributedDataParallel(nn.Sequential(*layers))
    sgd = torch.optim.SGD(model.parameters(), 0.001, momentum=0.5)
    decay = torch.optim.lr_scheduler.ExponentialLR(sgd, 0.99)
    return {"model": model, "sgd": sgd, "decay": decay, "seen": 0}
def factor(state, batch, progress):
    return 1.0
def step(state, batch, progress):
    state["model"].requires_grad_(True) if progress.step == 2 else None
    return plain_step(state, batch, progress)
""",
    )
    assert_kills_change_nothing(project)
    assert Group(project).train(4).digest() == digest_with_full_copies(project, 4)


def test_handover_replaces_the_frozen_weights_of_a_built_rank(project):
    project.linear(FROZEN, change_from(0, "progress.step == 0 and weight.data.mul_(2)"))
    group = Group(project).train(2)
    group.add_worker()
    assert group.train(2).digest() == digest_with_full_copies(project, 4)


def test_frozen_weight_is_restored_by_a_module_that_clears_it_before_loading(project):
    project.linear(
        FROZEN,
        """
class Teacher(nn.Linear):
    def _load_from_state_dict(self, *arguments):
        self.weight.data.zero_()
        super()._load_from_state_dict(*arguments)
""",
    )
    group = Group(project, workers=2).train(2)
    group.step(kill_at=group.reductions - 1)
    assert group.train(1).digest() == digest_with_full_copies(project, 3)


@pytest.mark.parametrize(
    "change",
    [
        lambda data: data.view(-1)[-1:].add_(1),
        lambda data: data.neg_(),
        lambda data: data.copy_(data.roll(1, 0)),
        lambda data: data.copy_(data.flip(1)),
        lambda data: data.copy_(data.t().clone()),
        # Sums over columns of 1,021 words would miss these two.
        lambda data: data.view(-1)[:4084].copy_(data.view(-1)[:4084].roll(2042)),
        lambda data: data.view(torch.int32).view(-1)[:2043:2042].add_(torch.tensor([1, -1])),
    ],
)
def test_checksums_notice_a_write_that_pytorch_does_not_count(change):
    torch.manual_seed(0)
    weights = {name: nn.Parameter(torch.randn(256, 256), False) for name in ("kept", "changed")}
    checksums = frozen.Checksums(frozen.FrozenCopies(weights, CPU), weights)
    # What a GPU computes instead of the CPU's hash, with rows that leave a rest.
    keys = odd_keys(1021, CPU)
    sums = torch.cat(keyed_row_sums(weights["changed"], keys))
    change(weights["changed"].data)
    assert not torch.cat(keyed_row_sums(weights["changed"], keys)).equal(sums)
    assert checksums.compare(weights, Downloads()).unchanged_names() == {"kept"}


def test_only_large_weights_without_gaps_count_as_frozen():
    weights = {
        "channels last": torch.zeros(64, 64, 3, 3).to(memory_format=torch.channels_last),
        "bytes": torch.zeros(1 << 17, dtype=torch.uint8),
        "small": torch.zeros(8),
        "odd length": torch.zeros((1 << 17) + 1),
        "unaligned": torch.zeros((1 << 17) + 1)[1:],
        "gaps": torch.zeros(1 << 17)[::2],
        "expanded": torch.zeros(1).expand(1 << 17),
    }
    assert list(frozen.FrozenCopies(weights, CPU).tensors) == ["channels last", "bytes"]


def test_long_private_parts_that_change_in_size_survive_kills(project):
    project.linear(
        """
def factor(state, batch, progress):
    rank = dist.get_rank()
    # Some steps exceed the previous size, or change which tensors are large.
    state["text"] = "x" * (progress.step % 3 * 400 * rank)
    state["queue"] = torch.full([20000 if progress.step % 8 < 6 else 4], progress.step // 2 * rank)
    return 1.0
"""
    )
    assert_kills_change_nothing(project)


def test_private_parts_take_one_all_reduce_after_the_first_step():
    sizes = []

    class CountingPeers(Peers):
        def submit(self, buffer, operation):
            sizes.append(len(buffer))

    def count_all_reduces(text, previous):
        sizes.clear()
        peers = CountingPeers([0, 1], CPU)
        tensors = {"queue": torch.rand(1 << 14), "json": from_text(text)}
        own = {rank: Splitter(CPU).split(tensors, Downloads()) for rank in peers.ranks}
        parts = gather(own, previous, peers, Downloads())
        assert parts[1].packed.equal(own[1].packed)
        assert parts[1].large == own[1].describe_large()
        return len(sizes), list(parts.values())

    count, previous = count_all_reduces("1", [None, None])
    assert count == 2
    assert count_all_reduces("1" * 100, previous)[0] == 1
    assert count_all_reduces("1" * 1000, previous)[0] == 3


def test_packer_packs_like_pack_as_the_layout_changes():
    packer = Packer(CPU)
    tensors = {
        "flags": torch.tensor([True, False, True]),
        "count": torch.tensor(3),
        "empty": torch.empty(0, 2),
        "transposed": torch.arange(6.0).view(2, 3).t(),
        'a "name"': torch.ones(3, dtype=torch.bfloat16, requires_grad=True),
    }
    changes = [
        {},
        {"count": torch.tensor(4)},
        {"count": torch.tensor(4.0)},
        {"empty": torch.ones(3)},
        {"new": torch.ones(1)},
    ]
    for index, change in enumerate(changes):
        current = tensors | change | {"json": from_text("1" * 5**index)}
        assert packer.pack(current).equal(pack(current))
    assert packer.pack({"json": from_text("1")}).equal(pack({"json": from_text("1")}))


def test_copies_follow_tensors_that_are_tied_and_untied():
    copies = Copies()
    first, second = torch.ones(2), torch.zeros(2)
    for tensors in ({"a": first, "b": first}, {"a": first, "b": second}, {"b": first, "a": first}):
        copies.update(tensors)
        assert digest(copies.tensors.values()) == digest(tensors.values())
        assert (copies.tensors["a"] is copies.tensors["b"]) == (tensors["a"] is tensors["b"])


def test_shared_encoder_encodes_like_encoder_as_the_moments_change():
    earlier = {}
    square = torch.arange(4.0).view(2, 2)
    for moments in (
        {0: {"mean": square}, 1: {"mean": square + 1}},
        {0: {"mean": square + 2}, 1: {"mean": square + 3}},
        {0: {"mean": square.t()}, 1: {"mean": square}},
        {0: {"mean": square.t()}, 2: {"mean": square}},
        {0: {"mean": square.t()}, 2: {"other": square}},
        {0: {"mean": square.t()}, 2: {"other": square.short()}},
        {0: {"mean": square.t()}, 2: {"other": square.short() + 1}},
        {0: {"mean": square, "step": 1}},
        {0: {"mean": square, "step": 2}},
    ):
        states = {"sgd": {"state": moments, "param_groups": [{"lr": 0.1, "params": [0, 1]}]}}
        states["second"] = states["sgd"]
        actual = SharedEncoder(states, earlier).tensors
        expected = Encoder(states).tensors
        assert list(actual) == list(expected)
        assert digest(actual.values()) == digest(expected.values())


@pytest.mark.parametrize(
    "change",
    [
        lambda model: setattr(model[0], "weight", nn.Parameter(model[0].weight.detach())),
        lambda model: setattr(model[0], "bias", None),
        lambda model: setattr(model[1], "running_mean", torch.zeros(2)),
        lambda model: model[1].register_buffer("running_mean", model[1].running_mean, False),
        lambda model: model[1].register_state_dict_pre_hook(print),
        lambda model: setattr(model[1], "state_dict", dict),
        lambda model: model.append(nn.ReLU()),
        lambda model: model.__setitem__(0, nn.Linear(2, 2)),
    ],
)
def test_lists_of_members_expire_when_a_module_changes(change):
    model = nn.Sequential(nn.Linear(2, 2), nn.BatchNorm1d(2))
    members = Members({"": model}, {})
    model(torch.ones(2, 2))
    assert members.is_current()
    change(model)
    assert not members.is_current()


def test_extra_state_is_read_anew_each_time():
    class Counting(nn.Module):
        count = 0

        def get_extra_state(self):
            Counting.count += 1
            return Counting.count

    members = Members({"": nn.Sequential(Counting())}, {})
    assert [members.entries().extra["0._extra_state"] for _ in range(2)] == [1, 2]


def test_each_batch_of_several_ranks_is_read_once_in_the_background():
    readers = []
    sources = [lambda: readers.append(threading.get_ident()) for _ in range(12)]
    steps = [sources[:4], sources[4:8], sources[8:], []]
    read_ahead = ReadAhead(CPU)
    read_ahead.batches_at_once = 4
    for index in range(3):
        for source in steps[index] + steps[index + 1]:
            read_ahead.start(source)
        for source in steps[index]:
            read_ahead.fetch(source)
    assert len(readers) == len(sources)
    assert threading.get_ident() not in readers


def test_state_whose_only_private_tensor_is_a_large_json_reaches_a_new_worker(project):
    code = """
def setup(device):
    model = DistributedDataParallel(nn.Linear(8, 4))
    return {"model": model, "sgd": torch.optim.SGD(model.parameters(), 0.1), "losses": []}
def step(state, batch, progress):
    loss = nn.functional.cross_entropy(state["model"](batch[0]), batch[1])
    loss.backward()
    state["sgd"].step()
    state["sgd"].zero_grad()
    state["losses"] += [loss.item()] * 2000
    return loss"""
    group = Group(project.linear(code).set(training={"data_shards": 2})).train(3)
    group.add_worker()
    assert group.train(1).digest() == Group(project).train(4).digest()
