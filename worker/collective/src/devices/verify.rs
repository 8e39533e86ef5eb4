//! Proof that a new communicator adds up.

use std::sync::Arc;

use super::driver::Memory;
use super::running::Running;
use crate::buffer::{Place, SharedBuffer};
use crate::collective::Collective;
use crate::element::{Dtype, ReduceOp};
use crate::error::CollectiveError;
use crate::operation::Request;
use crate::ring::TcpRing;
use crate::verify::{CHECKSUM_TAG, check, contributions};

pub(super) fn verify(ring: &TcpRing, running: &Running) -> Result<(), CollectiveError> {
    let own = contributions(ring.rank());
    let memory = Arc::new(Memory::copy_of(&running.device, &own)?);
    let buffer = Arc::new(Checksum {
        ordinal: running.ordinal,
        memory: Arc::clone(&memory),
        len: own.len(),
    });
    let request = Request::Reduce(ReduceOp::Sum);
    let ticket = running.submit(ring, buffer, request, CHECKSUM_TAG)?;
    running.wait(ring, ticket)?;
    let mut summed = own;
    memory.read(&mut summed)?;
    check(ring.world(), &summed)
}

struct Checksum {
    ordinal: usize,
    memory: Arc<Memory>,
    len: usize,
}

impl SharedBuffer for Checksum {
    fn dtype(&self) -> Dtype {
        Dtype::I64
    }

    fn len(&self) -> usize {
        self.len
    }

    fn place(&self) -> Place {
        Place::Device {
            ordinal: self.ordinal,
            address: self.memory.address(),
        }
    }

    fn with_elements(&self, _visit: &mut dyn FnMut(crate::Elements<'_>)) {}
}
