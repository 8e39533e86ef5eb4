//! Decodes a rectangular region of a JPEG image, at full or reduced size, with libjpeg-turbo.
//!
//! **Invariant:** decoding a region gives the same pixels as cropping the decoded image, on every
//! CPU.
//! **Absent:** size limits and Exif handling; both are left to the caller.
#![expect(unsafe_code, reason = "FFI: one call, with slices")]

use std::ffi::{CStr, c_char};

// Only the C shim calls the library; this import makes it link.
use mozjpeg_sys as _;

/// libjpeg's `JMSG_LENGTH_MAX`.
const MESSAGE_BYTES: usize = 200;

/// The image dimensions from a JPEG header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Header {
    pub width: u32,
    pub height: u32,
    /// 1 for grey, 3 for RGB, 4 for CMYK as Adobe stores it: 255 is no ink.
    pub channels: u32,
}

/// A rectangle of pixels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C)]
pub struct Region {
    pub left: u32,
    pub top: u32,
    pub width: u32,
    pub height: u32,
}

/// The factor by which width and height are scaled down during the inverse DCT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reduction {
    None = 1,
    Half = 2,
    Quarter = 4,
    Eighth = 8,
}

/// libjpeg could not decode the data. Holds libjpeg's error message.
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
    /// The region that covers a whole image of this size.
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
    /// Largest reduction first.
    pub const ALL: [Self; 4] = [Self::Eighth, Self::Quarter, Self::Half, Self::None];

    /// Returns the reduced width and height.
    #[must_use]
    pub fn apply(self, (width, height): (u32, u32)) -> (u32, u32) {
        (width.div_ceil(self as u32), height.div_ceil(self as u32))
    }
}

impl Header {
    /// Reads the header without decoding pixels.
    ///
    /// # Errors
    /// If the header is corrupt, or libjpeg does not support the file's variant.
    pub fn read(bytes: &[u8]) -> Result<Self, JpegError> {
        call_shim(bytes, Reduction::None, None, &mut [])
    }
}

/// Decodes `region` of the reduced image, row-major, with [`Header::channels`] bytes per pixel. A
/// progressive file temporarily needs two bytes per value of the whole image.
///
/// # Errors
/// As [`Header::read`], or if the region is empty or out of bounds. Corrupt pixel data is
/// tolerated.
pub fn decode(
    bytes: &[u8],
    header: Header,
    reduction: Reduction,
    region: Region,
) -> Result<Vec<u8>, JpegError> {
    let dims = [region.width, region.height, header.channels];
    let mut pixels = vec![0; dims.iter().map(|dim| *dim as usize).product()];
    call_shim(bytes, reduction, Some(&region), &mut pixels)?;
    Ok(pixels)
}

fn call_shim(
    bytes: &[u8],
    reduction: Reduction,
    region: Option<&Region>,
    out: &mut [u8],
) -> Result<Header, JpegError> {
    let (mut header, mut message) = (Header::default(), [0_u8; MESSAGE_BYTES]);
    // SAFETY: each pointer comes with its length, against which the shim checks the region. The
    // shim retains no pointer, and libjpeg's `longjmp`s never leave it.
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
