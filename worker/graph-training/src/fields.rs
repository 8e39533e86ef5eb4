//! Converts a task's fields (its named inputs and targets) to tensors.

use convoy_common::task::{BOX_VALUES, Field, FieldKind, Task};
use convoy_torch::{DeviceType, upload};
use tch::{Device, TchError, Tensor};

/// The fields of one micro-batch.
pub(crate) struct Fields {
    pub(crate) inputs: Vec<Tensor>,
    pub(crate) targets: Vec<Tensor>,
}

impl Fields {
    /// Converts [`Batch::fields`](convoy_data::Batch::fields). The targets may be omitted.
    pub(crate) fn from_values(
        task: &Task,
        values: &[Vec<f32>],
        device: Device,
    ) -> Result<Self, TchError> {
        let device_type = match device.is_cuda() {
            true => DeviceType::Gpu,
            false => DeviceType::Cpu,
        };
        Self::from_flat(
            task,
            values.iter().map(|values| upload(device_type, values)),
        )
    }

    /// Reshapes one 1-D tensor per field.
    pub(crate) fn from_flat(
        task: &Task,
        values: impl IntoIterator<Item = Tensor>,
    ) -> Result<Self, TchError> {
        let tensor = |(Field { kind, .. }, values): (&Field, Tensor)| {
            let dims = task.shape(kind).into_iter().map(|dim| dim as i64);
            let shape: Vec<i64> = [-1].into_iter().chain(dims).collect();
            let floats = values.f_view(shape.as_slice())?;
            if kind.is_integer() {
                floats.f_to_kind(tch::Kind::Int64)
            } else {
                Ok(floats)
            }
        };
        let mut inputs: Vec<Tensor> = task
            .fields()
            .zip(values)
            .map(tensor)
            .collect::<Result<_, _>>()?;
        let targets = inputs.split_off(task.inputs.len());
        Ok(Self { inputs, targets })
    }
}

/// Deterministic field values that any network for `task` accepts.
pub(crate) fn dummy_values(task: &Task, samples: usize) -> Vec<Vec<f32>> {
    let [_, height, width] = task.images;
    let value = |kind: &FieldKind, index: usize| match kind {
        FieldKind::Class | FieldKind::Mask { .. } => index % task.classes as usize,
        FieldKind::Boxes { .. } => {
            // A box of class 0 over the top left quarter of the image.
            [0, 0, width.div_ceil(2), height.div_ceil(2), 0, 0][index % BOX_VALUES]
        }
        // A text of one character.
        FieldKind::Text { length, .. } => usize::from(index.is_multiple_of(*length)),
        FieldKind::Classes
        | FieldKind::Instances { .. }
        | FieldKind::Numbers { .. }
        | FieldKind::Image
        | FieldKind::View => index % 2,
    };
    let values = |Field { kind, .. }: &Field| {
        (0..samples * task.value_count(kind))
            .map(|index| value(kind, index) as f32)
            .collect()
    };
    task.fields().map(values).collect()
}
