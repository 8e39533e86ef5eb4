"""Repeats a job of tiny.py in a plain loop, on the batches that it printed, and compares the
results.
"""

import json
import re
from pathlib import Path

import torch
import train
from safetensors.torch import load_file

summary = json.loads(Path("summary.json").read_text())
batches = dict(re.findall(r"batch of step (\d+): (\[.*?\])", Path(summary["logs"][0]).read_text()))
model, dataset = train.model(), train.dataset(noise=0.0)
optimizer, scheduler = train.optimizer(model, 20)
for step in range(20):
    batch = torch.utils.data.default_collate(
        [dataset[index] for index in json.loads(batches[str(step)])]
    )
    optimizer.zero_grad()
    train.quiet_loss(model, batch, None).backward()
    torch.nn.utils.clip_grad_norm_(model.parameters(), 0.5)
    optimizer.step()
    scheduler.step()

fetched = train.model()
fetched.load_state_dict(load_file("model.safetensors"), strict=True)
torch.testing.assert_close(fetched.state_dict(), model.state_dict())
print(
    "largest difference:",
    max(
        (fetched.state_dict()[name] - tensor).abs().max().item()
        for name, tensor in model.state_dict().items()
    ),
)

expected = train.evaluate(
    model.eval(), torch.utils.data.default_collate(list(train.validation_dataset()))
)
correct, count = expected["accuracy"]
torch.testing.assert_close(
    torch.tensor([summary["test_loss"], summary["test_accuracy"]]),
    torch.stack([expected["loss"], correct / count]),
)
