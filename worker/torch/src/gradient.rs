//! Autograd plumbing: sets where a parameter's gradient is stored, and registers hooks that fire
//! once it is accumulated.
#![expect(
    unsafe_code,
    reason = "FFI: tensors and hook contexts cross as pointers"
)]

use std::ffi::c_void;
use std::panic::{AssertUnwindSafe, catch_unwind};

use tch::Tensor;

use crate::TorchError;
use crate::sys;

type Callback = Box<dyn Fn(usize) + Send + Sync>;

/// Calls a callback with a parameter's index each time the backward pass has accumulated its
/// gradient. Dropping it removes the hooks.
pub struct GradientHooks {
    hooks: Vec<*mut sys::Hook>,
    /// Boxed twice, so that the hooks can hold a thin pointer with a stable address.
    _callback: Box<Callback>,
}

// SAFETY: only the owner of this value adds hooks (in `register`) and removes them (in `drop`).
// Other threads only run the callback, which is `Send + Sync`.
unsafe impl Send for GradientHooks {}

impl GradientHooks {
    /// Registers `callback` on every parameter. It receives the index into `parameters` and runs on
    /// the thread of the backward pass.
    ///
    /// A panic in the callback aborts the process, because it can't unwind through autograd.
    ///
    /// # Errors
    /// If a tensor does not require a gradient.
    pub fn register(
        parameters: &[Tensor],
        callback: impl Fn(usize) + Send + Sync + 'static,
    ) -> Result<Self, TorchError> {
        let callback: Box<Callback> = Box::new(Box::new(callback));
        let context = std::ptr::from_ref::<Callback>(&callback)
            .cast_mut()
            .cast::<c_void>();
        let mut registered = Self {
            hooks: Vec::with_capacity(parameters.len()),
            _callback: callback,
        };
        for (index, parameter) in parameters.iter().enumerate() {
            let mut hook = std::ptr::null_mut();
            // SAFETY: the tensor lives through the call; `context` points to the box that
            // `registered` owns, which outlives the hooks because `drop` removes them first.
            let status = unsafe {
                sys::convoy_hook_add(
                    sys::pointer(parameter),
                    trampoline,
                    context,
                    index,
                    &raw mut hook,
                )
            };
            sys::check("register a gradient hook", status)?;
            registered.hooks.push(hook);
        }
        Ok(registered)
    }
}

impl Drop for GradientHooks {
    fn drop(&mut self) {
        for hook in self.hooks.drain(..) {
            // SAFETY: each pointer came from `convoy_hook_add` and is removed once.
            unsafe { sys::convoy_hook_remove(hook) };
        }
    }
}

extern "C" fn trampoline(context: *mut c_void, parameter: usize) {
    // SAFETY: `context` is the callback of the `GradientHooks` that added this hook and still owns
    // it.
    let callback = unsafe { &*context.cast::<Callback>() };
    if catch_unwind(AssertUnwindSafe(|| callback(parameter))).is_err() {
        std::process::abort();
    }
}

/// Sets `parameter`'s `.grad` to `gradient`, so that backward passes accumulate into it in place.
///
/// # Errors
/// If the two differ in shape, type or device.
pub fn set_gradient(parameter: &Tensor, gradient: &Tensor) -> Result<(), TorchError> {
    let is_compatible = parameter.size() == gradient.size()
        && parameter.kind() == gradient.kind()
        && parameter.device() == gradient.device();
    if !is_compatible {
        let message = format!(
            "the parameter is {}, but the gradient is {}",
            describe_tensor(parameter),
            describe_tensor(gradient)
        );
        return Err(TorchError {
            operation: "set a gradient",
            message,
        });
    }
    // SAFETY: both tensors live through the call; the shim copies the handle of `gradient`, which
    // shares its memory.
    let status =
        unsafe { sys::convoy_set_gradient(sys::pointer(parameter), sys::pointer(gradient)) };
    sys::check("set a gradient", status)
}

/// Formats shape, type and device for error messages.
pub(crate) fn describe_tensor(tensor: &Tensor) -> String {
    format!(
        "{:?} {:?} on {:?}",
        tensor.size(),
        tensor.kind(),
        tensor.device()
    )
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::{Arc, Mutex};

    use tch::{Device, Kind};

    use super::*;

    #[test]
    fn hooks_fire_once_per_backward_and_gradients_add_up_in_place() {
        let weight = Tensor::ones([3], (Kind::Float, Device::Cpu)).set_requires_grad(true);
        let flat = Tensor::zeros([8], (Kind::Float, Device::Cpu));
        set_gradient(&weight, &flat.narrow(0, 2, 3)).unwrap();
        let fired = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&fired);
        let hooks = GradientHooks::register(&[weight.shallow_clone()], move |index| {
            assert_eq!(index, 0);
            count.fetch_add(1, Ordering::Relaxed);
        })
        .unwrap();

        for _ in 0..2 {
            (&weight * 2.0).sum(Kind::Float).backward();
        }
        assert_eq!(fired.load(Ordering::Relaxed), 2);
        assert_eq!(
            Vec::<f32>::try_from(&flat).unwrap(),
            [0.0, 0.0, 4.0, 4.0, 4.0, 0.0, 0.0, 0.0]
        );

        drop(hooks);
        weight.sum(Kind::Float).backward();
        assert_eq!(fired.load(Ordering::Relaxed), 2, "a removed hook is silent");
    }

    #[test]
    fn hooks_report_parameter_indexes_in_backward_order() {
        let first = Tensor::ones([2], (Kind::Float, Device::Cpu)).set_requires_grad(true);
        let second = Tensor::ones([2], (Kind::Float, Device::Cpu)).set_requires_grad(true);
        let order = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&order);
        let _hooks = GradientHooks::register(
            &[first.shallow_clone(), second.shallow_clone()],
            move |index| {
                seen.lock().unwrap().push(index);
            },
        )
        .unwrap();
        ((&first * 3.0).exp() * &second).sum(Kind::Float).backward();
        assert_eq!(
            *order.lock().unwrap(),
            [1, 0],
            "the parameter nearest to the loss comes first"
        );
    }

    #[test]
    fn shape_mismatch_error_names_both_shapes() {
        let weight = Tensor::ones([3], (Kind::Float, Device::Cpu)).set_requires_grad(true);
        let error = set_gradient(&weight, &Tensor::zeros([4], (Kind::Float, Device::Cpu)))
            .unwrap_err()
            .to_string();
        assert!(error.contains("[3]") && error.contains("[4]"), "{error}");
    }

    #[test]
    fn register_fails_for_tensor_without_gradient() {
        let constant = Tensor::ones([3], (Kind::Float, Device::Cpu));
        assert!(GradientHooks::register(&[constant], |_| {}).is_err());
    }
}
