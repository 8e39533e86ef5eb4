//! The detector's loss: task-aligned assignment (Feng et al., "TOOD", 2021), quality focal loss
//! (Li et al., "Generalized Focal Loss", 2020) and GIoU loss (Rezatofighi et al., 2019).
//!
//! **Invariant:** all shapes are fixed, so a GPU never waits for the host, and no gradient passes
//! through an index, so it is the same on every run.

use super::{Boxes, Decoded, STRIDES, locations};
use crate::built_in::recorder::{Recorder, Var};

/// Locations that learn one object, at most. The smallest images have 21.
const CANDIDATES: i64 = 10;
const BOX_WEIGHT: f64 = 2.0;
/// Of areas, against division by zero.
const EPSILON: f64 = 1e-6;
/// The same for alignments, which are sixth powers.
const MIN_ALIGNMENT: f64 = 1e-30;

/// The rows of a `boxes` target, each `[n, rows, 1]`.
struct Objects<'r> {
    boxes: Boxes<'r>,
    /// 0 in empty rows.
    class: Var<'r>,
    is_single: Var<'r>,
    is_crowd: Var<'r>,
}

/// What each location should predict, each `[n, 1, locations]`.
struct Assignment<'r> {
    /// The index of its object.
    row: Var<'r>,
    /// The score of that object's class; 0 for the background.
    quality: Var<'r>,
    /// How much its box counts: 1 at the best location of each object, however small that is.
    box_weight: Var<'r>,
    /// 0 for the background within a crowd, where objects are not marked.
    counts: Var<'r>,
}

/// The mean over the objects of a shard, with rare classes weighted up; times its samples.
pub(in crate::built_in) fn loss<'r>(
    graph: &'r Recorder,
    outputs: Var<'r>,
    target: Var<'r>,
    images: [usize; 3],
    classes: usize,
) -> Var<'r> {
    let predicted = Decoded::new(graph, outputs, images, classes);
    let objects = Objects::new(target);
    let Assignment {
        row,
        quality,
        box_weight,
        counts,
    } = assign(graph, &predicted, &objects, locations(images));
    let assigned = |column: Var<'r>| column.transpose(1, 2).gather(2, row);

    // A missing target has no number of 0 or more.
    let is_labelled = target.narrow(1, 0, 1).amax(2).ge(0.0);
    let classes = graph.arange(classes as i64).view([1, -1, 1]);
    let class_weights = objects.class_weights(classes, is_labelled.total());
    let is_class = assigned(objects.class).eq(classes);
    let weight = (is_class * class_weights).sum([1]);

    let (logits, scores) = (predicted.logits, is_class * quality);
    let focal = logits.binary_cross_entropy(scores) * (logits.sigmoid() - scores).square();
    let class_loss = (focal * (counts * is_labelled) * class_weights).total();
    let class_loss = class_loss / (quality * weight).total().clamp_min(1.0);

    let giou = predicted.boxes.generalised_iou(objects.boxes.map(assigned));
    let weight = box_weight * weight;
    let box_loss = (giou.complement() * weight).total() / weight.total().clamp_min(1.0);
    (class_loss + box_loss * BOX_WEIGHT) * outputs.size(0)
}

/// Gives each object the locations within it that predict it best already. Pairs of object and
/// location are `[n, rows, locations]`.
fn assign<'r>(
    graph: &'r Recorder,
    predicted: &Decoded<'r>,
    objects: &Objects<'r>,
    locations: usize,
) -> Assignment<'r> {
    let is_inside = objects.boxes.contain(predicted.x, predicted.y);
    let iou = objects.boxes.iou(predicted.boxes.map(Var::detach)).0 * is_inside * objects.is_single;
    let class = objects.class.long().expand([-1, -1, locations as i64]);
    let score = predicted.logits.detach().sigmoid().gather(1, class);
    let alignment = score.sqrt() * (iou.square() * iou).square();
    let is_candidate = alignment.ge(alignment.kth_largest(CANDIDATES));

    // A candidate of several objects goes to the one that it overlaps most.
    let iou = iou * is_candidate;
    let row = iou.argmax(1);
    let is_assigned = row.eq(graph.arange(iou.size(1)).view([1, -1, 1])) * is_candidate;
    let (iou, alignment) = (iou * is_assigned, alignment * is_assigned);

    // The best location of an object should have its best IoU as the score, the others less.
    let relative = alignment / alignment.amax(2).clamp_min(MIN_ALIGNMENT);
    let quality = (relative * iou.amax(2)).amax(1);
    let box_weight = relative.amax(1).sqrt();
    let is_in_crowd = (is_inside * objects.is_crowd).amax(1);
    let counts = is_in_crowd.complement().maximum(quality.gt(0.0));
    Assignment {
        row,
        quality,
        box_weight,
        counts,
    }
}

impl<'r> Objects<'r> {
    fn new(target: Var<'r>) -> Self {
        let [left, top, right, bottom, class, crowd] =
            [0, 1, 2, 3, 4, 5].map(|column| target.narrow(2, column, 1));
        let is_crowd = crowd.gt(0.0);
        Self {
            boxes: Boxes {
                left,
                top,
                right,
                bottom,
            },
            class: class.clamp_min(0.0),
            is_single: class.ge(0.0) - is_crowd,
            is_crowd,
        }
    }

    /// For each of `classes`, the root of how much rarer it is in the shard than the commonest. No
    /// class counts as rarer than one object in two images.
    fn class_weights(&self, classes: Var<'r>, images: Var<'r>) -> Var<'r> {
        let [class, is_single] = [self.class, self.is_single].map(|column| column.transpose(1, 2));
        let counts = (class.eq(classes) * is_single).sum([0, 2]);
        let counts = counts.maximum(images.clamp_min(1.0) * 0.5);
        (counts.amax(1) / counts).sqrt()
    }
}

impl<'r> Boxes<'r> {
    fn map(self, change: impl Fn(Var<'r>) -> Var<'r>) -> Self {
        Self {
            left: change(self.left),
            top: change(self.top),
            right: change(self.right),
            bottom: change(self.bottom),
        }
    }

    /// A box narrower than the finest stride is widened to that, so that it contains a location.
    fn contain(self, x: Var<'r>, y: Var<'r>) -> Var<'r> {
        let finest = STRIDES[STRIDES.len() - 1] as f64;
        let spans = |start: Var<'r>, end: Var<'r>, at: Var<'r>| {
            let reach = (end - start).clamp_min(finest) * 0.5;
            reach.ge((at - (start + end) * 0.5).abs())
        };
        spans(self.left, self.right, x) * spans(self.top, self.bottom, y)
    }

    fn area(self) -> Var<'r> {
        (self.right - self.left).clamp_min(0.0) * (self.bottom - self.top).clamp_min(0.0)
    }

    /// The IoU, and the area of the union.
    fn iou(self, other: Self) -> (Var<'r>, Var<'r>) {
        let intersection = Self {
            left: self.left.maximum(other.left),
            top: self.top.maximum(other.top),
            right: self.right.minimum(other.right),
            bottom: self.bottom.minimum(other.bottom),
        };
        let intersection = intersection.area();
        let union = self.area() + EPSILON + other.area() - intersection;
        (intersection / union, union)
    }

    fn generalised_iou(self, other: Self) -> Var<'r> {
        let hull = Self {
            left: self.left.minimum(other.left),
            top: self.top.minimum(other.top),
            right: self.right.maximum(other.right),
            bottom: self.bottom.maximum(other.bottom),
        };
        let (iou, union) = self.iou(other);
        iou - (union / (hull.area() + EPSILON)).complement()
    }
}
