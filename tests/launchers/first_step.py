"""The peer in test_slurm.py: one step of a small network under DDP, started by torchrun."""

import torch
from torch import distributed, nn

distributed.init_process_group("gloo")
layers = nn.Sequential(nn.Conv2d(1, 8, 3), nn.ReLU(), nn.Flatten(), nn.Linear(8 * 10 * 10, 4))
model = nn.parallel.DistributedDataParallel(layers)
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
nn.functional.cross_entropy(model(torch.rand(16, 1, 12, 12)), torch.arange(16) % 4).backward()
optimizer.step()
if distributed.get_rank() == 0:
    print("step 1 is done", flush=True)
distributed.destroy_process_group()
