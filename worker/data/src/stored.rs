//! Unprocessed 8-bit images, for cropping, flipping and normalising on a GPU.

use std::sync::Arc;

/// A micro-batch of raw images and the transform to apply to them. The result equals that of
/// [`Transform::apply`](crate::Transform::apply).
#[derive(Clone, Debug, Default)]
pub struct StoredImages {
    /// In NCHW order.
    pub pixels: Vec<u8>,
    /// Three values per image: rows to shift up, columns to shift left (both padding with black),
    /// and 1 to then flip horizontally or 0 not to.
    pub placements: Vec<i64>,
    /// Byte-to-float lookup tables, with 256 entries per channel.
    pub tables: Arc<[f32]>,
}
