//! Binds the kernels that fuse BatchNorm with the operations after it, for tests and trials.
//! Networks reach them through [`Program`](crate::Program).
//!
//! The kernels take images in channels-last layout. On a CPU those must be f32, without
//! [`Autocast`](crate::Autocast). For other inputs each function does nothing and returns `None`.
//! Statistics and gradients match libtorch's up to rounding. The exact bits depend on the
//! instruction set or the GPU, but not on the thread count.
#![expect(unsafe_code, reason = "FFI: tensors cross as pointers")]

use tch::Tensor;

use crate::sys::{self, pointer};
use crate::{Activation, TorchError};

const OPERATION: &str = "run a fused layer";

/// A BatchNorm layer as in `torch.nn.BatchNorm2d`. Each tensor has one f32 per channel.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchNorm<'a> {
    pub(crate) weight: &'a Tensor,
    pub(crate) bias: &'a Tensor,
    /// Moves towards the batch's mean.
    pub(crate) running_mean: &'a Tensor,
    /// Moves towards the batch's unbiased variance.
    pub(crate) running_var: &'a Tensor,
    /// The weight of the batch in an update of the running statistics.
    pub(crate) momentum: f64,
    /// Added to the variance.
    pub(crate) epsilon: f64,
    /// If false, the layer normalises with the running statistics.
    pub(crate) is_training: bool,
}

impl BatchNorm<'_> {
    /// The pointers are valid while `self` is borrowed.
    fn raw(&self) -> sys::BatchNorm {
        sys::BatchNorm {
            weight: pointer(self.weight),
            bias: pointer(self.bias),
            running_mean: pointer(self.running_mean),
            running_var: pointer(self.running_var),
            momentum: self.momentum,
            epsilon: self.epsilon,
            is_training: self.is_training,
        }
    }
}

/// Computes `activation(norm(x) + residual)`; `x` is `[n, channels, height, width]`.
///
/// # Errors
/// If libtorch fails.
pub(crate) fn normalise(
    x: &Tensor,
    norm: BatchNorm<'_>,
    residual: Option<&Tensor>,
    activation: Activation,
) -> Result<Option<Tensor>, TorchError> {
    let mut out = std::ptr::null_mut();
    let residual = residual.map_or(std::ptr::null_mut(), pointer);
    // SAFETY: all tensors live through the call; a null residual stands for none.
    let status = unsafe {
        sys::convoy_norm(
            pointer(x),
            norm.raw(),
            residual,
            activation as i64,
            &raw mut out,
        )
    };
    // SAFETY: `status` and `out` come from the call above.
    unsafe { sys::take_tensor(OPERATION, status, out) }
}

/// Computes `relu(max_pool2d(norm(x), 2))`, rounding the output size down.
///
/// # Errors
/// If libtorch fails.
#[cfg(test)]
fn norm_pool_relu(x: &Tensor, norm: BatchNorm<'_>) -> Result<Option<Tensor>, TorchError> {
    let mut out = std::ptr::null_mut();
    // SAFETY: all tensors live through the call.
    let status = unsafe { sys::convoy_norm_pool_relu(pointer(x), norm.raw(), &raw mut out) };
    // SAFETY: `status` and `out` come from the call above.
    unsafe { sys::take_tensor(OPERATION, status, out) }
}

#[cfg(test)]
mod tests;
