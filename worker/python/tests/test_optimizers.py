"""Optimizers from outside torch keep their state in other ways than its own do."""

import torch
from convoy_worker.state.optimization import with_own_settings


def test_optimizer_may_keep_the_gradient_without_copying_it(project):
    code = """
class Corrected(torch.optim.Optimizer):
    @torch.no_grad()
    def step(self):
        for weight in self.param_groups[0]['params']:
            state = self.state[weight]
            weight -= 0.1 * (2 * weight.grad - state.get('previous', 0))
            state['previous'] = weight.grad
def optimizer(model, steps):
    return Corrected(model.layers.parameters(), {'lr': 0.1})"""
    assert project.tiny(code).validate()["train_samples"] == 80


def test_fork_keeps_a_step_count_that_is_stored_in_the_parameter_group():
    weights = [torch.nn.Parameter(torch.ones(1))]
    parent = torch.optim.SGD(weights, 0.1)
    parent.param_groups[0]["step"] = 7
    state = with_own_settings(torch.optim.SGD(weights, 0.2), parent.state_dict())
    (group,) = state["param_groups"]
    assert (group["lr"], group["step"]) == (0.2, 7)
