"""A DDP loop with random data and dropout, which prints a hash of its weights.

With the argument `hang`, rank 1 hangs in the first run, in C code that holds the GIL. With
`compile`, the optimizer's step is compiled.
"""

import ctypes
import hashlib
import os
import sys

import torch
import torch.distributed as dist
from torch import nn

dist.init_process_group("gloo")
rank = dist.get_rank()
torch.manual_seed(rank)
layers = nn.Sequential(nn.Linear(4, 8), nn.Dropout(0.5), nn.Linear(8, 1))
model = nn.parallel.DistributedDataParallel(layers)
optimizers = [torch.optim.Adam(layers[0].parameters()), torch.optim.SGD(layers[2].parameters())]
loader = torch.utils.data.DataLoader(torch.randn(80, 4), 4, shuffle=True, num_workers=1)
hangs = "hang" in sys.argv and rank == 1 and os.environ["CONVOY_RESTART_COUNT"] == "0"


def update():
    for optimizer in optimizers:
        optimizer.step()


if "compile" in sys.argv:
    torch._dynamo.config.error_on_recompile = True
    update = torch.compile(optimizers[0].step, backend="eager")

for step, batch in enumerate(loader):
    if hangs and step == 12:
        ctypes.PyDLL(None).pause()
    model.zero_grad()
    model(batch).square().mean().backward()
    update()

if rank == 0:
    weights = [parameter.tolist() for parameter in model.parameters()]
    print("weights", hashlib.sha256(repr(weights).encode()).hexdigest())
dist.destroy_process_group()
