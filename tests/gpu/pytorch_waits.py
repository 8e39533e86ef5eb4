"""Three steps that use the result of an all-reduce, each in another way, and then synchronise."""

import ctypes
import time
from ctypes import byref, c_size_t, c_void_p

import gpu_stand_in
import torch

cuda, nccl = ctypes.CDLL("libcuda.so"), ctypes.CDLL("libnccl.so.2")
FLOAT32, SUM = 7, 0
NON_BLOCKING, GREATEST_PRIORITY = 1, -5


class UniqueId(ctypes.Structure):
    _fields_ = [("name", ctypes.c_char * 128)]


class Config(ctypes.Structure):
    _fields_ = [("size", c_size_t), ("magic", ctypes.c_uint), ("rest", ctypes.c_int * 2)]


values = torch.ones(4, device="cuda")
address = c_void_p(values.data_ptr())
on_host = (ctypes.c_float * 4)()
stream, event, communicator, unique_id = c_void_p(), c_void_p(), c_void_p(), UniqueId()
cuda.cuStreamCreateWithPriority(byref(stream), NON_BLOCKING, GREATEST_PRIORITY)
cuda.cuEventCreate(byref(event), 0)
nccl.ncclGetUniqueId(byref(unique_id))
nccl.ncclCommInitRankConfig(byref(communicator), 1, unique_id, 0, byref(Config(magic=0xCAFEBEEF)))


def wait_on_default_stream():
    cuda.cuEventRecord(event, stream)
    cuda.cuStreamWaitEvent(None, event, 0)


def wait_on_host():
    cuda.cuEventRecord(event, stream)
    while cuda.cuEventQuery(event):
        time.sleep(0)


def download():
    cuda.cuMemcpyDtoHAsync_v2(on_host, address, c_size_t(values.nbytes), stream)
    wait_on_default_stream()


gpu_stand_in.end_step()
for get_result in (wait_on_default_stream, wait_on_host, download):
    values.add_(1)
    cuda.cuEventRecord(event, None)
    cuda.cuStreamWaitEvent(stream, event, 0)
    nccl.ncclAllReduce(address, address, c_size_t(4), FLOAT32, SUM, communicator, stream)
    get_result()
    values.add_(1)
    torch.accelerator.synchronize()
    gpu_stand_in.end_step()
