//! BatchNorm with an addition and an activation on GPUs: launches the kernels of `norm.cu`.
//!
//! **Invariant:** the bits of a result depend on the tensors and the GPU model alone. They differ
//! from libtorch's by rounding.
#![expect(unsafe_code, reason = "FFI: addresses on a GPU")]

use std::ffi::CStr;

use super::source::{Kernel, Source, argument};
use super::{Dtype, KernelError, Stream, THREADS};

macro_rules! source {
    ($type:literal) => {
        Source::new(
            concat!(
                "#define ONLY_TYPE ",
                $type,
                "\n",
                include_str!("values.cu"),
                include_str!("norm.h"),
                include_str!("norm.cu")
            ),
            NAMES,
        )
    };
}

/// In the order of [`Dtype`].
pub(super) static SOURCES: [Source<6>; 3] = [source!("float"), source!("Half"), source!("BFloat")];
const NAMES: [&CStr; 6] = [
    c"norm_sums",
    c"norm_totals",
    c"norm_apply",
    c"norm_gradient_sums",
    c"norm_gradient_totals",
    c"norm_gradient_apply",
];

/// The channels of one thread.
const LANES: u32 = 8;
/// One thread of a block adds up each of the block's channels.
const MAX_COLUMNS: u32 = THREADS / LANES;
/// Eight for each multiprocessor of an H100. More blocks would only leave more stripes to add up.
const MAX_BLOCKS: u32 = 1056;
/// With fewer rows, a thread would mostly load the values of its channels.
const MIN_ROWS_PER_THREAD: u32 = 8;

/// The addresses and settings of `out = activation(norm(x) + residual)`. An address that a
/// direction does not use is 0.
///
/// `x` is a dense matrix of `rows` pixels by `channels`, of `dtype`, aligned to 16 bytes. So are
/// `residual`, `out` and the gradients of the three. The tensors from `weight` to `bias_gradient`
/// have an `f32` for each channel.
#[derive(Clone, Copy, Debug, Default)]
#[repr(C)]
pub struct Norm {
    pub x: u64,
    /// Optional, and not with SiLU.
    pub residual: u64,
    pub out: u64,
    /// Only with ReLU: a bit for each value, from the forward pass for the backward pass.
    pub mask: u64,
    pub out_gradient: u64,
    pub x_gradient: u64,
    /// Optional.
    pub residual_gradient: u64,

    pub weight: u64,
    pub bias: u64,
    pub running_mean: u64,
    pub running_var: u64,
    /// From the forward pass for the backward pass, as is `inverse_deviation`.
    pub mean: u64,
    pub inverse_deviation: u64,
    pub weight_gradient: u64,
    pub bias_gradient: u64,

    /// Has [`Norm::scratch_length`] values of `f32`.
    pub scratch: u64,
    /// At least 1, and 2 in training.
    pub rows: u64,
    /// A positive multiple of 8.
    pub channels: u32,
    /// The one that the kernels were loaded for.
    pub dtype: Dtype,
    /// An `Activation` of `norm.h`.
    pub activation: u32,
    /// 1 to use the batch's statistics and move the running ones, 0 to use the running ones.
    pub is_training: u32,
    pub momentum: f32,
    pub epsilon: f32,
}

impl Norm {
    #[must_use]
    pub fn scratch_length(&self) -> u64 {
        2 * u64::from(Tiling::new(self).stripes) * u64::from(self.channels)
    }
}

/// The kernels for one type of values on one GPU.
#[derive(Clone, Copy, Debug)]
pub struct NormKernels {
    forward: Direction,
    backward: Direction,
}

#[derive(Clone, Copy, Debug)]
struct Direction {
    sums: Kernel,
    totals: Kernel,
    apply: Kernel,
}

impl NormKernels {
    /// The first call for a GPU and a type compiles the kernels. The driver must be installed.
    ///
    /// # Errors
    /// If NVRTC is missing or does not know this GPU, or the driver fails.
    ///
    /// # Panics
    /// For [`Dtype::F64`].
    pub fn load(ordinal: usize, dtype: Dtype) -> Result<Self, KernelError> {
        let kernels = SOURCES[dtype as usize].load(ordinal)?;
        let direction = |first: usize| Direction {
            sums: kernels[first],
            totals: kernels[first + 1],
            apply: kernels[first + 2],
        };
        Ok(Self {
            forward: direction(0),
            backward: direction(3),
        })
    }

    /// Writes `out`, `mask`, `mean` and `inverse_deviation`.
    ///
    /// # Errors
    /// If the driver refuses a launch.
    ///
    /// # Safety
    /// `norm` must name memory on this GPU as [`Norm`] describes it, which no other stream uses or
    /// reuses until `stream` has run the kernels. What is written must overlap nothing else.
    pub unsafe fn forward(&self, stream: Stream, norm: &Norm) -> Result<(), KernelError> {
        let needs_sums = norm.is_training != 0;
        // SAFETY: upheld by the caller.
        unsafe { self.forward.launch(stream, norm, needs_sums) }
    }

    /// Writes the gradients of `x`, `residual`, `weight` and `bias`.
    ///
    /// # Errors
    /// If the driver refuses a launch.
    ///
    /// # Safety
    /// As for [`NormKernels::forward`].
    pub unsafe fn backward(&self, stream: Stream, norm: &Norm) -> Result<(), KernelError> {
        let needs_sums = true;
        // SAFETY: upheld by the caller.
        unsafe { self.backward.launch(stream, norm, needs_sums) }
    }
}

impl Direction {
    /// # Safety
    /// As for [`NormKernels::forward`].
    unsafe fn launch(
        self,
        stream: Stream,
        norm: &Norm,
        needs_sums: bool,
    ) -> Result<(), KernelError> {
        let tiling = Tiling::new(norm);
        let blocks = tiling.tiles * tiling.stripes;
        let arguments = &mut [argument(norm), argument(&tiling)];
        // SAFETY: all kernels take these arguments; the caller vouches for the memory.
        unsafe {
            if needs_sums {
                self.sums.launch(stream, blocks, arguments)?;
            }
            let total_blocks = norm.channels / LANES;
            self.totals.launch(stream, total_blocks, arguments)?;
            self.apply.launch(stream, blocks, arguments)
        }
    }
}

/// `Tiling` of `norm.cu`.
#[repr(C)]
struct Tiling {
    columns: u32,
    tiles: u32,
    stripes: u32,
}

impl Tiling {
    fn new(norm: &Norm) -> Self {
        let vectors = norm.channels / LANES;
        let tiles = vectors.div_ceil(MAX_COLUMNS);
        let columns = vectors.div_ceil(tiles);
        let min_stripe_rows = THREADS / columns * MIN_ROWS_PER_THREAD;
        let stripes = norm.rows.div_ceil(min_stripe_rows.into());
        let max_stripes = MAX_BLOCKS.div_ceil(tiles);
        Self {
            columns,
            tiles,
            stripes: stripes.min(max_stripes.into()) as u32,
        }
    }
}
