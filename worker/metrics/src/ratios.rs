//! Metrics that are a ratio of two sums: character error rate, mean absolute error and panoptic
//! quality.

use std::collections::BTreeMap;

use convoy_common::task::{FieldKind, decode};

use crate::{FIXED_POINT_ONE, Metric, PredictionInfo, ratio};

/// A sample with a larger error makes the metric NaN, so that the sums cannot overflow.
const MAX_SAMPLE_ERROR: f64 = 1e9;

pub(crate) fn metric_for(prediction: PredictionInfo<'_>) -> Option<Box<dyn Metric>> {
    match prediction.kind {
        Some(FieldKind::Text { alphabet, .. }) => Some(Box::new(CharacterErrorRate {
            alphabet: alphabet.clone(),
        })),
        Some(FieldKind::Numbers { .. } | FieldKind::Image | FieldKind::View) => {
            Some(Box::new(MeanAbsoluteError))
        }
        Some(FieldKind::Instances { .. }) => Some(Box::new(PanopticQuality)),
        Some(_) | None => None,
    }
}

/// Edit distance divided by the length of the target texts.
pub(crate) struct CharacterErrorRate {
    pub(crate) alphabet: Option<String>,
}

pub(crate) struct MeanAbsoluteError;

/// Panoptic quality, without classes (Kirillov et al., "Panoptic Segmentation", 2019).
pub(crate) struct PanopticQuality;

impl Metric for CharacterErrorRate {
    fn names(&self) -> &'static [&'static str] {
        &["cer"]
    }

    /// The sums are the edit distances and the targets' lengths.
    fn state_size(&self) -> (usize, usize) {
        (2, 0)
    }

    fn add(&self, predicted: &[f32], target: &[f32], sums: &mut [i64], _: &mut [i64]) {
        // A negative target means that the sample has no text.
        if target[0] >= 0.0 {
            let [predicted, target] =
                [predicted, target].map(|text| decode(text, self.alphabet.as_deref()));
            sums[0] += strsim::levenshtein(&predicted, &target) as i64;
            sums[1] += target.chars().count() as i64;
        }
    }

    fn values(&self, sums: &[i64], _: &[i64]) -> Vec<Vec<f64>> {
        vec![vec![ratio(sums[0], sums[1])]]
    }
}

impl Metric for MeanAbsoluteError {
    fn names(&self) -> &'static [&'static str] {
        &["mae"]
    }

    /// The sums are: the errors' integer parts, their fractional parts, the number of values, and
    /// the number of samples whose error is NaN or too large.
    fn state_size(&self) -> (usize, usize) {
        (4, 0)
    }

    fn add(&self, predicted: &[f32], target: &[f32], sums: &mut [i64], _: &mut [i64]) {
        let labelled = predicted
            .iter()
            .zip(target)
            .filter(|(_, target)| !target.is_nan());
        let error: f64 = labelled
            .clone()
            .map(|(predicted, target)| f64::from(predicted - target).abs())
            .sum();
        if error <= MAX_SAMPLE_ERROR {
            sums[0] += error as i64;
            sums[1] += (error.fract() * FIXED_POINT_ONE).round() as i64;
            sums[2] += labelled.count() as i64;
        } else {
            sums[3] += 1;
        }
    }

    fn values(&self, sums: &[i64], _: &[i64]) -> Vec<Vec<f64>> {
        let (whole, fractions, count, invalid) = (sums[0], sums[1], sums[2], sums[3]);
        let mean = ratio(whole, count) + ratio(fractions, count) / FIXED_POINT_ONE;
        vec![vec![if invalid > 0 { f64::NAN } else { mean }]]
    }
}

impl Metric for PanopticQuality {
    fn names(&self) -> &'static [&'static str] {
        &["pq"]
    }

    /// The sums are the IoUs of the matches, and the number of predicted plus true instances.
    fn state_size(&self) -> (usize, usize) {
        (2, 0)
    }

    fn add(&self, predicted: &[f32], target: &[f32], sums: &mut [i64], _: &mut [i64]) {
        // Pixels per `[predicted, true]` instance. Instance 0 is the background.
        let mut intersections = BTreeMap::<[u32; 2], i64>::new();
        for (predicted, target) in predicted
            .iter()
            .zip(target)
            .filter(|(_, target)| **target >= 0.0)
        {
            *intersections
                .entry([*predicted as u32, *target as u32])
                .or_default() += 1;
        }
        // Pixels per instance, on each side of those pairs.
        let [predicted_areas, true_areas] = [0, 1].map(|side| {
            let mut areas = BTreeMap::<u32, i64>::new();
            for (pair, pixels) in intersections.iter().filter(|(pair, _)| pair[side] > 0) {
                *areas.entry(pair[side]).or_default() += pixels;
            }
            areas
        });
        for ([predicted, target], intersection) in intersections
            .into_iter()
            .filter(|(pair, _)| !pair.contains(&0))
        {
            let iou = ratio(
                intersection,
                predicted_areas[&predicted] + true_areas[&target] - intersection,
            );
            // With an IoU above 0.5, each instance has at most one match.
            if iou > 0.5 {
                sums[0] += (iou * FIXED_POINT_ONE).round() as i64;
            }
        }
        sums[1] += (predicted_areas.len() + true_areas.len()) as i64;
    }

    fn values(&self, sums: &[i64], _: &[i64]) -> Vec<Vec<f64>> {
        // PQ is the sum of IoUs over TP + FP/2 + FN/2, and that denominator is half of `sums[1]`.
        vec![vec![ratio(2 * sums[0], sums[1]) / FIXED_POINT_ONE]]
    }
}
