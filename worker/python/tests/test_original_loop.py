"""A ported script is refused if its code shows that it trained on other batches."""

import pytest

LOOP = """
from torch.utils.data import DataLoader
if __name__ == "__main__":
    for batch in {}:
        loss(net, batch, None).backward()
"""
SAMPLER = "def sampler(dataset): return range(len(dataset))"


@pytest.mark.parametrize(
    ("loader", "is_refused"),
    [
        ("DataLoader(dataset(), 4)", True),
        ("DataLoader(dataset(), 4, shuffle=False), DataLoader(test_set, 4)", True),
        ("DataLoader(dataset(), 4, True), DataLoader(other, 4)", False),
        ("DataLoader(dataset(), **options)", False),
        ("DataLoader(validation_dataset(), 4)", False),
    ],
)
def test_loader_that_keeps_its_order_is_refused(project, loader, is_refused):
    refusal = project.tiny(LOOP.format(loader)).refusal()
    assert ("unshuffled_data" in refusal) == is_refused


@pytest.mark.parametrize(("loaded", "is_refused"), [("points", True), ("range(9)", False)])
def test_loader_without_its_loop_is_refused_if_it_has_the_dataset(project, loaded, is_refused):
    loader = f"loader = torch.utils.data.DataLoader({loaded})"
    project.tiny("points = dataset()", loader, "def dataset(): return points")
    assert ("unshuffled_data" in project.refusal()) == is_refused


def test_sampler_of_the_hint_ends_the_refusal(project):
    loop = LOOP.format("DataLoader(dataset(), 4)")
    assert SAMPLER in project.tiny(loop).refusal()
    assert project.tiny(loop, SAMPLER).set(python={"sampler": True}).refusal() == ""


def accumulating(project, layer="Identity", samples=32):
    code = f"""
ACCUM_STEPS, BATCH_SIZE = 4, 4
def dataset():
    return torch.linspace(0, 1, {samples}).view(-1, 1)
def model():
    return torch.nn.Sequential(torch.nn.Linear(1, 2), torch.nn.{layer}(2))
def optimizer(model, steps):
    return torch.optim.SGD(model.parameters(), 0.1)
def loss(model, batch, progress):
    return model(batch).square().mean()
del validation_dataset, evaluate"""
    return project.tiny(code).set(training={"global_batch": 16, "data_shards": 4})


@pytest.mark.parametrize(("samples", "is_refused"), [(80, False), (88, True)])
def test_short_step_of_accumulated_batches_is_refused(project, samples, is_refused):
    accumulating(project, samples=samples).set(training={"short_last_batch": True})
    assert ("short_last_step" in project.refusal()) == is_refused
    assert project.set(training={"drop_last": True}).refusal() == ""


def test_accumulated_batches_that_the_spec_joins_are_refused(project):
    assert "gets 16 samples" in accumulating(project).set(training={"data_shards": 1}).refusal()


def test_accumulation_through_data_shards_is_refused_with_batch_norm(project):
    assert "BatchNorm" in accumulating(project, "BatchNorm1d").refusal()
