//! Flips, turns and shifts of images, as torchvision makes them with its default, the nearest pixel. What comes in is black.

/// Where a pixel of the result comes from: `x` and `y` of the image as sums of these times `x`, `y` and 1 of the result.
type Origin = [[f64; 3]; 2];

/// Moves an image of this size, and remembers how, so that its masks and boxes can follow.
pub(super) struct Frame {
    pub(super) width: usize,
    pub(super) height: usize,
    moves: Vec<Origin>,
}

impl Frame {
    pub(super) fn new(width: usize, height: usize) -> Self {
        Self {
            width,
            height,
            moves: Vec::new(),
        }
    }

    /// Top to bottom.
    pub(super) fn flip(&mut self, pixels: &mut [u8]) {
        let row = 3 * self.width;
        let (upper, lower) = pixels.split_at_mut(self.height / 2 * row);
        let lower = lower.rchunks_exact_mut(row);
        for (above, below) in upper.chunks_exact_mut(row).zip(lower) {
            above.swap_with_slice(below);
        }
        self.moves
            .push([[1.0, 0.0, 0.0], [0.0, -1.0, self.height as f64]]);
    }

    /// Left to right.
    pub(super) fn mirror(&mut self, pixels: &mut [u8]) {
        pixels
            .as_chunks_mut::<3>()
            .0
            .chunks_exact_mut(self.width)
            .for_each(<[_]>::reverse);
        self.moves
            .push([[-1.0, 0.0, self.width as f64], [0.0, 1.0, 0.0]]);
    }

    /// Turns an image against the clock around its middle.
    pub(super) fn rotate(&mut self, pixels: &mut [u8], degrees: f64) {
        let angle = -degrees.to_radians();
        let (sine, cosine) = (libm::sin(angle), libm::cos(angle));
        let (across, down) = (self.width as f64 / 2.0, self.height as f64 / 2.0);
        let x = across - across * (cosine + sine * (down / across));
        let y = down - down * (cosine - sine * (across / down));
        self.change(pixels, [[cosine, sine, x], [-sine, cosine, y]]);
    }

    /// Shifts each row by its distance from the top times `by`.
    pub(super) fn shear_x(&mut self, pixels: &mut [u8], by: f64) {
        self.change(pixels, [[1.0, by, 0.0], [0.0, 1.0, 0.0]]);
    }

    /// Shifts each column by its distance from the left times `by`.
    pub(super) fn shear_y(&mut self, pixels: &mut [u8], by: f64) {
        self.change(pixels, [[1.0, 0.0, 0.0], [by, 1.0, 0.0]]);
    }

    /// Shifts an image to the right and down, by whole pixels.
    pub(super) fn translate(&mut self, pixels: &mut [u8], [right, down]: [f64; 2]) {
        self.change(
            pixels,
            [[1.0, 0.0, -right.trunc()], [0.0, 1.0, -down.trunc()]],
        );
    }

    /// Moves something else with a value for each pixel as the image was moved.
    pub(super) fn repeat<T: Copy>(&self, values: &mut [T], outside: T) {
        for origin in &self.moves {
            self.sample(values, *origin, outside);
        }
    }

    /// The upright box around what has become of a box, as far as it is still seen: left, top, right, bottom.
    pub(super) fn follow(&self, edges: [f64; 4]) -> Option<[f64; 4]> {
        self.moves.iter().try_fold(
            self.clipped(edges)?,
            |[left, top, right, bottom], [[a, b, c], [d, e, f]]| {
                let mut around = [f64::MAX, f64::MAX, f64::MIN, f64::MIN];
                for (x, y) in [(left, top), (right, top), (left, bottom), (right, bottom)] {
                    let (x, y, determinant) = (x - c, y - f, a * e - b * d);
                    let (x, y) = ((e * x - b * y) / determinant, (a * y - d * x) / determinant);
                    around = [
                        around[0].min(x),
                        around[1].min(y),
                        around[2].max(x),
                        around[3].max(y),
                    ];
                }
                self.clipped(around)
            },
        )
    }

    fn clipped(&self, [left, top, right, bottom]: [f64; 4]) -> Option<[f64; 4]> {
        let [left, right] = [left, right].map(|x| x.clamp(0.0, self.width as f64));
        let [top, bottom] = [top, bottom].map(|y| y.clamp(0.0, self.height as f64));
        (left < right && top < bottom).then_some([left, top, right, bottom])
    }

    fn change(&mut self, pixels: &mut [u8], origin: Origin) {
        self.sample(pixels.as_chunks_mut().0, origin, [0; 3]);
        self.moves.push(origin);
    }

    fn sample<T: Copy>(&self, values: &mut [T], [across, down]: Origin, outside: T) {
        let before = values.to_vec();
        for (y, row) in values.chunks_exact_mut(self.width).enumerate() {
            for (x, value) in row.iter_mut().enumerate() {
                let place = |[of_x, of_y, shift]: [f64; 3], side: usize| {
                    let place = of_x * (x as f64 + 0.5) + of_y * (y as f64 + 0.5) + shift;
                    (0.0..side as f64)
                        .contains(&place)
                        .then_some(place as usize)
                };
                *value = match (place(across, self.width), place(down, self.height)) {
                    (Some(x), Some(y)) => before[y * self.width + x],
                    _ => outside,
                };
            }
        }
    }
}
