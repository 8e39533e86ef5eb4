//! A copy of flat memory that is about to be overwritten, to be put back.

use convoy_checkpoint::Spool;
use convoy_torch::FlatBuffer;
use tch::Tensor;

use crate::error::TrainingError;

/// The values of some buffers of f32, on the host: a GPU may have no room for them.
pub(crate) struct Backup(Spool);

impl Backup {
    pub(crate) fn new(memories: &[&FlatBuffer]) -> Self {
        let elements: usize = memories.iter().map(|memory| memory.len()).sum();
        let mut spool = Spool::new(elements * size_of::<f32>());
        spool.write(|bytes| {
            let mut rest: &mut [f32] = bytemuck::cast_slice_mut(bytes);
            for memory in memories {
                for chunk in memory.chunks() {
                    let room;
                    (room, rest) = rest.split_at_mut(chunk.len());
                    memory.read(chunk, |values: &[f32]| room.copy_from_slice(values));
                }
            }
        });
        Self(spool)
    }

    /// `memories` are those that it was made from.
    pub(crate) fn restore(&self, memories: &[&FlatBuffer]) -> Result<(), TrainingError> {
        let mut rest: &[f32] = bytemuck::cast_slice(self.0.bytes());
        for memory in memories {
            for chunk in memory.chunks() {
                let values;
                (values, rest) = rest.split_at(chunk.len());
                let mut part = memory.view(chunk.start, &[chunk.len() as i64], &[1]);
                let copied = Tensor::f_from_slice(values).and_then(|values| part.f_copy_(&values));
                copied.map_err(|source| TrainingError::Torch {
                    operation: "put the state back",
                    source,
                })?;
            }
        }
        Ok(())
    }
}
