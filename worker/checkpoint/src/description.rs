//! Stores a trained model's description (network, classes and image preprocessing) in the metadata
//! of its safetensors files, and reads it back.

use std::collections::BTreeMap;

use convoy_common::limits::MAX_CLASSES;
use convoy_common::spec::{MAX_IMAGE_SIZE_PX, MAX_RESIZE_PX};
use convoy_common::trained::TrainedModel;
use serde::{Deserialize, Serialize};

/// The metadata key of the description, which is JSON.
const MODEL_KEY: &str = "convoy_model";

/// The metadata key of a custom network, as written by `convoy model export`. With it, a weights
/// file also serves as a network file.
pub const NETWORK_KEY: &str = "convoy_network";

/// The metadata key of the Python script that trained a model. Such a file has no description.
pub const SCRIPT_KEY: &str = "convoy_script";

/// A description wrapped with a version number.
#[derive(Serialize, Deserialize)]
struct Versioned<M> {
    version: u32,
    model: M,
}

/// The current version, which added tasks and letterboxing. Version 2 introduced [`Versioned`].
const VERSION: u32 = 3;

/// Encodes `model` as file metadata.
#[must_use]
pub fn describe(model: &TrainedModel) -> BTreeMap<String, String> {
    // Serialisation can't fail: the model has only numbers, strings and lists.
    let version = VERSION;
    let json = serde_json::to_string(&Versioned { version, model });
    json.map(|json| (MODEL_KEY.to_owned(), json))
        .into_iter()
        .collect()
}

/// The entries of `metadata` that describe the model and its network.
pub(crate) fn model_entries(
    metadata: &BTreeMap<String, String>,
) -> impl Iterator<Item = (String, String)> {
    let entries = [MODEL_KEY, NETWORK_KEY, SCRIPT_KEY].map(|key| metadata.get_key_value(key));
    let entries = entries.into_iter().flatten();
    entries.map(|(key, json)| (key.clone(), json.clone()))
}

/// Parses and validates the description in a file's `metadata`.
pub(crate) fn read(metadata: &BTreeMap<String, String>) -> Result<TrainedModel, String> {
    if metadata.contains_key(NETWORK_KEY) && !metadata.contains_key(MODEL_KEY) {
        return Err("it is an untrained model: use a checkpoint instead".to_owned());
    }
    let json = metadata.get(MODEL_KEY).ok_or(
        "it does not record its classes and image size. Use a checkpoint written by this version \
         of Convoy, from a job with square images",
    )?;
    let parse_error = |error| format!("its model description is invalid: {error}");
    let model: TrainedModel = match serde_json::from_str::<Versioned<serde_json::Value>>(json) {
        Ok(Versioned { version: 2..=VERSION, model }) => serde_json::from_value(model),
        Ok(Versioned { version, .. }) => {
            return Err(format!(
                "its model description has version {version}, but the newest supported version is {VERSION}: upgrade Convoy"
            ));
        }
        // Version 1 has no wrapper.
        Err(_) => serde_json::from_str(json),
    }
    .map_err(parse_error)?;
    let (classes, images) = (model.classes.len(), &model.images);
    let is_usable = (1..=MAX_CLASSES as usize).contains(&classes)
        && (1..=MAX_IMAGE_SIZE_PX).contains(&images.size)
        && (images.size..=MAX_RESIZE_PX).contains(&images.resize);
    match is_usable {
        true => model.check_keys().map(|()| model),
        false => Err(format!(
            "its model description is invalid: class count {classes}, image size {}, resize {}",
            images.size, images.resize
        )),
    }
}

#[cfg(test)]
mod tests {
    use convoy_common::spec::{Interpolation, MasksSpec, ModelName, PixelsSpec, Stem, TaskName};
    use convoy_common::trained::{ImageInput, TrainedTask};

    use super::*;

    fn model(size: u32) -> TrainedModel {
        TrainedModel {
            network: Some(ModelName::Resnet18),
            stem: Stem::Imagenet,
            task: None,
            classes: ["ants", "bees"].map(str::to_owned).to_vec(),
            images: ImageInput {
                size,
                resize: 256,
                letterbox: false,
                interpolation: Interpolation::Bicubic,
                mean: vec![0.5],
                std: vec![0.25],
                pixels: PixelsSpec::default(),
                masks: MasksSpec::default(),
            },
        }
    }

    fn task(input_shape: [u32; 3]) -> TrainedTask {
        TrainedTask {
            name: TaskName::Detection,
            input_shape: Some(input_shape),
            ignore_index: None,
        }
    }

    #[test]
    fn description_round_trips() {
        assert_eq!(read(&describe(&model(224))), Ok(model(224)));
    }

    #[test]
    fn description_without_a_version_is_read() {
        let released = r#"{"network":"resnet18","stem":"imagenet","classes":["ants","bees"],"images":{"size":224,"resize":256,"interpolation":"bicubic","mean":[0.5],"std":[0.25]}}"#;
        let metadata = [(MODEL_KEY.to_owned(), released.to_owned())].into();
        assert_eq!(read(&metadata), Ok(model(224)));
    }

    #[test]
    fn known_versions_are_read_and_a_newer_one_is_refused() {
        let (mut high_bit_depth, mut coloured) = (model(224), model(224));
        high_bit_depth.images.pixels.value_range = Some([0.0, 4095.0]);
        coloured.images.masks.palette = vec![[0, 0, 0].into(), [255, 0, 0].into()];
        let (mut padded, mut detector) = (model(224), model(224));
        padded.images.letterbox = true;
        detector.task = Some(task([3, 64, 96]));
        for model in [high_bit_depth, coloured, padded, detector] {
            let mut metadata = describe(&model);
            assert_eq!(read(&metadata).as_ref(), Ok(&model));
            let older = metadata[MODEL_KEY].replace("\"version\":3", "\"version\":2");
            assert_eq!(read(&[(MODEL_KEY.to_owned(), older)].into()), Ok(model));
            let newer = metadata[MODEL_KEY].replace("\"version\":3", "\"version\":4");
            metadata.insert(MODEL_KEY.to_owned(), newer);
            assert!(read(&metadata).unwrap_err().contains("upgrade Convoy"));
        }
    }

    #[test]
    fn missing_or_invalid_description_is_rejected() {
        assert!(
            read(&BTreeMap::new())
                .unwrap_err()
                .contains("does not record its classes")
        );
        let reason = read(&describe(&model(1_000_000))).unwrap_err();
        assert!(reason.contains("image size 1000000"), "{reason}");
        let mut huge = model(224);
        huge.task = Some(task([3, 1_000_000, 64]));
        assert!(read(&describe(&huge)).unwrap_err().contains("input_shape"));
    }
}
