//! Decodes JPEG files with their EXIF orientation applied. Any region can be decoded on its own,
//! optionally at reduced size.

use convoy_jpeg::{Header, JpegError, Reduction, Region};
use image::metadata::Orientation;
use image::{DynamicImage, GrayImage, RgbImage};

use super::{jpeg, limits};

pub(super) struct OrientedJpeg<'b> {
    bytes: &'b [u8],
    header: Header,
    orientation: Orientation,
}

impl<'b> OrientedJpeg<'b> {
    /// Reads the header, and checks the limits.
    pub(super) fn open(bytes: &'b [u8]) -> Result<Self, String> {
        let header = Header::read(bytes).map_err(error_message)?;
        limits::check((header.width, header.height), header.channels.into())?;
        // Unreadable EXIF data is ignored: the pixels may still be fine.
        let orientation = jpeg::exif(bytes).and_then(Orientation::from_exif_chunk);
        Ok(Self {
            bytes,
            header,
            orientation: orientation.unwrap_or(Orientation::NoTransforms),
        })
    }

    /// Width and height after orientation.
    pub(super) fn size(&self) -> (u32, u32) {
        self.swap_if_transposed((self.header.width, self.header.height))
    }

    /// How far the reduced image extends beyond the left and top edges, in original pixels. If a
    /// side is not a multiple of the reduction, its last reduced pixel covers area beyond the
    /// image. Mirroring moves that excess from the end to the front.
    pub(super) fn padding(&self, reduction: Reduction) -> (u32, u32) {
        let padding = |side: u32, is_mirrored: bool| {
            u32::from(is_mirrored) * (side.next_multiple_of(reduction as u32) - side)
        };
        let (mirrors_x, mirrors_y) = self.is_mirrored();
        let Header { width, height, .. } = self.header;
        self.swap_if_transposed((padding(width, mirrors_x), padding(height, mirrors_y)))
    }

    /// Decodes a region of the upright, reduced image as grey or RGB.
    pub(super) fn read(
        &self,
        reduction: Reduction,
        region: Region,
    ) -> Result<DynamicImage, String> {
        let stored = self.stored_region(reduction, region);
        let pixels = convoy_jpeg::decode(self.bytes, self.header, reduction, stored)
            .map_err(error_message)?;
        let Region { width, height, .. } = stored;
        let image = match self.header.channels {
            1 => GrayImage::from_raw(width, height, pixels).map(DynamicImage::from),
            4 => RgbImage::from_raw(width, height, cmyk_to_rgb(&pixels)).map(DynamicImage::from),
            _ => RgbImage::from_raw(width, height, pixels).map(DynamicImage::from),
        };
        let mut image = image.expect("the decoder fills the region");
        image.apply_orientation(self.orientation);
        Ok(image)
    }

    /// Maps a region of the upright image to the coordinates of the stored image.
    fn stored_region(&self, reduction: Reduction, region: Region) -> Region {
        let (mut left, mut top) = self.swap_if_transposed((region.left, region.top));
        let (width, height) = self.swap_if_transposed((region.width, region.height));
        let (full_width, full_height) = reduction.apply((self.header.width, self.header.height));
        let is_mirrored = self.is_mirrored();
        if is_mirrored.0 {
            left = full_width - left - width;
        }
        if is_mirrored.1 {
            top = full_height - top - height;
        }
        Region {
            left,
            top,
            width,
            height,
        }
    }

    /// Whether the orientation reverses the stored columns, and whether it reverses the rows.
    fn is_mirrored(&self) -> (bool, bool) {
        let exif = self.orientation.to_exif();
        (matches!(exif, 2 | 3 | 7 | 8), matches!(exif, 3 | 4 | 6 | 7))
    }

    /// EXIF orientations 5 to 8 swap rows and columns.
    fn swap_if_transposed(&self, (x, y): (u32, u32)) -> (u32, u32) {
        match self.orientation.to_exif() {
            5.. => (y, x),
            _ => (x, y),
        }
    }
}

/// Converts inverted CMYK to RGB without a colour profile, as Pillow does.
fn cmyk_to_rgb(pixels: &[u8]) -> Vec<u8> {
    let rgb = |&[cyan, magenta, yellow, black]: &[u8; 4]| {
        [cyan, magenta, yellow].map(|ink| ((u32::from(ink) * u32::from(black) + 127) / 255) as u8)
    };
    pixels.as_chunks().0.iter().flat_map(rgb).collect()
}

fn error_message(error: JpegError) -> String {
    format!("it can't be decoded as JPEG: {error}")
}
