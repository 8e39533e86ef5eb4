"""Trains any timm model on a folder of images, with the flags of timm's training script.

    pip install timm
    convoy run imagenet.toml --workers 8 --gpus --set python.arguments.data-dir=/data/imagenet
    convoy fetch imagenet-1 --best --out model.safetensors

With `--model-ema`, the average is validated and fetched. Either way, timm loads the file:

    timm.create_model("resnet50", num_classes=1000, checkpoint_path="model.safetensors")
"""

import argparse
import functools
from pathlib import Path
from typing import Any

import timm
import torch
from timm.data import ImageDataset, Mixup, create_transform, resolve_model_data_config
from timm.optim import create_optimizer_v2
from timm.scheduler import create_scheduler_v2
from timm.utils import ModelEmaV3, ParseKwargs
from torch import Tensor, nn
from torch.nn.functional import cross_entropy

Batch = tuple[Tensor, Tensor]

# The flags of timm whose work Convoy does, and what replaces each.
REPLACED_FLAGS = {
    "--epochs": "set training.epochs",
    "--batch-size": "set training.global_batch to the batch size times training.data_shards",
    "-b": "set training.global_batch to the batch size times training.data_shards",
    "--workers": "set training.data_threads",
    "-j": "set training.data_threads",
    "--seed": "set training.seed",
    "--clip-grad": "set python.clip_norm",
    "--output": "set checkpoints.folder",
    "--resume": "use `convoy run --resume`",
}


def parse_arguments() -> argparse.Namespace:
    # With abbreviations, an unsupported flag could be taken for a longer one.
    parser = argparse.ArgumentParser(allow_abbrev=False, usage=argparse.SUPPRESS)
    add = parser.add_argument
    add("--data-dir", type=Path, required=True)
    add("--train-split", default="train")
    add("--val-split", default="val")
    add("--model", default="resnet50")
    add("--model-kwargs", nargs="*", default={}, action=ParseKwargs)
    add("--pretrained", action="store_true")
    add("--num-classes", type=int)
    add("--drop", type=float, default=0.0)
    add("--drop-path", type=float)
    add("--img-size", type=int)
    add("--crop-pct", type=float)
    add("--aa", help="RandAugment or another policy, such as rand-m9-mstd0.5-inc1")
    add("--color-jitter", type=float, default=0.4)
    add("--reprob", type=float, default=0.0)
    add("--mixup", type=float, default=0.0)
    add("--cutmix", type=float, default=0.0)
    add("--smoothing", type=float, default=0.1)
    add("--opt", default="sgd")
    add("--lr", type=float, required=True)
    add("--momentum", type=float, default=0.9)
    add("--weight-decay", type=float, default=2e-5)
    add("--sched", choices=["cosine"], default="cosine")
    add("--sched-on-updates", action="store_true")
    add("--warmup-epochs", type=int, default=5)
    add("--warmup-lr", type=float, default=1e-5)
    add("--min-lr", type=float, default=0.0)
    add("--model-ema", action="store_true")
    add("--model-ema-decay", type=float, default=0.9998)
    add("--model-ema-warmup", action="store_true")
    add("--amp", action="store_true")
    add("--amp-dtype", choices=["float16", "bfloat16"], default="float16")
    add("--torchcompile", nargs="?", const="inductor", metavar="BACKEND")

    parsed, unknown = parser.parse_known_args()
    for argument in unknown:
        flag = argument.partition("=")[0]
        if flag in REPLACED_FLAGS:
            parser.error(f"{flag} is not supported: {REPLACED_FLAGS[flag]} instead")
    if unknown:
        parser.error(f"not supported: {' '.join(unknown)}")
    if parsed.amp and parsed.amp_dtype == "float16":
        parser.error('--amp needs --amp-dtype bfloat16; for float16, set training.precision="f16"')
    return parsed


args = parse_arguments()


class Averaged(nn.Module):
    """A network and the moving average of its weights.

    `convoy fetch` writes only the tensors at the top level of the `state_dict`, so the average has
    timm's names there. The trained weights are a nested dict, which checkpoints keep too. The
    warning of `convoy validate` that `convoy fetch` leaves them out is therefore expected.
    """

    def __init__(self, network: nn.Module) -> None:
        super().__init__()
        self.network = network
        self.ema = ModelEmaV3(network, args.model_ema_decay, use_warmup=args.model_ema_warmup)
        self.ema.requires_grad_(False)

    def forward(self, images: Tensor) -> Tensor:
        return self.network(images) if self.training else self.ema(images)

    def state_dict(self, **options: Any) -> dict[str, Any]:
        entries = self.ema.module.state_dict(**options)
        entries["trained"] = self.network.state_dict(**options)
        return entries

    def load_state_dict(self, entries: dict[str, Any]) -> None:
        average = dict(entries)
        self.network.load_state_dict(average.pop("trained"))
        self.ema.module.load_state_dict(average)


def create_network(pretrained: bool) -> nn.Module:
    return timm.create_model(
        args.model,
        pretrained=pretrained,
        num_classes=args.num_classes,
        drop_rate=args.drop,
        drop_path_rate=args.drop_path,
        **args.model_kwargs,
    )


@functools.cache
def preprocessing() -> dict[str, Any]:
    """The model's input size, normalisation, interpolation and crop, unless flags override them."""
    return resolve_model_data_config(create_network(pretrained=False), vars(args))


def dataset() -> ImageDataset:
    transform = create_transform(
        **preprocessing() | {"interpolation": "random"},
        is_training=True,
        auto_augment=args.aa,
        color_jitter=args.color_jitter,
        re_prob=args.reprob,
        re_mode="pixel",
    )
    return ImageDataset(str(args.data_dir / args.train_split), transform=transform)


def validation_dataset() -> ImageDataset:
    transform = create_transform(**preprocessing())
    return ImageDataset(str(args.data_dir / args.val_split), transform=transform)


def model() -> nn.Module:
    network = create_network(args.pretrained)
    result = Averaged(network) if args.model_ema else network
    if args.torchcompile:
        # In place, so that the weights keep their names, and after the average has made its copy.
        network.compile(backend=args.torchcompile)
    return result


def optimizer(model: nn.Module, steps: int, epochs: int, steps_per_epoch: int) -> tuple[Any, Any]:
    network = model.network if args.model_ema else model
    result = create_optimizer_v2(network, args.opt, args.lr, args.weight_decay, args.momentum)
    scheduler, _ = create_scheduler_v2(
        result,
        args.sched,
        num_epochs=epochs,
        warmup_epochs=args.warmup_epochs,
        warmup_lr=args.warmup_lr,
        min_lr=args.min_lr,
        step_on_epochs=not args.sched_on_updates,
        updates_per_epoch=steps_per_epoch,
    )
    return result, scheduler


def predict(model: nn.Module, images: Tensor) -> Tensor:
    if not args.amp:
        # A disabled autocast would override training.precision.
        return model(images).float()
    with torch.autocast(images.device.type, torch.bfloat16):
        return model(images).float()


def loss(model: nn.Module, batch: Batch, progress: Any) -> Tensor:
    images, labels = batch
    if args.mixup > 0 or args.cutmix > 0:
        network = model.network if args.model_ema else model
        mix = Mixup(args.mixup, args.cutmix, label_smoothing=0, num_classes=network.num_classes)
        # Mixup works in place, and Convoy may compute a batch again.
        images, labels = mix(images.clone(), labels)
    return cross_entropy(predict(model, images), labels, label_smoothing=args.smoothing)


def after_step(model: nn.Module, progress: Any) -> None:
    if args.model_ema:
        model.ema.update(model.network, step=progress.step + 1)


def evaluate(model: nn.Module, batch: Batch) -> dict[str, Tensor]:
    images, labels = batch
    logits = predict(model, images)
    guesses = logits.topk(min(5, logits.shape[1])).indices
    is_right = guesses == labels[:, None]
    return {
        "loss": cross_entropy(logits, labels),
        "accuracy": is_right[:, 0].float().mean(),
        "top5": is_right.any(dim=1).float().mean(),
    }
