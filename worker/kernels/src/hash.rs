//! Hashes the bytes of tensors.

use twox_hash::XxHash3_128;

/// XXH3 with 128 bits. Its generic code is compiled here, since the tests optimise this crate and
/// not its users.
#[derive(Default)]
pub struct Hasher(XxHash3_128);

impl Hasher {
    #[inline(never)]
    pub fn write(&mut self, bytes: &[u8]) {
        self.0.write(bytes);
    }

    #[must_use]
    pub fn finish(&self) -> u128 {
        self.0.finish_128()
    }
}
