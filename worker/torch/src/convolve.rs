//! A test-only binding for Convoy's CPU convolution kernels: Winograd F(4x4, 3x3), depthwise and,
//! with AVX2, all other ungrouped convolutions as matrix products. Networks use these kernels
//! through [`Program`](crate::Program).
//!
//! The kernels handle channels-last f32 images. For other input, or under
//! [`Autocast`](crate::Autocast), they do nothing and the result is `None`. Outputs and gradients
//! match a naive convolution up to f32 rounding, and are bit-identical for any number of threads.
//! libtorch computes the bias gradient.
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
    // SAFETY: all tensors outlive the call, which writes an owned handle or null to `out`.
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
    unsafe { sys::take_tensor("convolve", status, out) }
}

#[cfg(test)]
mod tests;
