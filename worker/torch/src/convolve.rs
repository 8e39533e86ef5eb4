//! Convolutions by our own CPU kernels: Winograd's F(4x4, 3x3), depthwise ones, and with AVX2 all
//! others without groups as matrix products.
//!
//! For f32 images that lie channels last; `None` for all else, having done nothing, and for a thread
//! under [`Autocast`](crate::Autocast). Values and gradients are those of the plain sums up to the
//! rounding of f32. Their bits do not depend on the number of threads; the bias's gradient is libtorch's.
//!
//! Networks reach these kernels through [`Program`](crate::Program); this binding is for their tests.
#![expect(unsafe_code, reason = "FFI: tensors cross as pointers")]

use tch::Tensor;

use crate::TorchError;
use crate::sys::{self, pointer};

/// The arguments of `conv2d` after the images.
struct Layer {
    weight: Tensor,
    bias: Option<Tensor>,
    stride: i64,
    padding: i64,
    dilation: i64,
    groups: i64,
}

/// The convolution of `images` with shape `[n, inputs, height, width]`.
///
/// # Errors
/// If libtorch fails.
fn convolve(images: &Tensor, layer: &Layer) -> Result<Option<Tensor>, TorchError> {
    let mut out = std::ptr::null_mut();
    let bias = layer.bias.as_ref().map_or(std::ptr::null_mut(), pointer);
    let (images, weight) = (pointer(images), pointer(&layer.weight));
    // SAFETY: all tensors live through the call, which writes a handle of ours or null to `out`.
    let status = unsafe {
        sys::convoy_convolve(
            images,
            weight,
            bias,
            layer.stride,
            layer.padding,
            layer.dilation,
            layer.groups,
            &raw mut out,
        )
    };
    // SAFETY: `status` and `out` come from the call above.
    unsafe { sys::made("convolve", status, out) }
}

#[cfg(test)]
mod tests;
