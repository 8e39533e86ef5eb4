//! The header of an IDX file: two zero bytes, the element type, the number of dimensions, then each
//! dimension as a big-endian u32 (<http://yann.lecun.com/exdb/mnist/>, "the IDX file format").

use crate::dataset::ImageShape;
use crate::problem::FileProblem;

/// Maximum image side. IDX is used only for small images, and a float batch of larger ones would
/// not fit in memory, so a larger value means a corrupt header.
pub const MAX_IMAGE_SIDE_PX: u32 = 4_096;

/// RGB plus one; also the maximum length of a job's `mean`.
const MAX_CHANNELS: u32 = 4;

/// Samples, rows, columns and channels.
const MAX_DIMENSIONS: usize = 4;

/// Values per label in QMNIST: the class, then provenance
/// (<https://github.com/facebookresearch/qmnist>, "The extended labels").
const QMNIST_COLUMNS: u32 = 8;

/// What a file is expected to hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    Images,
    Labels,
}

impl Content {
    /// Images have at least samples, rows and columns; labels have at least samples.
    fn min_dimensions(self) -> u8 {
        match self {
            Content::Images => 3,
            Content::Labels => 1,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Content::Images => "images",
            Content::Labels => "labels",
        }
    }
}

/// Elements are stored big-endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ElementType {
    U8,
    I8,
    I16,
    I32,
}

impl ElementType {
    fn from_code(code: u8, content: Content) -> Result<Self, FileProblem> {
        match (code, content) {
            (0x08, _) => Ok(Self::U8),
            (0x09, Content::Labels) => Ok(Self::I8),
            (0x0b, Content::Labels) => Ok(Self::I16),
            (0x0c, Content::Labels) => Ok(Self::I32),
            (found, _) => Err(FileProblem::ElementType { found }),
        }
    }

    fn bytes(self) -> u64 {
        match self {
            Self::U8 | Self::I8 => 1,
            Self::I16 => 2,
            Self::I32 => 4,
        }
    }

    /// Decodes the first element of `bytes`, which must hold at least one.
    pub(crate) fn read_first(self, bytes: &[u8]) -> i64 {
        match (self, bytes) {
            (Self::U8, [a, ..]) => i64::from(*a),
            (Self::I8, [a, ..]) => i64::from(a.cast_signed()),
            (Self::I16, [a, b, ..]) => i64::from(i16::from_be_bytes([*a, *b])),
            (Self::I32, [a, b, c, d, ..]) => i64::from(i32::from_be_bytes([*a, *b, *c, *d])),
            (_, _) => unreachable!("a sample holds a number"),
        }
    }
}

/// The memory order of an image's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChannelOrder {
    /// Channel by channel.
    Planar,
    /// Pixel by pixel, each with all its channels.
    Interleaved,
}

/// A parsed IDX header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) header_bytes: u64,
    pub(crate) element: ElementType,
    /// At least 1.
    pub(crate) samples: u32,
    /// Shape of one sample. A label is a single value or a single row.
    pub(crate) shape: ImageShape,
    pub(crate) order: ChannelOrder,
}

impl Header {
    pub(crate) const MAX_BYTES: u64 = 4 + 4 * MAX_DIMENSIONS as u64;

    /// Reads the header at the start of `bytes`; anything after it is ignored.
    pub(crate) fn parse(bytes: &[u8], content: Content) -> Result<Self, FileProblem> {
        let truncated = |dimensions: u8| FileProblem::HeaderTruncated {
            expected: 4 + 4 * u64::from(dimensions),
            actual: bytes.len() as u64,
        };
        let (magic, rest) = bytes
            .split_first_chunk::<4>()
            .ok_or_else(|| truncated(content.min_dimensions()))?;
        let [0, 0, code, count] = *magic else {
            return Err(FileProblem::NotIdx { found: *magic });
        };
        let element = ElementType::from_code(code, content)?;
        let max_dimensions = content.min_dimensions() + 1;
        if !(content.min_dimensions()..=max_dimensions).contains(&count) {
            return Err(FileProblem::Dimensions {
                content: content.name(),
                expected: content.min_dimensions(),
                found: count,
            });
        }
        let (dims, _) = rest.as_chunks::<4>();
        let dims = dims.get(..usize::from(count));
        let dims = dims.ok_or_else(|| truncated(count))?;
        let read = |decode: fn([u8; 4]) -> u32| {
            let dims: Vec<u32> = dims.iter().copied().map(decode).collect();
            Self::from_dims(element, &dims, content)
        };
        // If the header is valid only as little-endian, report that: it does not happen by chance.
        read(u32::from_be_bytes).map_err(|problem| match read(u32::from_le_bytes) {
            Ok(_) => FileProblem::LittleEndian,
            Err(_) => problem,
        })
    }

    /// Builds the header from the dimensions. For images with four dimensions, the last is taken as
    /// the channels if it is small enough (NHWC), and otherwise the second (NCHW).
    fn from_dims(
        element: ElementType,
        dims: &[u32],
        content: Content,
    ) -> Result<Self, FileProblem> {
        let ([channels, height, width], order) = match (content, dims) {
            (Content::Images, [_, height, width]) => ([1, *height, *width], ChannelOrder::Planar),
            (Content::Images, [_, height, width, channels]) if *channels <= MAX_CHANNELS => {
                ([*channels, *height, *width], ChannelOrder::Interleaved)
            }
            (Content::Images, [_, channels, height, width]) if *channels <= MAX_CHANNELS => {
                ([*channels, *height, *width], ChannelOrder::Planar)
            }
            (Content::Images, [_, first, second, third]) => {
                return Err(FileProblem::NoChannels {
                    first: *first,
                    second: *second,
                    third: *third,
                    limit: MAX_CHANNELS,
                });
            }
            (Content::Labels, [_, columns]) => match (element, *columns) {
                (_, 1) | (ElementType::I32, QMNIST_COLUMNS) => {
                    ([1, 1, *columns], ChannelOrder::Planar)
                }
                (_, columns) => return Err(FileProblem::LabelColumns { columns }),
            },
            // Labels with one dimension: a single value per sample.
            (_, _) => ([1, 1, 1], ChannelOrder::Planar),
        };
        let samples = dims.first().copied().unwrap_or_default();
        if samples == 0 {
            return Err(FileProblem::NoSamples);
        }
        if channels == 0 || height == 0 || width == 0 {
            return Err(FileProblem::NoPixels { height, width });
        }
        if height.max(width) > MAX_IMAGE_SIDE_PX {
            return Err(FileProblem::SideTooLarge {
                height,
                width,
                limit: MAX_IMAGE_SIDE_PX,
            });
        }
        Ok(Self {
            header_bytes: 4 + 4 * dims.len() as u64,
            element,
            samples,
            shape: ImageShape {
                channels: channels as usize,
                height: height as usize,
                width: width as usize,
            },
            order,
        })
    }

    /// Bytes of one sample, at most the square of [`MAX_IMAGE_SIDE_PX`] for each channel.
    pub(crate) fn sample_bytes(&self) -> u64 {
        self.shape.values() as u64 * self.element.bytes()
    }

    /// Bytes of the whole file, below 2^59.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.header_bytes + u64::from(self.samples) * self.sample_bytes()
    }

    /// Checks the `actual` file length against the header.
    pub(crate) fn check_length(&self, actual: u64) -> Result<(), FileProblem> {
        let expected = self.file_bytes();
        // Little-endian image headers fail in `parse`, as their sides are too large. For labels,
        // only the file length reveals the mistake.
        let swapped = Self {
            samples: self.samples.swap_bytes(),
            ..*self
        };
        if actual == expected {
            Ok(())
        } else if actual == swapped.file_bytes() {
            Err(FileProblem::LittleEndian)
        } else if actual < expected {
            Err(FileProblem::Truncated { expected, actual })
        } else {
            Err(FileProblem::TrailingBytes { expected, actual })
        }
    }
}
