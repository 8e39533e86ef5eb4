//! Describes a collective operation, including the header on which all ranks must agree.

use std::fmt;
use std::sync::Arc;

use crate::buffer::SharedBuffer;
use crate::collective::OpTag;
use crate::element::{Dtype, ReduceOp};
use crate::holders::Holders;
use crate::{CollectiveError, Elements, Failure};

/// The properties of an operation that must match on every rank.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    /// Counts the operations of a collective, from 0.
    pub(crate) sequence: u64,
    pub(crate) tag: OpTag,
    pub(crate) dtype: Dtype,
    pub(crate) op: Op,
    /// The buffer's length in elements.
    pub(crate) elements: u64,
}

/// The kind of operation, in the form that ranks compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Op {
    Reduce(ReduceOp),
    /// A copy from the ranks that hold the values to all others.
    Copy {
        /// The [`Holders::digest`] of the source ranks.
        holders: u32,
    },
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reduce(op) => op.fmt(f),
            Self::Copy { holders } => write!(f, "copy from holders {holders:08x}"),
        }
    }
}

impl Header {
    /// Runs `work` on the elements of this operation's buffer.
    ///
    /// # Errors
    /// If `work` fails, or the buffer's type or length is not the one that was submitted.
    pub(crate) fn with_elements(
        &self,
        buffer: &dyn SharedBuffer,
        mut work: impl FnMut(Elements<'_>) -> Result<(), CollectiveError>,
    ) -> Result<(), CollectiveError> {
        let invalid = |message| {
            let operation = self.to_string();
            Err(Failure::InvalidBuffer { operation, message }.into())
        };
        // Only the first call of the visitor counts. `outcome` stays `None` if the buffer never
        // calls it, as one in device memory does.
        let mut outcome = None;
        buffer.with_elements(&mut |elements| {
            let (dtype, len) = (elements.dtype(), elements.len());
            outcome.get_or_insert_with(|| {
                if dtype != self.dtype || len as u64 != self.elements {
                    return invalid(format!("unexpectedly holds {len} {dtype}"));
                }
                work(elements)
            });
        });
        outcome.unwrap_or_else(|| invalid("provided no elements".to_owned()))
    }
}

impl fmt::Display for Header {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            sequence,
            tag,
            dtype,
            op,
            elements,
        } = self;
        write!(
            f,
            "operation {sequence} ({tag}: {op} of {elements} {dtype})"
        )
    }
}

/// The kind of operation, as submitted by the caller.
pub(crate) enum Request {
    Reduce(ReduceOp),
    Copy(Holders),
}

impl Request {
    /// The form of this request that goes into the header.
    pub(crate) fn op(&self) -> Op {
        match self {
            Self::Reduce(op) => Op::Reduce(*op),
            Self::Copy(holders) => Op::Copy {
                holders: holders.digest(),
            },
        }
    }
}

/// A queued request with its header and buffer.
pub(crate) struct Operation<R> {
    pub(crate) header: Header,
    pub(crate) request: R,
    pub(crate) buffer: Arc<dyn SharedBuffer>,
}
