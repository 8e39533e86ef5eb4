//! BatchNorm together with what follows it: two passes over memory forward and two backward, instead of one or two for
//! each operation.
//!
//! For what most training on CPUs has, f32 images that lie channels last; each function returns `None` for all else, having done
//! nothing, and for a thread under [`Autocast`](crate::Autocast). Statistics and gradients are those of libtorch's own operations
//! up to the rounding of f32, with sums that are f32 only within small blocks. Their bits depend on the instruction set that libtorch
//! chose, not on the number of threads.
//!
//! Networks reach these kernels through [`Program`](crate::Program); this binding is for their tests.
#![expect(unsafe_code, reason = "FFI: tensors cross as pointers")]

use tch::Tensor;

use crate::sys::{self, pointer};
use crate::{Activation, TorchError};

const OPERATION: &str = "run a fused layer";

/// A layer of BatchNorm: f32 tensors with one value for each channel, and the numbers of `torch.nn.BatchNorm2d`.
#[derive(Clone, Copy, Debug)]
struct BatchNorm<'a> {
    /// What normalised values are multiplied by.
    weight: &'a Tensor,
    /// What is added to them then.
    bias: &'a Tensor,
    /// Moves towards the batch's mean.
    running_mean: &'a Tensor,
    /// Moves towards the batch's unbiased variance.
    running_var: &'a Tensor,
    /// By which share the running statistics move.
    momentum: f64,
    /// Added to the variance.
    epsilon: f64,
    /// Otherwise it uses the running statistics.
    is_training: bool,
}

impl BatchNorm<'_> {
    /// The pointers are good while `self` is borrowed.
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

/// `activation(norm(x) + residual)` of `x` with shape `[n, channels, height, width]`.
///
/// # Errors
/// If libtorch fails.
fn normalise(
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
    unsafe { sys::made(OPERATION, status, out) }
}

/// `relu(max_pool2d(norm(x), 2))`, sides rounded down.
///
/// # Errors
/// If libtorch fails.
fn norm_pool_relu(x: &Tensor, norm: BatchNorm<'_>) -> Result<Option<Tensor>, TorchError> {
    let mut out = std::ptr::null_mut();
    // SAFETY: all tensors live through the call.
    let status = unsafe { sys::convoy_norm_pool_relu(pointer(x), norm.raw(), &raw mut out) };
    // SAFETY: `status` and `out` come from the call above.
    unsafe { sys::made(OPERATION, status, out) }
}

#[cfg(test)]
mod tests;
