"""The sizes that `convoy replay` shows for each layer are those of what the layer returns."""

from collections import OrderedDict
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch
from convoy_worker.diagnostics.observer import Observer
from torch import nn
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils.checkpoint import checkpoint


class Block(nn.Module):
    """Its operators also return statistics, and the activation overwrites the norm's output."""

    def __init__(self):
        super().__init__()
        self.attention = nn.MultiheadAttention(8, 2, batch_first=True)
        self.norm = nn.LayerNorm(8)
        self.activation = nn.ReLU(inplace=True)

    def forward(self, tokens):
        attended, _ = self.attention(tokens, tokens, tokens)
        return self.activation(self.norm(tokens + attended))


class Classifier(nn.Module):
    """It computes its own loss, like Hugging Face's models."""

    def __init__(self):
        super().__init__()
        self.block = Block()
        self.head = nn.Linear(8, 2)
        self.criterion = nn.CrossEntropyLoss()

    def forward(self, tokens, labels):
        logits = self.head(self.block(tokens * 0.01).mean(1))
        return {"loss": self.criterion(logits, labels), "logits": logits}


def observe(model, compute_loss):
    observer = Observer(model, Path(__file__))
    with observer.observing():
        loss = compute_loss()
    observer.watch_backward(loss)
    loss.backward()
    return observer


def size(tensor):
    return pytest.approx((tensor.square().mean().sqrt().item(), tensor.abs().max().item()), 1e-4)


def test_layer_sizes_are_those_of_the_outputs_and_their_gradients():
    torch.manual_seed(0)
    model, tokens, labels = Classifier(), torch.randn(16, 3, 8), torch.randint(2, (16,))
    observer = observe(model, lambda: model(tokens, labels)["loss"])

    block, scaled = model.block, tokens * 0.01
    attended, _ = block.attention(scaled, scaled, scaled)
    normalised = block.norm(scaled + attended)
    features = normalised.relu()
    logits = model.head(features.mean(1))
    loss = model.criterion(logits, labels)
    expected = {
        "block.attention": attended,
        "block.norm": normalised,
        "block.activation": features,
        "block": features,
        "head": logits,
    }
    assert [found.layer for found in observer.layer_outputs] == list(expected)
    for found in observer.layer_outputs:
        output = expected[found.layer]
        (gradient,) = torch.autograd.grad(loss, output, retain_graph=True)
        assert found.output == size(output), found.layer
        assert found.gradient == size(gradient), found.layer


def test_measuring_a_layer_records_no_operation():
    model, points = nn.Tanh(), torch.ones(2, 3, requires_grad=True)
    observer = observe(model, lambda: model(points).sum())
    names = [operation.name for operation in observer.operations if operation.output]
    assert names == ["tanh", "sum"]


def test_layer_that_returns_a_parameter_leaves_no_hook_on_it():
    model, weight = nn.Identity(), nn.Parameter(torch.ones(3))
    observer = observe(model, lambda: model(weight).sum())
    (weight * 5).sum().backward()
    assert [found.gradient for found in observer.layer_outputs] == [None]


def test_recomputed_layer_is_listed_once_with_its_gradient():
    model, points = nn.Linear(3, 2), torch.ones(4, 3)
    observer = observe(model, lambda: checkpoint(model, points, use_reentrant=False).sum())
    assert [found.gradient for found in observer.layer_outputs] == [(1.0, 1.0)]


def test_layer_under_vmap_is_not_listed():
    model, points = nn.Linear(3, 2), torch.ones(4, 3)
    observer = observe(model, lambda: torch.vmap(model)(points).sum())
    assert observer.layer_outputs == []


@pytest.mark.parametrize("has_ranks", [False, True])
def test_child_named_model_is_not_merged_with_the_whole_model(has_ranks):
    model = nn.Sequential(OrderedDict(model=nn.Tanh(), head=nn.Linear(3, 2)))
    # With ranks, the observer gets the state, which only lists the model's modules.
    observed = SimpleNamespace(named_modules=model.named_modules) if has_ranks else model
    observer = observe(observed, lambda: model(torch.ones(4, 3)).sum())
    assert [found.layer for found in observer.layer_outputs] == ["model", "head"]


def test_view_that_is_later_changed_in_place_keeps_its_whole_gradient():
    # A linear layer returns a view for inputs with three dimensions.
    model, tokens = nn.Linear(3, 2), torch.ones(4, 5, 3)

    def compute_loss():
        output = model(tokens)
        return output.sum() + output.mul_(3).sum()

    observer = observe(model, compute_loss)
    assert [found.gradient for found in observer.layer_outputs] == [(4.0, 4.0)]


def test_gradient_of_a_view_leaves_out_other_uses_of_its_base():
    model, points = nn.Flatten(), torch.ones(4, 5, 3, requires_grad=True) * 2
    observer = observe(model, lambda: model(points).sum() + 3 * points.sum())
    assert [found.gradient for found in observer.layer_outputs] == [(1.0, 1.0)]


def test_batched_gradients_are_not_measured():
    model, points = nn.Linear(3, 2), torch.ones(3, requires_grad=True)

    def compute_loss():
        jacobian = torch.autograd.functional.jacobian(
            model, points, create_graph=True, vectorize=True
        )
        return jacobian.sum()

    observer = observe(model, compute_loss)
    assert [found.gradient for found in observer.layer_outputs] == [None]


def test_dispatch_mode_of_the_script_sees_no_measurement():
    # Selective checkpointing is such a mode, and needs the same calls when it recomputes.
    class Recorder(TorchDispatchMode):
        def __torch_dispatch__(self, function, types, arguments=(), options=None):
            names.add(function.overloadpacket.__name__)
            return function(*arguments, **(options or {}))

    def compute_loss():
        with Recorder():
            return model(points).sum()

    model, points, names = nn.Tanh(), torch.ones(2, 3, requires_grad=True), set()
    observe(model, compute_loss)
    assert names - {"detach"} == {"tanh", "sum"}
