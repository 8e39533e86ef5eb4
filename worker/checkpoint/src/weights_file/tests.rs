use std::fs;

use proptest::prelude::*;
use tempfile::TempDir;

use super::*;

/// A file of a 2x3 matrix `b` of f32 and a scalar `a` of i64.
fn valid_file() -> Vec<u8> {
    let header = br#"{"b":{"dtype":"F32","shape":[2,3],"data_offsets":[0,24]},"a":{"dtype":"I64","shape":[],"data_offsets":[24,32]}}"#;
    let mut bytes = (header.len() as u64).to_le_bytes().to_vec();
    bytes.extend(header);
    (0..6).for_each(|i| bytes.extend((i as f32).to_le_bytes()));
    bytes.extend(9i64.to_le_bytes());
    bytes
}

fn open(bytes: &[u8]) -> (TempDir, Result<WeightsFile, CheckpointError>) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("w.safetensors");
    fs::write(&path, bytes).unwrap();
    let result = WeightsFile::open(&path);
    (folder, result)
}

#[track_caller]
fn assert_rejected(bytes: &[u8], reason: &str) {
    let (folder, result) = open(bytes);
    let expected = format!(
        "{} is not a usable safetensors file: {reason}",
        folder.path().join("w.safetensors").display()
    );
    assert_eq!(result.unwrap_err().to_string(), expected);
}

fn with_header(header: &str, data_len: usize) -> Vec<u8> {
    let mut bytes = (header.len() as u64).to_le_bytes().to_vec();
    bytes.extend(header.as_bytes());
    bytes.resize(bytes.len() + data_len, 0);
    bytes
}

#[test]
fn tensors_are_listed_by_name_and_read_one_by_one() {
    let (_folder, result) = open(&valid_file());
    let mut file = result.unwrap();
    let descriptions: Vec<_> = file
        .tensors()
        .map(|t| (t.name.to_owned(), t.dtype, t.shape.to_vec()))
        .collect();
    assert_eq!(
        descriptions,
        [
            ("a".to_owned(), Dtype::I64, vec![]),
            ("b".to_owned(), Dtype::F32, vec![2, 3])
        ]
    );
    assert_eq!(file.read("a").unwrap().bytes, 9i64.to_le_bytes());
    assert_eq!(file.read("b").unwrap().bytes[20..], 5f32.to_le_bytes());
    assert_eq!(file.tensor("c"), None);
    let error = file.read("c").unwrap_err().to_string();
    assert!(error.ends_with("has no tensor \"c\""), "{error}");
}

#[test]
fn truncated_and_overlong_files_are_rejected_with_both_lengths() {
    let whole = valid_file();
    let bytes = whole.len();
    let prefix =
        format!("file size mismatch: its header describes {bytes} bytes, but the file has");
    assert_rejected(
        &whole[..bytes - 1],
        &format!("{prefix} {} bytes", bytes - 1),
    );
    let longer: Vec<u8> = whole.iter().copied().chain([0]).collect();
    assert_rejected(&longer, &format!("{prefix} {} bytes", bytes + 1));
    assert_rejected(
        &whole[..40],
        &format!(
            "the header length ({} bytes) is invalid for a file of 40 bytes",
            bytes - 40
        ),
    );
    assert_rejected(
        &[],
        "the file is too short to contain a header (size in bytes: 0)",
    );
}

#[test]
fn oversized_header_is_rejected_before_allocation() {
    assert_rejected(
        &u64::MAX.to_le_bytes(),
        "it claims a header of 18446744073709551615 bytes, which exceeds the limit of 16777216",
    );
}

#[test]
fn torch_save_file_gets_a_conversion_hint() {
    assert_rejected(
        b"PK\x03\x04 and so on",
        "it was written by torch.save; save the model's state_dict() with safetensors.torch.save_file",
    );
}

#[test]
fn other_file_formats_are_identified_in_the_error() {
    assert_rejected(
        b"\x80\x02\x8a\x0al\xfc\x9cF\xf9 j\xa8P\x19.",
        "it was written by torch.save; save the model's state_dict() with safetensors.torch.save_file",
    );
    assert_rejected(
        b"\x1f\x8b\x08\0\0\0\0\0\0\x03",
        "it is compressed; unpack it with gunzip",
    );
    assert_rejected(
        b"<html><title>Login</title></html>",
        "this is an HTML page, \"Login\", not the file itself: download the file again, logging in first if required",
    );
    assert_rejected(
        b"version https://git-lfs.github.com/spec/v1\noid sha256:aa\nsize 9\n",
        "this is a Git LFS pointer to the actual file, which has 9 bytes: fetch it with `git lfs pull`",
    );
}

#[test]
fn unsupported_dtype_is_named_in_the_error() {
    assert_rejected(
        &with_header(
            r#"{"w":{"dtype":"F8_E4M3","shape":[4],"data_offsets":[0,4]}}"#,
            4,
        ),
        "tensor \"w\" has the unsupported type F8_E4M3",
    );
}

#[test]
fn inconsistent_headers_are_rejected() {
    for header in [
        r#"{"w":{"dtype":"F32","shape":[4],"data_offsets":[0,4]}}"#,
        r#"{"w":{"dtype":"F32","shape":[1],"data_offsets":[4,8]}}"#,
        r#"{"w":{"dtype":"F32","shape":[9223372036854775807,9223372036854775807],"data_offsets":[0,4]}}"#,
        r#"{"w":{"dtype":"F32","shape":[1],"data_offsets":[0,4]},"v":{"dtype":"F32","shape":[1],"data_offsets":[0,4]}}"#,
        r#"{"w":{"dtype":"F32","shape":[-1],"data_offsets":[0,4]}}"#,
        "{",
        "[]",
        "",
    ] {
        let (_folder, result) = open(&with_header(header, 4));
        let error = result.unwrap_err().to_string();
        assert!(
            error.contains("is not a usable safetensors file"),
            "{error}"
        );
    }
}

#[test]
fn folder_and_missing_file_are_reported() {
    let folder = tempfile::tempdir().unwrap();
    let error = WeightsFile::open(folder.path()).unwrap_err().to_string();
    assert!(error.ends_with("it is not a regular file"), "{error}");
    let error = WeightsFile::open(&folder.path().join("none")).unwrap_err();
    assert!(error.to_string().contains("none"), "{error}");
}

proptest! {
    #[test]
    fn a_changed_byte_never_panics(offset in 0usize..152, value: u8) {
        let mut bytes = valid_file();
        let offset = offset.min(bytes.len() - 1);
        bytes[offset] = value;
        let (_folder, result) = open(&bytes);
        if let Ok(mut file) = result {
            let names: Vec<String> = file.tensors().map(|t| t.name.to_owned()).collect();
            for name in names {
                file.read(&name).unwrap();
            }
        }
    }
}
