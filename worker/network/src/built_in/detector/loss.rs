//! The detector's loss: task-aligned assignment (Feng et al., "TOOD", 2021), quality focal loss
//! (Li et al., "Generalized Focal Loss", 2020) and GIoU loss (Rezatofighi et al., 2019).
//!
//! **Invariant:** all shapes are static, so a GPU never waits for the host. No gradient flows
//! through an indexing operation, so gradients are deterministic.

use super::{Boxes, DecodedOutputs, STRIDES, location_count};
use crate::built_in::recorder::{Loss, Recorder, Var};

/// Maximum number of locations assigned to one object. The smallest images have 21 locations.
const MAX_CANDIDATES: i64 = 10;
const BOX_WEIGHT: f64 = 2.0;
/// Added to areas to avoid division by zero.
const EPSILON: f64 = 1e-6;
/// Avoids division by zero for alignments, which are sixth powers and can be tiny.
const MIN_ALIGNMENT: f64 = 1e-30;

/// The ground-truth objects of a `boxes` target, one per row. Each tensor is `[n, rows, 1]`.
struct Objects<'r> {
    boxes: Boxes<'r>,
    /// 0 in empty rows.
    class: Var<'r>,
    /// 1 for an ordinary object; 0 for a crowd region or an empty row.
    is_single: Var<'r>,
    /// 1 for a region whose objects are not annotated one by one.
    is_crowd: Var<'r>,
}

/// The training target of each location. Each tensor is `[n, 1, locations]`.
struct Assignment<'r> {
    /// Row of the assigned object.
    row: Var<'r>,
    /// Target score for that object's class; 0 for background.
    quality: Var<'r>,
    /// Weight of the box loss: 1 at each object's best location, however small the object is.
    box_weight: Var<'r>,
    /// 0 for background inside a crowd region, where objects are not annotated; otherwise 1.
    loss_mask: Var<'r>,
}

/// The mean loss over a data shard's objects, with rare classes weighted up. It is multiplied by
/// the number of samples, because the training step expects a sum over samples.
pub(in crate::built_in) fn loss<'r>(
    graph: &'r Recorder,
    outputs: Var<'r>,
    target: Var<'r>,
    images: [usize; 3],
    classes: usize,
) -> Loss<'r> {
    let predicted = DecodedOutputs::new(graph, outputs, images, classes);
    let objects = Objects::new(target);
    let Assignment {
        row,
        quality,
        box_weight,
        loss_mask,
    } = assign(graph, &predicted, &objects, location_count(images));
    // Looks up a column of the objects, such as the class, for each location's assigned object.
    let assigned = |column: Var<'r>| column.transpose(1, 2).gather(2, row);

    // All values of a missing target are negative.
    let is_labelled = target.narrow(1, 0, 1).amax(2).ge(0.0);
    // From here on, `classes` is the tensor of all class indexes, `[1, classes, 1]`.
    let classes = graph.arange(classes as i64).view([1, -1, 1]);
    let class_weights = objects.class_weights(classes, is_labelled.sum_all());
    // The one-hot class of each location's object, `[n, classes, locations]`.
    let is_class = assigned(objects.class).eq(classes);
    // The class weight of the object that is assigned to each location.
    let object_weight = (is_class * class_weights).sum([1]);

    // Class loss: the quality focal loss, whose target score is the assignment's quality.
    let (logits, scores) = (predicted.logits, is_class * quality);
    let focal = logits.binary_cross_entropy(scores) * (logits.sigmoid() - scores).square();
    let class_terms = focal * (loss_mask * is_labelled) * class_weights;
    let class_loss = weighted_mean(class_terms, quality * object_weight);

    // Box loss: 1 - GIoU between each location's box and that of its object.
    let giou = predicted.boxes.generalised_iou(objects.boxes.map(assigned));
    let weight = box_weight * object_weight;
    let box_loss = weighted_mean(giou.complement() * weight, weight);
    Loss {
        total: (class_loss.total + box_loss.total * BOX_WEIGHT) * outputs.size(0),
        by_sample: class_loss.by_sample + box_loss.by_sample * BOX_WEIGHT,
    }
}

/// The sum of weighted `terms` divided by that of their `weights`, over the shard and by sample.
fn weighted_mean<'r>(terms: Var<'r>, weights: Var<'r>) -> Loss<'r> {
    let by_sample = |values: Var<'r>| values.detach().sum([1, 2]);
    Loss {
        by_sample: by_sample(terms) / by_sample(weights).clamp_min(1.0),
        total: terms.sum_all() / weights.sum_all().clamp_min(1.0),
    }
}

/// Assigns to each object the locations inside it that currently predict it best. Pairwise tensors
/// are `[n, rows, locations]`.
fn assign<'r>(
    graph: &'r Recorder,
    predicted: &DecodedOutputs<'r>,
    objects: &Objects<'r>,
    locations: usize,
) -> Assignment<'r> {
    let is_inside = objects.boxes.contains(predicted.x, predicted.y);
    let iou = objects.boxes.iou(predicted.boxes.map(Var::detach)).0 * is_inside * objects.is_single;
    let class = objects.class.long().expand([-1, -1, locations as i64]);
    let score = predicted.logits.detach().sigmoid().gather(1, class);
    // How well a location predicts an object: `score^0.5 * IoU^6`.
    let alignment = score.sqrt() * (iou.square() * iou).square();
    let is_candidate = alignment.ge(alignment.kth_largest(MAX_CANDIDATES));

    // A candidate of several objects goes to the one that it overlaps most.
    let iou = iou * is_candidate;
    let row = iou.argmax(1);
    let is_assigned = row.eq(graph.arange(iou.size(1)).view([1, -1, 1])) * is_candidate;
    let (iou, alignment) = (iou * is_assigned, alignment * is_assigned);

    // The target score at an object's best location is the object's best IoU; other locations get
    // less.
    let relative = alignment / alignment.amax(2).clamp_min(MIN_ALIGNMENT);
    let quality = (relative * iou.amax(2)).amax(1);
    let box_weight = relative.amax(1).sqrt();
    let is_in_crowd = (is_inside * objects.is_crowd).amax(1);
    let loss_mask = is_in_crowd.complement().maximum(quality.gt(0.0));
    Assignment {
        row,
        quality,
        box_weight,
        loss_mask,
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

    /// Per class, `sqrt(count of the most frequent class / count of this class)` within the shard.
    /// Counts are clamped to at least one object per two images.
    fn class_weights(&self, classes: Var<'r>, images: Var<'r>) -> Var<'r> {
        let [class, is_single] = [self.class, self.is_single].map(|column| column.transpose(1, 2));
        let counts = (class.eq(classes) * is_single).sum([0, 2]);
        let counts = counts.maximum(images.clamp_min(1.0) * 0.5);
        (counts.amax(1) / counts).sqrt()
    }
}

impl<'r> Boxes<'r> {
    fn map(self, f: impl Fn(Var<'r>) -> Var<'r>) -> Self {
        Self {
            left: f(self.left),
            top: f(self.top),
            right: f(self.right),
            bottom: f(self.bottom),
        }
    }

    /// Whether each box contains each point. Boxes are widened to at least the finest stride, so
    /// that each contains a location.
    fn contains(self, x: Var<'r>, y: Var<'r>) -> Var<'r> {
        let finest = STRIDES[STRIDES.len() - 1] as f64;
        let spans = |start: Var<'r>, end: Var<'r>, point: Var<'r>| {
            let half_size = (end - start).clamp_min(finest) * 0.5;
            half_size.ge((point - (start + end) * 0.5).abs())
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
