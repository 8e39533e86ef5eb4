"""A plain loop, for one process or for torchrun."""

import os
from pathlib import Path

import torch
from parts import Spots, groups, network
from torch.optim.swa_utils import AveragedModel, get_ema_multi_avg_fn
from torch.utils.data import DataLoader, DistributedSampler

data, net = Spots(), network()
model, sampler = net, None
if "RANK" in os.environ:
    torch.distributed.init_process_group("gloo")
    model, sampler = torch.nn.parallel.DistributedDataParallel(net), DistributedSampler(data)
loader = DataLoader(data, 4, shuffle=sampler is None, sampler=sampler, num_workers=2)
ema = AveragedModel(net, multi_avg_fn=get_ema_multi_avg_fn(0.9))
adam = torch.optim.AdamW(groups(net), 0.01, weight_decay=0.05)
decay = torch.optim.lr_scheduler.MultiStepLR(adam, [2, 140])
Path("runs").mkdir(exist_ok=True)
for epoch in range(150):
    for images, labels in loader:
        loss = torch.nn.functional.cross_entropy(model(images), labels, label_smoothing=0.1)
        adam.zero_grad()
        loss.backward()
        torch.nn.utils.clip_grad_norm_(net.parameters(), 50.0)
        adam.step()
        ema.update_parameters(net)
    decay.step()
    torch.save(net.state_dict(), "runs/last.pt")
    Path("notes.txt").write_text(f"epoch {epoch}")
