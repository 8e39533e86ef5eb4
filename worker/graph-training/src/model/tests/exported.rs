//! Exports networks from torchvision and timm, and checks that one training step is bitwise equal
//! to PyTorch's.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::thread;

use convoy_checkpoint::WeightsFile;
use convoy_common::spec::ModelSpec;
use tch::{Kind, Tensor};

use super::super::GENERATOR;
use super::super::fuse::Kernels;
use super::super::load::from_file;
use super::super::registry::to_tensor;

/// Each takes some gigabytes.
const MAX_PARALLEL_EXPORTS: usize = 4;

/// One network of each family, with its image size.
const NETWORKS: [(&str, usize); 40] = [
    ("torchvision:alexnet", 96),
    ("torchvision:convnext_tiny", 64),
    ("torchvision:densenet121", 64),
    ("torchvision:efficientnet_b0", 64),
    ("torchvision:mobilenet_v3_small", 64),
    ("torchvision:regnet_y_400mf", 64),
    ("torchvision:resnet18", 64),
    ("torchvision:shufflenet_v2_x0_5", 64),
    ("torchvision:squeezenet1_1", 64),
    ("torchvision:vit_b_32", 224),
    ("timm:beit_base_patch16_224", 224),
    ("timm:cait_xxs24_224", 224),
    ("timm:coat_tiny", 224),
    ("timm:convmixer_768_32", 64),
    ("timm:convnextv2_atto", 64),
    ("timm:deit_tiny_patch16_224", 224),
    ("timm:dla34", 64),
    ("timm:edgenext_xx_small", 64),
    ("timm:efficientnetv2_rw_t", 64),
    ("timm:eva02_tiny_patch14_224", 224),
    ("timm:ghostnet_100", 64),
    ("timm:hrnet_w18_small", 64),
    ("timm:inception_v4", 128),
    ("timm:levit_128s", 224),
    ("timm:maxvit_rmlp_pico_rw_256", 256),
    ("timm:mixer_s32_224", 224),
    ("timm:mobilenetv4_conv_small", 64),
    ("timm:mobilevit_xxs", 64),
    ("timm:nfnet_l0", 64),
    ("timm:pit_ti_224", 224),
    ("timm:poolformer_s12", 64),
    ("timm:regnety_002", 64),
    ("timm:repvgg_a0", 64),
    ("timm:res2net50_26w_4s", 64),
    ("timm:resnest14d", 64),
    ("timm:rexnet_100", 64),
    ("timm:seresnet18", 64),
    ("timm:swin_tiny_patch4_window7_224", 224),
    ("timm:vgg11_bn", 64),
    ("timm:xcit_nano_12_p16_224", 224),
];

/// Runs Python to export the network and record a reference step. The error is Python's stderr.
fn export_with_step(folder: &Path, source: &str, side: usize) -> Result<(), String> {
    let python = std::env::var_os("CONVOY_PYTHON").map_or_else(|| "python3".into(), PathBuf::from);
    let output = Command::new(python)
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/networks.py"))
        .arg(folder)
        .args([source, &side.to_string()])
        .output()
        .map_err(|error| error.to_string())?;
    match output.status.success() {
        true => Ok(()),
        false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
    }
}

/// The names of the tensors that differ from PyTorch's step.
fn differences(folder: &Path, side: usize) -> Vec<String> {
    let file = folder.join("net.graph");
    let spec = ModelSpec::from_file(file.clone(), 10);
    let network = from_file(&spec, &file, [3, side, side], Kernels::Libtorch).unwrap();
    let registry = &network.registry;
    let mut step = WeightsFile::open(&folder.join("step.safetensors")).unwrap();
    let mut expected = |name: &str| {
        let exists = step.tensor(name).is_some();
        exists.then(|| to_tensor(&step.read(name).unwrap()).unwrap())
    };
    let images = expected("images").unwrap();
    let generator = GENERATOR.lock().unwrap();
    tch::manual_seed(7);
    let scores = network.training.run(&images, &[]);
    drop(generator);
    let scores = scores.unwrap();
    let weights = expected("weights").unwrap();
    (&scores * weights).sum(Kind::Float).backward();
    let mut mismatches = Vec::new();
    let mut compare = |name: String, actual: &Tensor, reference: Option<Tensor>| {
        let is_same = match reference {
            Some(reference) => actual.equal(&reference),
            None => !actual.defined() || actual.count_nonzero_dim_intlist([]).int64_value(&[]) == 0,
        };
        if !is_same {
            mismatches.push(name);
        }
    };
    compare("scores".to_owned(), &scores, expected("scores"));
    for named in &registry.parameters {
        let gradient = format!("gradient.{}", named.name);
        let reference = expected(&gradient);
        compare(gradient, &named.tensor.grad(), reference);
    }
    for named in &registry.buffers {
        let buffer = format!("buffer.{}", named.name);
        let reference = expected(&buffer);
        compare(buffer, &named.tensor, reference);
    }
    mismatches
}

#[test]
fn convoy_kernels_match_libtorch_up_to_rounding() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("net.graph");
    convoy_network::example::write(&file, [3, 24, 24], 5).unwrap();
    // Seeded: in about one batch of a hundred, rounding moves an input of a ReLU across zero.
    let generator = GENERATOR.lock().unwrap();
    tch::manual_seed(1);
    let images = Tensor::rand([16, 3, 24, 24], (Kind::Float, tch::Device::Cpu));
    drop(generator);
    // Convert to channels-last.
    let images = images.permute([0, 2, 3, 1]).contiguous();
    let images = images.permute([0, 3, 1, 2]);
    let [plain, fused] = [Kernels::Libtorch, Kernels::Convoy].map(|kernels| {
        let spec = ModelSpec::from_file(file.clone(), 5);
        let network = from_file(&spec, &file, [3, 24, 24], kernels).unwrap();
        let registry = &network.registry;
        let generator = GENERATOR.lock().unwrap();
        tch::manual_seed(7);
        let scores = network.training.run(&images, &[]).unwrap();
        drop(generator);
        (&scores * &scores).sum(Kind::Float).backward();
        let gradients = registry.parameters.iter().map(|named| named.tensor.grad());
        let buffers = registry.buffers.iter().map(|named| named.tensor.copy());
        [scores.detach()]
            .into_iter()
            .chain(gradients)
            .chain(buffers)
            .collect::<Vec<_>>()
    });
    for (index, (plain, fused)) in plain.iter().zip(&fused).enumerate() {
        let difference = (plain - fused).abs().max().double_value(&[]);
        let size = plain.abs().max().double_value(&[]);
        assert!(
            difference <= 1e-3 * size.max(1e-3),
            "{index}: {difference} of {size}"
        );
    }
}

/// Returns what is wrong, unless the network's step has the bits of PyTorch's.
fn compare_with_pytorch(source: &str, side: usize) -> Result<(), String> {
    let folder = tempfile::tempdir().unwrap();
    export_with_step(folder.path(), source, side)?;
    let mismatches = differences(folder.path(), side);
    if !mismatches.is_empty() {
        let examples = &mismatches[..mismatches.len().min(3)];
        return Err(format!("{} differ: {examples:?}", mismatches.len()));
    }
    Ok(())
}

#[test]
#[ignore = "long: some minutes, and a Python with torch, torchvision, timm and safetensors"]
fn long_library_networks_match_pytorch_bitwise() {
    let filter = std::env::var("CONVOY_NETWORKS").unwrap_or_default();
    let queue = Mutex::new(
        NETWORKS
            .iter()
            .filter(|(source, _)| source.contains(&filter)),
    );
    let next = || queue.lock().unwrap().next();
    let failed = Mutex::new(Vec::new());
    let work = || {
        tch::set_num_threads(1);
        while let Some((source, side)) = next() {
            match compare_with_pytorch(source, *side) {
                Ok(()) => println!("{source}: the same bits"),
                Err(message) => failed.lock().unwrap().push(format!("{source}: {message}")),
            }
        }
    };
    let cores = thread::available_parallelism().unwrap().get();
    thread::scope(|scope| {
        for _ in 0..cores.min(MAX_PARALLEL_EXPORTS) {
            scope.spawn(work);
        }
    });
    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}
