"""A DDP loop in which rank 2 is killed in the first run, and rank 3 raises in the second."""

import os
import signal

import torch
import torch.distributed as dist

dist.init_process_group("gloo")
rank = dist.get_rank()
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(4, 1))
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
done = 0
if os.path.exists("last.pt"):
    done, weights = torch.load("last.pt")
    model.load_state_dict(weights)
    print(f"resumed after step {done}")

for step in range(done + 1, 100):
    optimizer.zero_grad()
    model(torch.ones(2, 4)).sum().backward()
    optimizer.step()
    if os.environ["LOCAL_RANK"] == "0":
        torch.save((step, model.state_dict()), "last.pt")
    dist.barrier()
    if step == 5 and rank == 2:
        os.kill(os.getpid(), signal.SIGKILL)
    if step == 10 and rank == 3:
        raise ValueError("bad label")
