//! ResNets (He et al., 2015) with torchvision's names and initialisation, and the stride of a
//! bottleneck in its 3x3 convolution ("V1.5"). Strides round up, so no image is too small.

use convoy_common::spec::{Freeze, ModelSpec, Stem};

use super::builder::{Activation, Builder, ConvInit};

/// Channels, kernel and stride of each convolution of a block.
type Block = fn(width: usize, stride: usize) -> Vec<[usize; 3]>;

pub(super) fn basic_block(width: usize, stride: usize) -> Vec<[usize; 3]> {
    vec![[width, 3, stride], [width, 3, 1]]
}

pub(super) fn bottleneck(width: usize, stride: usize) -> Vec<[usize; 3]> {
    vec![[width, 1, 1], [width, 3, stride], [4 * width, 1, 1]]
}

/// Returns the feature maps after the first convolution and after each stage. With the ImageNet
/// stem, their strides are 2, 4, 8, 16 and 32.
pub(super) fn backbone(
    nn: &mut Builder,
    mut x: Activation,
    ModelSpec { stem, freeze, .. }: &ModelSpec,
    block: Block,
    depths: [usize; 4],
) -> [Activation; 5] {
    nn.conv_init = ConvInit::KaimingNormal;
    nn.is_frozen = *freeze == Freeze::FirstStage;
    // The numbers are channels, kernel and stride.
    x = match stem {
        Stem::Imagenet => nn.conv2d("conv1", x, 64, 7, 2),
        Stem::Cifar => nn.conv2d("conv1", x, 64, 3, 1),
    };
    x = nn.batch_norm("bn1", x);
    x = nn.relu(x);
    // Element 0 keeps this value; the loop replaces the other four.
    let mut features = [x; 5];
    if *stem == Stem::Imagenet {
        x = nn.max_pool2d(x, 3, 2, 1);
    }
    for (stage, depth) in depths.into_iter().enumerate() {
        for index in 0..depth {
            let name = format!("layer{}.{index}", stage + 1);
            let stride = if stage > 0 && index == 0 { 2 } else { 1 };
            // The width is 64 in the first stage, and doubles in each later one.
            x = residual(nn, &name, x, &block(64 << stage, stride), stride);
        }
        features[stage + 1] = x;
        // At most the stem and the first stage are frozen.
        nn.is_frozen = false;
    }
    nn.conv_init = ConvInit::KaimingUniform;
    features
}

pub(super) fn classifier(nn: &mut Builder, features: Activation, classes: usize) -> Activation {
    let x = nn.global_avg_pool(features);
    let x = nn.flatten(x);
    nn.linear("fc", x, classes)
}

fn residual(
    nn: &mut Builder,
    name: &str,
    input: Activation,
    layers: &[[usize; 3]],
    stride: usize,
) -> Activation {
    let (mut x, mut identity) = (input, input);
    for (number, &[channels, kernel, stride]) in (1..).zip(layers) {
        if number > 1 {
            x = nn.relu(x);
        }
        x = nn.conv2d(&format!("{name}.conv{number}"), x, channels, kernel, stride);
        x = nn.batch_norm(&format!("{name}.bn{number}"), x);
    }
    let channels = x.shape[0];
    if stride != 1 || input.shape[0] != channels {
        identity = nn.conv2d(&format!("{name}.downsample.0"), input, channels, 1, stride);
        identity = nn.batch_norm(&format!("{name}.downsample.1"), identity);
    }
    x = nn.add(x, identity);
    nn.relu(x)
}
