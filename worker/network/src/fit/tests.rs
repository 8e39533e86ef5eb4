use std::fs;

use convoy_common::spec::TaskName;
use tempfile::TempDir;

use super::*;

const GREY: [usize; 3] = [1, 8, 8];
const COLOUR: [usize; 3] = [3, 8, 8];

/// Name, type and shape of the tensors of a file.
type Tensors = Vec<(String, &'static str, Vec<usize>)>;

fn small_cnn(classes: u32) -> ModelSpec {
    ModelSpec::new(ModelName::SmallCnn, classes)
}

/// As PyTorch saves the network.
fn saved(spec: &ModelSpec, images: [usize; 3]) -> Tensors {
    let state = BuiltIn::new(spec.name.unwrap(), spec, images)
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
            let begin = end;
            let bytes = dtype[dtype.len() - 2..].parse::<usize>().unwrap() / 8;
            end += shape.iter().product::<usize>() * bytes;
            format!(
                r#"{name:?}:{{"dtype":{dtype:?},"shape":{shape:?},"data_offsets":[{begin},{end}]}}"#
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

/// What is taken, in words, or what differs.
fn told(spec: &ModelSpec, images: [usize; 3], tensors: &Tensors) -> Result<String, String> {
    let (folder, file) = write(tensors);
    let fit = Fit::new(spec, images, &file);
    let shown = |misfit: NetworkError| {
        let folder = format!("{}/", folder.path().display());
        misfit.to_string().replace(&folder, "")
    };
    fit.map(|fit| fit.to_string()).map_err(shown)
}

#[track_caller]
fn takes(spec: &ModelSpec, images: [usize; 3], tensors: &Tensors, expected: &str) {
    assert_eq!(told(spec, images, tensors).as_deref(), Ok(expected));
}

#[test]
fn a_file_of_the_network_is_taken_whole_also_without_counters_and_as_doubles() {
    let (spec, mut tensors) = (small_cnn(4), saved(&small_cnn(4), GREY));
    takes(&spec, GREY, &tensors, "14 tensors");
    tensors.retain(|(_, dtype, _)| *dtype == "F32");
    tensors.iter_mut().for_each(|tensor| tensor.1 = "F64");
    takes(&spec, GREY, &tensors, "14 tensors");
}

#[test]
fn a_prefix_and_what_is_no_part_of_the_network_do_not_matter() {
    let mut tensors = saved(&small_cnn(4), GREY);
    for (name, ..) in &mut tensors {
        name.insert_str(0, "module.model.");
    }
    tensors.push(("criterion.weight".to_owned(), "F32", vec![4]));
    tensors.push(("epoch".to_owned(), "I64", vec![]));
    let expected = "14 tensors; left out: criterion.weight; epoch";
    takes(&small_cnn(4), GREY, &tensors, expected);
}

#[test]
fn a_backbone_is_taken_and_the_rest_starts_anew() {
    let spec = ModelSpec::new(ModelName::Resnet18, 4);
    let mut tensors = saved(&spec, GREY);
    tensors.retain(|(name, ..)| !name.starts_with("fc."));
    let headless = "100 tensors; the last layer is newly initialised, as the file has none";
    takes(&spec, GREY, &tensors, headless);
    tensors.push(("fc.1.weight".to_owned(), "F32", vec![7, 512]));
    let other = format!("{headless}; left out: fc.1.weight");
    takes(&spec, GREY, &tensors, &other);
    tensors.retain(|(name, ..)| !name.starts_with("layer4.") && !name.starts_with("fc."));
    let cut = "75 tensors; all layers from layer4.0.conv1 on start from random weights, as the file lacks them";
    takes(&spec, GREY, &tensors, cut);
}

#[test]
fn a_head_for_other_classes_starts_anew() {
    let tensors = saved(&small_cnn(7), GREY);
    let expected = "12 tensors; the last layer is newly initialised, as the file has 7 classes and model.classes is 4";
    takes(&small_cnn(4), GREY, &tensors, expected);
}

#[test]
fn weights_for_colour_pictures_serve_grey_ones_and_not_the_other_way_round() {
    let spec = ModelSpec::new(ModelName::Resnet18, 4);
    let expected =
        "102 tensors; kernels for red, green and blue are added up, as the images are grey";
    takes(&spec, GREY, &saved(&spec, COLOUR), expected);
    let error = told(&spec, COLOUR, &saved(&spec, GREY)).unwrap_err();
    let part = "conv1.weight is F32 [64, 1, 7, 7] in the file and F32 [64, 3, 7, 7] in the model; name the network";
    assert!(error.contains(part), "{error}");
}

#[test]
fn names_of_hugging_face_are_understood() {
    let spec = ModelSpec::new(ModelName::Resnet50, 10);
    let renamed = |name: &str| {
        let Some((layer, of)) = name.rsplit_once('.') else {
            panic!("{name}");
        };
        let words: Vec<&str> = layer.split('.').collect();
        let number = |word: &str, prefix: &str| word.strip_prefix(prefix)?.parse::<u32>().ok();
        let layer = match words[..] {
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
        format!("{layer}.{of}")
    };
    let mut tensors = saved(&spec, COLOUR);
    for (name, ..) in &mut tensors {
        *name = renamed(name);
    }
    takes(&spec, COLOUR, &tensors, "267 tensors");
    let stem = "resnet.embedder.embedder.convolution.weight";
    let stem = tensors.iter_mut().find(|(name, ..)| name == stem).unwrap();
    stem.2 = vec![8, 3, 7, 7];
    let error = told(&spec, COLOUR, &tensors).unwrap_err();
    let part = "conv1.weight (resnet.embedder.embedder.convolution.weight) is F32 [8, 3, 7, 7] in the file";
    assert!(error.contains(part), "{error}");
}

#[test]
fn another_network_is_refused_and_named_if_it_is_one_of_ours() {
    let job = |name| ModelSpec::new(name, 4);
    let (small, large) = (job(ModelName::Resnet18), job(ModelName::Resnet34));
    let error = told(&small, GREY, &saved(&large, GREY)).unwrap_err();
    let begin = "w.safetensors does not fit model.name resnet18 with 4 classes: layer1.2.bn1.bias, F32 [64], is only in the file; ";
    assert!(error.starts_with(begin), "{error}");
    let end = "; it fits model.name = \"resnet34\" without model.stem";
    assert!(error.ends_with(end), "{error}");
    let error = told(&large, GREY, &saved(&small, GREY)).unwrap_err();
    assert!(error.contains("resnet34 with 4 classes: layer1.2.conv1.weight, F32 [64, 64, 3, 3], is missing in the file; "), "{error}");
    let cifar = ModelSpec {
        stem: Stem::Cifar,
        ..small.clone()
    };
    let error = told(&small, GREY, &saved(&cifar, GREY)).unwrap_err();
    let end = "; it fits model.name = \"resnet18\" with model.stem = \"cifar\"";
    assert!(error.ends_with(end), "{error}");
}

#[test]
fn differences_are_told_with_both_sides_and_what_to_do() {
    let mut tensors = saved(&small_cnn(4), GREY);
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
        told(&small_cnn(4), GREY, &tensors).unwrap_err(),
        "w.safetensors does not fit model.name small_cnn with 4 classes: \
         bn1.weight, F32 [32], is missing in the file; \
         conv2.weight is F32 [32, 64, 3, 3] in the file and F32 [64, 32, 3, 3] in the model; \
         fc1.bias is I32 [256] in the file and F32 [256] in the model; \
         norm.weight, F32 [32], is only in the file; \
         name the network that the file is of in model.name and model.stem, use images of as many channels, or leave \
         model.init out"
    );
}

#[test]
fn a_file_of_two_networks_is_refused() {
    let mut tensors = saved(&small_cnn(4), GREY);
    let mut twin = tensors.clone();
    let prefixed = |tensors: &mut Tensors, prefix: &str| {
        tensors
            .iter_mut()
            .for_each(|(name, ..)| name.insert_str(0, prefix));
    };
    prefixed(&mut twin, "teacher.");
    tensors.extend(twin.clone());
    let without = tensors.len() / 2;
    let error = told(&small_cnn(4), GREY, &tensors);
    assert!(error.is_ok_and(|told| told.contains("14 tensors; left out: teacher.")));
    tensors.truncate(without);
    prefixed(&mut tensors, "student.");
    tensors.extend(twin);
    let error = told(&small_cnn(4), GREY, &tensors).unwrap_err();
    let part = "it has several such networks, whose names begin with \"student.\" and \"teacher.\"";
    assert!(error.contains(part), "{error}");
}

#[test]
fn a_detector_starts_from_a_classifier_or_from_a_detector_of_other_classes() {
    let resnet = |task, classes| ModelSpec {
        task,
        ..ModelSpec::new(ModelName::Resnet18, classes)
    };
    let detector = resnet(TaskName::Detection, 3);
    let from =
        |task, classes| told(&detector, COLOUR, &saved(&resnet(task, classes), COLOUR)).unwrap();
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

/// For data of the classes a, b, c and d.
fn matched(spec: &ModelSpec, in_file: &[&str]) -> Fit {
    let images = [3, 320, 320];
    let (_folder, file) = write_with_classes(&saved(spec, images), in_file);
    let mut fit = Fit::new(spec, images, &file).unwrap();
    fit.match_classes(&file, &["a", "b", "c", "d"].map(str::to_owned));
    fit
}

#[test]
fn message_says_what_became_of_a_last_layer_for_as_many_classes() {
    let spec = ModelSpec::new(ModelName::Resnet18, 4);
    for (in_file, expected) in [
        (&["a", "b", "c", "d"][..], "102 tensors"),
        (&["d", "c", "b", "a"], "is matched by class name"),
        (&["b", "c", "d", "e"], "and starts anew for a"),
        (
            &["e", "f", "g", "h"],
            "newly initialised, as the file has other classes",
        ),
        (&[], "since the file names no classes"),
    ] {
        let text = matched(&spec, in_file).to_string();
        assert!(text.ends_with(expected), "{text}");
    }
}

#[test]
fn scores_of_every_task_follow_their_classes_and_the_four_edges_of_boxes_do_not() {
    for (task, tensors) in [
        (TaskName::Classification, 2),
        (TaskName::Segmentation, 2),
        (TaskName::Detection, 6),
    ] {
        let spec = ModelSpec {
            task,
            ..ModelSpec::new(ModelName::Resnet18, 4)
        };
        let sources = matched(&spec, &["b", "c", "d", "e"]).sources.into_values();
        let rows = Vec::from_iter(sources.filter_map(|source| source.rows));
        assert_eq!(rows, vec![[None, Some(0), Some(1), Some(2)]; tensors]);
    }
}
