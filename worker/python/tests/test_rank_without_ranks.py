"""Without ranks, `get_rank()` is 0 for every data shard, unlike under DDP."""

import pytest
from support.projects import assert_contains


def test_loss_that_reads_the_rank_is_refused(project):
    code = """
plain_loss = loss
def loss(model, batch, progress):
    torch.manual_seed(progress.step * 100 + torch.distributed.get_rank())
    return plain_loss(model, batch, progress)"""
    refusal = project.tiny(code).refusal()
    assert_contains(refusal, "get_rank() in train.py:", "is 0 for all 4", "python.ranks = true")


def test_rank_may_be_read_outside_the_loss(project):
    code = "def after_step(model, progress):\n    torch.distributed.get_rank()"
    assert project.tiny(code).findings() == ""


@pytest.mark.parametrize("reads_rank", [False, True])
def test_long_compiled_model_is_refused_only_if_it_reads_the_rank(project, reads_rank):
    code = f"""
class Ranked(Network):
    def forward(self, points, indexes):
        return self.layers(points) + (torch.distributed.get_rank() if {reads_rank} else 0)
def model():
    return torch.compile(Ranked(0.0), backend='aot_eager')"""
    assert ("get_rank()" in project.tiny(code).refusal()) == reads_rank


def test_rank_that_torch_reads_for_itself_is_not_refused(project):
    code = """
plain_loss = loss
def loss(model, batch, progress):
    torch.utils.data.DistributedSampler(batch, num_replicas=1)
    return plain_loss(model, batch, progress)"""
    assert project.tiny(code).findings() == ""
