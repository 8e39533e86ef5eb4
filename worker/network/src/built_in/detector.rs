//! An anchor-free detector. At each location of a feature pyramid (Lin et al., 2017) it predicts a
//! score for each class, and the distances to the four edges of a box (Tian et al., "FCOS", 2019).
//!
//! The output is `[n, 4 + classes, locations]`: four log distances in units of the stride, then the
//! class logits.

mod loss;

use super::HEAD;
use super::builder::{Activation, Builder};
use super::recorder::{Recorder, Var};

pub(super) use loss::loss;

/// Strides of the pyramid levels, in output order.
const STRIDES: [usize; 3] = [32, 16, 8];
/// The most channels that the pyramid may have.
const MAX_WIDTH: usize = 256;
/// Scores start at 0.01, so that the background does not swamp the first steps.
const INITIAL_LOGIT: f64 = -4.6;
/// Boxes start with sides of four strides.
const INITIAL_LOG_DISTANCE: f64 = 0.7;
/// Limits distances to about 400 strides, which exceeds any image and keeps `exp` from overflowing.
const MAX_LOG_DISTANCE: f64 = 6.0;

/// Builds the detection head on the feature maps at strides 2 to 32.
pub(super) fn head(nn: &mut Builder, features: [Activation; 5], classes: usize) -> Activation {
    // An eighth of the ResNet's last stage, but at least one channel per class.
    let width = (features[4].shape[0] / 8).max(classes.next_multiple_of(32));
    let width = width.min(MAX_WIDTH);
    // Go from the coarsest level to the finest, adding each level's result to the next one's input.
    let (mut coarser, mut levels) = (None, Vec::new());
    for (stride, feature) in STRIDES.into_iter().zip(features.into_iter().rev()) {
        let name = |part: &str| format!("{HEAD}.p{}.{part}", stride.ilog2());
        let mut x = nn.conv_norm_relu(&name("lateral"), feature, width, 1);
        if let Some(coarser) = coarser {
            let context = nn.upsample(coarser, x);
            x = nn.add(context, x);
        }
        x = nn.conv_norm_relu(&name("merge"), x, width, 3);
        coarser = Some(x);
        let mut branch = |part: &str, channels, bias| {
            let tower = nn.conv_norm_relu(&name(&format!("{part}_tower")), x, width, 3);
            nn.projection(&name(part), tower, channels, bias)
        };
        let boxes = branch("boxes", 4, INITIAL_LOG_DISTANCE);
        let scores = branch("scores", classes, INITIAL_LOGIT);
        levels.push(nn.concatenate(boxes, scores));
    }
    nn.concatenate_pixels(&levels)
}

/// Total number of locations over all pyramid levels, for images of this shape.
pub(super) fn location_count([_, height, width]: [usize; 3]) -> usize {
    let level_size = |stride: &usize| height.div_ceil(*stride) * width.div_ceil(*stride);
    STRIDES.iter().map(level_size).sum()
}

/// Outputs one row per location: the box clipped to the image, the top class, and that class's
/// score.
pub(super) fn prediction<'r>(
    graph: &'r Recorder,
    outputs: Var<'r>,
    images: [usize; 3],
    classes: usize,
) -> Var<'r> {
    let DecodedOutputs { boxes, logits, .. } = DecodedOutputs::new(graph, outputs, images, classes);
    let (height, width) = (images[1] as f64, images[2] as f64);
    let columns = [
        boxes.left.clamp_min(0.0),
        boxes.top.clamp_min(0.0),
        boxes.right.clamp_max(width),
        boxes.bottom.clamp_max(height),
        logits.argmax(1).float(),
        logits.amax(1).sigmoid(),
    ];
    graph.stack(columns, -1).flatten(1)
}

/// Box edges in pixels. The tensors broadcast against those of other boxes.
#[derive(Clone, Copy)]
struct Boxes<'r> {
    left: Var<'r>,
    top: Var<'r>,
    right: Var<'r>,
    bottom: Var<'r>,
}

/// The raw outputs, decoded into boxes and class logits.
struct DecodedOutputs<'r> {
    /// `x` and `y` are the centre of each location, in pixels.
    x: Var<'r>,
    y: Var<'r>,
    /// `[n, 1, locations]`.
    boxes: Boxes<'r>,
    /// `[n, classes, locations]`.
    logits: Var<'r>,
}

impl<'r> DecodedOutputs<'r> {
    fn new(
        graph: &'r Recorder,
        outputs: Var<'r>,
        [_, height, width]: [usize; 3],
        classes: usize,
    ) -> Self {
        // For each level: the x, the y and the stride of each of its locations.
        let levels = STRIDES.map(|stride| {
            let (rows, columns) = (height.div_ceil(stride), width.div_ceil(stride));
            let centres = |count: usize| (graph.arange(count as i64) + 0.5) * stride as f64;
            let grid = |line: Var<'r>| line.expand([rows as i64, columns as i64]).flatten(0);
            let x = grid(centres(columns).view([1, -1]));
            let y = grid(centres(rows).view([-1, 1]));
            // `x * 0.0 + stride` is a tensor of the shape of `x` that is filled with the stride.
            [x, y, x * 0.0 + stride as f64]
        });
        // Join the levels, so that each of the three has one value per location.
        let [x, y, strides] =
            [0, 1, 2].map(|part| graph.cat(levels.map(|level| level[part].into()), 0));
        let distances = outputs.narrow(1, 0, 4).clamp_max(MAX_LOG_DISTANCE).exp() * strides;
        let distance = |edge| distances.narrow(1, edge, 1);
        let boxes = Boxes {
            left: x - distance(0),
            top: y - distance(1),
            right: x + distance(2),
            bottom: y + distance(3),
        };
        let logits = outputs.narrow(1, 4, classes as i64);
        Self {
            x,
            y,
            boxes,
            logits,
        }
    }
}
