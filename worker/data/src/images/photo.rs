//! A JPEG file as people see it: turned as the camera was held. Any part of it can be decoded alone,
//! and at a reduced size.

use convoy_jpeg::{Header, JpegError, Reduction, Region};
use image::metadata::Orientation;
use image::{DynamicImage, GrayImage, RgbImage};

use super::{jpeg, limits};

pub(super) struct Photo<'b> {
    bytes: &'b [u8],
    header: Header,
    orientation: Orientation,
}

impl<'b> Photo<'b> {
    /// Reads the header, and checks the limits.
    pub(super) fn open(bytes: &'b [u8]) -> Result<Self, String> {
        let header = Header::read(bytes).map_err(reason)?;
        limits::check((header.width, header.height), header.channels.into())?;
        // What can't be read of it says nothing about the pixels.
        let orientation = jpeg::exif(bytes).and_then(Orientation::from_exif_chunk);
        Ok(Self {
            bytes,
            header,
            orientation: orientation.unwrap_or(Orientation::NoTransforms),
        })
    }

    /// Width and height, upright.
    pub(super) fn size(&self) -> (u32, u32) {
        self.swapped((self.header.width, self.header.height))
    }

    /// Pixels of the original that the reduced image has beyond its left and top edge. Its last
    /// column and row stand for a whole block, and mirroring makes them the first.
    pub(super) fn padding(&self, reduction: Reduction) -> (u32, u32) {
        let padding = |side: u32, is_mirrored: bool| {
            u32::from(is_mirrored) * (side.next_multiple_of(reduction as u32) - side)
        };
        let (across, down) = self.is_mirrored();
        let Header { width, height, .. } = self.header;
        self.swapped((padding(width, across), padding(height, down)))
    }

    /// A region of the upright, reduced image, in grey or RGB.
    pub(super) fn read(
        &self,
        reduction: Reduction,
        region: Region,
    ) -> Result<DynamicImage, String> {
        let stored = self.stored(reduction, region);
        let pixels =
            convoy_jpeg::decode(self.bytes, self.header, reduction, stored).map_err(reason)?;
        let Region { width, height, .. } = stored;
        let image = match self.header.channels {
            1 => GrayImage::from_raw(width, height, pixels).map(DynamicImage::from),
            4 => RgbImage::from_raw(width, height, without_inks(&pixels)).map(DynamicImage::from),
            _ => RgbImage::from_raw(width, height, pixels).map(DynamicImage::from),
        };
        let mut image = image.expect("the decoder fills the region");
        image.apply_orientation(self.orientation);
        Ok(image)
    }

    /// Where a region of the upright image lies in the file's.
    fn stored(&self, reduction: Reduction, region: Region) -> Region {
        let (mut left, mut top) = self.swapped((region.left, region.top));
        let (width, height) = self.swapped((region.width, region.height));
        let (across, down) = reduction.apply((self.header.width, self.header.height));
        let is_mirrored = self.is_mirrored();
        if is_mirrored.0 {
            left = across - left - width;
        }
        if is_mirrored.1 {
            top = down - top - height;
        }
        Region {
            left,
            top,
            width,
            height,
        }
    }

    /// Whether the file's columns, and its rows, are seen in reverse order.
    fn is_mirrored(&self) -> (bool, bool) {
        let exif = self.orientation.to_exif();
        (matches!(exif, 2 | 3 | 7 | 8), matches!(exif, 3 | 4 | 6 | 7))
    }

    fn swapped(&self, (x, y): (u32, u32)) -> (u32, u32) {
        match self.orientation.to_exif() {
            5.. => (y, x),
            _ => (x, y),
        }
    }
}

/// RGB of inverted CMYK, as Pillow converts it: without a colour profile.
fn without_inks(pixels: &[u8]) -> Vec<u8> {
    let rgb = |&[cyan, magenta, yellow, black]: &[u8; 4]| {
        [cyan, magenta, yellow].map(|ink| ((u32::from(ink) * u32::from(black) + 127) / 255) as u8)
    };
    pixels.as_chunks().0.iter().flat_map(rgb).collect()
}

fn reason(error: JpegError) -> String {
    format!("it can't be decoded as JPEG: {error}")
}
