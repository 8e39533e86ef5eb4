//! A U-Net (Ronneberger et al., 2015) whose encoder is a ResNet, with cross-entropy and Dice loss.

use super::HEAD;
use super::builder::{Activation, Builder};
use super::recorder::{Loss, Recorder, Var};

/// `(channels, convolutions)` of the decoder stages at strides 16, 8, 4 and 2. High-resolution
/// stages are narrow, since they process the most pixels.
const STAGES: [(usize, usize); 4] = [(128, 2), (64, 2), (32, 2), (32, 1)];
/// Each stage has at least one channel per class, up to this limit.
const MAX_WIDTH: usize = 128;
/// Dice outweighs cross-entropy because, like mIoU, it counts rare classes as much as frequent
/// ones.
const DICE_WEIGHT: f64 = 2.0;
/// Classes with a smaller share of the pixels are weighted roughly as if they had this share.
const RARE_SHARE: f64 = 0.002;
/// Avoids division by zero in a shard without labelled pixels.
const EPSILON: f64 = 1e-6;

/// Logits `[n, classes, height, width]`, from the feature maps at strides 2 to 32.
pub(super) fn decoder(
    nn: &mut Builder,
    images: Activation,
    [skips @ .., deepest]: [Activation; 5],
    classes: usize,
) -> Activation {
    let min_width = classes.next_multiple_of(32).min(MAX_WIDTH);
    let mut x = nn.conv_norm_relu(&format!("{HEAD}.reduce"), deepest, MAX_WIDTH, 1);
    for (stage, (skip, (width, depth))) in skips.into_iter().rev().zip(STAGES).enumerate() {
        x = nn.upsample(x, skip);
        x = nn.concatenate(x, skip);
        for layer in 0..depth {
            let name = format!("{HEAD}.decoder.{stage}.{layer}");
            x = nn.conv_norm_relu(&name, x, width.max(min_width), 3);
        }
    }
    x = nn.projection(&format!("{HEAD}.logits"), x, classes, 0.0);
    nn.upsample(x, images)
}

/// The loss of one data shard (a fixed part of a batch). It has two terms:
///
/// - the mean cross-entropy of the labelled pixels, with class weights `1 / sqrt(area)`;
/// - the mean soft Dice loss (Milletari et al., 2016) of the classes present.
///
/// The `total` is their weighted sum, multiplied by the number of samples because the training step
/// expects a sum over samples. `by_sample` is only for reports, and is simpler: the unweighted mean
/// cross-entropy of each sample's labelled pixels.
pub(super) fn loss<'r>(
    graph: &'r Recorder,
    logits: Var<'r>,
    mask: Var<'r>,
    classes: usize,
) -> Loss<'r> {
    let mask = mask.unsqueeze(1).float();
    // The mask in one-hot form, `[n, classes, height, width]`. An unlabelled pixel is negative in
    // `mask`, and so 0 for all classes.
    let truth = mask.eq(graph.arange(classes as i64).view([1, -1, 1, 1]));
    let is_labelled = mask.ge(0.0);
    let log_probabilities = logits.contiguous().log_softmax(1);
    let by_class = |values: Var<'r>| values.sum([0, 2, 3]);
    // The number of pixels of each class in the shard.
    let area = by_class(truth);
    let weights = (area + area.sum_all() * RARE_SHARE + 1.0)
        .sqrt()
        .reciprocal();
    // Each pixel's log probability of its true class, and 0 for the other classes.
    let by_pixel = log_probabilities * truth;
    // The closure sums over one sample's pixels. The next line reuses its name for the reported
    // loss of each sample.
    let by_sample = |values: Var<'r>| values.detach().sum([1, 2, 3]);
    let by_sample = by_sample(by_pixel) * -1.0 / by_sample(is_labelled).clamp_min(1.0);
    // First term: the class-weighted cross-entropy.
    let log_likelihood = (by_class(by_pixel) * weights).sum_all();
    let cross_entropy = log_likelihood * -1.0 / (area * weights).sum_all().clamp_min(EPSILON);

    // Second term: the Dice loss. The added 1 smooths the ratio for small areas.
    let predicted = log_probabilities.exp() * is_labelled;
    let intersection = by_class(predicted * truth);
    let dice = (intersection * 2.0 + 1.0) / (by_class(predicted) + area + 1.0);
    let is_present = area.gt(0.0);
    let dice_loss =
        (dice.complement() * is_present).sum_all() / is_present.sum_all().clamp_min(1.0);
    let total = (cross_entropy + dice_loss * DICE_WEIGHT) * logits.size(0);
    Loss { total, by_sample }
}

/// The likeliest class of each pixel.
pub(super) fn prediction(logits: Var<'_>) -> Var<'_> {
    logits.argmax(1).float().flatten(1)
}
