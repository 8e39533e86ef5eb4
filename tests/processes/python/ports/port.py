import torch
from parts import Spots, groups, network
from torch.optim.swa_utils import AveragedModel, get_ema_multi_avg_fn


def dataset():
    return Spots()


def model():
    net = network()
    ema = AveragedModel(net, multi_avg_fn=get_ema_multi_avg_fn(0.9))
    return torch.nn.ModuleDict({"net": net, "ema": ema})


def optimizer(model, steps):
    adam = torch.optim.AdamW(groups(model.net), 0.01, weight_decay=0.05)
    decay = torch.optim.lr_scheduler.MultiStepLR(adam, [2, 140])
    return adam, {"scheduler": decay, "interval": "epoch"}


def loss(model, batch, progress):
    images, labels = batch
    return torch.nn.functional.cross_entropy(model.net(images), labels, label_smoothing=0.1)


def after_step(model, progress):
    model.ema.update_parameters(model.net)
