"""Run by torchrun: trains `train.py`, and compares each rank with what Convoy's has saved."""

import json
import os
import sys
import types

import torch
import train

SHARD_SIZE = 4
MAX_DISTANCE = 1e-5

rank = int(os.environ["RANK"])
size = int(os.environ["WORLD_SIZE"])
ours = torch.load(f"data/rank-{rank}.pt")
data = train.dataset()
state = train.setup(**json.loads(sys.argv[1]))
for step in range(ours["steps"]):
    start = (step * size + rank) * SHARD_SIZE % len(data)
    train.step(state, data[start : start + SHARD_SIZE], types.SimpleNamespace(step=step))
theirs = {"model": state["model"].state_dict(), "seen": state["seen"], "steps": ours["steps"]}
torch.testing.assert_close(ours, theirs, rtol=0, atol=MAX_DISTANCE)
torch.distributed.barrier()
torch.distributed.destroy_process_group()
