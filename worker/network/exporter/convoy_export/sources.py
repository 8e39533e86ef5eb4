"""Networks from Python files, timm, torchvision and Hugging Face."""
from __future__ import annotations

import contextlib
import importlib.util
import inspect
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest import mock

from torch import Tensor, __version__, nn

from .problems import Refused, explaining, refuse

SIZE = 224
# Of ImageNet, over its three channels.
MEAN, STD = 0.449, 0.226


@dataclass
class Images:
    """What the network takes, as the data section of a job spec says it."""

    channels: int = 3
    height: int = SIZE
    width: int = SIZE
    mean: list[float] | None = None
    std: list[float] | None = None
    interpolation: str | None = None
    resize: int | None = None


@dataclass
class Loaded:
    """A network from wherever it was named."""

    module: nn.Module
    images: Images = field(default_factory=Images)
    # Whether its weights have learnt something, as far as that is known.
    is_trained: bool = False


def load(source: str, classes: int | None, trained: bool, channels: int | None = None) -> Loaded:
    library, _, name = source.partition(":")
    if library in LIBRARIES and name:
        if channels not in (None, 3) and library != "timm":
            refuse(f"{library} models require 3 input channels: use a timm model, or change the first layer in a Python file")
        loaded = LIBRARIES[library](name, classes, trained, channels or 3)
        loaded.is_trained = trained
        return loaded
    if not source.endswith(".py"):
        refuse(f"{source} is neither a Python file nor a library model name, such as timm:resnet50.a1_in1k, torchvision:resnet50 or "
               "hf:facebook/dinov2-small")
    return from_file(Path(source), classes)


def from_file(path: Path, classes: int | None) -> Loaded:
    if not path.is_file():
        refuse(f"{path} does not exist or is not a file")
    # As if Python had been started with it.
    sys.path.insert(0, str(path.resolve().parent))
    spec = importlib.util.spec_from_file_location("convoy_network", path)
    if spec is None or spec.loader is None:
        refuse(f"{path} can't be imported")
    module = importlib.util.module_from_spec(spec)
    sys.modules[spec.name] = module
    # Python's own makes a fixed number of the size of a batch.
    vars(module)["len"] = length
    with explaining(f"{path} can't be imported", path):
        spec.loader.exec_module(module)
    make = getattr(module, "model", None)
    if isinstance(make, nn.Module):
        return Loaded(make)
    if not callable(make):
        own = [value for value in vars(module).values() if inspect.isclass(value) and issubclass(value, nn.Module) and value.__module__ == spec.name]
        takes = "classes" if not own or len(inspect.signature(own[-1]).parameters) else ""
        example = f"def model({takes}): return {own[-1].__name__ if own else 'MyNetwork'}({takes})"
        refuse(f"{path} has no function `model` that returns the network: add `{example}`")
    takes_classes = "classes" in inspect.signature(make).parameters
    if takes_classes and classes is None:
        refuse(f"model() in {path} takes the number of classes: pass it with --classes")
    with explaining("model() failed", path):
        network = make(classes=classes) if takes_classes else make()
    if not isinstance(network, nn.Module):
        refuse(f"model() in {path} returns {type(network).__name__} instead of a torch.nn.Module")
    return Loaded(network)


@contextlib.contextmanager
def ignoring_cuda() -> Iterator[None]:
    """Workers keep all tensors on their device, so `.cuda()` has nothing to do."""
    def stay(self: Any, *_device: Any, **_options: Any) -> Any:
        return self

    with mock.patch.object(Tensor, "cuda", stay), mock.patch.object(nn.Module, "cuda", stay):
        yield


def length(value: Any) -> Any:
    return value.shape[0] if isinstance(value, Tensor) and value.ndim else len(value)


def from_timm(name: str, classes: int | None, trained: bool, channels: int) -> Loaded:
    timm = library("timm")
    options = {"in_chans": channels} if classes is None else {"in_chans": channels, "num_classes": classes}
    network = made(lambda: timm.create_model(name, pretrained=trained, **options), name)
    config = timm.data.resolve_model_data_config(network)
    _, height, width = config["input_size"]
    resize = round(height / config["crop_pct"])
    mean, std = (list(config[name]) if channels == 3 else None for name in ("mean", "std"))
    return Loaded(network, Images(channels, height, width, mean, std, config["interpolation"], resize))


def from_torchvision(name: str, classes: int | None, trained: bool, _channels: int) -> Loaded:
    models = library("torchvision.models")
    builder = made(lambda: models.get_model_builder(name), name)
    # Segmenters would download the weights of their backbone.
    options = {"weights_backbone": None} if "weights_backbone" in inspect.signature(builder).parameters else {}
    network = made(lambda: builder(weights="DEFAULT" if trained else None, **options), name)
    if classes is not None:
        replace_last_layer(network, classes)
    size = 299 if name == "inception_v3" else SIZE
    return Loaded(network, Images(height=size, width=size))


def from_hugging_face(name: str, classes: int | None, trained: bool, _channels: int) -> Loaded:
    transformers = library("transformers")
    # It would report that the last layer is new.
    transformers.logging.set_verbosity_error()
    options = {} if classes is None else {"num_labels": classes}
    config = made(lambda: transformers.AutoConfig.from_pretrained(name, **options), name)
    kind = transformers.AutoModelForImageClassification
    network = made(lambda: kind.from_pretrained(name, config=config, ignore_mismatched_sizes=True) if trained else kind.from_config(config), name)
    return Loaded(network, hugging_face_images(transformers, name))


def hugging_face_images(transformers: Any, name: str) -> Images:
    try:
        processor = transformers.AutoImageProcessor.from_pretrained(name)
    except ImportError as error:
        reason = " ".join(str(error).split())
        refuse(f"the image size and normalisation of {name} can't be read ({reason}); {install_cure('pillow torchvision')}")
    except (OSError, ValueError):  # Not every model says how its images are prepared.
        return Images()
    size = dict(getattr(processor, "crop_size", None) or processor.size)
    shorter = dict(processor.size).get("shortest_edge")
    side = size.get("height") or size.get("shortest_edge") or SIZE
    interpolation = {2: "bilinear", 3: "bicubic"}.get(getattr(processor, "resample", 0))
    return Images(3, side, size.get("width") or side, list(processor.image_mean), list(processor.image_std), interpolation, shorter)


LIBRARIES: dict[str, Callable[[str, int | None, bool, int], Loaded]] = {"timm": from_timm, "torchvision": from_torchvision, "hf": from_hugging_face}


def library(name: str) -> Any:
    try:
        return importlib.import_module(name)
    except ImportError as error:
        package = name.partition(".")[0]
        refuse(f"{package} is not installed for {sys.executable} ({error}); {install_cure(package)}")


def install_cure(packages: str) -> str:
    # Without the version, pip may replace torch with one that the exporter refuses.
    pinned_torch = f"torch=={__version__.partition('+')[0]}"
    return f"run `{sys.executable} -m pip install {pinned_torch} {packages}`, or choose another Python with --python"


def made(make: Callable[[], Any], name: str) -> Any:
    try:
        with explaining(f"{name} can't be loaded", None):
            return make()
    except Refused as refused:
        # So are all errors of downloads.
        if isinstance(refused.__context__, OSError):
            refuse(f"{refused}; to skip the download and use random weights, pass --untrained")
        raise


def last_layer(network: nn.Module, outputs: int, among: Callable[[str], bool]) -> tuple[str, nn.Module] | None:
    """The layer that makes the scores."""
    layers = [(name, layer) for name, layer in network.named_modules() if isinstance(layer, (nn.Linear, nn.Conv2d))]
    fitting = [(name, layer) for name, layer in layers if layer.weight.shape[0] == outputs and among(name)]
    return fitting[-1] if fitting else None


def replace_last_layer(network: nn.Module, classes: int) -> None:
    found = [(name, layer) for name, layer in network.named_modules() if isinstance(layer, (nn.Linear, nn.Conv2d))]
    outputs = found[-1][1].weight.shape[0] if found else 0
    for name, layer in found:
        if layer.weight.shape[0] != outputs or outputs == classes:
            continue
        new: nn.Module
        if isinstance(layer, nn.Linear):
            new = nn.Linear(layer.in_features, classes, bias=layer.bias is not None)
        else:
            new = nn.Conv2d(layer.in_channels, classes, (1, 1), bias=layer.bias is not None)
        parent, _, own = name.rpartition(".")
        setattr(network.get_submodule(parent), own, new)
