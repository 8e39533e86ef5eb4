// Copies tensors to the first GPU on a separate CUDA stream, so that uploads overlap with compute
// kernels.
#include <ATen/ATen.h>
#include <c10/core/Event.h>
#include <c10/core/StreamGuard.h>
#include <c10/core/impl/VirtualGuardImpl.h>

#include "guarded.h"
#include "shim.h"

namespace {

c10::Stream upload_stream() {
  static const c10::Stream stream =
      c10::impl::VirtualGuardImpl(c10::kCUDA).getStreamFromGlobalPool({c10::kCUDA, 0});
  return stream;
}

}  // namespace

extern "C" {

char* convoy_upload_begin(at::Tensor* pinned, at::Tensor** out) {
  return convoy::guarded([&] {
    // Allocate on the upload stream too, since memory freed on the compute stream may still be in
    // use there.
    const c10::StreamGuard guard(upload_stream());
    *out = new at::Tensor(pinned->to(upload_stream().device(), /*non_blocking=*/true));
  });
}

char* convoy_upload_join(at::Tensor* uploaded) {
  return convoy::guarded([&] {
    const c10::impl::VirtualGuardImpl cuda(c10::kCUDA);
    const c10::Stream compute = cuda.getStream(uploaded->device());
    c10::Event copied(c10::kCUDA);
    copied.record(upload_stream());
    copied.block(compute);
    // Without this, the allocator could give the memory to the next upload while kernels still read
    // it.
    cuda.recordDataPtrOnStream(uploaded->storage().data_ptr(), compute);
  });
}

}  // extern "C"
