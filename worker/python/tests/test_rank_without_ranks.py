"""Without ranks, `get_rank()` is 0 for every data shard, unlike under DDP."""

from support.projects import assert_contains


def test_loss_that_reads_the_rank_gets_a_warning(project):
    code = """
plain_loss = loss
def loss(model, batch, progress):
    torch.manual_seed(progress.step * 100 + torch.distributed.get_rank())
    return plain_loss(model, batch, progress)"""
    warnings = project.tiny(code).warnings()
    assert_contains(warnings, "get_rank() in train.py:", "is 0 for all 4", "python.ranks = true")


def test_rank_may_be_read_outside_the_loss(project):
    code = "def after_step(model, progress):\n    torch.distributed.get_rank()"
    assert project.tiny(code).warnings() == ""
