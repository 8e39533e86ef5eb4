//! The fuzz target for the paths and images that a script writes.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path};

use convoy_common::output_files::{ImageId, check_png, is_plain_path};

pub(crate) fn fuzz_output_file(bytes: &[u8]) {
    let path = Path::new(OsStr::from_bytes(bytes));
    if let Some(image) = ImageId::from_path(path) {
        assert!(image.name.len() <= 64 && !image.name.contains(char::is_control));
    }
    if is_plain_path(path) {
        let mut components = path.components();
        assert!(components.all(|component| matches!(component, Component::Normal(_))));
    }
    if check_png(bytes).is_ok() {
        assert!(bytes.starts_with(b"\x89PNG"));
    }
}

pub(crate) fn output_file_seeds() -> Vec<Vec<u8>> {
    vec![
        b"images/step-00000012/%2E%2F%C3%A4.png".to_vec(),
        b"drained-nodes/n1/images/step-00000001/a.png".to_vec(),
        b"\x89PNG\r\n\x1a\n\0\0\0\x0dIHDR\0\0\0\x01\0\0\0\x01".to_vec(),
    ]
}
