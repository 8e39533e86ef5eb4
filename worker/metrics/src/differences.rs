//! Metrics that are one sum divided by another: of texts, numbers and instance masks.

use std::collections::BTreeMap;

use convoy_common::task::{FieldKind, decode};

use crate::{Measure, ONE, Subject, ratio};

/// A sample with a larger error leaves the metric without a value, before sums could overflow.
const LARGEST_ERROR: f64 = 1e9;

pub(crate) fn measure(subject: Subject<'_>) -> Option<Box<dyn Measure>> {
    match subject.kind {
        Some(FieldKind::Text { alphabet, .. }) => Some(Box::new(Characters {
            alphabet: alphabet.clone(),
        })),
        Some(FieldKind::Numbers { .. } | FieldKind::Image | FieldKind::View) => {
            Some(Box::new(Numbers))
        }
        Some(FieldKind::Instances { .. }) => Some(Box::new(Instances)),
        Some(_) | None => None,
    }
}

/// The character error rate: edits by the characters of the true texts.
pub(crate) struct Characters {
    pub(crate) alphabet: Option<String>,
}

/// The mean absolute error.
pub(crate) struct Numbers;

/// Panoptic quality, without classes (Kirillov et al., "Panoptic Segmentation", 2019).
pub(crate) struct Instances;

impl Measure for Characters {
    fn names(&self) -> &'static [&'static str] {
        &["cer"]
    }

    fn room(&self) -> (usize, usize) {
        (2, 0)
    }

    fn add(&self, predicted: &[f32], target: &[f32], sums: &mut [i64], _: &mut [i64]) {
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

impl Measure for Numbers {
    fn names(&self) -> &'static [&'static str] {
        &["mae"]
    }

    /// The whole part of errors, their fractions, how many numbers there are, and samples without an error that can be added.
    fn room(&self) -> (usize, usize) {
        (4, 0)
    }

    fn add(&self, predicted: &[f32], target: &[f32], sums: &mut [i64], _: &mut [i64]) {
        let known = predicted
            .iter()
            .zip(target)
            .filter(|(_, target)| !target.is_nan());
        let error: f64 = known
            .clone()
            .map(|(predicted, target)| f64::from(predicted - target).abs())
            .sum();
        if error <= LARGEST_ERROR {
            sums[0] += error as i64;
            sums[1] += (error.fract() * ONE).round() as i64;
            sums[2] += known.count() as i64;
        } else {
            sums[3] += 1;
        }
    }

    fn values(&self, sums: &[i64], _: &[i64]) -> Vec<Vec<f64>> {
        let mean = ratio(sums[0], sums[2]) + ratio(sums[1], sums[2]) / ONE;
        vec![vec![if sums[3] > 0 { f64::NAN } else { mean }]]
    }
}

impl Measure for Instances {
    fn names(&self) -> &'static [&'static str] {
        &["pq"]
    }

    fn room(&self) -> (usize, usize) {
        (2, 0)
    }

    fn add(&self, predicted: &[f32], target: &[f32], sums: &mut [i64], _: &mut [i64]) {
        let mut shared = BTreeMap::<[u32; 2], i64>::new();
        for (predicted, target) in predicted
            .iter()
            .zip(target)
            .filter(|(_, target)| **target >= 0.0)
        {
            *shared
                .entry([*predicted as u32, *target as u32])
                .or_default() += 1;
        }
        let areas = [0, 1].map(|side| {
            let mut areas = BTreeMap::<u32, i64>::new();
            for (pair, pixels) in shared.iter().filter(|(pair, _)| pair[side] > 0) {
                *areas.entry(pair[side]).or_default() += pixels;
            }
            areas
        });
        for ([predicted, target], both) in shared.into_iter().filter(|(pair, _)| !pair.contains(&0))
        {
            let iou = ratio(both, areas[0][&predicted] + areas[1][&target] - both);
            // Above a half, each has at most one match.
            if iou > 0.5 {
                sums[0] += (iou * ONE).round() as i64;
            }
        }
        sums[1] += (areas[0].len() + areas[1].len()) as i64;
    }

    fn values(&self, sums: &[i64], _: &[i64]) -> Vec<Vec<f64>> {
        vec![vec![ratio(2 * sums[0], sums[1]) / ONE]]
    }
}
