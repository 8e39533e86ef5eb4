//! Sums of the metrics that a network has of its own, over an evaluation.

use convoy_common::trained::MetricResult;
use convoy_network::Metric;
use convoy_torch::{DeviceType, FlatBuffer};
use tch::{Kind, TchError, Tensor};

use crate::counts::{LOSS_LIMIT, LOSS_ONE};
use crate::model::Model;
use crate::reduce::Reduction;

/// Of each row: its sum and the number that it is divided by, in the fixed point of losses, and how many micro-batches gave something that is no
/// number, or too large.
const NUMBERS: usize = 3;

/// Memory for the rows of all metrics. It lies where the scores are, so that nobody waits for it.
pub struct MetricSums {
    metrics: Vec<Metric>,
    memory: FlatBuffer,
}

impl MetricSums {
    /// For the custom metrics of `model`; none if it has none.
    #[must_use]
    pub fn of(model: &Model, processor: DeviceType) -> Option<Self> {
        let metrics = &model.metrics;
        (!metrics.is_empty()).then(|| Self::new(metrics.clone(), processor))
    }

    fn new(metrics: Vec<Metric>, processor: DeviceType) -> Self {
        let rows: usize = metrics.iter().map(|metric| metric.rows).sum();
        let memory = FlatBuffer::zeros_on(processor, rows * NUMBERS, Kind::Int64);
        Self { metrics, memory }
    }

    /// How members add them up.
    pub(crate) fn reduction(&self) -> Reduction {
        Reduction::sum(self.memory.region(0..self.memory.len()))
    }

    pub(crate) fn clear(&mut self) -> Result<(), TchError> {
        let _ = self.memory.tensor().shallow_clone().f_zero_()?;
        Ok(())
    }

    /// Adds what a network made of a micro-batch: see [`Model::metric_sums`].
    pub(crate) fn add(&mut self, sums: &Tensor) -> Result<(), TchError> {
        let is_good = sums.f_abs()?.f_le(LOSS_LIMIT)?;
        let fixed = sums
            .f_where_self(&is_good, &sums.f_zeros_like()?)?
            .f_mul_scalar(LOSS_ONE)?
            .f_round()?
            .f_to_kind(Kind::Int64)?;
        let is_bad = is_good.f_all_dim(1, true)?.f_logical_not()?;
        let numbers = Tensor::f_cat(&[fixed, is_bad.f_to_kind(Kind::Int64)?], 1)?;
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
        let measured = |(metric, value): (&Metric, f64)| MetricResult {
            name: metric.name.clone(),
            value: value.is_finite().then_some(value),
            classes: Vec::new(),
        };
        let values = self.metrics.iter().zip(self.values());
        values.map(measured).collect()
    }

    /// The value of each metric.
    pub(crate) fn values(&self) -> Vec<f64> {
        self.memory.read(0..self.memory.len(), |numbers: &[i64]| {
            let (mut rows, _) = numbers.as_chunks::<NUMBERS>();
            let value = |metric: &Metric| {
                let (own, others) = rows.split_at(metric.rows);
                rows = others;
                mean(own)
            };
            self.metrics.iter().map(value).collect()
        })
    }
}

/// Of the quotients; rows without anything to divide by are left out. No number if nothing is left, or where one row is none.
fn mean(rows: &[[i64; NUMBERS]]) -> f64 {
    if rows.iter().any(|[.., bad]| *bad > 0) {
        return f64::NAN;
    }
    let known = rows.iter().filter(|[_, of, _]| *of != 0);
    let quotients = known.clone().map(|[sum, of, _]| *sum as f64 / *of as f64);
    quotients.sum::<f64>() / known.count() as f64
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
        for [first, bad] in [[1.0, 0.5], [2.0, f64::NAN]] {
            let rows = [first, 4.0, 1.0, 2.0, 0.0, 0.0, 0.5, 2.0, bad, 1.0, 0.0, 0.0];
            sums.add(&Tensor::from_slice(&rows).view([6, 2])).unwrap();
        }
        let found = sums.values();
        for (found, expected) in found.iter().zip([0.375, 0.375]) {
            assert!((found - expected).abs() < 1e-9, "{found}");
        }
        assert!(found[2].is_nan() && found[3].is_nan(), "{found:?}");
        sums.clear().unwrap();
        assert!(sums.values()[0].is_nan());
    }
}
