//! A self-test for a new NCCL communicator: all-reduces known values on the GPU and checks the sum.

use std::sync::Arc;

use super::driver::DeviceMemory;
use super::handle::CommunicatorHandle;
use crate::buffer::{MemoryLocation, SharedBuffer};
use crate::collective::Collective;
use crate::element::{Dtype, ReduceOp};
use crate::error::CollectiveError;
use crate::operation::Request;
use crate::ring::TcpRing;
use crate::verify::{NO_STEP_TAG, check, contributions};

pub(super) fn verify(ring: &TcpRing, handle: &CommunicatorHandle) -> Result<(), CollectiveError> {
    let values = contributions(ring.rank());
    let memory = Arc::new(DeviceMemory::from_slice(&handle.device, &values)?);
    let buffer = Arc::new(SelfTestBuffer {
        ordinal: handle.ordinal,
        memory: Arc::clone(&memory),
        len: values.len(),
    });
    let request = Request::Reduce(ReduceOp::Sum);
    let ticket = handle.submit(ring, buffer, request, NO_STEP_TAG)?;
    handle.wait(ring, ticket)?;
    let mut summed = values;
    memory.read(&mut summed)?;
    check(ring.world(), &summed)
}

struct SelfTestBuffer {
    ordinal: usize,
    memory: Arc<DeviceMemory>,
    len: usize,
}

impl SharedBuffer for SelfTestBuffer {
    fn dtype(&self) -> Dtype {
        Dtype::I64
    }

    fn len(&self) -> usize {
        self.len
    }

    fn location(&self) -> MemoryLocation {
        MemoryLocation::Device {
            ordinal: self.ordinal,
            address: self.memory.address(),
        }
    }

    // The elements are in device memory, so there is nothing to visit.
    fn with_elements(&self, _visit: &mut dyn FnMut(crate::Elements<'_>)) {}
}
