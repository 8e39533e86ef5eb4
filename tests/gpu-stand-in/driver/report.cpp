#include "report.h"

#include <fcntl.h>
#include <signal.h>
#include <unistd.h>

#include <cstring>

#include "memory.h"
#include "settings.h"

namespace stand_in {
namespace {

int open_for_appending(const std::string& name) {
  if (setting("FOLDER").empty()) return -1;
  return open(shared_file(name).c_str(), O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
}

// Opened at once, as a signal handler writes to it.
const int faults_file = open_for_appending("faults");

// One write for each line, so that those of threads and processes don't mix.
void append(int file, const char* line) {
  if (file >= 0 && write(file, line, std::strlen(line)) < 0) std::abort();
}

void append_fault(const char* line) {
  append(faults_file, line);
  append(STDERR_FILENO, line);
}

struct sigaction previous_actions[NSIG];

// The CPU reports no address for one that is not canonical, so the cause can't be told for sure.
void on_memory_fault(int signal) {
  append_fault("GPU stand-in: memory fault, as when the host touches device memory\n");
  // The instruction runs again, and faults again.
  sigaction(signal, &previous_actions[signal], nullptr);
}

void trace(const char* kind, const std::string& name, size_t count, size_t bytes) {
  static const int file =
      setting("TRACE").empty() ? -1 : open_for_appending("trace." + std::to_string(getpid()));
  if (file < 0) return;
  const std::string numbers = std::to_string(count) + " " + std::to_string(bytes);
  append(file, (kind + (" " + name) + " " + numbers + "\n").c_str());
}

}  // namespace

void record_fault(const std::string& what) {
  append_fault(("GPU stand-in: " + what + "\n").c_str());
}

void fatal_fault(const std::string& what) {
  record_fault(what);
  std::abort();
}

void record_host_accesses() {
  struct sigaction action = {};
  action.sa_handler = on_memory_fault;
  action.sa_flags = SA_ONSTACK;
  // x86 raises SIGBUS instead where the compiler has put the address into rbp.
  for (int signal : {SIGSEGV, SIGBUS}) sigaction(signal, &action, &previous_actions[signal]);
}

void trace_call(const std::string& name, size_t calls, size_t bytes_moved) {
  trace("call", name, calls, bytes_moved);
}

void trace_synchronisation(const std::string& cause) { trace("sync", cause, 1, 0); }

void trace_wait(const std::string& cause) { trace("wait", cause, 1, 0); }

void trace_collective(const std::string& name, size_t bytes) {
  trace("collective", name, 1, bytes);
}

void trace_background_upload() { trace("background", "upload", 1, 0); }

void trace_clock_read() { trace("clock", "read", 1, take_peak_bytes()); }

// For python/gpu_stand_in.py.
extern "C" void stand_in_end_step() { trace_clock_read(); }

extern "C" void stand_in_trace_collective(const char* name, size_t bytes) {
  trace_collective(name, bytes);
}

}  // namespace stand_in
