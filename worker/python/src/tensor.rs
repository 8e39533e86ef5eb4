//! Gives Rust access to the memory of torch tensors. It uses only their Python methods, such as
//! `data_ptr()`, so that this crate need not link libtorch.
#![expect(unsafe_code, reason = "a tensor's memory is known only by its address")]

use bytemuck::Pod;
use convoy_collective::{Dtype, Elements, MemoryLocation, SharedBuffer};
use pyo3::exceptions::PyValueError;
use pyo3::intern;
use pyo3::prelude::*;

use crate::interface::Object;

/// The memory of a contiguous tensor. Holds a reference that keeps the tensor alive.
///
/// `convoy_worker` guarantees that a tensor passed to Rust is not resized, and is not used while
/// Rust reads or writes it. Rust does so during a call, or from the tensor's submission to a
/// reducer until the wait for that reducer returns.
pub(crate) struct TensorMemory {
    tensor: Object,
    address: usize,
    bytes: usize,
    is_cpu: bool,
}

impl<'py> FromPyObject<'_, 'py> for TensorMemory {
    type Error = PyErr;

    fn extract(tensor: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        let py = tensor.py();
        if !tensor
            .call_method0(intern!(py, "is_contiguous"))?
            .is_truthy()?
        {
            return Err(PyValueError::new_err("the tensor is not contiguous"));
        }
        let memory = Self {
            address: tensor.call_method0(intern!(py, "data_ptr"))?.extract()?,
            bytes: tensor.getattr(intern!(py, "nbytes"))?.extract()?,
            is_cpu: tensor.getattr(intern!(py, "is_cpu"))?.is_truthy()?,
            tensor: tensor.to_owned().unbind(),
        };
        if memory.address == 0 && memory.bytes > 0 {
            return Err(PyValueError::new_err(
                "cannot access the tensor's data: it has no storage",
            ));
        }
        Ok(memory)
    }
}

impl TensorMemory {
    pub(crate) fn into_tensor(self) -> Object {
        self.tensor
    }

    /// # Panics
    /// If the tensor is on a GPU, or is not aligned for `T`.
    pub(crate) fn values<T: Pod>(&self) -> &[T] {
        // SAFETY: the memory is alive and not written meanwhile (see the type), and any bits are
        // a valid `T`.
        unsafe { &*self.pointer() }
    }

    /// # Panics
    /// As [`TensorMemory::values`].
    pub(crate) fn values_mut<T: Pod>(&mut self) -> &mut [T] {
        // SAFETY: as in `values`; nothing else reads the memory meanwhile either.
        unsafe { &mut *self.pointer() }
    }

    fn pointer<T>(&self) -> *mut [T] {
        let first = match self.bytes {
            0 => std::ptr::dangling_mut::<T>(),
            _ => std::ptr::with_exposed_provenance_mut(self.address),
        };
        assert!(self.is_cpu && first.is_aligned());
        std::ptr::slice_from_raw_parts_mut(first, self.bytes / size_of::<T>())
    }
}

/// A tensor that a collective reduces or copies in place.
pub(crate) struct TensorBuffer {
    memory: TensorMemory,
    dtype: Dtype,
    len: usize,
}

impl<'py> FromPyObject<'_, 'py> for TensorBuffer {
    type Error = PyErr;

    fn extract(tensor: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        let dtype = match tensor.getattr("dtype")?.to_string().as_str() {
            "torch.float32" => Dtype::F32,
            "torch.int32" => Dtype::I32,
            "torch.int64" => Dtype::I64,
            other => {
                return Err(PyValueError::new_err(format!(
                    "all-reduce does not support {other}"
                )));
            }
        };
        Ok(Self {
            memory: tensor.extract()?,
            dtype,
            len: tensor.call_method0("numel")?.extract()?,
        })
    }
}

impl SharedBuffer for TensorBuffer {
    fn dtype(&self) -> Dtype {
        self.dtype
    }

    fn len(&self) -> usize {
        self.len
    }

    fn location(&self) -> MemoryLocation {
        match self.memory.is_cpu {
            true => MemoryLocation::Host,
            false => MemoryLocation::Device {
                ordinal: 0,
                address: self.memory.address as u64,
            },
        }
    }

    fn with_elements(&self, visit: &mut dyn FnMut(Elements<'_>)) {
        let memory = &self.memory;
        // SAFETY: a collective calls this only for a submitted buffer, from one thread, and nothing
        // else uses the memory until it has been waited for (see `TensorMemory`).
        visit(unsafe {
            match self.dtype {
                Dtype::F32 => Elements::F32(&mut *memory.pointer()),
                Dtype::I32 => Elements::I32(&mut *memory.pointer()),
                Dtype::I64 => Elements::I64(&mut *memory.pointer()),
            }
        });
    }
}
