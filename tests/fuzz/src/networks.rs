//! Networks of the user's own.

use convoy_network::{BackboneSplit, Computation, NetworkDescription, NetworkFile, example};
use serde_json::json;

const IMAGES: [usize; 3] = [1, 8, 8];
const CLASSES: u32 = 4;

pub(crate) fn network(bytes: &[u8]) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("net.graph");
    let text = String::from_utf8_lossy(bytes);
    example::write_with_description(&path, &text, IMAGES[0], CLASSES).expect("a file");
    match NetworkFile::open(&path) {
        Ok(mut file) => {
            let network = file.network.clone();
            is_sound(&network, &network.training);
            is_sound(&network, &network.evaluation);
            let inputs = [&network.training.inputs, &network.evaluation.inputs];
            for name in inputs.into_iter().flatten().flatten() {
                file.read(name).expect("a tensor that its calls take");
            }
        }
        Err(error) => assert!(error.to_string().contains("net.graph"), "{error}"),
    }
}

fn is_sound(network: &NetworkDescription, computation: &Computation) {
    let places = computation.result_index(computation.calls.len());
    assert!(computation.output < places);
    let done = computation.last_uses();
    assert!(done.iter().flatten().all(|place| *place < places));
    if let Some(split) = BackboneSplit::find(network, computation) {
        assert!(split.features_index < computation.result_index(split.first_call));
    }
}

pub(crate) fn descriptions() -> Vec<Vec<u8>> {
    let whole = example::description(IMAGES, CLASSES);
    let mut named = whole.clone();
    named["task"] = json!({"targets": [{"name": "label", "kind": "class"}], "predictions": [{"name": "label", "values": CLASSES}]});
    named["loss"] = json!({"inputs": [null, null], "calls": [], "output": 0});
    named["prediction"] = json!({"inputs": [null], "calls": [], "output": 0});
    [whole, named]
        .map(|one| one.to_string().into_bytes())
        .into()
}
