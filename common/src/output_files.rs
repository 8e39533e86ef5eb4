//! The paths and limits of *output files*, which a script writes into its job's checkpoint folder.
//! Those at `images/step-00000123/NAME.png` are its *images*.
//!
//! A script may write anything there, so nothing here trusts a path or a file's content.

use std::ffi::OsStr;
use std::path::{Component, Path};

use crate::limits::MAX_LOG_PART_BYTES;

/// A folder next to the checkpoints. When a node is *drained* (emptied of its jobs), a script's
/// files from that node are copied into a subfolder named after the node.
pub const DRAINED_NODES_FOLDER: &str = "drained-nodes";
/// The folder of a job's images. It has a subfolder for each step with images.
pub const IMAGES_FOLDER: &str = "images";

/// The length limit of a path. Even if all paths are this long, the file list for a drain stays
/// below 100 MB.
pub const MAX_PATH_BYTES: usize = 900;
/// File content per reply. The rest of [`MAX_LOG_PART_BYTES`] is left for a path and its metadata.
pub const MAX_OUTPUT_PART_BYTES: usize = MAX_LOG_PART_BYTES - 2048;
/// The size limit of an image file. Coordinators and exporters hold a whole image in memory.
pub const MAX_IMAGE_BYTES: u64 = 8 << 20;
/// The limit on width and height, in pixels. Without it, a small file could make a browser allocate
/// gigabytes.
const MAX_IMAGE_SIDE: u32 = 4096;
const MAX_IMAGE_NAME_BYTES: usize = 64;

/// The signature of a PNG file, and the length and type of its first chunk.
const PNG_START: &[u8] = b"\x89PNG\r\n\x1a\n\0\0\0\x0dIHDR";

/// Identifies an image of a job.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ImageId {
    pub step: u64,
    /// The name that the script gave the image: any printable text.
    pub name: String,
}

impl ImageId {
    /// Parses an image's path. Returns `None` unless `path` is exactly in the form that workers
    /// write, or is a copy of such a file from a drained node.
    #[must_use]
    pub fn from_path(path: &Path) -> Option<Self> {
        let (_, original) = split_drained(path);
        let inside = original.strip_prefix(IMAGES_FOLDER).ok()?;
        let (folder, file) = inside.to_str()?.split_once('/')?;
        Some(Self {
            step: parse_image_step(folder)?,
            name: decode_name(file.strip_suffix(".png")?)?,
        })
    }
}

/// Parses the name of a folder in [`IMAGES_FOLDER`].
#[must_use]
pub fn parse_image_step(folder: &str) -> Option<u64> {
    let step: u64 = folder.strip_prefix("step-")?.parse().ok()?;
    (folder == format!("step-{step:08}")).then_some(step)
}

/// For a file copied from a drained node, returns that node and the file's original path. Any other
/// path is returned unchanged, without a node.
#[must_use]
pub fn split_drained(path: &Path) -> (Option<&OsStr>, &Path) {
    let Ok(inside) = path.strip_prefix(DRAINED_NODES_FOLDER) else {
        return (None, path);
    };
    let mut components = inside.components();
    let node = components.next();
    let original = components.as_path();
    match node {
        Some(Component::Normal(node)) if !original.as_os_str().is_empty() => (Some(node), original),
        Some(_) | None => (None, path),
    }
}

/// Whether `path` is relative, stays inside its folder, and is in canonical form. Checks on file
/// names are only sound for such paths: for example, `spec.json/` differs from `spec.json` as text,
/// but would open that file.
#[must_use]
pub fn is_plain_path(path: &Path) -> bool {
    let bytes = path.as_os_str().as_encoded_bytes();
    let mut names = bytes.split(|byte| *byte == b'/');
    bytes.len() <= MAX_PATH_BYTES && names.all(|name| !matches!(name, b"" | b"." | b".."))
}

/// Why a file is not shown as an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidImage {
    #[error("it is not a PNG file")]
    NotPng,
    #[error("the image is {width} x {height} pixels, but the limit is {MAX_IMAGE_SIDE} per side")]
    TooLarge { width: u32, height: u32 },
}

/// Checks the signature and the dimensions, without decoding the pixels.
///
/// # Errors
/// If `bytes` must not be passed on as an image.
pub fn check_png(bytes: &[u8]) -> Result<(), InvalidImage> {
    let header = bytes.strip_prefix(PNG_START).ok_or(InvalidImage::NotPng)?;
    let ([width, height, ..], _) = header.as_chunks::<4>() else {
        return Err(InvalidImage::NotPng);
    };
    let width = u32::from_be_bytes(*width);
    let height = u32::from_be_bytes(*height);
    if width.max(height) > MAX_IMAGE_SIDE {
        return Err(InvalidImage::TooLarge { width, height });
    }
    Ok(())
}

/// Reverses Python's `urllib.parse.quote(name, safe="")`, in which a leading dot is encoded too.
/// Other spellings are rejected, so that each name has one file.
fn decode_name(encoded: &str) -> Option<String> {
    let mut bytes = Vec::new();
    let mut rest = encoded;
    while let Some(first) = rest.bytes().next() {
        // Each byte of the name is spelled either as itself or as `%XX`.
        let is_encoded = first == b'%';
        let (spelling, after) = rest.split_at_checked(if is_encoded { 3 } else { 1 })?;
        let byte = if is_encoded {
            u8::from_str_radix(&spelling[1..], 16).ok()?
        } else {
            first
        };
        // Encode the byte again, to reject any spelling but the canonical one.
        if spelling != encode_byte(byte, bytes.is_empty()) {
            return None;
        }
        bytes.push(byte);
        rest = after;
    }
    let name = String::from_utf8(bytes).ok()?;
    let has_valid_length = (1..=MAX_IMAGE_NAME_BYTES).contains(&name.len());
    (has_valid_length && !name.contains(char::is_control)).then_some(name)
}

fn encode_byte(byte: u8, is_first: bool) -> String {
    let is_unreserved = byte.is_ascii_alphanumeric() || b"_.-~".contains(&byte);
    let would_hide_file = is_first && byte == b'.';
    if is_unreserved && !would_hide_file {
        char::from(byte).to_string()
    } else {
        format!("%{byte:02X}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name_of(path: &str) -> Option<String> {
        ImageId::from_path(path.as_ref()).map(|image| image.name)
    }

    #[test]
    fn image_names_are_decoded_also_in_the_copies_of_drains() {
        let path = "drained-nodes/n1/images/step-00000012/%2E.%2F%3Cb%3E%20%C3%A4.png";
        let image = ImageId::from_path(path.as_ref()).unwrap();
        assert_eq!((image.step, image.name.as_str()), (12, "../<b> ä"));
        assert_eq!(name_of("images/step-123456789/a.b.png").unwrap(), "a.b");
    }

    #[test]
    fn paths_that_no_worker_writes_are_not_images() {
        let long = "a".repeat(65);
        let names = [
            "", ".a", "a b", "a/b", "%61", "%2f", "%0A", "%FF", "%4", "%ä", "ä", &long,
        ];
        for name in names {
            let path = format!("images/step-00000001/{name}.png");
            assert_eq!(name_of(&path), None, "{path}");
        }
        for path in ["images/step-1/a.png", "images/a.png", "step-00000001/a.png"] {
            assert_eq!(name_of(path), None, "{path}");
        }
    }

    #[test]
    fn paths_with_another_spelling_are_not_plain() {
        assert!(is_plain_path("plots/.a..b".as_ref()));
        for path in ["", "/a", "a/", "./a", "a//b", "a/./b", "a/../b"] {
            assert!(!is_plain_path(path.as_ref()), "{path}");
        }
    }

    #[test]
    fn only_png_files_of_limited_dimensions_pass() {
        let png = |side: u32| [PNG_START, &[0, 0, 0, 1], &side.to_be_bytes()].concat();
        assert_eq!(check_png(&png(4096)), Ok(()));
        assert!(check_png(&png(4097)).is_err());
        assert!(check_png(PNG_START).is_err());
        assert!(check_png(b"<svg onload='alert(1)'></svg>").is_err());
    }
}
