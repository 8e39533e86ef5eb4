"""Without ranks, frozen parameters in the optimizer have no sums, and are not reduced."""

import pytest
import torch
from convoy_worker.loss.gradients import GradientSums

# Each frozen layer fills a bucket, and lies between trained ones, as with LoRA.
FROZEN_LAYERS = """
import gc
def model():
    network = Network(dropout=0.0)
    network.small = nn.ModuleList()
    for index in range(2):
        network.small.append(nn.Linear(8, 8))
        network.small[index].frozen = nn.Parameter(torch.ones(2**20), requires_grad=False)
    return network
def loss(model, batch, progress):
    points, labels, indexes = batch
    for layer in model.small:
        layer.frozen.requires_grad_(progress.step >= FROZEN_STEPS)
        points = layer(points) * layer.frozen[:8]
    return nn.functional.cross_entropy(model(points, indexes), labels)
def optimizer(model, steps):
    return torch.optim.SGD(model.parameters(), 0.1)
def after_step(model, progress):
    sums = [value for value in gc.get_objects() if type(value) is torch.Tensor]
    has_large_sums = any(value.dtype == torch.int32 and value.numel() > 1e6 for value in sums)
    assert has_large_sums == (progress.step >= FROZEN_STEPS)
    assert (model.small[0].frozen != 1).any() == has_large_sums
"""


# The check trains the steps 0 and 5.
@pytest.mark.parametrize("steps", [100, 5])
def test_parameter_has_sums_only_once_it_is_unfrozen(project, steps):
    project.tiny(FROZEN_LAYERS, f"FROZEN_STEPS = {steps}").validate()


class RecordingLink:
    def __init__(self):
        self.submitted = []

    def check(self):
        pass

    def submit(self, bucket):
        self.submitted.append(bucket)


def mixed_sums(is_bitwise=True):
    """The odd parameters are frozen, and large."""
    parameters = {
        str(index): torch.ones(2**20 if index % 2 else 5, requires_grad=not index % 2)
        for index in range(5)
    }
    return GradientSums(parameters, torch.device("cpu"), is_bitwise)


def run(sums, idle_buckets):
    """Computes two shards as Rust would, and returns the buckets that were submitted."""
    sums.begin([2.0**20] * 5, 2.0**29, idle_buckets)
    for bucket in set(range(len(sums.members))) - set(idle_buckets):
        sums.allocate(bucket)
    link = RecordingLink()
    for shard in range(2):
        for parameter in sums.parameters:
            parameter.grad = None
        terms = [(value[:4] * (index + shard)).sin() for index, value in enumerate(sums.parameters)]
        sums.backward(torch.cat(terms).sum(), link, is_last=shard == 1)
    sums.assign([magnitude >= 0 for magnitude in sums.complete_magnitudes([])], loss_scale=1)
    return link.submitted


def test_frozen_parameters_between_trained_ones_are_not_reduced():
    sums = mixed_sums()
    submitted = run(sums, sums.arrange_buckets())
    assert [sums.members[bucket] for bucket in submitted] == [[0, 2, 4]]
    assert list(sums.buckets) == submitted


@pytest.mark.parametrize("is_bitwise", [True, False])
def test_unfrozen_parameter_gets_the_same_gradient_in_an_idle_bucket(is_bitwise):
    separate, together = mixed_sums(is_bitwise), mixed_sums(is_bitwise)
    for sums in (separate, together):
        sums.parameters[1].requires_grad_()
    run(separate, separate.arrange_buckets())
    run(together, [])
    assert separate.parameters[1].grad.any()
    gradients = [[value.grad for value in sums.parameters] for sums in (separate, together)]
    torch.testing.assert_close(*gradients, rtol=0, atol=0)


def test_parameter_that_is_frozen_again_loses_its_sums():
    sums = mixed_sums()
    frozen_buckets = sums.arrange_buckets()
    sums.parameters[1].requires_grad_()
    run(sums, frozen_buckets)
    assert sums.bucket_of[1] in sums.buckets
    sums.parameters[1].requires_grad_(False)
    run(sums, frozen_buckets)
    assert sums.bucket_of[1] not in sums.buckets
    assert sums.parameters[1].grad is None
