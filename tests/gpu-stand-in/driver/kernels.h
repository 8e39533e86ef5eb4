// Convoy's own GPU kernels, compiled from their source for the CPU.
#pragma once

namespace stand_in {

struct Launch {
  unsigned blocks;
  unsigned threads;
  void** arguments;
};

// Runs at once, as libtorch's kernels do.
using OwnKernel = void (*)(const Launch&);

// Null for an unknown name.
OwnKernel find_own_kernel(const char* name);

}  // namespace stand_in
