// What Convoy and its tests call of CUDA's driver API.
#include <algorithm>
#include <cstdio>
#include <cstdlib>
#include <cstring>

#include "assertions.h"
#include "devices.h"
#include "kernels.h"
#include "memory.h"
#include "report.h"
#include "stream.h"
#include "waits.h"

using namespace stand_in;

namespace {

enum Result {
  SUCCESS = 0,
  INVALID_VALUE = 1,
  OUT_OF_MEMORY = 2,
  NO_DEVICE = 100,
  INVALID_DEVICE = 101,
  INVALID_IMAGE = 200,
  INVALID_CONTEXT = 201,
  NOT_FOUND = 500,
  NOT_READY = 600,
  ASSERT = 710,
};

struct ErrorText {
  Result result;
  const char* name;
  const char* meaning;
};

constexpr ErrorText ERROR_TEXTS[] = {
    {INVALID_VALUE, "CUDA_ERROR_INVALID_VALUE", "invalid argument"},
    {OUT_OF_MEMORY, "CUDA_ERROR_OUT_OF_MEMORY", "out of memory"},
    {NO_DEVICE, "CUDA_ERROR_NO_DEVICE", "no CUDA-capable device is detected"},
    {INVALID_DEVICE, "CUDA_ERROR_INVALID_DEVICE", "invalid device ordinal"},
    {INVALID_IMAGE, "CUDA_ERROR_INVALID_IMAGE", "device kernel image is invalid"},
    {INVALID_CONTEXT, "CUDA_ERROR_INVALID_CONTEXT", "invalid device context"},
    {NOT_FOUND, "CUDA_ERROR_NOT_FOUND", "named symbol not found"},
    {NOT_READY, "CUDA_ERROR_NOT_READY", "device not ready"},
    {ASSERT, "CUDA_ERROR_ASSERT", "device-side assert triggered"},
};

constexpr int GREATEST_PRIORITY = -5;
constexpr unsigned STREAM_NON_BLOCKING = 1;
constexpr int ATTRIBUTE_CAPABILITY_MAJOR = 75;
constexpr int ATTRIBUTE_CAPABILITY_MINOR = 76;
constexpr int ATTRIBUTE_MEMORY_TYPE = 2;
constexpr unsigned MEMORY_TYPE_DEVICE = 2;

struct Event {
  Stream* stream = nullptr;
  uint64_t mark = 0;
  // How many of libtorch's calls precede it.
  uint64_t calls = 0;
};

struct Module {
  int context;
};

struct Function {
  int context;
  OwnKernel kernel;
};

template <class T, class U>
Result answer(T* out, U value) {
  *out = value;
  return SUCCESS;
}

Result error_text(int result, const char* ErrorText::*field, const char** text) {
  for (const auto& known : ERROR_TEXTS) {
    if (known.result == result) return answer(text, known.*field);
  }
  return INVALID_VALUE;
}

bool lacks_context() { return current_context() == NO_CONTEXT; }

Stream* or_default(Stream* stream) { return stream != nullptr ? stream : default_stream(); }

uint64_t preceding_calls(Stream* stream) {
  return stream == nullptr ? queued_calls() : stream->awaited_calls.load();
}

Result copy_later(const char* name, const void* device, void* to, const void* from, size_t bytes,
                  Stream* stream) {
  if (lacks_context()) return INVALID_CONTEXT;
  if (!is_allocated(device, bytes)) return INVALID_VALUE;
  trace_call(name, 1, 2 * bytes);
  or_default(stream)->enqueue([=] {
    if (!is_allocated(device, bytes)) fatal_fault("memory is freed during a copy");
    std::memcpy(to, from, bytes);
  });
  return SUCCESS;
}

}  // namespace

extern "C" {

Result cuInit(unsigned flags) {
  if (flags != 0) return INVALID_VALUE;
  return visible_count() == 0 ? NO_DEVICE : SUCCESS;
}

Result cuDriverGetVersion(int* version) { return answer(version, CUDA_VERSION); }

Result cuGetErrorName(int result, const char** text) {
  return error_text(result, &ErrorText::name, text);
}

Result cuGetErrorString(int result, const char** text) {
  return error_text(result, &ErrorText::meaning, text);
}

Result cuDeviceGetCount(int* count) { return answer(count, visible_count()); }

Result cuDeviceGet(int* device, int ordinal) {
  return ordinal >= 0 && ordinal < visible_count() ? answer(device, ordinal) : INVALID_DEVICE;
}

Result cuDeviceGetName(char* name, int length, int /*device*/) {
  std::snprintf(name, length, "%s", DEVICE_NAME);
  return SUCCESS;
}

Result cuDeviceTotalMem_v2(size_t* bytes, int /*device*/) {
  return answer(bytes, device_capacity_bytes());
}

Result cuDeviceGetAttribute(int* value, int attribute, int /*device*/) {
  if (attribute == ATTRIBUTE_CAPABILITY_MAJOR) return answer(value, CAPABILITY_MAJOR);
  if (attribute == ATTRIBUTE_CAPABILITY_MINOR) return answer(value, CAPABILITY_MINOR);
  return INVALID_VALUE;
}

// The handle of a context is its ordinal plus one, which makes the null handle NO_CONTEXT.
Result cuDevicePrimaryCtxRetain(intptr_t* context, int device) {
  return answer(context, device + 1);
}

Result cuDevicePrimaryCtxRelease_v2(int /*device*/) { return SUCCESS; }

Result cuCtxGetCurrent(intptr_t* context) { return answer(context, current_context() + 1); }

Result cuCtxSetCurrent(intptr_t context) { return answer(&current_context(), context - 1); }

Result cuCtxGetStreamPriorityRange(int* least, int* greatest) {
  if (lacks_context()) return INVALID_CONTEXT;
  *least = 0;
  return answer(greatest, GREATEST_PRIORITY);
}

Result cuStreamCreateWithPriority(Stream** stream, unsigned flags, int priority) {
  if (lacks_context()) return INVALID_CONTEXT;
  // Stricter than CUDA: collectives on any other stream would not overlap the backward pass.
  if (flags != STREAM_NON_BLOCKING || priority != GREATEST_PRIORITY) return INVALID_VALUE;
  return answer(stream, Stream::open());
}

Result cuStreamDestroy_v2(Stream* stream) {
  stream->close();
  return SUCCESS;
}

Result cuStreamWaitEvent(Stream* stream, Event* event, unsigned flags) {
  if (lacks_context()) return INVALID_CONTEXT;
  // Stricter than CUDA, which would not wait for an event that was never recorded.
  if (flags != 0 || event->stream == nullptr) return INVALID_VALUE;
  // A copy: recording the event again does not change what is waited for.
  or_default(stream)->enqueue([awaited = *event] { awaited.stream->wait_until(awaited.mark); });
  if (stream == nullptr) {
    release_collective_buffers(event->stream, event->mark);
  } else {
    stream->awaited_calls = std::max(preceding_calls(stream), event->calls);
  }
  return SUCCESS;
}

Result cuLaunchHostFunc(Stream* stream, void (*function)(void*), void* argument) {
  or_default(stream)->enqueue([=] { function(argument); });
  return SUCCESS;
}

Result cuModuleLoadData(Module** module, const char* image) {
  if (lacks_context()) return INVALID_CONTEXT;
  // Stricter than CUDA, which also takes PTX.
  if (std::strncmp(image, "\177ELF", 4) != 0) return INVALID_IMAGE;
  return answer(module, new Module{current_context()});
}

Result cuModuleGetFunction(Function** function, Module* module, const char* name) {
  const OwnKernel kernel = find_own_kernel(name);
  return kernel == nullptr ? NOT_FOUND : answer(function, new Function{module->context, kernel});
}

Result cuLaunchKernel(Function* function, unsigned blocks, unsigned, unsigned, unsigned threads,
                      unsigned, unsigned, unsigned, Stream* stream, void** arguments, void**) {
  if (function->context != current_context()) return INVALID_CONTEXT;
  if (is_assertion_visible()) return ASSERT;
  // Stricter than CUDA: the driver's other streams are those of collectives.
  if (blocks == 0 || stream != nullptr) return INVALID_VALUE;
  function->kernel({blocks, threads, arguments});
  return SUCCESS;
}

Result cuEventCreate(Event** event, unsigned /*flags*/) {
  return lacks_context() ? INVALID_CONTEXT : answer(event, new Event);
}

Result cuEventDestroy_v2(Event* event) {
  delete event;
  return SUCCESS;
}

Result cuEventRecord(Event* event, Stream* stream) {
  if (lacks_context()) return INVALID_CONTEXT;
  if (is_assertion_visible()) return ASSERT;
  const uint64_t mark = or_default(stream)->mark();
  return answer(event, Event{or_default(stream), mark, preceding_calls(stream)});
}

Result cuEventQuery(Event* event) {
  if (reveal_assertion()) return ASSERT;
  const bool is_done = event->stream == nullptr || event->stream->has_reached(event->mark);
  return is_done ? SUCCESS : NOT_READY;
}

Result cuMemAlloc_v2(void** address, size_t bytes) {
  if (lacks_context()) return INVALID_CONTEXT;
  if (bytes == 0) return INVALID_VALUE;
  void* memory = std::malloc(bytes);
  if (memory == nullptr || !register_allocation(current_context(), on_device(memory), bytes)) {
    std::free(memory);
    return OUT_OF_MEMORY;
  }
  std::memset(memory, POISON, bytes);
  return answer(address, on_device(memory));
}

Result cuMemFree_v2(void* address) {
  unregister_allocation(address);
  std::free(on_host(address));
  return SUCCESS;
}

Result cuMemcpyHtoD_v2(void* to, const void* from, size_t bytes) {
  if (lacks_context()) return INVALID_CONTEXT;
  if (!is_allocated(to, bytes)) return INVALID_VALUE;
  trace_synchronisation("cuMemcpyHtoD");
  std::memcpy(on_host(to), from, bytes);
  return SUCCESS;
}

Result cuMemcpyDtoH_v2(void* to, const void* from, size_t bytes) {
  if (lacks_context()) return INVALID_CONTEXT;
  if (!is_allocated(from, bytes)) return INVALID_VALUE;
  trace_synchronisation("cuMemcpyDtoH");
  std::memcpy(to, on_host(from), bytes);
  return SUCCESS;
}

Result cuMemHostAlloc(void** address, size_t bytes, unsigned /*flags*/) {
  return lacks_context() ? INVALID_CONTEXT : answer(address, std::malloc(bytes));
}

Result cuMemFreeHost(void* address) {
  std::free(address);
  return SUCCESS;
}

Result cuMemcpyHtoDAsync_v2(void* to, const void* from, size_t bytes, Stream* stream) {
  return copy_later("upload", to, on_host(to), from, bytes, stream);
}

Result cuMemcpyDtoHAsync_v2(void* to, const void* from, size_t bytes, Stream* stream) {
  count_wait("collective_download", preceding_calls(stream));
  return copy_later("download", from, to, on_host(from), bytes, stream);
}

Result cuPointerGetAttribute(unsigned* value, int attribute, const void* address) {
  if (attribute != ATTRIBUTE_MEMORY_TYPE || !is_allocated(address, 1)) return INVALID_VALUE;
  return answer(value, MEMORY_TYPE_DEVICE);
}

}  // extern "C"
