"""Extends `state.encoding`, which stores nested Python values as JSON and tensors, for a script
with `python.ranks`. It adds two kinds of values: a `torch.device`, and an instance of a class from
the job's code, such as a logger's meter.

The base classes store other objects only as a path, and the receiver substitutes its own object
from that path. That fails for an object that a step has created, which a new rank lacks. Such an
instance is therefore stored as its class's name and its attributes, and rebuilt when decoding.
"""

import sys
from typing import Any

import torch

from convoy_worker.objects.kinds import is_job_class
from convoy_worker.process.errors import StateMismatch
from convoy_worker.ranks.state_parts import has_own_state, is_script_object
from convoy_worker.state.encoding import Decoder, Encoder


class RankEncoder(Encoder):
    def encode_object(self, value: Any, path: str) -> list[Any]:
        if isinstance(value, torch.device):
            return ["device", str(value)]
        kind = type(value)
        # An object has its *own state* if its class defines `state_dict` and `load_state_dict`. The
        # base class saves it through those methods. The last condition excludes a class that the
        # decoder could not find by name or instantiate, such as one defined inside a function.
        if (
            is_script_object(value)
            and not has_own_state(value)
            and find_class(kind.__module__, kind.__name__) is kind
        ):
            return ["instance", kind.__module__, kind.__name__, self.encode(vars(value), path)]
        return super().encode_object(value, path)


class RankDecoder(Decoder):
    def decode(self, encoded: Any) -> Any:
        match encoded:
            case ["device", name]:
                return torch.device(name)
            case ["instance", module, name, attributes]:
                kind = find_class(module, name)
                if kind is None:
                    raise StateMismatch(
                        f"the saved state contains a {module}.{name}, but no such class is "
                        "imported",
                        hint="import it at the top of the script",
                    )
                # Skip `__init__`, whose arguments are not stored.
                instance: Any = object.__new__(kind)
                vars(instance).update(self.decode(attributes))
                return instance
        return super().decode(encoded)


def find_class(module: str, name: str) -> type | None:
    """Returns the named class if it is part of the job's code and its instances can be rebuilt from
    their attributes alone; otherwise None. Never imports a module.
    """
    kind = getattr(sys.modules.get(module), "__dict__", {}).get(name)
    if not isinstance(kind, type) or not is_job_class(kind):
        return None
    constructor: object = kind.__new__
    return kind if constructor is object.__new__ else None
