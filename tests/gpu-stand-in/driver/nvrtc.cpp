// NVRTC, for processes whose libtorch brings none. It compiles nothing, since kernels.cpp has the
// kernels already.
#include <cstddef>
#include <cstring>

namespace {

constexpr int SUCCESS = 0;
// A cubin is an ELF file.
constexpr char CUBIN[] = "\177ELF";

}  // namespace

extern "C" {

int nvrtcCreateProgram(void**, const char*, const char*, int, const char**, const char**) {
  return SUCCESS;
}

int nvrtcCompileProgram(void*, int, const char**) { return SUCCESS; }
int nvrtcDestroyProgram(void**) { return SUCCESS; }

int nvrtcGetCUBINSize(void*, size_t* size) {
  *size = sizeof CUBIN;
  return SUCCESS;
}

int nvrtcGetCUBIN(void*, char* cubin) {
  std::memcpy(cubin, CUBIN, sizeof CUBIN);
  return SUCCESS;
}

}  // extern "C"
