//! Fuzz target for the JSON graph description in a user's network file.

use convoy_network::{BackboneSplit, Computation, NetworkDescription, NetworkFile, example};
use serde_json::json;

const IMAGE_SHAPE: [usize; 3] = [1, 8, 8];
const CLASSES: u32 = 4;

pub(crate) fn fuzz_network(bytes: &[u8]) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("net.graph");
    let text = String::from_utf8_lossy(bytes);
    example::write_with_description(&path, &text, IMAGE_SHAPE[0], CLASSES).expect("a file");
    match NetworkFile::open(&path) {
        Ok(mut file) => {
            let network = file.network.clone();
            assert_indexes_in_range(&network, &network.training);
            assert_indexes_in_range(&network, &network.evaluation);
            let inputs = [&network.training.inputs, &network.evaluation.inputs];
            for name in inputs.into_iter().flatten().flatten() {
                file.read(name).expect("a tensor that its calls take");
            }
        }
        Err(error) => assert!(error.to_string().contains("net.graph"), "{error}"),
    }
}

fn assert_indexes_in_range(network: &NetworkDescription, computation: &Computation) {
    let value_count = computation.result_index(computation.calls.len());
    assert!(computation.output < value_count);
    let freed_values = computation.last_uses();
    assert!(
        freed_values
            .iter()
            .flatten()
            .all(|index| *index < value_count)
    );
    if let Some(split) = BackboneSplit::find(network, computation) {
        assert!(split.features_index < computation.result_index(split.first_call));
    }
}

pub(crate) fn network_seeds() -> Vec<Vec<u8>> {
    let classifier = example::description(IMAGE_SHAPE, CLASSES);
    let mut with_task = classifier.clone();
    with_task["task"] = json!({"targets": [{"name": "label", "kind": "class"}], "predictions": [{"name": "label", "values": CLASSES}]});
    with_task["loss"] = json!({"inputs": [null, null], "calls": [], "output": 0});
    with_task["prediction"] = json!({"inputs": [null], "calls": [], "output": 0});
    [classifier, with_task]
        .map(|description| description.to_string().into_bytes())
        .into()
}
