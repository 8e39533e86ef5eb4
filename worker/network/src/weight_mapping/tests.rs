use std::fs;

use convoy_common::spec::{Stem, TaskName};
use tempfile::TempDir;

use super::*;

const GREY: [usize; 3] = [1, 8, 8];
const COLOUR: [usize; 3] = [3, 8, 8];

/// Name, type and shape of the tensors of a file.
type Tensors = Vec<(String, &'static str, Vec<usize>)>;

fn small_cnn(classes: u32) -> ModelSpec {
    ModelSpec::new(ModelName::SmallCnn, classes)
}

/// The tensors that PyTorch would save for the network.
fn state_dict(spec: &ModelSpec, images: [usize; 3]) -> Tensors {
    let state = BuiltInNetwork::new(spec.name.unwrap(), spec, images)
        .state()
        .into_iter();
    state
        .map(|entry| match entry.shape {
            Some(shape) => (entry.name, "F32", shape),
            None => (entry.name, "I64", Vec::new()),
        })
        .collect()
}

fn write(tensors: &Tensors) -> (TempDir, WeightsFile) {
    write_with_classes(tensors, &[])
}

fn write_with_classes(tensors: &Tensors, classes: &[&str]) -> (TempDir, WeightsFile) {
    let mut end = 0;
    let mut entries: Vec<String> = tensors
        .iter()
        .map(|(name, dtype, shape)| {
            let start = end;
            let bytes = dtype[dtype.len() - 2..].parse::<usize>().unwrap() / 8;
            end += shape.iter().product::<usize>() * bytes;
            format!(
                r#"{name:?}:{{"dtype":{dtype:?},"shape":{shape:?},"data_offsets":[{start},{end}]}}"#
            )
        })
        .collect();
    if !classes.is_empty() {
        let images = r#"{"size":8,"resize":8,"interpolation":"bicubic","mean":[0.5],"std":[0.5]}"#;
        let model = format!(r#"{{"stem":"imagenet","classes":{classes:?},"images":{images}}}"#);
        entries.push(format!(r#""__metadata__":{{"convoy_model":{model:?}}}"#));
    }
    let header = format!("{{{}}}", entries.join(","));
    let mut bytes = (header.len() as u64).to_le_bytes().to_vec();
    bytes.extend(header.into_bytes());
    bytes.resize(bytes.len() + end, 0);
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("w.safetensors");
    fs::write(&path, bytes).unwrap();
    let file = WeightsFile::open(&path).unwrap();
    (folder, file)
}

/// Returns the mapping's summary, or the error message.
fn describe_mapping(
    spec: &ModelSpec,
    images: [usize; 3],
    tensors: &Tensors,
) -> Result<String, String> {
    let (folder, file) = write(tensors);
    let mapping = WeightMapping::new(spec, images, &file);
    let error_message = |error: NetworkError| {
        let folder = format!("{}/", folder.path().display());
        error.to_string().replace(&folder, "")
    };
    mapping
        .map(|mapping| mapping.to_string())
        .map_err(error_message)
}

#[track_caller]
fn assert_mapping(spec: &ModelSpec, images: [usize; 3], tensors: &Tensors, expected: &str) {
    assert_eq!(
        describe_mapping(spec, images, tensors).as_deref(),
        Ok(expected)
    );
}

#[test]
fn matching_file_loads_fully_even_without_counters_or_as_f64() {
    let (spec, mut tensors) = (small_cnn(4), state_dict(&small_cnn(4), GREY));
    assert_mapping(&spec, GREY, &tensors, "14 tensors");
    tensors.retain(|(_, dtype, _)| *dtype == "F32");
    tensors.iter_mut().for_each(|tensor| tensor.1 = "F64");
    assert_mapping(&spec, GREY, &tensors, "14 tensors");
}

#[test]
fn prefix_and_unrelated_tensors_are_ignored() {
    let mut tensors = state_dict(&small_cnn(4), GREY);
    for (name, ..) in &mut tensors {
        name.insert_str(0, "module.model.");
    }
    tensors.push(("criterion.weight".to_owned(), "F32", vec![4]));
    tensors.push(("epoch".to_owned(), "I64", vec![]));
    let expected = "14 tensors; left out: criterion.weight; epoch";
    assert_mapping(&small_cnn(4), GREY, &tensors, expected);
}

#[test]
fn backbone_is_loaded_and_remaining_layers_are_initialised() {
    let spec = ModelSpec::new(ModelName::Resnet18, 4);
    let mut tensors = state_dict(&spec, GREY);
    tensors.retain(|(name, ..)| !name.starts_with("fc."));
    let headless =
        "100 tensors; the last layer is newly initialised, as the file has no weights for it";
    assert_mapping(&spec, GREY, &tensors, headless);
    tensors.push(("fc.1.weight".to_owned(), "F32", vec![7, 512]));
    let other = format!("{headless}; left out: fc.1.weight");
    assert_mapping(&spec, GREY, &tensors, &other);
    tensors.retain(|(name, ..)| !name.starts_with("layer4.") && !name.starts_with("fc."));
    let truncated = "75 tensors; all layers from layer4.0.conv1 onwards start from random weights, as the file lacks them";
    assert_mapping(&spec, GREY, &tensors, truncated);
}

#[test]
fn head_with_another_class_count_is_reinitialised() {
    let tensors = state_dict(&small_cnn(7), GREY);
    let expected = "12 tensors; the last layer is newly initialised, as the file has 7 classes and model.classes is 4";
    assert_mapping(&small_cnn(4), GREY, &tensors, expected);
}

#[test]
fn rgb_weights_load_for_grey_images_but_not_vice_versa() {
    let spec = ModelSpec::new(ModelName::Resnet18, 4);
    let expected = "102 tensors; the RGB input kernels are summed, as the images are greyscale";
    assert_mapping(&spec, GREY, &state_dict(&spec, COLOUR), expected);
    let error = describe_mapping(&spec, COLOUR, &state_dict(&spec, GREY)).unwrap_err();
    let expected_part =
        "conv1.weight is F32 [64, 1, 7, 7] in the file and F32 [64, 3, 7, 7] in the model";
    assert!(error.contains(expected_part), "{error}");
}

#[test]
fn hugging_face_names_are_translated() {
    let spec = ModelSpec::new(ModelName::Resnet50, 10);
    let renamed = |name: &str| {
        let Some((layer, tensor)) = name.rsplit_once('.') else {
            panic!("{name}");
        };
        let parts: Vec<&str> = layer.split('.').collect();
        let number = |text: &str, prefix: &str| text.strip_prefix(prefix)?.parse::<u32>().ok();
        let layer = match parts[..] {
            ["conv1"] => "resnet.embedder.embedder.convolution".to_owned(),
            ["bn1"] => "resnet.embedder.embedder.normalization".to_owned(),
            ["fc"] => "classifier.1".to_owned(),
            [stage, block, ref rest @ ..] => {
                let stage = number(stage, "layer").unwrap() - 1;
                let rest = match *rest {
                    ["downsample", "0"] => "shortcut.convolution".to_owned(),
                    ["downsample", _] => "shortcut.normalization".to_owned(),
                    [layer] => match (number(layer, "conv"), number(layer, "bn")) {
                        (Some(conv), _) => format!("layer.{}.convolution", conv - 1),
                        (_, bn) => format!("layer.{}.normalization", bn.unwrap() - 1),
                    },
                    _ => panic!("{name}"),
                };
                format!("resnet.encoder.stages.{stage}.layers.{block}.{rest}")
            }
            _ => panic!("{name}"),
        };
        format!("{layer}.{tensor}")
    };
    let mut tensors = state_dict(&spec, COLOUR);
    for (name, ..) in &mut tensors {
        *name = renamed(name);
    }
    assert_mapping(&spec, COLOUR, &tensors, "267 tensors");
    let stem = "resnet.embedder.embedder.convolution.weight";
    let stem = tensors.iter_mut().find(|(name, ..)| name == stem).unwrap();
    stem.2 = vec![8, 3, 7, 7];
    let error = describe_mapping(&spec, COLOUR, &tensors).unwrap_err();
    let expected_part = "conv1.weight (resnet.embedder.embedder.convolution.weight) is F32 [8, 3, 7, 7] in the file";
    assert!(error.contains(expected_part), "{error}");
}

#[test]
fn other_network_is_rejected_and_identified_if_built_in() {
    let job = |name| ModelSpec::new(name, 4);
    let (small, large) = (job(ModelName::Resnet18), job(ModelName::Resnet34));
    let error = describe_mapping(&small, GREY, &state_dict(&large, GREY)).unwrap_err();
    let start = "w.safetensors does not fit model.name resnet18 with 4 classes: \
                 layer1.2.bn1.bias (F32 [64]) is only in the file; ";
    assert!(error.starts_with(start), "{error}");
    let hint = "; these are resnet34 weights, so set model.name = \"resnet34\" and leave \
                model.stem unset";
    assert!(error.ends_with(hint), "{error}");
    let error = describe_mapping(&large, GREY, &state_dict(&small, GREY)).unwrap_err();
    assert!(
        error.contains(
            "classes: layer1.2.conv1.weight (F32 [64, 64, 3, 3]) is missing from the file; "
        ),
        "{error}"
    );
    let cifar = ModelSpec {
        stem: Stem::Cifar,
        ..small.clone()
    };
    let error = describe_mapping(&small, GREY, &state_dict(&cifar, GREY)).unwrap_err();
    let hint = "so set model.name = \"resnet18\" and model.stem = \"cifar\"";
    assert!(error.contains(hint), "{error}");
}

#[test]
fn mismatch_error_lists_the_differences_and_a_hint() {
    let mut tensors = state_dict(&small_cnn(4), GREY);
    let mut change = |name: &str, change: fn(&mut (String, &'static str, Vec<usize>))| {
        change(
            tensors
                .iter_mut()
                .find(|(found, ..)| found == name)
                .unwrap(),
        );
    };
    change("conv2.weight", |tensor| tensor.2 = vec![32, 64, 3, 3]);
    change("fc1.bias", |tensor| tensor.1 = "I32");
    change("bn1.weight", |tensor| tensor.0 = "norm.weight".to_owned());
    assert_eq!(
        describe_mapping(&small_cnn(4), GREY, &tensors).unwrap_err(),
        "w.safetensors does not fit model.name small_cnn with 4 classes: \
         bn1.weight (F32 [32]) is missing from the file; \
         conv2.weight is F32 [32, 64, 3, 3] in the file and F32 [64, 32, 3, 3] in the model; \
         fc1.bias is I32 [256] in the file and F32 [256] in the model; \
         norm.weight (F32 [32]) is only in the file; \
         set model.name and model.stem to the file's architecture, use images with the same \
         number of channels, or remove model.init"
    );
}

#[test]
fn file_with_two_prefixed_networks_is_rejected() {
    let mut tensors = state_dict(&small_cnn(4), GREY);
    let mut teacher = tensors.clone();
    let add_prefix = |tensors: &mut Tensors, prefix: &str| {
        tensors
            .iter_mut()
            .for_each(|(name, ..)| name.insert_str(0, prefix));
    };
    add_prefix(&mut teacher, "teacher.");
    tensors.extend(teacher.clone());
    let unprefixed_len = tensors.len() / 2;
    let error = describe_mapping(&small_cnn(4), GREY, &tensors);
    assert!(error.is_ok_and(|summary| summary.contains("14 tensors; left out: teacher.")));
    tensors.truncate(unprefixed_len);
    add_prefix(&mut tensors, "student.");
    tensors.extend(teacher);
    let error = describe_mapping(&small_cnn(4), GREY, &tensors).unwrap_err();
    let expected_part = "the file contains several matching models, under the prefixes \"student.\" and \"teacher.\"";
    assert!(error.contains(expected_part), "{error}");
}

#[test]
fn a_detector_starts_from_a_classifier_or_from_a_detector_of_other_classes() {
    let resnet = |task, classes| ModelSpec {
        task,
        ..ModelSpec::new(ModelName::Resnet18, classes)
    };
    let detector = resnet(TaskName::Detection, 3);
    let from = |task, classes| {
        describe_mapping(
            &detector,
            COLOUR,
            &state_dict(&resnet(task, classes), COLOUR),
        )
        .unwrap()
    };
    let backbone = from(TaskName::Classification, 10);
    assert!(
        backbone.starts_with("100 tensors; all layers from head."),
        "{backbone}"
    );
    let other = from(TaskName::Detection, 5);
    assert!(
        other.ends_with("the file has 5 classes and model.classes is 3"),
        "{other}"
    );
}

/// Maps a file with `file_classes` onto a dataset with the classes a, b, c and d.
fn match_classes(spec: &ModelSpec, file_classes: &[&str]) -> WeightMapping {
    let images = [3, 320, 320];
    let (_folder, file) = write_with_classes(&state_dict(spec, images), file_classes);
    let mut mapping = WeightMapping::new(spec, images, &file).unwrap();
    mapping.match_classes(&file, &["a", "b", "c", "d"].map(str::to_owned));
    mapping
}

#[test]
fn summary_reports_how_classes_were_matched() {
    let spec = ModelSpec::new(ModelName::Resnet18, 4);
    for (file_classes, expected) in [
        (&["a", "b", "c", "d"][..], "102 tensors"),
        (&["d", "c", "b", "a"], "is matched by class name"),
        (&["b", "c", "d", "e"], "and is newly initialised for a"),
        (
            &["e", "f", "g", "h"],
            "newly initialised, as the file has different classes",
        ),
        (&[], "trained with the same class order"),
    ] {
        let text = match_classes(&spec, file_classes).to_string();
        assert!(text.ends_with(expected), "{text}");
    }
}

#[test]
fn class_matching_remaps_score_layers_but_not_box_layers() {
    for (task, tensors) in [
        (TaskName::Classification, 2),
        (TaskName::Segmentation, 2),
        (TaskName::Detection, 6),
    ] {
        let spec = ModelSpec {
            task,
            ..ModelSpec::new(ModelName::Resnet18, 4)
        };
        let sources = match_classes(&spec, &["b", "c", "d", "e"])
            .sources
            .into_values();
        let rows = Vec::from_iter(sources.filter_map(|source| source.rows));
        assert_eq!(rows, vec![[None, Some(0), Some(1), Some(2)]; tensors]);
    }
}
