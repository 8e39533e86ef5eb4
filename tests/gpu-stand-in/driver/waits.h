// Counts how often the host waits for the GPU's kernels, by a synchronisation or through a
// collective. Calls are numbered as libtorch queues them, and a wait counts only if it covers a
// call that no earlier wait has covered.
//
// A thread that waits for a collective calls nothing of CUDA, so such waits are inferred. The host
// must have waited for a result that is downloaded on the collective's stream. It must also have
// waited for a buffer that it uses or frees, unless it made the default stream wait instead.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>

#include "stream.h"

namespace stand_in {

void count_queued_call();
uint64_t queued_calls();

// The host has waited for the first `calls` calls.
void count_wait(const std::string& cause, uint64_t calls);

// Call after the collective is on `stream`.
void add_collective_buffer(const void* address, size_t bytes, Stream* stream);
// The default stream waits for the tasks of `stream` up to `mark`, so the host need not.
void release_collective_buffers(const Stream* stream, uint64_t mark);
// Call before device memory is used or freed.
void count_wait_for_buffer(const void* address, size_t bytes);

}  // namespace stand_in
