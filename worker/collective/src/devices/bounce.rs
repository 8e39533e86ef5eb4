//! Stages small host buffers in GPU memory so that NCCL can reduce them.
//!
//! An i64 sum also carries a checksum. When one rank aborts, its kernels stop waiting and forward
//! whatever they hold, so the other ranks can finish with wrong values and no error.
#![expect(unsafe_code, reason = "FFI: pinned memory of the driver")]

use std::sync::Arc;

use convoy_common::order::mix;
use cudarc::driver::result;

use super::driver::{Device, DeviceMemory, Stream, driver_error};
use crate::buffer::SharedBuffer;
use crate::element::{Dtype, ReduceOp};
use crate::error::CollectiveError;
use crate::operation::{Header, Op};

/// Enough for the largest host buffer of a step, which has one value per parameter tensor.
pub(super) const MAX_ELEMENTS: usize = 1 << 16;
/// The capacity in 64-bit words, including the checksum.
const WORDS: usize = MAX_ELEMENTS + 1;

/// Pinned host memory and device memory for staging one operation at a time. Both are allocated up
/// front, because a CUDA allocation can block behind a collective operation that hangs.
///
/// **Invariant:** its owner calls `upload` and `finish`, and drops it, only when the stream has
/// completed all earlier copies.
pub(super) struct BounceBuffer {
    host: *mut i64,
    device: DeviceMemory,
}

// SAFETY: this value owns the pinned memory, which is tied to a CUDA context, not to a thread.
unsafe impl Send for BounceBuffer {}

impl BounceBuffer {
    /// The device must be current on the calling thread.
    pub(super) fn new(device: &Arc<Device>) -> Result<Self, CollectiveError> {
        let device = DeviceMemory::from_slice(device, &vec![0; WORDS])?;
        // SAFETY: freed once, in `drop`.
        let host = unsafe { result::malloc_host(WORDS * size_of::<i64>(), 0) };
        let host = host
            .map_err(|error| driver_error("allocate pinned memory", error))?
            .cast::<i64>();
        // SAFETY: just allocated with this size.
        unsafe { host.write_bytes(0, WORDS) };
        Ok(Self { host, device })
    }

    /// Queues the copy to the device. Returns the address and the number of elements to reduce.
    pub(super) fn upload(
        &mut self,
        buffer: &dyn SharedBuffer,
        header: &Header,
        stream: &Stream,
    ) -> Result<(u64, usize), CollectiveError> {
        let (address, len) = (self.device.address(), buffer.len());
        // The word after the values holds this rank's checksum. It is reduced only for an i64 sum.
        let words = &mut self.words()[..=len];
        buffer.with_elements(&mut |elements| {
            let bytes = elements.into_bytes();
            bytemuck::cast_slice_mut(words)[..bytes.len()].copy_from_slice(bytes);
        });
        // The 1 is the number of ranks that have contributed to these values so far.
        words[len] = checksum(&words[..len], header, 1);
        // SAFETY: both sides have `WORDS` words, and outlive the copy by the invariant.
        unsafe { result::memcpy_htod_async(address, words, stream.raw()) }
            .map_err(|error| driver_error("copy to the GPU", error))?;
        Ok((address, len + usize::from(has_checksum(header))))
    }

    /// Queues the copy of the result to the host.
    pub(super) fn download(&mut self, len: usize, stream: &Stream) -> Result<(), CollectiveError> {
        let address = self.device.address();
        // SAFETY: as in `upload`.
        unsafe { result::memcpy_dtoh_async(&mut self.words()[..=len], address, stream.raw()) }
            .map_err(|error| driver_error("copy from the GPU", error))
    }

    /// Verifies the result, and writes it to `buffer`.
    pub(super) fn finish(
        &mut self,
        buffer: &dyn SharedBuffer,
        header: &Header,
        world: u32,
    ) -> Result<(), CollectiveError> {
        let (words, len) = (&*self.words(), buffer.len());
        if has_checksum(header) && words[len] != checksum(&words[..len], header, world) {
            return Err(CollectiveError::device(
                format!("complete {header}"),
                "checksum mismatch: another worker aborted the operation or is at a different step",
            ));
        }
        buffer.with_elements(&mut |elements| {
            let bytes = elements.into_bytes();
            bytes.copy_from_slice(&bytemuck::cast_slice(words)[..bytes.len()]);
        });
        Ok(())
    }

    fn words(&mut self) -> &mut [i64] {
        // SAFETY: the allocation has `WORDS` initialised words, and by the type's invariant no GPU
        // copy is writing to them now.
        unsafe { std::slice::from_raw_parts_mut(self.host, WORDS) }
    }
}

impl Drop for BounceBuffer {
    fn drop(&mut self) {
        // SAFETY: allocated once, freed once.
        let _ = unsafe { result::free_host(self.host.cast()) };
    }
}

fn has_checksum(header: &Header) -> bool {
    header.dtype == Dtype::I64 && header.op == Op::Reduce(ReduceOp::Sum)
}

/// A checksum that is linear in `values` and `ranks`. If all ranks used the same header, the sum of
/// their checksums equals the checksum of the summed values.
fn checksum(values: &[i64], header: &Header, ranks: u32) -> i64 {
    let tag = header.tag;
    let position = [header.sequence, tag.generation, tag.step, tag.phase.into()];
    let seed = position.into_iter().fold(1, |hash, part| mix(hash ^ part));
    // Odd weights, so that a change of any one value changes the wrapping sum.
    let weights = (0..).map(|index| mix(seed ^ index).cast_signed() | 1);
    let terms = values.iter().copied().chain([ranks.into()]).zip(weights);
    terms.fold(0, |sum, (value, weight)| {
        sum.wrapping_add(value.wrapping_mul(weight))
    })
}
