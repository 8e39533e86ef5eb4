use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Barrier;

use flate2::Compression;
use flate2::write::GzEncoder;
use proptest::prelude::*;
use tempfile::TempDir;

use super::*;

/// An IDX label file with these values.
fn idx_labels(values: &[u8]) -> Vec<u8> {
    [
        &[0, 0, 8, 1],
        &(values.len() as u32).to_be_bytes()[..],
        values,
    ]
    .concat()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

struct Fixture {
    folder: TempDir,
    gz: PathBuf,
    plain: PathBuf,
}

impl Fixture {
    fn new(compressed: &[u8]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (gz, plain) = (
            folder.path().join("labels.gz"),
            folder.path().join("labels"),
        );
        std::fs::write(&gz, compressed).unwrap();
        Self { folder, gz, plain }
    }

    fn open(&self) -> Result<FileBytes, DataError> {
        open_bytes(
            &Files::default(),
            &NamedFile {
                key: "data.train_labels",
                path: &self.gz,
            },
            Content::Labels,
        )
    }

    fn error(&self) -> String {
        match self.open() {
            Ok(_) => panic!("opening should fail"),
            Err(error) => error.to_string(),
        }
    }

    fn file_count(&self) -> usize {
        std::fs::read_dir(self.folder.path()).unwrap().count()
    }
}

fn content(bytes: &FileBytes) -> Vec<u8> {
    bytes.slice(0, bytes.len()).unwrap().to_vec()
}

#[test]
fn trailing_zeros_are_accepted_and_other_trailing_bytes_rejected() {
    let idx = idx_labels(&[1, 2, 3]);
    let padded = [gzip(&idx), vec![0; 100_000]].concat();
    let fixture = Fixture::new(&padded);
    // The second open verifies the existing decompressed copy.
    for _ in 0..2 {
        assert_eq!(content(&fixture.open().unwrap()), idx);
    }
    assert!(
        Fixture::new(&[&padded[..], b"something else"].concat())
            .open()
            .is_err()
    );
}

#[test]
fn gz_is_decompressed_once_next_to_the_original() {
    let idx = idx_labels(&[1, 2, 3]);
    let fixture = Fixture::new(&gzip(&idx));
    assert_eq!(content(&fixture.open().unwrap()), idx);
    assert_eq!(std::fs::read(&fixture.plain).unwrap(), idx);
    let written = std::fs::metadata(&fixture.plain)
        .unwrap()
        .modified()
        .unwrap();
    assert!(matches!(fixture.open().unwrap(), FileBytes::Mapped(_)));
    assert_eq!(
        std::fs::metadata(&fixture.plain)
            .unwrap()
            .modified()
            .unwrap(),
        written
    );
    assert_eq!(fixture.file_count(), 2);
}

#[test]
fn uncompressed_file_named_gz_is_read_directly() {
    let idx = idx_labels(&[1, 2, 3]);
    let fixture = Fixture::new(&idx);
    assert_eq!(content(&fixture.open().unwrap()), idx);
    assert_eq!(fixture.file_count(), 1);
}

#[test]
fn gz_is_read_when_a_folder_has_the_decompressed_name() {
    let idx = idx_labels(&[1, 2, 3]);
    let fixture = Fixture::new(&gzip(&idx));
    std::fs::create_dir(&fixture.plain).unwrap();
    assert_eq!(content(&fixture.open().unwrap()), idx);
    assert_eq!(fixture.file_count(), 2);
}

#[test]
fn concurrent_opens_all_get_the_same_bytes() {
    let idx = idx_labels(
        &(0..200_000u32)
            .map(|index| (index % 251) as u8)
            .collect::<Vec<_>>(),
    );
    let fixture = Fixture::new(&gzip(&idx));
    let barrier = Barrier::new(8);
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                barrier.wait();
                assert_eq!(content(&fixture.open().unwrap()), idx);
            });
        }
    });
    assert_eq!(fixture.file_count(), 2);
}

#[test]
fn several_gzip_members_are_one_file() {
    let idx = idx_labels(&[1, 2, 3, 4, 5]);
    let (front, back) = idx.split_at(6);
    let fixture = Fixture::new(&[gzip(front), gzip(back)].concat());
    assert_eq!(content(&fixture.open().unwrap()), idx);
    // The second open must verify the copy, although the trailer covers only the last member.
    assert_eq!(content(&fixture.open().unwrap()), idx);
}

#[test]
fn stale_copy_of_the_same_length_fails_with_a_hint_to_delete_it() {
    let fixture = Fixture::new(&gzip(&idx_labels(&[1, 2, 3])));
    std::fs::write(&fixture.plain, idx_labels(&[1, 2, 4])).unwrap();
    let error = fixture.error();
    for part in [
        "data.train_labels",
        "labels\"",
        "labels.gz",
        "11 bytes with CRC-32",
        "delete the copy",
    ] {
        assert!(error.contains(part), "{part:?} is missing from: {error}");
    }
}

#[test]
fn truncated_or_longer_copy_is_stale() {
    let idx = idx_labels(&[1, 2, 3]);
    for other in [
        Vec::new(),
        idx[..10].to_vec(),
        idx_labels(&[1, 2, 3, 4]),
        b"something else".to_vec(),
    ] {
        let fixture = Fixture::new(&gzip(&idx));
        std::fs::write(&fixture.plain, &other).unwrap();
        let error = fixture.error();
        assert!(error.contains("delete the copy"), "{error}");
        assert_eq!(
            std::fs::read(&fixture.plain).unwrap(),
            other,
            "what is not ours is never changed"
        );
    }
}

#[test]
fn damaged_gz_leaves_nothing_behind() {
    let good = gzip(&idx_labels(&[7; 1_000]));
    let mut wrong_checksum = good.clone();
    let crc = good.len() - 8;
    wrong_checksum[crc] ^= 1;
    for damaged in [
        good[..2].to_vec(),
        good[..good.len() - 9].to_vec(),
        wrong_checksum,
    ] {
        let fixture = Fixture::new(&damaged);
        let error = fixture.error();
        assert!(
            error.contains("cannot decompress") && error.contains("labels.gz"),
            "{error}"
        );
        assert_eq!(fixture.file_count(), 1);
    }
}

#[test]
fn bomb_is_stopped_at_the_announced_length() {
    let bomb = [idx_labels(&[1, 2, 3]), vec![0; 10_000_000]].concat();
    let fixture = Fixture::new(&gzip(&bomb));
    let error = fixture.error();
    assert!(error.contains("declares 11 bytes, but"), "{error}");
    assert_eq!(fixture.file_count(), 1);
}

#[test]
fn oversized_file_is_rejected_from_its_header() {
    let images = [
        [0, 0, 8, 3],
        [0xff; 4],
        4_096u32.to_be_bytes(),
        4_096u32.to_be_bytes(),
    ]
    .concat();
    let fixture = Fixture::new(&gzip(&images));
    let error = match open_bytes(
        &Files::default(),
        &NamedFile {
            key: "data.train_images",
            path: &fixture.gz,
        },
        Content::Images,
    ) {
        Ok(_) => panic!("opening should fail"),
        Err(error) => error.to_string(),
    };
    assert!(
        error.contains(&MAX_DECOMPRESSED_BYTES.to_string()) && error.contains("on disk"),
        "{error}"
    );
    assert_eq!(fixture.file_count(), 1);
}

#[test]
fn read_only_folder_falls_back_to_memory() {
    let idx = idx_labels(&[1, 2, 3]);
    let fixture = Fixture::new(&gzip(&idx));
    let folder = fixture.folder.path();
    std::fs::set_permissions(folder, std::fs::Permissions::from_mode(0o555)).unwrap();
    let root_ignores_permissions = std::fs::write(folder.join("probe"), "").is_ok();
    let opened = fixture.open();
    std::fs::set_permissions(folder, std::fs::Permissions::from_mode(0o755)).unwrap();
    let opened = opened.unwrap();
    assert_eq!(content(&opened), idx);
    assert_eq!(
        matches!(opened, FileBytes::Mapped(_)),
        root_ignores_permissions
    );
}

#[test]
fn read_only_file_system_falls_back_to_memory_but_a_full_disk_does_not() {
    use rustix::io::Errno;
    let writable = |errno: Errno| {
        let error = convoy_files::FileError::new("create", Path::new("/nowhere/labels"), errno);
        !gzip::is_not_writable(&error)
    };
    assert!(!writable(Errno::ROFS) && !writable(Errno::ACCESS) && !writable(Errno::PERM));
    assert!(writable(Errno::NOSPC) && writable(Errno::IO));
}

#[test]
fn decompression_into_memory_gives_the_same_bytes() {
    let idx = idx_labels(&[1, 2, 3]);
    let fixture = Fixture::new(&gzip(&idx));
    let reason = convoy_files::FileError::new("create", &fixture.plain, rustix::io::Errno::ROFS);
    let file = NamedFile {
        key: "data.train_labels",
        path: &fixture.gz,
    };
    let bytes =
        gzip::decompress_to_memory(&Files::default(), &file, Content::Labels, &reason).unwrap();
    assert_eq!(content(&bytes), idx);
    assert!(bytes.slice(10, 2).is_err() && bytes.slice(u64::MAX, 2).is_err());
    assert_eq!(fixture.file_count(), 1);
}

proptest! {
    #[test]
    fn damaged_gz_never_panics(offset: prop::sample::Index, value: u8, length: prop::sample::Index, has_copy: bool) {
        let mut compressed = gzip(&idx_labels(&[5; 300]));
        let offset = offset.index(compressed.len());
        compressed[offset] = value;
        compressed.truncate(length.index(compressed.len() + 1));
        let fixture = Fixture::new(&compressed);
        if has_copy {
            std::fs::write(&fixture.plain, idx_labels(&[5; 300])).unwrap();
        }
        if let Ok(bytes) = fixture.open() {
            let is_compressed = compressed.starts_with(&[0x1f, 0x8b]);
            let expected = if is_compressed { idx_labels(&[5; 300]) } else { compressed };
            prop_assert_eq!(content(&bytes), expected);
        }
    }
}
