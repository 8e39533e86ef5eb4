//! Accumulates a network's custom metrics over an evaluation. A metric has one or more rows, each a
//! numerator and a denominator; its value is the mean of their ratios.

use convoy_common::trained::MetricResult;
use convoy_network::Metric;
use convoy_step::counts::{LOSS_FIXED_ONE, MAX_LOSS};
use convoy_torch::{DeviceType, FlatBuffer};
use tch::{Kind, TchError, Tensor};

use crate::model::Model;
use crate::reduction::Reduction;

/// Each row holds three integers: numerator and denominator, both multiplied by [`LOSS_FIXED_ONE`],
/// and the number of micro-batches that gave NaN or too large a value.
const ROW_LEN: usize = 3;

/// The rows of all custom metrics. They are on the same device as the logits, so adding needs no
/// synchronization.
pub struct MetricSums {
    metrics: Vec<Metric>,
    memory: FlatBuffer,
}

impl MetricSums {
    /// Returns `None` if `model` has no custom metrics.
    #[must_use]
    pub fn for_model(model: &Model, device_type: DeviceType) -> Option<Self> {
        let metrics = &model.metrics;
        (!metrics.is_empty()).then(|| Self::new(metrics.clone(), device_type))
    }

    fn new(metrics: Vec<Metric>, device_type: DeviceType) -> Self {
        let rows: usize = metrics.iter().map(|metric| metric.rows).sum();
        let memory = FlatBuffer::zeros_on(device_type, rows * ROW_LEN, Kind::Int64);
        Self { metrics, memory }
    }

    /// The all-reduce that sums the rows across members.
    pub(crate) fn reduction(&self) -> Reduction {
        Reduction::sum(self.memory.region(0..self.memory.len()))
    }

    pub(crate) fn clear(&mut self) -> Result<(), TchError> {
        let _ = self.memory.tensor().shallow_clone().f_zero_()?;
        Ok(())
    }

    /// Adds a micro-batch's result of [`Model::metric_sums`].
    pub(crate) fn add(&mut self, sums: &Tensor) -> Result<(), TchError> {
        // `sums` is `[rows, 2]`. NaN fails this comparison too. An invalid value is added as 0, and
        // is counted in its row's third column.
        let is_valid = sums.f_abs()?.f_le(MAX_LOSS)?;
        let fixed = sums
            .f_where_self(&is_valid, &sums.f_zeros_like()?)?
            .f_mul_scalar(LOSS_FIXED_ONE)?
            .f_round()?
            .f_to_kind(Kind::Int64)?;
        let is_invalid = is_valid.f_all_dim(1, true)?.f_logical_not()?;
        let numbers = Tensor::f_cat(&[fixed, is_invalid.f_to_kind(Kind::Int64)?], 1)?;
        let _ = self
            .memory
            .tensor()
            .f_view(-1)?
            .f_add_(&numbers.f_view(-1)?)?;
        Ok(())
    }

    /// Each metric by name, as `convoy evaluate` reports it.
    #[must_use]
    pub fn results(&self) -> Vec<MetricResult> {
        let metric_result = |(metric, value): (&Metric, f64)| MetricResult {
            name: metric.name.clone(),
            value: value.is_finite().then_some(value),
            classes: Vec::new(),
        };
        let values = self.metrics.iter().zip(self.values());
        values.map(metric_result).collect()
    }

    /// The value of each metric.
    pub(crate) fn values(&self) -> Vec<f64> {
        self.memory.read(0..self.memory.len(), |numbers: &[i64]| {
            let (mut rows, _) = numbers.as_chunks::<ROW_LEN>();
            let value = |metric: &Metric| {
                let (metric_rows, rest) = rows.split_at(metric.rows);
                rows = rest;
                mean_ratio(metric_rows)
            };
            self.metrics.iter().map(value).collect()
        })
    }
}

/// Skips rows with a zero denominator. Returns NaN if no row remains, or if any row is invalid.
fn mean_ratio(rows: &[[i64; ROW_LEN]]) -> f64 {
    if rows.iter().any(|[.., invalid]| *invalid > 0) {
        return f64::NAN;
    }
    let defined = rows.iter().filter(|[_, denominator, _]| *denominator != 0);
    let quotients = defined
        .clone()
        .map(|[sum, denominator, _]| *sum as f64 / *denominator as f64);
    quotients.sum::<f64>() / defined.count() as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_means_of_quotients_of_sums_over_all_micro_batches() {
        let metric = |rows| Metric {
            name: "f1".to_owned(),
            rows,
        };
        let metrics = vec![metric(1), metric(3), metric(1), metric(1)];
        let mut sums = MetricSums::new(metrics, DeviceType::Cpu);
        for [first, invalid] in [[1.0, 0.5], [2.0, f64::NAN]] {
            let rows = [
                first, 4.0, 1.0, 2.0, 0.0, 0.0, 0.5, 2.0, invalid, 1.0, 0.0, 0.0,
            ];
            sums.add(&Tensor::from_slice(&rows).view([6, 2])).unwrap();
        }
        let actual = sums.values();
        for (actual, expected) in actual.iter().zip([0.375, 0.375]) {
            assert!((actual - expected).abs() < 1e-9, "{actual}");
        }
        assert!(actual[2].is_nan() && actual[3].is_nan(), "{actual:?}");
        sums.clear().unwrap();
        assert!(sums.values()[0].is_nan());
    }
}
