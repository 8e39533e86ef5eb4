// libnvidia-ml.so.1: what the agent and `convoy doctor` call of NVML. Its sensors are constants,
// and tests set its events, counters and processes in files.
#include <cstdint>
#include <cstdio>
#include <fstream>
#include <vector>

#include "devices.h"
#include "settings.h"

using namespace stand_in;

namespace {

enum Result {
  SUCCESS = 0,
  INVALID_ARGUMENT = 2,
  NOT_SUPPORTED = 3,
  NOT_FOUND = 6,
  INSUFFICIENT_SIZE = 7,
  TIMEOUT = 10,
  GPU_IS_LOST = 15,
};

// The index plus one, as a handle is never null.
using Handle = intptr_t;
// The handle of a slice adds this, times the slice's number plus one.
constexpr Handle SLICE = 1000;

struct Memory {
  unsigned version;
  uint64_t total, reserved, free, used;
};

struct Utilization {
  unsigned gpu_percent, memory_percent;
};

struct Process {
  unsigned pid;
  uint64_t memory_bytes;
  unsigned gpu_instance, compute_instance;
};

struct Event {
  Handle device;
  uint64_t type, xid;
  unsigned gpu_instance, compute_instance;
};

// The events of one device.
struct EventSet {
  Handle device;
  size_t delivered;
};

struct FieldValue {
  unsigned id, scope;
  int64_t timestamp, latency_us;
  unsigned type, result;
  uint64_t value;
};

constexpr uint64_t XID_EVENT = 8;
constexpr unsigned UNSIGNED_VALUE = 1;
constexpr unsigned RECOVERY_ACTION_FIELD = 230;

// What the test has written about a device.
std::vector<uint64_t> numbers(const std::string& kind, Handle device) {
  std::ifstream file(shared_file((kind + "-" + std::to_string(device - 1)).c_str()));
  std::vector<uint64_t> values;
  for (uint64_t value; file >> value;) values.push_back(value);
  return values;
}

uint64_t number(const std::string& kind, Handle device) {
  const auto values = numbers(kind, device);
  return values.empty() ? 0 : values.back();
}

template <class T, class U>
Result answer(T* out, U value) {
  *out = value;
  return SUCCESS;
}

Result answer_text(char* text, unsigned length, const std::string& value) {
  std::snprintf(text, length, "%s", value.c_str());
  return SUCCESS;
}

}  // namespace

extern "C" {

Result nvmlInit_v2() { return SUCCESS; }

Result nvmlShutdown() { return SUCCESS; }

Result nvmlSystemGetDriverVersion(char* text, unsigned length) {
  return answer_text(text, length, "580.00");
}

Result nvmlSystemGetCudaDriverVersion_v2(int* version) {
  return answer(version, number_setting("CUDA_VERSION", CUDA_VERSION));
}

Result nvmlDeviceGetCount_v2(unsigned* count) {
  return answer(count, installed_devices() - first_device());
}

Result nvmlDeviceGetHandleByIndex_v2(int number, Handle* device) {
  const int index = first_device() + number;
  if (index >= installed_devices()) return INVALID_ARGUMENT;
  return is_lost(index) ? GPU_IS_LOST : answer(device, index + 1);
}

Result nvmlDeviceGetUUID(Handle device, char* text, unsigned length) {
  const int index = device % SLICE - 1, slice = device / SLICE - 1;
  return answer_text(text, length, slice < 0 ? device_uuid(index) : slice_uuid(index, slice));
}

// In reverse, since a GPU's number in /dev need not be its index.
Result nvmlDeviceGetMinorNumber(Handle device, unsigned* minor) {
  return answer(minor, installed_devices() - device);
}

Result nvmlDeviceGetMaxMigDeviceCount(Handle, unsigned* count) { return answer(count, 7); }

// Index 0 is unused, as when that slice belongs to another pod.
Result nvmlDeviceGetMigDeviceHandleByIndex(Handle device, int index, Handle* slice) {
  if (index == 0 || index > slices_per_device()) return NOT_FOUND;
  return answer(slice, device + index * SLICE);
}

Result nvmlDeviceGetName(Handle, char* text, unsigned length) {
  return answer_text(text, length, DEVICE_NAME);
}

Result nvmlDeviceGetCudaComputeCapability(Handle, int* major, int* minor) {
  *major = CAPABILITY_MAJOR;
  return answer(minor, CAPABILITY_MINOR);
}

Result nvmlDeviceGetMemoryInfo_v2(Handle, Memory* memory) {
  const uint64_t total = device_capacity_bytes();
  const uint64_t used = total / 4;
  return answer(memory, Memory{memory->version, total, 0, total - used, used});
}

Result nvmlDeviceGetUtilizationRates(Handle, Utilization* rates) {
  return answer(rates, Utilization{75, 0});
}

// Many GPUs lack some sensor.
Result nvmlDeviceGetTemperature(Handle, int /*sensor*/, unsigned* /*degrees*/) {
  return NOT_SUPPORTED;
}

Result nvmlDeviceGetPowerUsage(Handle, unsigned* milliwatts) { return answer(milliwatts, 350500); }

Result nvmlDeviceGetComputeRunningProcesses_v3(Handle device, unsigned* count, Process* processes) {
  const auto values = numbers("processes", device);
  const unsigned capacity = *count;
  *count = values.size() / 2;
  if (*count > capacity) return INSUFFICIENT_SIZE;
  for (unsigned index = 0; index < *count; ++index) {
    processes[index] = {static_cast<unsigned>(values[2 * index]), values[2 * index + 1], ~0u, ~0u};
  }
  return SUCCESS;
}

Result nvmlDeviceGetTotalEccErrors(Handle device, int /*kind*/, int /*counter*/, uint64_t* count) {
  return answer(count, number("ecc", device));
}

Result nvmlDeviceGetCurrentClocksThrottleReasons(Handle device, uint64_t* reasons) {
  return answer(reasons, number("throttling", device));
}

// The agent asks for one field at a time: the recovery action, or whether row remapping has failed.
Result nvmlDeviceGetFieldValues(Handle device, int /*count*/, FieldValue* field) {
  const char* name = field->id == RECOVERY_ACTION_FIELD ? "recovery" : "remapping";
  return answer(field, FieldValue{field->id, 0, 0, 0, UNSIGNED_VALUE, SUCCESS, number(name, device)});
}

Result nvmlEventSetCreate(EventSet** set) { return answer(set, new EventSet{}); }

Result nvmlEventSetFree(EventSet* set) {
  delete set;
  return SUCCESS;
}

// Earlier events are not delivered.
Result nvmlDeviceRegisterEvents(Handle device, uint64_t /*types*/, EventSet* set) {
  return answer(set, EventSet{device, numbers("xids", device).size()});
}

Result nvmlEventSetWait_v2(EventSet* set, Event* event, unsigned /*timeout_ms*/) {
  const auto xids = numbers("xids", set->device);
  if (set->delivered == xids.size()) return TIMEOUT;
  return answer(event, Event{set->device, XID_EVENT, xids[set->delivered++], ~0u, ~0u});
}

}  // extern "C"
