//! The fingerprint of a model's weights: equal for equal tensors, whatever file holds them.

use sha2::{Digest as _, Sha256};

use crate::digest::Digest;
use crate::tensor::{Dtype, TensorView};

/// Hashes a model's tensors one after another, so that they need not be in memory together.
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
#[derive(Clone, Debug, Default)]
pub struct WeightsHasher {
    state: Sha256,
    last_name: Option<String>,
}

impl WeightsHasher {
    /// Starts the next tensor. Pass its elements to [`Self::update`].
    ///
    /// # Panics
    /// If `name` does not sort after the previous name, which would give a non-canonical digest.
    pub fn start_tensor(&mut self, name: &str, dtype: Dtype, shape: &[usize]) {
        if let Some(last) = &self.last_name {
            assert!(
                last.as_str() < name,
                "tensor {name:?} is hashed after {last:?}"
            );
        }
        self.hash_str(name);
        self.hash_str(dtype.name());
        self.hash_u64(shape.len());
        for length in shape {
            self.hash_u64(*length);
        }
        self.last_name = Some(name.to_owned());
    }

    /// Hashes the next bytes of the current tensor's elements.
    pub fn update(&mut self, bytes: &[u8]) {
        self.state.update(bytes);
    }

    /// The digest of all tensors.
    #[must_use]
    pub fn finish(self) -> Digest {
        Digest(self.state.finalize().into())
    }

    fn hash_str(&mut self, text: &str) {
        self.hash_u64(text.len());
        self.state.update(text.as_bytes());
    }

    fn hash_u64(&mut self, number: usize) {
        self.state.update((number as u64).to_le_bytes());
    }
}

/// The digest of a model's parameters and buffers (names without `model.`), given in any order; see
/// [`WeightsHasher`].
///
/// # Panics
/// If two tensors have the same name.
pub fn weights_sha256<'a>(tensors: impl IntoIterator<Item = TensorView<'a>>) -> [u8; 32] {
    let mut tensors: Vec<_> = tensors.into_iter().collect();
    tensors.sort_by_key(|tensor| tensor.name);
    let mut hasher = WeightsHasher::default();
    for tensor in tensors {
        hasher.start_tensor(tensor.name, tensor.dtype, tensor.shape);
        hasher.update(tensor.bytes);
    }
    hasher.finish().0
}
