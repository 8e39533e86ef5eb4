//! How to use a model, in the metadata of every file that holds it.

use std::collections::BTreeMap;

use convoy_common::limits::MAX_CLASSES;
use convoy_common::spec::{MAX_IMAGE_SIZE_PX, MAX_RESIZE_PX};
use convoy_common::trained::TrainedModel;
use serde::{Deserialize, Serialize};

/// Under which it stands, as JSON.
const KEY: &str = "convoy_model";

/// Under which a network of the user's own stands, as `convoy model export` wrote it: the file with its weights is a network file too.
pub const NETWORK_KEY: &str = "convoy_network";

/// A model that [`TrainedModel::has_newer_keys`], in a form that released readers refuse.
#[derive(Serialize, Deserialize)]
struct Versioned<M> {
    version: u32,
    model: M,
}

/// Of [`Versioned`]. The bare model is version 1; version 2 has neither tasks nor letterboxing.
const VERSION: u32 = 3;

/// The metadata that says how to use `model`.
#[must_use]
pub fn describe(model: &TrainedModel) -> BTreeMap<String, String> {
    // Numbers, names and lists of them always become JSON.
    let version = VERSION;
    let json = match model.has_newer_keys() {
        true => serde_json::to_string(&Versioned { version, model }),
        false => serde_json::to_string(model),
    };
    json.map(|json| (KEY.to_owned(), json))
        .into_iter()
        .collect()
}

/// What of a file's metadata says how to use its model.
pub(crate) fn of(metadata: &BTreeMap<String, String>) -> impl Iterator<Item = (String, String)> {
    let found = [KEY, NETWORK_KEY].map(|key| metadata.get_key_value(key));
    let found = found.into_iter().flatten();
    found.map(|(key, json)| (key.clone(), json.clone()))
}

pub(crate) fn read(metadata: &BTreeMap<String, String>) -> Result<TrainedModel, String> {
    if metadata.contains_key(NETWORK_KEY) && !metadata.contains_key(KEY) {
        return Err("it is a network that was not trained yet: name a checkpoint of it".to_owned());
    }
    let json = metadata.get(KEY).ok_or(
        "it does not say which classes it knows and which images it takes; checkpoints of this version of Convoy do, if the images are squares",
    )?;
    let unreadable = |error| format!("its description of the model is not understood: {error}");
    let model: TrainedModel = match serde_json::from_str::<Versioned<serde_json::Value>>(json) {
        Ok(Versioned { version: 2..=VERSION, model }) => serde_json::from_value(model),
        Ok(Versioned { version, .. }) => {
            return Err(format!(
                "its description of the model has version {version}, and {VERSION} is the newest known: upgrade Convoy"
            ));
        }
        Err(_) => serde_json::from_str(json),
    }
    .map_err(unreadable)?;
    let (classes, images) = (model.classes.len(), &model.images);
    let is_usable = (1..=MAX_CLASSES as usize).contains(&classes)
        && (1..=MAX_IMAGE_SIZE_PX).contains(&images.size)
        && (images.size..=MAX_RESIZE_PX).contains(&images.resize);
    match is_usable {
        true => model.check_keys().map(|()| model),
        false => Err(format!(
            "it describes {classes} classes and images of {} pixels from {}, which no model has",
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
    fn description_is_read_as_it_was_written() {
        assert_eq!(read(&describe(&model(224))), Ok(model(224)));
    }

    #[test]
    fn model_without_conversion_keys_is_described_as_in_released_files() {
        let released = r#"{"network":"resnet18","stem":"imagenet","classes":["ants","bees"],"images":{"size":224,"resize":256,"interpolation":"bicubic","mean":[0.5],"std":[0.25]}}"#;
        assert_eq!(describe(&model(224))[KEY], released);
    }

    #[test]
    fn conversion_keys_are_kept_in_a_form_that_released_readers_refuse() {
        let (mut deep, mut coloured) = (model(224), model(224));
        deep.images.pixels.value_range = Some([0.0, 4095.0]);
        coloured.images.masks.palette = vec![[0, 0, 0].into(), [255, 0, 0].into()];
        let (mut padded, mut detector) = (model(224), model(224));
        padded.images.letterbox = true;
        detector.task = Some(task([3, 64, 96]));
        for model in [deep, coloured, padded, detector] {
            let mut metadata = describe(&model);
            assert!(serde_json::from_str::<TrainedModel>(&metadata[KEY]).is_err());
            assert_eq!(read(&metadata).as_ref(), Ok(&model));
            let older = metadata[KEY].replace("\"version\":3", "\"version\":2");
            assert_eq!(read(&[(KEY.to_owned(), older)].into()), Ok(model));
            let newer = metadata[KEY].replace("\"version\":3", "\"version\":4");
            metadata.insert(KEY.to_owned(), newer);
            assert!(read(&metadata).unwrap_err().contains("upgrade Convoy"));
        }
    }

    #[test]
    fn files_without_a_description_and_with_a_wrong_one_are_refused() {
        assert!(
            read(&BTreeMap::new())
                .unwrap_err()
                .contains("does not say which classes")
        );
        let reason = read(&describe(&model(1_000_000))).unwrap_err();
        assert!(reason.contains("images of 1000000 pixels"), "{reason}");
        let mut huge = model(224);
        huge.task = Some(task([3, 1_000_000, 64]));
        assert!(read(&describe(&huge)).unwrap_err().contains("input_shape"));
    }
}
