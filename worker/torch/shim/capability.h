// Selects the instruction set for Convoy's CPU kernels. It follows libtorch's own choice, including
// any override by ATEN_CPU_CAPABILITY, so that all results on a machine come from one instruction
// set.
#pragma once
#include <ATen/Version.h>

#include <string>

namespace convoy {

enum class Capability { BASELINE, AVX2, AVX512 };

inline Capability capability() {
#ifdef CONVOY_X86
  static const Capability chosen = [] {
    const std::string name = at::get_cpu_capability();
    if (name == "AVX512") return Capability::AVX512;
    return name == "AVX2" ? Capability::AVX2 : Capability::BASELINE;
  }();
  return chosen;
#else
  return Capability::BASELINE;
#endif
}

}  // namespace convoy
