//! The digest (hash) that workers compare to verify that they hold the same training state.

use convoy_checkpoint::Dtype;
use convoy_common::digest::StateDigest;
use convoy_step::element_order::ElementOrder;
use twox_hash::XxHash3_128;

use super::Snapshot;
use super::items::{StateItem, visit_interleaved};
use crate::trainer::Trainer;

impl Trainer {
    /// The digest of the whole replicated state, computed without taking a snapshot. Equal to that
    /// of a [`Trainer::snapshot`], and independent of the memory format.
    #[must_use]
    pub fn state_digest(&self) -> StateDigest {
        let mut hasher = StateHasher::default();
        let mut scratch = Vec::new();
        for (name, item) in self.state_items() {
            hasher.write_header(&name, item.dtype(), item.shape());
            match item {
                StateItem::Floats(view) => view.read_interleaved(&mut scratch, |values| {
                    hasher.write_elements(bytemuck::cast_slice(values));
                }),
                StateItem::Count(value) => hasher.write_elements(&value.to_le_bytes()),
                StateItem::Constant(stored) => {
                    hasher.write_row_major(
                        stored.dtype,
                        &stored.shape,
                        &stored.bytes,
                        &mut scratch,
                    );
                }
            }
        }
        hasher.finish()
    }
}

impl Snapshot {
    /// Equal to the [`Trainer::state_digest`] of the trainer that took this snapshot.
    #[must_use]
    pub fn digest(&self) -> StateDigest {
        let mut hasher = StateHasher::default();
        let mut scratch = Vec::new();
        for tensor in &self.tensors {
            hasher.write_header(&tensor.name, tensor.dtype, &tensor.shape);
            hasher.write_row_major(tensor.dtype, &tensor.shape, &tensor.bytes, &mut scratch);
        }
        hasher.finish()
    }
}

fn floats(bytes: &[u8]) -> impl Iterator<Item = f32> {
    let (values, _) = bytes.as_chunks();
    values.iter().copied().map(f32::from_le_bytes)
}

/// xxh3-128 over the following, for each tensor in snapshot order:
/// 1. the length of the name in bytes, then the name (UTF-8);
/// 2. the same for the element type as safetensors spells it (`F32`, `I64`);
/// 3. the number of dimensions, then the size of each;
/// 4. the elements: channels-last (the default format) for 4-D tensors, otherwise row-major.
///
/// All numbers are u64, little endian. The digest's bytes are those of the algorithm's canonical
/// form, most significant first.
struct StateHasher(XxHash3_128);

impl Default for StateHasher {
    fn default() -> Self {
        Self(XxHash3_128::new())
    }
}

impl StateHasher {
    fn write_header(&mut self, name: &str, dtype: Dtype, shape: &[usize]) {
        for text in [name, dtype.name()] {
            self.write_u64(text.len());
            self.0.write(text.as_bytes());
        }
        self.write_u64(shape.len());
        for length in shape {
            self.write_u64(*length);
        }
    }

    /// Hashes elements given in row-major order, reordering 4-D f32 tensors to channels-last.
    fn write_row_major(
        &mut self,
        dtype: Dtype,
        shape: &[usize],
        bytes: &[u8],
        scratch: &mut Vec<f32>,
    ) {
        if dtype == Dtype::F32 {
            let values: Vec<f32> = floats(bytes).collect();
            let hash = |values: &[f32]| self.write_elements(bytemuck::cast_slice(values));
            visit_interleaved(&values, ElementOrder::RowMajor, shape, scratch, hash);
        } else {
            self.write_elements(bytes);
        }
    }

    fn write_elements(&mut self, bytes: &[u8]) {
        self.0.write(bytes);
    }

    fn write_u64(&mut self, number: usize) {
        self.0.write(&(number as u64).to_le_bytes());
    }

    fn finish(&self) -> StateDigest {
        StateDigest(self.0.finish_128().to_be_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::super::HostTensor;
    use super::*;

    fn snapshot() -> Snapshot {
        let floats: Vec<u8> = [1.5f32, -0.0]
            .into_iter()
            .flat_map(f32::to_le_bytes)
            .collect();
        let bias = HostTensor {
            name: "model.b".to_owned(),
            dtype: Dtype::F32,
            shape: vec![2],
            bytes: floats,
        };
        let updates = HostTensor::integer("state.updates".to_owned(), 3);
        Snapshot {
            tensors: vec![bias, updates],
        }
    }

    #[test]
    fn digest_matches_its_documented_format() {
        let mut bytes = Vec::new();
        for (name, dtype, shape, elements) in [
            (
                "model.b",
                "F32",
                &[2u64][..],
                &[0, 0, 0xc0, 0x3f, 0, 0, 0, 0x80][..],
            ),
            ("state.updates", "I64", &[], &[3, 0, 0, 0, 0, 0, 0, 0]),
        ] {
            for text in [name, dtype] {
                bytes.extend((text.len() as u64).to_le_bytes());
                bytes.extend(text.as_bytes());
            }
            bytes.extend((shape.len() as u64).to_le_bytes());
            bytes.extend(shape.iter().flat_map(|length| length.to_le_bytes()));
            bytes.extend(elements);
        }
        let expected = XxHash3_128::oneshot(&bytes).to_be_bytes();
        assert_eq!(snapshot().digest(), StateDigest(expected));
    }

    /// Known values of the algorithm's specification (xxHash 0.8, `sanity_test.c`): an empty input,
    /// seed 0.
    #[test]
    fn the_algorithm_is_xxh3_128() {
        assert_eq!(
            StateHasher::default().finish().to_string(),
            "99aa06d3014798d86001c324468d497f"
        );
    }

    #[test]
    fn every_part_of_a_tensor_changes_the_digest() {
        let digest = |change: fn(&mut Vec<HostTensor>)| {
            let mut snapshot = snapshot();
            change(&mut snapshot.tensors);
            snapshot.digest()
        };
        let digests = [
            digest(|_| ()),
            digest(|tensors| tensors[0].name.push('x')),
            digest(|tensors| tensors[0].dtype = Dtype::I32),
            digest(|tensors| tensors[0].shape = vec![2, 1]),
            digest(|tensors| tensors[0].bytes[7] = 0),
            digest(|tensors| tensors[1].bytes[0] = 4),
            digest(|tensors| tensors.reverse()),
            digest(|tensors| tensors.truncate(1)),
        ];
        let distinct: std::collections::BTreeSet<_> = digests.iter().collect();
        assert_eq!(distinct.len(), digests.len());
    }
}
