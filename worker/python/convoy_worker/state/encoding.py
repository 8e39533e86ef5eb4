"""Encodes nested Python values, such as an optimizer's state, as a dict of named tensors, one of
which holds JSON. Checkpoints use this instead of pickle, so that loading them runs no code.
"""

import json
import sys
from collections import Counter, deque
from typing import Any

import torch
from torch import Tensor
from torch.optim import Optimizer

from convoy_worker.objects.kinds import JSON_TYPES
from convoy_worker.process.errors import StateMismatch
from convoy_worker.tensors.packing import DTYPE_NAMES, Tensors, from_text, host_bytes, to_text

ROOT = "state"
JSON_NAME = f"{ROOT}.json"


def unique_path(path: str, uses: Counter[str]) -> str:
    """Numbers the objects that are stored with the same path, as the keys of a dict are."""
    uses[path] += 1
    return path if uses[path] == 1 else f"{path}#{uses[path]}"


class Encoder:
    """Encodes `value` into `self.tensors`. A value that JSON can't represent becomes a list whose
    first item names its kind.
    """

    def __init__(self, value: Any) -> None:
        self.tensors: Tensors = {}
        # Functions and other objects are not stored, only listed here by *path*: the keys and
        # indexes that lead to them, such as `state.schedulers.0.anneal_func`. When decoding, the
        # receiver substitutes its own object from the same path.
        self.objects: dict[str, Any] = {}
        self.path_uses: Counter[str] = Counter()
        self.tensors[JSON_NAME] = from_text(self.to_json(value))

    def to_json(self, value: Any) -> str:
        return json.dumps(self.encode(value, ROOT), check_circular=False)

    def encode(self, value: Any, path: str) -> Any:
        if type(value) in JSON_TYPES:
            return value
        if isinstance(value, dict):
            return self.encode_dict(value, path)
        if isinstance(value, Tensor):
            return self.encode_tensor(value, path)
        for kind in (list, tuple, set, deque):
            if isinstance(value, kind):
                # Sort a set, since its order may differ between processes.
                ordered = sorted(value, key=repr) if kind is set else value
                items = [self.encode(item, f"{path}.{index}") for index, item in enumerate(ordered)]
                return [kind.__name__, items, getattr(value, "maxlen", None)]
        if isinstance(value, bytes):
            return ["bytes", value.hex()]
        numpy = sys.modules.get("numpy")
        if numpy and isinstance(value, numpy.ndarray | numpy.generic) and not value.dtype.hasobject:
            return ["numpy", value.tobytes().hex(), value.dtype.str, value.shape]
        return self.encode_object(value, path)

    def encode_dict(self, value: dict[Any, Any], path: str) -> list[Any]:
        items = []
        for key, item in value.items():
            # A fast path, since a script with ranks encodes hundreds of entries in every step.
            if type(key) is str and type(item) in JSON_TYPES:
                items.append([key, item])
            else:
                items.append([self.encode(key, path), self.encode(item, f"{path}.{key}")])
        return ["counter" if isinstance(value, Counter) else "dict", items]

    def encode_object(self, value: Any, path: str) -> list[Any]:
        self.objects[unique_path(path, self.path_uses)] = value
        # An object may have a state of its own, like the scheduler inside a warm-up scheduler.
        state = None
        if hasattr(value, "load_state_dict") and not isinstance(value, type | Optimizer):
            state = self.encode(value.state_dict(), path)
        return ["object", path, state]

    def encode_tensor(self, tensor: Tensor, path: str) -> list[Any]:
        # If the path is already taken, a number makes the name unique.
        name = f"{path}.{len(self.tensors)}" if path in self.tensors else path
        # A dtype that checkpoints can't hold is stored as raw bytes.
        self.tensors[name] = tensor if tensor.dtype in DTYPE_NAMES else host_bytes(tensor)
        # Store the strides, because they select the kernel and so can change the result of an
        # update.
        strides = (tensor if tensor.is_contiguous() else torch.empty_like(tensor)).stride()
        return [
            "tensor",
            name,
            str(tensor.dtype).removeprefix("torch."),
            tensor.shape,
            strides,
            tensor.is_cpu,
        ]


class Decoder:
    """The inverse of `Encoder`. The values share no memory with `tensors`."""

    def __init__(self, tensors: Tensors, device: torch.device, objects: dict[str, Any]) -> None:
        """Decodes `tensors` into `self.value`. `objects` is the receiver's `Encoder.objects`."""
        self.tensors, self.device, self.objects = tensors, device, objects
        self.path_uses: Counter[str] = Counter()
        # Objects and their stored states. The caller loads these only after accepting the whole
        # state.
        self.object_states: list[tuple[Any, Any]] = []
        self.value = self.decode(json.loads(to_text(tensors[JSON_NAME])))

    def load_object_states(self) -> None:
        for owner, state in self.object_states:
            owner.load_state_dict(state)

    def decode(self, encoded: Any) -> Any:
        match encoded:
            case ["tensor", name, dtype, shape, strides, is_cpu]:
                tensor = torch.empty_strided(
                    shape,
                    strides,
                    dtype=getattr(torch, dtype),
                    device="cpu" if is_cpu else self.device,
                )
                return tensor.copy_(self.tensors[name].view(tensor.dtype).view(shape))
            case ["dict" | "counter" as kind, items]:
                mapping = {self.decode(key): self.decode(item) for key, item in items}
                return mapping if kind == "dict" else Counter(mapping)
            case ["deque", items, max_length]:
                return deque(map(self.decode, items), max_length)
            case ["list" | "tuple" | "set" as kind, items, _]:
                return {"list": list, "tuple": tuple, "set": set}[kind](map(self.decode, items))
            case ["bytes", digits]:
                return bytes.fromhex(digits)
            case ["numpy", digits, dtype, shape]:
                array = sys.modules["numpy"].frombuffer(bytearray.fromhex(digits), dtype)
                # Indexing with `()` turns a 0-dimensional array back into a scalar.
                return array.reshape(shape)[()]
            case ["object", stored_path, state]:
                path = unique_path(stored_path, self.path_uses)
                if path not in self.objects:
                    raise StateMismatch(
                        f"{path} can't be stored without pickle",
                        hint="use only tensors, numbers, strings, lists and dicts",
                    )
                if state is not None:
                    self.object_states.append((self.objects[path], self.decode(state)))
                return self.objects[path]
        return encoded
