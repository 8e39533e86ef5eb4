use convoy_common::spec::Stem;

use super::*;

const COLOUR: [usize; 3] = [3, 32, 32];

/// Generated from torchvision by the script next to the file.
const TORCHVISION: &str = include_str!("../../../../common/testdata/state_dicts.txt");

const RESNETS: [ModelName; 5] = [
    ModelName::Resnet18,
    ModelName::Resnet34,
    ModelName::Resnet50,
    ModelName::Resnet101,
    ModelName::Resnet152,
];

/// Name, type and shape of each tensor, in the format of `state_dicts.txt`.
fn state_lines(name: ModelName, spec: &ModelSpec) -> Vec<String> {
    let line = |entry: StateEntry| match entry.shape {
        None => format!("{} I64 scalar", entry.name),
        Some(shape) => {
            let dims: Vec<String> = shape.iter().map(usize::to_string).collect();
            format!("{} F32 {}", entry.name, dims.join("x"))
        }
    };
    let state = BuiltInNetwork::new(name, spec, COLOUR).state();
    state.into_iter().map(line).collect()
}

#[test]
fn resnets_have_the_tensors_of_torchvision() {
    for name in RESNETS {
        let heading = format!("[{name}]");
        let expected: Vec<&str> = TORCHVISION
            .lines()
            .skip_while(|line| *line != heading)
            .skip(1)
            .take_while(|line| !line.starts_with('['))
            .collect();
        assert!(expected.len() > 100, "{name} is in the list");
        assert_eq!(
            state_lines(name, &ModelSpec::new(name, 1000)),
            expected,
            "{name}"
        );
    }
}

#[test]
fn cifar_stem_differs_only_in_the_first_convolution() {
    let name = ModelName::Resnet18;
    let imagenet = ModelSpec::new(name, 10);
    let cifar = ModelSpec {
        stem: Stem::Cifar,
        ..imagenet.clone()
    };
    let (imagenet, cifar) = (state_lines(name, &imagenet), state_lines(name, &cifar));
    assert_eq!(imagenet[0], "conv1.weight F32 64x3x7x7");
    assert_eq!(cifar[0], "conv1.weight F32 64x3x3x3");
    assert_eq!(imagenet[1..], cifar[1..]);
}

#[test]
fn networks_of_all_tasks_are_valid_and_deterministic_on_gpus() {
    for task in [
        TaskName::MultiLabel,
        TaskName::Detection,
        TaskName::Segmentation,
    ] {
        for name in [ModelName::Resnet18, ModelName::Resnet50] {
            let spec = ModelSpec {
                task,
                input_shape: Some([1, 33, 70]),
                ..ModelSpec::new(name, 3)
            };
            let network = BuiltInNetwork::new(name, &spec, spec.input_shape()).network;
            assert_eq!(network.task().check(), Ok(()));
            assert_eq!(crate::check_member_network(&network), Ok(()));
            assert!(network.nondeterministic_gpu_operators().is_empty());
        }
    }
}
