//! Copies flat buffers (the large allocations that hold parameters and optimizer state) before they
//! are overwritten, so that they can be restored afterwards.

use convoy_checkpoint::Spool;
use convoy_torch::FlatBuffer;
use tch::Tensor;

use crate::error::TrainingError;

/// A copy of several f32 buffers. It is kept on the host, because a GPU may lack the memory.
pub(crate) struct Backup(Spool);

impl Backup {
    pub(crate) fn new(buffers: &[&FlatBuffer]) -> Self {
        let elements: usize = buffers.iter().map(|buffer| buffer.len()).sum();
        let mut spool = Spool::new(elements * size_of::<f32>());
        spool.write(|bytes| {
            let mut rest: &mut [f32] = bytemuck::cast_slice_mut(bytes);
            for buffer in buffers {
                for chunk in buffer.chunks() {
                    let target;
                    (target, rest) = rest.split_at_mut(chunk.len());
                    buffer.read(chunk, |values: &[f32]| target.copy_from_slice(values));
                }
            }
        });
        Self(spool)
    }

    /// `buffers` must be the ones passed to [`Backup::new`].
    pub(crate) fn restore(&self, buffers: &[&FlatBuffer]) -> Result<(), TrainingError> {
        let mut rest: &[f32] = bytemuck::cast_slice(self.0.bytes());
        for buffer in buffers {
            for chunk in buffer.chunks() {
                let values;
                (values, rest) = rest.split_at(chunk.len());
                let mut part = buffer.slice(chunk);
                let copied = Tensor::f_from_slice(values).and_then(|values| part.f_copy_(&values));
                copied.map_err(|source| {
                    TrainingError::torch("restore a backup of the state", source)
                })?;
            }
        }
        Ok(())
    }
}
