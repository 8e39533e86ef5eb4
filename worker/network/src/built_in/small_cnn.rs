//! The built-in `small_cnn` network, used in the quick start: two convolutions with BatchNorm,
//! followed by two linear layers.

use super::builder::{Activation, Builder};

pub(super) fn small_cnn(nn: &mut Builder, mut x: Activation, classes: usize) -> Activation {
    for (number, channels) in [(1, 32), (2, 64)] {
        x = nn.conv2d(&format!("conv{number}"), x, channels, 3, 1);
        x = nn.batch_norm(&format!("bn{number}"), x);
        // Pooling before ReLU gives the same values for a quarter of the work.
        x = nn.max_pool2d(x, 2, 2, 0);
        x = nn.relu(x);
    }
    x = nn.flatten(x);
    x = nn.linear("fc1", x, 256);
    x = nn.relu(x);
    nn.linear("fc2", x, classes)
}
