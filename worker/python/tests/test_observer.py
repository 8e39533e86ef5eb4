"""The sizes that `convoy replay` shows for each layer are those of what the layer returns."""

from pathlib import Path

import pytest
import torch
from convoy_worker.diagnostics.observer import Observer
from torch import nn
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
        "model": logits,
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
