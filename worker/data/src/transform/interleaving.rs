//! Writes one channel of a normalised image into a planar (NCHW) or interleaved (NHWC) buffer.

/// The position of one channel in the output buffer.
#[derive(Clone, Copy)]
pub(super) struct Interleaving {
    pub(super) channel: usize,
    /// Values per pixel, which is the channel's stride.
    pub(super) channels: usize,
}

impl Interleaving {
    /// For a buffer that holds a single plane.
    pub(super) const PLANAR: Self = Self {
        channel: 0,
        channels: 1,
    };

    fn values(self, dst: &mut [f32]) -> impl DoubleEndedIterator<Item = &mut f32> {
        dst.chunks_exact_mut(self.channels)
            .map(move |pixel| &mut pixel[self.channel])
    }

    pub(super) fn fill(self, value: f32, dst: &mut [f32]) {
        match self.channels {
            1 => dst.fill(value),
            _ => self.values(dst).for_each(|dst| *dst = value),
        }
    }

    /// Converts each byte of `src` through `table`, and writes it to this channel of `dst`.
    pub(super) fn look_up(self, table: &[f32; 256], src: &[u8], dst: &mut [f32]) {
        match self.channels {
            1 => look_up(table, src, dst.iter_mut()),
            _ => look_up(table, src, self.values(dst)),
        }
    }

    /// Like `look_up`, but in reverse order, which flips a row horizontally.
    pub(super) fn look_up_reversed(self, table: &[f32; 256], src: &[u8], dst: &mut [f32]) {
        match self.channels {
            // Writing forwards and then reversing is faster than writing backwards.
            1 => {
                look_up(table, src, dst.iter_mut());
                dst.reverse();
            }
            _ => look_up(table, src, self.values(dst).rev()),
        }
    }
}

fn look_up<'a>(table: &[f32; 256], src: &[u8], dst: impl Iterator<Item = &'a mut f32>) {
    for (value, byte) in dst.zip(src) {
        *value = table[usize::from(*byte)];
    }
}
