//! Mixed-precision forward passes, like `torch.autocast("cuda", torch.bfloat16)`.
#![expect(unsafe_code, reason = "FFI: switches of the calling thread")]

use std::ffi::c_char;
use std::marker::PhantomData;

use crate::{DeviceType, TorchError, sys};

/// A 16-bit floating-point type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutocastDtype {
    /// bfloat16: the range of f32, 8 bits of precision.
    Bf16,
    /// IEEE half precision: 11 bits of precision; overflows above 65,504.
    F16,
}

/// A guard that enables autocast on the calling thread: operations that libtorch lists as safe run
/// in 16 bits. The backward pass follows the forward pass's types and needs no guard.
///
/// Cast weights are cached until [`clear_autocast_cache`], since they are the same for all
/// micro-batches of a step.
#[must_use]
pub struct Autocast {
    dtype: AutocastDtype,
    on_gpu: bool,
    /// The autocast state is thread-local.
    _not_send: PhantomData<*const ()>,
}

impl Autocast {
    /// Enables autocast for operations on `device`.
    ///
    /// # Errors
    /// If libtorch fails.
    pub fn new(device: DeviceType, dtype: AutocastDtype) -> Result<Self, TorchError> {
        let guard = Self {
            dtype,
            on_gpu: device == DeviceType::Gpu,
            _not_send: PhantomData,
        };
        sys::check("enable autocast", guard.set_enabled(true))?;
        Ok(guard)
    }

    fn set_enabled(&self, enabled: bool) -> *mut c_char {
        // SAFETY: no pointers are passed, and the shim catches all exceptions.
        unsafe { sys::convoy_autocast(self.on_gpu, self.dtype == AutocastDtype::F16, enabled) }
    }
}

impl Drop for Autocast {
    fn drop(&mut self) {
        // Setting thread-local flags does not fail; `check` is only called to free any error
        // message.
        let _ = sys::check("disable autocast", self.set_enabled(false));
    }
}

/// Drops the cast weights that [`Autocast`] has cached. Call it whenever the weights change.
///
/// # Errors
/// If libtorch fails.
pub fn clear_autocast_cache() -> Result<(), TorchError> {
    // SAFETY: no pointers; the cache belongs to libtorch, which locks it.
    let status = unsafe { sys::convoy_autocast_forget() };
    sys::check("clear the autocast cache", status)
}

#[cfg(test)]
mod tests {
    use tch::{Device, Kind, Tensor};

    use super::*;

    #[test]
    fn matmul_is_bfloat16_only_while_the_guard_is_held() {
        let a = Tensor::ones([4, 4], (Kind::Float, Device::Cpu));
        {
            let _guard = Autocast::new(DeviceType::Cpu, AutocastDtype::Bf16).unwrap();
            assert_eq!(a.matmul(&a).kind(), Kind::BFloat16);
        }
        assert_eq!(a.matmul(&a).kind(), Kind::Float);
        clear_autocast_cache().unwrap();
    }

    #[test]
    fn cast_weights_accumulate_gradients_and_refresh_when_the_cache_is_cleared() {
        let mut weight = Tensor::ones([4, 4], (Kind::Float, Device::Cpu)).set_requires_grad(true);
        let x = Tensor::ones([4, 4], (Kind::Float, Device::Cpu));
        let product = |weight: &Tensor| {
            let _guard = Autocast::new(DeviceType::Cpu, AutocastDtype::Bf16).unwrap();
            x.matmul(weight)
        };
        for _ in 0..2 {
            product(&weight)
                .to_kind(Kind::Float)
                .sum(Kind::Float)
                .backward();
        }
        assert_eq!(
            weight.grad().double_value(&[0, 0]),
            8.0,
            "twice a sum of four ones"
        );
        let _ = tch::no_grad(|| weight.fill_(3.0));
        clear_autocast_cache().unwrap();
        assert_eq!(product(&weight).double_value(&[0, 0]), 12.0);
    }
}
