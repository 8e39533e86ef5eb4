//! Decodes a rectangle of a JPEG image, at its own or a reduced size, with libjpeg-turbo.
//!
//! **Invariant:** a rectangle has the pixels that it has in the whole image, on every CPU.
//! **Absent:** limits on the size, and Exif; both are the caller's.
#![expect(unsafe_code, reason = "FFI: one call, with slices")]

use std::ffi::{CStr, c_char};

// The shim calls it; naming it has it linked.
use mozjpeg_sys as _;

/// libjpeg's `JMSG_LENGTH_MAX`.
const MESSAGE_BYTES: usize = 200;

/// What the header of a file says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C)]
#[expect(missing_docs, reason = "the names say it")]
pub struct Header {
    pub width: u32,
    pub height: u32,
    /// 1 for grey, 3 for RGB, 4 for CMYK as Adobe stores it: 255 is no ink.
    pub channels: u32,
}

/// A rectangle of pixels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C)]
#[expect(missing_docs, reason = "the names say it")]
pub struct Region {
    pub left: u32,
    pub top: u32,
    pub width: u32,
    pub height: u32,
}

/// By how much both sides are divided, in the transform of each block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names say it")]
pub enum Reduction {
    None = 1,
    Half = 2,
    Quarter = 4,
    Eighth = 8,
}

/// The bytes are no JPEG image that libjpeg can decode; the text is its reason.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct JpegError(String);

unsafe extern "C" {
    fn convoy_jpeg_decode(
        bytes: *const u8,
        length: usize,
        header: &mut Header,
        reduction: u32,
        region: Option<&Region>,
        out: *mut u8,
        capacity: usize,
        message: *mut c_char,
    ) -> bool;
}

impl Region {
    /// All of an image of this width and height.
    #[must_use]
    pub fn whole((width, height): (u32, u32)) -> Self {
        Self {
            left: 0,
            top: 0,
            width,
            height,
        }
    }

    /// Width and height.
    #[must_use]
    pub fn size(self) -> (u32, u32) {
        (self.width, self.height)
    }
}

impl Reduction {
    /// The strongest first.
    pub const ALL: [Self; 4] = [Self::Eighth, Self::Quarter, Self::Half, Self::None];

    /// What it leaves of a width and height.
    #[must_use]
    pub fn apply(self, (width, height): (u32, u32)) -> (u32, u32) {
        (width.div_ceil(self as u32), height.div_ceil(self as u32))
    }
}

impl Header {
    /// Reads no pixel.
    ///
    /// # Errors
    /// If it is damaged, or of a kind that libjpeg does not decode.
    pub fn read(bytes: &[u8]) -> Result<Self, JpegError> {
        call(bytes, Reduction::None, None, &mut [])
    }
}

/// The pixels of `region` of the reduced image, row by row, each with [`Header::channels`] bytes.
/// A progressive file takes two bytes for each value of the whole image meanwhile.
///
/// # Errors
/// As [`Header::read`], and if the region is empty or not inside the image. Damage in the pixels
/// themselves is worked around.
pub fn decode(
    bytes: &[u8],
    header: Header,
    reduction: Reduction,
    region: Region,
) -> Result<Vec<u8>, JpegError> {
    let sides = [region.width, region.height, header.channels];
    let mut pixels = vec![0; sides.iter().map(|side| *side as usize).product()];
    call(bytes, reduction, Some(&region), &mut pixels)?;
    Ok(pixels)
}

fn call(
    bytes: &[u8],
    reduction: Reduction,
    region: Option<&Region>,
    out: &mut [u8],
) -> Result<Header, JpegError> {
    let (mut header, mut message) = (Header::default(), [0_u8; MESSAGE_BYTES]);
    // SAFETY: each pointer comes with its length, against which the shim checks the region.
    // It keeps none of them, and libjpeg's jumps end inside it.
    let succeeded = unsafe {
        convoy_jpeg_decode(
            bytes.as_ptr(),
            bytes.len(),
            &mut header,
            reduction as u32,
            region,
            out.as_mut_ptr(),
            out.len(),
            message.as_mut_ptr().cast(),
        )
    };
    if succeeded {
        return Ok(header);
    }
    let reason = CStr::from_bytes_until_nul(&message).unwrap_or_default();
    Err(JpegError(reason.to_string_lossy().into_owned()))
}

#[cfg(test)]
mod tests;
