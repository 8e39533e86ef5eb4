"""A loop with Accelerate in the "step" form. Appended code may redefine its functions."""

import torch
from accelerate import Accelerator, InitProcessGroupKwargs
from torch import nn


def dataset():
    points = torch.randn(80, 8, generator=torch.Generator().manual_seed(0))
    return torch.utils.data.TensorDataset(points, points[:, :4].argmax(1))


def new_accelerator(**options):
    return Accelerator(kwargs_handlers=[InitProcessGroupKwargs()], **options)


def setup(accumulated=3, precision="no", learning_rate=0.2):
    accelerator = new_accelerator(
        gradient_accumulation_steps=accumulated, mixed_precision=precision
    )
    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(8, 8, bias=False), nn.BatchNorm1d(8), nn.Linear(8, 4))
    sgd = torch.optim.SGD(model.parameters(), learning_rate, momentum=0.5)
    decay = torch.optim.lr_scheduler.LambdaLR(sgd, lambda count: 0.98**count)
    model, sgd, decay = accelerator.prepare(model, sgd, decay)
    return {"accelerator": accelerator, "model": model, "sgd": sgd, "decay": decay, "seen": []}


def step(state, batch, progress):
    accelerator = state["accelerator"]
    # Rank 1 sets the trigger in one step, and all ranks see it in the next.
    is_triggered = accelerator.check_trigger()
    if accelerator.process_index == 1 and progress.step % 2:
        accelerator.set_trigger()
    was_synchronised = accelerator.sync_gradients
    with accelerator.accumulate(state["model"]):
        scores = state["model"](batch[0])
        loss = nn.functional.cross_entropy(scores, batch[1])
        accelerator.backward(loss)
        if accelerator.sync_gradients:
            accelerator.clip_grad_norm_(state["model"].parameters(), 0.5)
        state["sgd"].step()
        state["decay"].step()
        state["sgd"].zero_grad()
    state["seen"] += [
        float(is_triggered),
        float(was_synchronised),
        float(accelerator.is_main_process),
        state["decay"].get_last_lr()[0],
        accelerator.reduce(loss.detach(), "mean").item(),
        *accelerator.gather(loss.detach()).tolist(),
        *accelerator.gather_for_metrics(batch[1]).tolist(),
        *accelerator.gather_for_metrics([accelerator.process_index]),
    ]
    return loss
