// What tests learn from the stand-in: faults that it caught, and a trace that src/trace.rs reads.
#pragma once

#include <cstddef>
#include <string>

namespace stand_in {

// Faults go into a file, because Convoy replaces a worker that dies and the job may still succeed.
void record_fault(const std::string& what);

// For what a GPU would get wrong silently.
[[noreturn]] void fatal_fault(const std::string& what);

// From now on a memory fault is recorded before it ends the process.
void record_host_accesses();

void trace_call(const std::string& name, size_t calls, size_t bytes_moved);
void trace_synchronisation(const std::string& cause);
void trace_wait(const std::string& cause);
void trace_collective(const std::string& name, size_t bytes);
void trace_background_upload();
// With the peak of memory since the previous one.
void trace_clock_read();

}  // namespace stand_in
