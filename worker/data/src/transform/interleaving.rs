//! Writes one channel of an image, in either layout.

/// Where one channel lies among values of whole pixels.
#[derive(Clone, Copy)]
pub(super) struct Interleaving {
    pub(super) channel: usize,
    /// Values of a pixel.
    pub(super) of: usize,
}

impl Interleaving {
    /// A plane of its own.
    pub(super) const PLANAR: Self = Self { channel: 0, of: 1 };

    fn values(self, to: &mut [f32]) -> impl DoubleEndedIterator<Item = &mut f32> {
        to.chunks_exact_mut(self.of)
            .map(move |pixel| &mut pixel[self.channel])
    }

    pub(super) fn fill(self, value: f32, to: &mut [f32]) {
        match self.of {
            1 => to.fill(value),
            _ => self.values(to).for_each(|to| *to = value),
        }
    }

    pub(super) fn look_up(self, table: &[f32; 256], from: &[u8], to: &mut [f32]) {
        match self.of {
            1 => look_up(table, from, to.iter_mut()),
            _ => look_up(table, from, self.values(to)),
        }
    }

    pub(super) fn look_up_reversed(self, table: &[f32; 256], from: &[u8], to: &mut [f32]) {
        match self.of {
            // Faster than one pass backwards.
            1 => {
                look_up(table, from, to.iter_mut());
                to.reverse();
            }
            _ => look_up(table, from, self.values(to).rev()),
        }
    }
}

fn look_up<'a>(table: &[f32; 256], from: &[u8], to: impl Iterator<Item = &'a mut f32>) {
    for (value, byte) in to.zip(from) {
        *value = table[usize::from(*byte)];
    }
}
