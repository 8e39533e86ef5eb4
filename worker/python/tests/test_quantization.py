"""Quantization-aware training, QLoRA and pruning change or extend a model's `state_dict`."""

import copy

import pytest
import torch
from convoy_worker.loss.buffer_check import BufferCheck
from convoy_worker.loss.buffers import Buffers
from convoy_worker.process.errors import ScriptError
from convoy_worker.state.format import load_entries
from convoy_worker.state.quantizers import size_weight_quantizers
from support.groups import Group, ScriptFailed, assert_kills_change_nothing
from support.projects import assert_contains
from torch.nn.utils import prune

# Version 1 has the fused quantizers, and version 0 has those that resize their buffers in Python.
QUANTIZED = """
import warnings
from torch.ao import quantization
warnings.simplefilter('ignore')
def network():
    layers = nn.Sequential(quantization.QuantStub(), nn.Linear(8, 4), quantization.DeQuantStub())
    layers.qconfig = quantization.get_default_qat_qconfig('fbgemm', version={version})
    return quantization.prepare_qat(layers)"""
QLORA = """
class Packed(nn.Module):
    '''Like a 4-bit layer, it saves constants that it does not accept back.'''
    def __init__(self):
        super().__init__()
        self.weight = nn.Parameter(torch.randint(16, (4, 8), dtype=torch.uint8), False)
        self.absmax = torch.rand(4, 1)
        self.offset = 8
        self.support_avx512bf16_for_cpu = True
        self.adapter = nn.Linear(8, 4)
    def _save_to_state_dict(self, destination, prefix, keep_vars):
        super()._save_to_state_dict(destination, prefix, keep_vars)
        destination[prefix + 'weight.absmax'] = self.absmax.detach()
        destination[prefix + 'weight.offset'] = torch.tensor(self.offset)
    def forward(self, points):
        if self.support_avx512bf16_for_cpu and not self.training:
            self.absmax = self.absmax.bfloat16().float()
        weight = (self.weight.float() - self.offset) * self.absmax / 8
        return points @ weight.T + self.adapter(points)
def network():
    return nn.Sequential(Packed())"""
STEP_FORM = """
def setup(device):
    model = DistributedDataParallel(network())
    sgd = torch.optim.SGD([weight for weight in model.parameters() if weight.requires_grad], 0.1)
    return {
        'model': model, 'sgd': sgd, 'decay': torch.optim.lr_scheduler.StepLR(sgd, 2), 'seen': 0
    }"""
LOSS_FORM = """
def model():
    return network()
def loss(model, batch, progress):
    return nn.functional.cross_entropy(model(batch[0]), batch[1])
def optimizer(model, steps):
    return torch.optim.SGD([weight for weight in model.parameters() if weight.requires_grad], 0.1)
del evaluate"""
PRUNING = """
from torch.nn.utils import prune
plain_step = step
def step(state, batch, progress):
    losses = plain_step(state, batch, progress)
    if progress.step > 0:
        prune.l1_unstructured(state['model'].module[0], 'weight', 0.2)
    return losses"""
FUSED = QUANTIZED.format(version=1)
UNFUSED = QUANTIZED.format(version=0)
NETWORKS = {"fused": FUSED, "unfused": UNFUSED, "qlora": QLORA}


def build_network(code):
    names = {"torch": torch, "nn": torch.nn}
    exec(code, names)  # noqa: S102 - the scripts need this code as text
    return names["network"]()


def stored_tensors(network):
    return {f"model.{name}": value.clone() for name, value in network.state_dict().items()}


@pytest.mark.parametrize("name", NETWORKS)
def test_long_worker_lost_in_the_first_step_and_a_new_one_change_no_bit(project, name):
    project.linear(NETWORKS[name], STEP_FORM)
    undisturbed = Group(project).train(4)
    group = Group(project, workers=2)
    group.step(kill_at=undisturbed.reductions - 1)
    assert group.steps == 0
    group.train(2).add_worker()
    assert group.train(2).digest() == undisturbed.digest()


@pytest.mark.parametrize("name", NETWORKS)
def test_long_kills_change_no_bit(project, name):
    assert_kills_change_nothing(project.linear(NETWORKS[name], STEP_FORM))


@pytest.mark.parametrize("name", ["fused", "qlora"])
def test_loss_form_passes_the_check_without_warnings(project, name):
    assert project.tiny(NETWORKS[name], LOSS_FORM).findings() == ""


def test_ranks_keep_4_bit_layers_from_repacking_their_weights(project):
    code = """
def factor(state, batch, progress):
    assert not state['model'].module[0].support_avx512bf16_for_cpu
    return 1"""
    Group(project.linear(QLORA, STEP_FORM, code)).train(1)


def test_loss_form_needs_ranks_for_quantizers_that_resize_their_buffers(project):
    project.tiny(UNFUSED, LOSS_FORM)
    assert_contains(project.error(), "1.weight_fake_quant.scale", "set python.ranks = true")
    assert project.set(python={"ranks": True}).findings() == ""


def test_quantizers_may_be_disabled_at_first(project):
    code = """
def factor(state, batch, progress):
    for module in state['model'].modules():
        if isinstance(module, quantization.FakeQuantize):
            module.enable_observer(progress.step > 0)
            module.enable_fake_quant(progress.step > 1)
    return 1
disabled_network = network
def network():
    layers = disabled_network().apply(quantization.disable_observer)
    return layers.apply(quantization.disable_fake_quant)"""
    assert project.linear(FUSED, STEP_FORM, code).findings() == ""


def test_sizing_the_quantizers_in_advance_changes_no_result():
    plain = build_network(FUSED)
    sized = copy.deepcopy(plain)
    size_weight_quantizers(sized)
    shapes = [buffer.shape for buffer in sized.buffers()]
    for points in torch.randn(2, 5, 8, generator=torch.Generator().manual_seed(0)):
        assert sized(points).equal(plain(points))
    torch.testing.assert_close(sized.state_dict(), plain.state_dict(), rtol=0, atol=0)
    assert shapes == [buffer.shape for buffer in plain.buffers()]


def test_constants_of_a_quantized_layer_are_loaded_with_its_weights():
    saved = build_network(QLORA)
    loading = build_network(QLORA)
    load_entries(loading, "", stored_tensors(saved), {})
    torch.testing.assert_close(loading.state_dict(), saved.state_dict(), rtol=0, atol=0)


def test_changed_entry_that_cannot_be_loaded_is_named():
    saved = build_network(QLORA)
    saved[0].offset = 7
    with pytest.raises(ScriptError, match=r"other values of 0\.weight\.offset,"):
        load_entries(build_network(QLORA), "", stored_tensors(saved), {})


def test_late_pruning_is_refused_with_a_cure_that_works(project):
    with pytest.raises(ScriptFailed) as failure:
        Group(project.linear(PRUNING)).train(2)
    assert_contains(str(failure.value), "0.weight_orig", "prune.identity()")
    assert "requires_grad" not in str(failure.value)
    cure = """
def network():
    return nn.Sequential(prune.identity(nn.Linear(8, 4), 'weight'))"""
    group = Group(project.linear(PRUNING, cure, STEP_FORM)).train(2)
    group.add_worker()
    assert group.train(2).digest() == Group(project).train(4).digest()


def test_late_pruning_without_ranks_is_refused():
    refused = []
    layer = torch.nn.Linear(2, 2)
    buffers = Buffers(layer, torch.device("cpu"))
    check = BufferCheck(buffers, 1, pytest.fail, lambda _name, *texts: refused.extend(texts))
    check.compare_with_mean(0, ends_epoch=True)
    assert not refused
    prune.l1_unstructured(layer, "weight", 0.5)
    check.compare_with_mean(1, ends_epoch=True)
    assert_contains("\n".join(refused), "model.weight_mask", "prune.identity()")
