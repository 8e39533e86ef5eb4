//! The fingerprint of a model's weights: equal for equal tensors, whatever file holds them.

use sha2::{Digest as _, Sha256};

use crate::tensor::TensorView;

/// The digest of a model's parameters and buffers, given in any order.
///
/// SHA-256 over the concatenation, for each tensor in ascending order of its name's bytes, of
/// 1. the length of the name in bytes (u64), the name (UTF-8, as exported: `conv1.weight`, without
///    `model.`);
/// 2. the length of the name of the element type (u64), that name as safetensors spells it (`F32`,
///    `I64`);
/// 3. the number of dimensions (u64) and the length of each (u64);
/// 4. the elements, row-major.
///
/// All numbers are little endian. The byte length of item 4 follows from items 2 and 3.
///
/// # Panics
/// If two tensors have the same name.
pub fn weights_sha256<'a>(tensors: impl IntoIterator<Item = TensorView<'a>>) -> [u8; 32] {
    let mut tensors: Vec<_> = tensors.into_iter().collect();
    tensors.sort_by_key(|tensor| tensor.name);
    assert!(
        tensors.is_sorted_by(|a, b| a.name < b.name),
        "two tensors have the same name"
    );
    let as_u64 = |number: usize| (number as u64).to_le_bytes();
    let mut hasher = Sha256::new();
    for tensor in tensors {
        for text in [tensor.name, tensor.dtype.name()] {
            hasher.update(as_u64(text.len()));
            hasher.update(text.as_bytes());
        }
        hasher.update(as_u64(tensor.shape.len()));
        for length in tensor.shape {
            hasher.update(as_u64(*length));
        }
        hasher.update(tensor.bytes);
    }
    hasher.finalize().into()
}
