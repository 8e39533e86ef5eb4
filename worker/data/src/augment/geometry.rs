//! Geometric augmentations (flip, rotate, shear, translate) with torchvision's defaults:
//! nearest-neighbour sampling and black fill.

use convoy_common::spec::AugmentSpec;

use crate::sample_rng::SampleRng;

/// An affine matrix that maps an output pixel's `(x, y, 1)` to its source `(x, y)`.
type InverseAffine = [[f64; 3]; 2];

/// An image being augmented. Records its geometric transforms so that they can be replayed on masks
/// and boxes, so move pixels only through its methods.
pub(crate) struct Canvas {
    /// RGB, interleaved, row by row. A grey image has three equal channels.
    pub(crate) pixels: Vec<u8>,
    pub(crate) width: usize,
    pub(crate) height: usize,
    transforms: Vec<InverseAffine>,
}

/// torchvision's `RandomVerticalFlip`.
pub(super) fn vertical_flip(image: &mut Canvas, spec: &AugmentSpec, rng: &mut SampleRng) {
    if spec.vertical_flip && rng.below(2) == 1 {
        let row = 3 * image.width;
        let (upper, lower) = image.pixels.split_at_mut(image.height / 2 * row);
        for (above, below) in upper
            .chunks_exact_mut(row)
            .zip(lower.rchunks_exact_mut(row))
        {
            above.swap_with_slice(below);
        }
        let matrix = [[1.0, 0.0, 0.0], [0.0, -1.0, image.height as f64]];
        image.transforms.push(matrix);
    }
}

/// torchvision's `RandomRotation`.
pub(super) fn rotation(image: &mut Canvas, spec: &AugmentSpec, rng: &mut SampleRng) {
    if spec.rotation > 0.0 {
        image.rotate(rng.between(-spec.rotation, spec.rotation));
    }
}

/// Applies `crop_padding` and `flip` to a sample whose targets must be transformed too.
pub(crate) fn crop_and_flip(image: &mut Canvas, spec: &AugmentSpec, rng: &mut SampleRng) {
    let padding = u64::from(spec.crop_padding);
    if padding > 0 {
        // Padding and then cropping equals a shift by up to `padding` pixels along each axis.
        image.translate([(); 2].map(|()| rng.below(2 * padding + 1) as f64 - padding as f64));
    }
    if spec.flip && rng.below(2) == 1 {
        let (pixels, _) = image.pixels.as_chunks_mut::<3>();
        pixels.chunks_mut(image.width).for_each(<[_]>::reverse);
        let matrix = [[-1.0, 0.0, image.width as f64], [0.0, 1.0, 0.0]];
        image.transforms.push(matrix);
    }
}

impl Canvas {
    pub(crate) fn new(pixels: Vec<u8>, width: usize) -> Self {
        Self {
            height: pixels.len() / (3 * width),
            pixels,
            width,
            transforms: Vec::new(),
        }
    }

    pub(crate) fn black((width, height): (u32, u32)) -> Self {
        Self::new(
            vec![0; 3 * width as usize * height as usize],
            width as usize,
        )
    }

    /// Rotates counter-clockwise around the centre.
    pub(super) fn rotate(&mut self, degrees: f64) {
        let angle = -degrees.to_radians();
        let (sine, cosine) = (libm::sin(angle), libm::cos(angle));
        let (centre_x, centre_y) = (self.width as f64 / 2.0, self.height as f64 / 2.0);
        // Choose the shift so that the centre maps to itself.
        let x = centre_x - centre_x * (cosine + sine * (centre_y / centre_x));
        let y = centre_y - centre_y * (cosine - sine * (centre_x / centre_y));
        self.warp([[cosine, sine, x], [-sine, cosine, y]]);
    }

    /// Shifts each row by its distance from the top times `factor`.
    pub(super) fn shear_x(&mut self, factor: f64) {
        self.warp([[1.0, factor, 0.0], [0.0, 1.0, 0.0]]);
    }

    /// Shifts each column by its distance from the left times `factor`.
    pub(super) fn shear_y(&mut self, factor: f64) {
        self.warp([[1.0, 0.0, 0.0], [factor, 1.0, 0.0]]);
    }

    /// Shifts an image to the right and down, by whole pixels.
    pub(super) fn translate(&mut self, [right, down]: [f64; 2]) {
        self.warp([[1.0, 0.0, -right.trunc()], [0.0, 1.0, -down.trunc()]]);
    }

    /// Replays the recorded transforms on `values`, which has one value per pixel.
    pub(crate) fn transform_mask<T: Copy>(&self, values: &mut [T], fill: T) {
        for matrix in &self.transforms {
            self.resample(values, *matrix, fill);
        }
    }

    /// Replays the recorded transforms on a box (left, top, right, bottom). Returns the clipped
    /// axis-aligned bounding box, or `None` if it left the image.
    pub(crate) fn transform_box(&self, edges: [f64; 4]) -> Option<[f64; 4]> {
        self.transforms.iter().try_fold(
            self.clipped(edges)?,
            |[left, top, right, bottom], [[a, b, c], [d, e, f]]| {
                let mut bounds = [f64::MAX, f64::MAX, f64::MIN, f64::MIN];
                for (x, y) in [(left, top), (right, top), (left, bottom), (right, bottom)] {
                    // The matrix maps output to source, so apply its inverse to each corner.
                    let (x, y, determinant) = (x - c, y - f, a * e - b * d);
                    let (x, y) = ((e * x - b * y) / determinant, (a * y - d * x) / determinant);
                    bounds = [
                        bounds[0].min(x),
                        bounds[1].min(y),
                        bounds[2].max(x),
                        bounds[3].max(y),
                    ];
                }
                self.clipped(bounds)
            },
        )
    }

    fn clipped(&self, [left, top, right, bottom]: [f64; 4]) -> Option<[f64; 4]> {
        let [left, right] = [left, right].map(|x| x.clamp(0.0, self.width as f64));
        let [top, bottom] = [top, bottom].map(|y| y.clamp(0.0, self.height as f64));
        (left < right && top < bottom).then_some([left, top, right, bottom])
    }

    fn warp(&mut self, matrix: InverseAffine) {
        let mut pixels = std::mem::take(&mut self.pixels);
        self.resample(pixels.as_chunks_mut().0, matrix, [0; 3]);
        self.pixels = pixels;
        self.transforms.push(matrix);
    }

    /// Replaces each value with the one at its source position under the matrix, or with `fill` if
    /// that lies outside the image.
    fn resample<T: Copy>(&self, values: &mut [T], [x_row, y_row]: InverseAffine, fill: T) {
        let source = values.to_vec();
        for (y, row) in values.chunks_exact_mut(self.width).enumerate() {
            for (x, value) in row.iter_mut().enumerate() {
                let source_coord = |[x_factor, y_factor, shift]: [f64; 3], side: usize| {
                    let source_coord =
                        x_factor * (x as f64 + 0.5) + y_factor * (y as f64 + 0.5) + shift;
                    (0.0..side as f64)
                        .contains(&source_coord)
                        .then_some(source_coord as usize)
                };
                *value = match (
                    source_coord(x_row, self.width),
                    source_coord(y_row, self.height),
                ) {
                    (Some(x), Some(y)) => source[y * self.width + x],
                    _ => fill,
                };
            }
        }
    }
}
