//! Fuzzes the shards of raw samples, and their index files.

use convoy_data::raw::parse_shard;

const MEMBERS: [&str; 6] = ["a.jpg", "a.txt", "b.jpg", "c.1.JPG", "b.txt", "d/e.cls"];

/// The number of samples in [`tar_seed`].
const SAMPLES: usize = 4;

fn tar_seed() -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for name in MEMBERS {
        let mut header = tar::Header::new_gnu();
        header.set_size(name.len() as u64);
        let appended = archive.append_data(&mut header, name, name.as_bytes());
        appended.expect("it is in memory");
    }
    archive.into_inner().expect("it is in memory")
}

/// Mutations would almost never get past the checksums, so they are repaired in a second attempt.
pub(crate) fn fuzz_tar(bytes: &[u8]) {
    let mut repaired = bytes.to_vec();
    for block in repaired.as_chunks_mut::<512>().0 {
        let mut header = tar::Header::from_byte_slice(block).clone();
        if header.as_gnu().is_some() {
            header.set_cksum();
            block.copy_from_slice(header.as_bytes());
        }
    }
    for bytes in [bytes, &repaired] {
        if let Err(error) = parse_shard("a.tar", bytes, None) {
            assert!(!error.to_string().contains("were counted"), "{error}");
        }
    }
}

pub(crate) fn tar_seeds() -> Vec<Vec<u8>> {
    vec![tar_seed()]
}

pub(crate) fn fuzz_parquet(bytes: &[u8]) {
    if let Ok(rows) = parse_shard("a.parquet", bytes, None) {
        assert!(rows.iter().all(|pickle| pickle.ends_with(b"d.")));
    }
}

pub(crate) fn fuzz_index(json: &[u8]) {
    if let Ok(samples) = parse_shard("a.tar", &tar_seed(), Some(json)) {
        // An index without runs declares the shard empty, which jobs report.
        assert!(samples.is_empty() || samples.len() >= SAMPLES);
    }
}

pub(crate) fn index_seeds() -> Vec<Vec<u8>> {
    let json = r#"{"raw":{"is_scan":true,"bytes":7168,"runs":[[2048,1],[5120,2],[7168,1]]}}"#;
    let samples = parse_shard("a.tar", &tar_seed(), Some(json.as_bytes()));
    assert_eq!(samples.expect("the index is right").len(), SAMPLES);
    vec![json.into()]
}
