"""Gives PyTorch the stand-in's GPUs, so that its steps are counted as Convoy's are.

Import it before torch, in a process with the variables of `StandIn::python_environment`.
"""

import ctypes
import functools
import importlib
import importlib.util
import os
import warnings
from pathlib import Path
from types import SimpleNamespace
from typing import Any

# `c10::DeviceType::CUDA`.
_CUDA_DEVICE_TYPE = 1


def _load() -> ctypes.CDLL:
    package = importlib.util.find_spec("torch")
    if package is None or package.origin is None:
        raise ImportError("the GPU stand-in needs torch 2.11.0 for CUDA")
    # Workers get the first library of this name, the stand-in's. PyTorch needs more symbols to
    # load.
    ctypes.CDLL("libnccl.so.2")
    ctypes.CDLL(
        str(Path(package.origin).parents[1] / "nvidia/nccl/lib/libnccl.so.2"), ctypes.RTLD_GLOBAL
    )
    # PyTorch links to the real library, so that comes first, and the stand-in replaces its kernels.
    ctypes.CDLL(str(Path(package.origin).parent / "lib/libtorch_cuda.so"))
    stand_in = ctypes.CDLL(os.environ["GPU_STAND_IN_LIBRARY"])
    # It would ask CUDA's runtime for devices, which the stand-in does not replace.
    vars(importlib.import_module("torch.cuda"))["_lazy_init"] = lambda: None
    return stand_in


_STAND_IN = _load()


def replace_runtime() -> None:
    """Answers what a worker asks `torch.cuda`, which would call CUDA's runtime."""
    pid = os.getpid()
    torch = importlib.import_module("torch")
    # For the driver, all of libtorch's streams are the default one.
    stream_type = type("Stream", (torch.Stream,), {"cuda_stream": 0})

    def current_stream(device: Any = None) -> Any:
        stream = torch.accelerator.current_stream(device)
        return stream_type(stream.stream_id, stream.device_index, stream.device_type)

    vars(importlib.import_module("torch.cuda")).update(
        is_available=lambda: True,
        is_initialized=lambda: os.getpid() == pid,
        is_current_stream_capturing=lambda: False,
        device_count=_device_count,
        current_device=lambda: 0,
        empty_cache=lambda: None,
        memory_stats_as_nested_dict=lambda: torch._C._accelerator_getDeviceStats(0),
        reset_accumulated_memory_stats=lambda: torch._C._accelerator_resetAccumulatedStats(0),
        synchronize=lambda device=None: torch.accelerator.synchronize(),
        # These go through libtorch's interface for any accelerator.
        Stream=stream_type,
        stream=lambda stream: stream,
        current_stream=current_stream,
        manual_seed=lambda seed: _STAND_IN.stand_in_seed(ctypes.c_uint64(seed)),
        default_generators=[
            SimpleNamespace(
                get_state=_save_generator, set_state=_STAND_IN.stand_in_restore_generator
            )
        ],
        default_stream=lambda: torch.Stream(
            stream_id=0, device_index=0, device_type=_CUDA_DEVICE_TYPE
        ),
        get_device_properties=lambda _device: SimpleNamespace(
            name="Stand-in GPU", major=8, minor=0, total_memory=_total_memory()
        ),
        set_device=lambda _device: None,
    )
    load_library = torch.ops.load_library

    def load_and_replace_kernels(path: str) -> None:
        load_library(path)
        if hasattr(torch.ops.torchvision, "roi_align"):
            _replace_torchvision_kernels()

    torch.ops.load_library = load_and_replace_kernels


@functools.cache
def _replace_torchvision_kernels() -> object:
    """Has the CPU compute Mask R-CNN's operators, except the backward pass, which Convoy replaces.
    The kernels last as long as the result, which the cache keeps alive.
    """
    torch = importlib.import_module("torch")

    def on_host(name: str, *arguments: Any) -> Any:
        copies = [value.cpu() if torch.is_tensor(value) else value for value in arguments]
        return getattr(torch.ops.torchvision, name)(*copies).to(arguments[0].device)

    library = torch.library.Library("torchvision", "IMPL")
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "(?s).*Overriding a previously registered kernel")
        for name in ("nms", "roi_align"):
            library.impl(name, functools.partial(on_host, name), "CUDA")
    return library


def _save_generator() -> ctypes.c_void_p:
    _STAND_IN.stand_in_save_generator.restype = ctypes.c_void_p
    return ctypes.c_void_p(_STAND_IN.stand_in_save_generator())


def _device_count() -> int:
    count = ctypes.c_int()
    ctypes.CDLL("libcuda.so").cuDeviceGetCount(ctypes.byref(count))
    return count.value


def _total_memory() -> int:
    size = ctypes.c_size_t()
    ctypes.CDLL("libcuda.so").cuDeviceTotalMem_v2(ctypes.byref(size), 0)
    return size.value


def count_collective(name: str, size_bytes: int) -> None:
    _STAND_IN.stand_in_trace_collective(name.encode(), ctypes.c_size_t(size_bytes))


def end_step() -> None:
    """Ends a step for `StandIn::steps`, which leaves out all before the first call."""
    _STAND_IN.stand_in_end_step()
