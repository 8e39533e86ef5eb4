//! Fixed-point gradient sums on GPUs: launches the kernels of `sums.cu`.
//!
//! **Invariant:** they give the bits of each engine's plain path, which is made of libtorch's
//! operators.
#![expect(unsafe_code, reason = "FFI: addresses on a GPU")]

use super::source::{Kernel, Source, argument};
use super::{Dtype, KernelError, Stream, is_switched_on};

pub(super) static SOURCE: Source<2> = Source::new(
    concat!(include_str!("values.cu"), include_str!("sums.cu")),
    [c"add_gradients", c"divide_sums"],
);

/// The parts of one launch, whose arguments may have 4 KiB.
const MAX_PARTS: usize = 120;
/// The values of one block.
const CHUNK: u64 = 4096;

/// The addresses of a dense tensor and of its `i32` sums, which have the same order.
#[derive(Clone, Copy, Debug, Default)]
pub struct Part {
    pub floats: u64,
    pub dtype: Dtype,
    pub sums: u64,
    /// In values.
    pub length: u64,
}

/// What [`SumKernels::add_gradients`] does with its parts.
#[derive(Clone, Copy, Debug)]
pub struct Addition {
    /// The address of an `f32` for each part, a power of two.
    pub scales: u64,
    /// The address of an `f32` for each part, which is raised to its largest absolute value or NaN.
    pub magnitudes: Option<u64>,
    /// Scaled values are clamped to `-limit..=limit`. It may be infinite.
    pub limit: f32,
    /// Whether the sums are overwritten.
    pub is_first: bool,
}

/// The kernels on one GPU.
#[derive(Clone, Copy, Debug)]
pub struct SumKernels {
    add_gradients: Kernel,
    divide_sums: Kernel,
}

impl SumKernels {
    /// [`SumKernels::load`], or `None` unless the kernels are switched on.
    ///
    /// # Errors
    /// As [`SumKernels::load`].
    pub fn load_if_switched_on(ordinal: usize) -> Result<Option<Self>, KernelError> {
        is_switched_on().then(|| Self::load(ordinal)).transpose()
    }

    /// The first call for a GPU compiles the kernels. The driver must be installed.
    ///
    /// # Errors
    /// If NVRTC is missing or does not know this GPU, or the driver fails.
    pub fn load(ordinal: usize) -> Result<Self, KernelError> {
        let [add_gradients, divide_sums] = SOURCE.load(ordinal)?;
        Ok(Self {
            add_gradients,
            divide_sums,
        })
    }

    /// Scales each gradient, clamps it, rounds it with ties to even, and adds it to its sums. A
    /// part whose `floats` is 0 counts as zeros.
    ///
    /// # Errors
    /// If the driver refuses the launch.
    ///
    /// # Safety
    /// All addresses must be those of aligned memory of that length on this GPU, which no other
    /// stream uses or reuses until `stream` has run the kernel. Parts must not overlap.
    pub unsafe fn add_gradients(
        &self,
        stream: Stream,
        parts: &[Part],
        addition: Addition,
    ) -> Result<(), KernelError> {
        let is_first = u32::from(addition.is_first);
        for (table, offset) in tables(parts) {
            let scales = addition.scales + offset;
            let magnitudes = addition.magnitudes.map_or(0, |address| address + offset);
            let mut arguments = [
                argument(&table),
                argument(&scales),
                argument(&magnitudes),
                argument(&addition.limit),
                argument(&is_first),
            ];
            // SAFETY: the arguments are those of the kernel; the caller vouches for the memory.
            unsafe {
                self.add_gradients
                    .launch(stream, table.blocks(), &mut arguments)
            }?;
        }
        Ok(())
    }

    /// Converts each sum to the nearest `f32`, divides it, and writes it to `floats`, which may be
    /// the same memory. `divisors` is the address of an `f32` for each part.
    ///
    /// # Errors
    /// If the driver refuses the launch.
    ///
    /// # Safety
    /// As for [`SumKernels::add_gradients`]. All `floats` must be of [`Dtype::F32`].
    pub unsafe fn divide_sums(
        &self,
        stream: Stream,
        parts: &[Part],
        divisors: u64,
    ) -> Result<(), KernelError> {
        for (table, offset) in tables(parts) {
            let divisors = divisors + offset;
            let mut arguments = [argument(&table), argument(&divisors)];
            // SAFETY: the arguments are those of the kernel; the caller vouches for the memory.
            unsafe {
                self.divide_sums
                    .launch(stream, table.blocks(), &mut arguments)
            }?;
        }
        Ok(())
    }
}

/// `Part` of `sums.cu`.
#[derive(Clone, Copy, Default)]
#[repr(C)]
struct TableRow {
    floats: u64,
    sums: u64,
    length: u64,
    first_block: u32,
    dtype: Dtype,
}

/// `Table` of `sums.cu`.
#[repr(C)]
struct Table {
    rows: [TableRow; MAX_PARTS],
    count: u32,
}

impl Table {
    fn new(parts: &[Part]) -> Self {
        let mut table = Self {
            rows: [TableRow::default(); MAX_PARTS],
            count: 0,
        };
        for (index, part) in parts.iter().enumerate() {
            table.rows[index] = TableRow {
                floats: part.floats,
                sums: part.sums,
                length: part.length,
                first_block: table.blocks(),
                dtype: part.dtype,
            };
            table.count += 1;
        }
        table
    }

    /// A GPU's memory holds far fewer than 2^31 chunks.
    fn blocks(&self) -> u32 {
        let last = self.rows[..self.count as usize].last();
        last.map_or(0, |row| row.first_block + row.length.div_ceil(CHUNK) as u32)
    }
}

/// The table of each launch, with the byte offset of its first part in a vector of `f32`.
fn tables(parts: &[Part]) -> impl Iterator<Item = (Table, u64)> {
    let offsets = (0..).step_by(MAX_PARTS * size_of::<f32>());
    parts.chunks(MAX_PARTS).map(Table::new).zip(offsets)
}
