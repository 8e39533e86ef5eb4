"""Schedulers advance when their options say so, or a message says why they don't."""

from pathlib import Path

import pytest
from support.groups import Group, ScriptFailed
from support.projects import assert_contains, read_script

OPTIMIZER = """
schedulers = torch.optim.lr_scheduler
def optimizer(model, steps):
    sgd = torch.optim.SGD(model.parameters(), 0.1)
    return sgd, {options}"""

WRONG_OPTIONS = {
    "'every': 2": "unknown key 'every'",
    "'interval': 'batch'": "not 'batch'",
    "'frequency': '2'": "not '2'",
    "'frequency': 0": "not 0",
}

# Like timm's schedulers, it is told the epoch. It reports the first one by failing.
TIMM_SCHEDULER = """
class Told(torch.optim.lr_scheduler.ExponentialLR):
    t_in_epochs, step_update = True, None
    def step(self, epoch=0):
        assert not epoch, f'told epoch {epoch}'
torch.optim.lr_scheduler.ExponentialLR = Told
def main():"""


def with_options(project, options):
    return project.tiny(OPTIMIZER.format(options=options))


@pytest.mark.parametrize("option", WRONG_OPTIONS)
def test_wrong_option_is_named(project, option):
    with_options(project, f"{{'scheduler': schedulers.ConstantLR(sgd), {option}}}")
    assert_contains(project.error(), WRONG_OPTIONS[option])


def test_plateau_that_counts_steps_advances_at_the_nearest_evaluation(project):
    options = "{'scheduler': schedulers.ReduceLROnPlateau(sgd), 'interval': 'step', 'frequency': 9}"
    assert_contains(with_options(project, options).warnings(), "every 10 steps instead of every 9")


def test_monitor_of_another_scheduler_gets_a_warning(project):
    with_options(project, "{'scheduler': schedulers.ConstantLR(sgd), 'monitor': 'accuracy'}")
    assert_contains(project.warnings(), '"monitor" has no effect on ConstantLR')


@pytest.mark.usefixtures("lightning")
def test_long_timm_scheduler_is_told_lightning_epochs_in_a_job_of_steps(project):
    script = read_script("lightning_main.py").replace("def main():", TIMM_SCHEDULER)
    Path("train.py").write_text(script)
    project.set(
        python={"main": True, "ranks": True, "arguments": ["--lr=0.1", "--max-steps=10"]},
        training={"steps": 10, "global_batch": 6, "data_shards": 2},
    )
    group = Group(project).train(3)
    with pytest.raises(ScriptFailed, match="told epoch 1"):
        group.step()
