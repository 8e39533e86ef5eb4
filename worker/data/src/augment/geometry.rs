//! Flips, turns and shifts of images, as torchvision makes them with its default, the nearest pixel. What comes in is black.

use convoy_common::spec::AugmentSpec;

use crate::draws::Draws;

/// Where a pixel of the result comes from: `x` and `y` of the image as sums of these times `x`, `y` and 1 of the result.
type Origin = [[f64; 3]; 2];

/// An image under augmentation. It records its geometric transforms, so that masks and boxes can
/// follow: move pixels through its methods only.
pub(crate) struct Canvas {
    /// RGB, interleaved, row by row. A grey image has three equal channels.
    pub(crate) pixels: Vec<u8>,
    pub(crate) width: usize,
    pub(crate) height: usize,
    moves: Vec<Origin>,
}

/// `RandomVerticalFlip`.
pub(super) fn vertical_flip(image: &mut Canvas, spec: &AugmentSpec, draws: &mut Draws) {
    if spec.vertical_flip && draws.below(2) == 1 {
        let row = 3 * image.width;
        let (upper, lower) = image.pixels.split_at_mut(image.height / 2 * row);
        for (above, below) in upper
            .chunks_exact_mut(row)
            .zip(lower.rchunks_exact_mut(row))
        {
            above.swap_with_slice(below);
        }
        let origin = [[1.0, 0.0, 0.0], [0.0, -1.0, image.height as f64]];
        image.moves.push(origin);
    }
}

/// `RandomRotation`.
pub(super) fn rotation(image: &mut Canvas, spec: &AugmentSpec, draws: &mut Draws) {
    if spec.rotation > 0.0 {
        image.rotate(draws.between(-spec.rotation, spec.rotation));
    }
}

/// `crop_padding` and `flip` for samples whose targets have to follow.
pub(crate) fn crop_and_flip(image: &mut Canvas, spec: &AugmentSpec, draws: &mut Draws) {
    let padding = u64::from(spec.crop_padding);
    if padding > 0 {
        image.translate([(); 2].map(|()| draws.below(2 * padding + 1) as f64 - padding as f64));
    }
    if spec.flip && draws.below(2) == 1 {
        let (pixels, _) = image.pixels.as_chunks_mut::<3>();
        pixels.chunks_mut(image.width).for_each(<[_]>::reverse);
        let origin = [[-1.0, 0.0, image.width as f64], [0.0, 1.0, 0.0]];
        image.moves.push(origin);
    }
}

impl Canvas {
    pub(crate) fn new(pixels: Vec<u8>, width: usize) -> Self {
        Self {
            height: pixels.len() / (3 * width),
            pixels,
            width,
            moves: Vec::new(),
        }
    }

    pub(crate) fn black((width, height): (u32, u32)) -> Self {
        Self::new(
            vec![0; 3 * width as usize * height as usize],
            width as usize,
        )
    }

    /// Turns an image against the clock around its middle.
    pub(super) fn rotate(&mut self, degrees: f64) {
        let angle = -degrees.to_radians();
        let (sine, cosine) = (libm::sin(angle), libm::cos(angle));
        let (across, down) = (self.width as f64 / 2.0, self.height as f64 / 2.0);
        let x = across - across * (cosine + sine * (down / across));
        let y = down - down * (cosine - sine * (across / down));
        self.warp([[cosine, sine, x], [-sine, cosine, y]]);
    }

    /// Shifts each row by its distance from the top times `by`.
    pub(super) fn shear_x(&mut self, by: f64) {
        self.warp([[1.0, by, 0.0], [0.0, 1.0, 0.0]]);
    }

    /// Shifts each column by its distance from the left times `by`.
    pub(super) fn shear_y(&mut self, by: f64) {
        self.warp([[1.0, 0.0, 0.0], [by, 1.0, 0.0]]);
    }

    /// Shifts an image to the right and down, by whole pixels.
    pub(super) fn translate(&mut self, [right, down]: [f64; 2]) {
        self.warp([[1.0, 0.0, -right.trunc()], [0.0, 1.0, -down.trunc()]]);
    }

    /// Moves something else with a value for each pixel as the image was moved.
    pub(crate) fn repeat<T: Copy>(&self, values: &mut [T], outside: T) {
        for origin in &self.moves {
            self.sample(values, *origin, outside);
        }
    }

    /// The upright box around what has become of a box, as far as it is still seen: left, top, right, bottom.
    pub(crate) fn follow(&self, edges: [f64; 4]) -> Option<[f64; 4]> {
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

    fn warp(&mut self, origin: Origin) {
        let mut pixels = std::mem::take(&mut self.pixels);
        self.sample(pixels.as_chunks_mut().0, origin, [0; 3]);
        self.pixels = pixels;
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
