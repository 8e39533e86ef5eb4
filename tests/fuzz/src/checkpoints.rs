//! Fuzz targets for checkpoint manifests and safetensors files: checkpoint slices (one worker's
//! part) and third-party weights.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use convoy_checkpoint::{
    Digest, Dtype, FORMAT_VERSION, MANIFEST_FILE, Manifest, SliceIdentity, SliceRecord,
    StoredCheckpoint, TensorView, WeightsFile, read_manifest, weights_sha256, write_manifest,
    write_slice,
};
use convoy_common::ids::{Attempt, EpochIndex, Generation, JobId, Rank, StepIndex};
use convoy_common::spec::{ModelName, ModelSpec};
use convoy_network::WeightMapping;

pub(crate) fn fuzz_manifest(bytes: &[u8]) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join(MANIFEST_FILE);
    fs::write(&path, bytes).expect("a file");
    let manifest = match read_manifest(&path) {
        Ok(manifest) => manifest,
        Err(error) => return assert!(error.to_string().contains(MANIFEST_FILE), "{error}"),
    };
    for slice in &manifest.slices {
        let file = Path::new(&slice.file);
        assert_eq!(
            file.file_name(),
            Some(slice.file.as_ref()),
            "leads elsewhere"
        );
    }
    let other_folder = folder.path().join("again");
    fs::create_dir(&other_folder).expect("a folder");
    let written_path =
        write_manifest(&other_folder, &manifest).expect("what was read can be written");
    assert_eq!(
        read_manifest(&written_path).expect("and read again"),
        manifest
    );
}

pub(crate) fn manifest_seeds() -> Vec<Vec<u8>> {
    let (folder, manifest) = valid_checkpoint();
    let path = write_manifest(folder.path(), &manifest).expect("a manifest");
    vec![fs::read(path).expect("it was just written")]
}

/// Opens the input as starting weights, then as the only slice of a checkpoint whose manifest has
/// the matching size and hash.
pub(crate) fn fuzz_safetensors(bytes: &[u8]) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = identity().file_name();
    let path = folder.path().join(&file);
    fs::write(&path, bytes).expect("a file");
    match WeightsFile::open(&path) {
        Ok(weights) => {
            check_model_fit(&weights);
            assert_tensors_complete(weights, bytes.len());
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
    let record = SliceRecord {
        rank: Rank(0),
        file,
        bytes: bytes.len() as u64,
        blake3: Digest(*blake3::hash(bytes).as_bytes()),
    };
    match StoredCheckpoint::open(folder.path(), &manifest_with_slice(record)) {
        Ok(stored) => assert!(stored.tensors("").all(|tensor| size_matches_shape(&tensor))),
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}

fn check_model_fit(weights: &WeightsFile) {
    for name in [ModelName::SmallCnn, ModelName::Resnet18] {
        match WeightMapping::new(&ModelSpec::new(name, 4), [1, 8, 8], weights) {
            Ok(weight_mapping) => {
                let mut sources = weight_mapping.sources.values();
                assert!(sources.all(|source| weights.tensor(&source.name).is_some()));
            }
            Err(error) => assert!(!error.to_string().is_empty()),
        }
    }
}

fn assert_tensors_complete(mut weights: WeightsFile, max_bytes: usize) {
    let names: Vec<String> = weights
        .tensors()
        .map(|tensor| tensor.name.to_owned())
        .collect();
    let mut bytes = 0;
    for name in names {
        let tensor = weights.read(&name).expect("a tensor that the file names");
        assert_eq!(tensor.name, name);
        assert!(size_matches_shape(&TensorView {
            name: &tensor.name,
            dtype: tensor.dtype,
            shape: &tensor.shape,
            bytes: &tensor.bytes,
        }));
        bytes += tensor.bytes.len();
    }
    assert!(bytes <= max_bytes, "tensors share bytes");
}

fn size_matches_shape(tensor: &TensorView<'_>) -> bool {
    let elements = tensor.shape.iter().product::<usize>();
    tensor.bytes.len() == elements * tensor.dtype.bytes()
}

pub(crate) fn safetensors_seeds() -> Vec<Vec<u8>> {
    let (folder, manifest) = valid_checkpoint();
    let path = folder.path().join(&manifest.slices[0].file);
    let slice = fs::read(path).expect("it was just written");
    // A network's first convolution under a name prefix, and an unrelated tensor.
    let header = r#"{"m.conv1.weight":{"dtype":"F32","shape":[32,3,3,3],"data_offsets":[0,3456]},"epoch":{"dtype":"I64","shape":[],"data_offsets":[3456,3464]}}"#;
    let mut weights = (header.len() as u64).to_le_bytes().to_vec();
    weights.extend(header.as_bytes());
    weights.resize(weights.len() + 3464, 0);
    vec![slice, weights]
}

fn identity() -> SliceIdentity {
    SliceIdentity {
        job: JobId::try_from("digits-1".to_owned()).expect("a job's id"),
        step: StepIndex(469),
        epoch: EpochIndex(1),
        generation: Generation(2),
        attempt: Attempt {
            term: 3,
            counter: 4,
        },
        rank: Rank(0),
        world: 1,
    }
}

const WEIGHT: [u8; 24] = [63; 24];

fn tensors<'a>(prefix: &'a str) -> [TensorView<'a>; 1] {
    [TensorView {
        name: prefix,
        dtype: Dtype::F32,
        shape: &[2, 3],
        bytes: &WEIGHT,
    }]
}

fn manifest_with_slice(slice: SliceRecord) -> Manifest {
    let identity = identity();
    Manifest {
        format_version: FORMAT_VERSION,
        job: identity.job,
        step: identity.step,
        epoch: identity.epoch,
        generation: identity.generation,
        attempt: identity.attempt,
        slices: vec![slice],
        weights_sha256: Digest(weights_sha256(tensors("head.weight"))),
        is_final: true,
        holders: Vec::new(),
    }
}

/// Writes a one-slice checkpoint that [`StoredCheckpoint`] accepts.
fn valid_checkpoint() -> (tempfile::TempDir, Manifest) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let metadata = BTreeMap::new();
    let slice = write_slice(
        folder.path(),
        &identity(),
        &tensors("model.head.weight"),
        &metadata,
    );
    (folder, manifest_with_slice(slice.expect("a slice")))
}
