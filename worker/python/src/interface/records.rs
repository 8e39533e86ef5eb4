//! The results of `convoy_worker` that Rust reads by the names of their fields. They are documented
//! in Python.

use convoy_step::logged_values::NamedValues;
use pyo3::FromPyObject;

use super::PythonName;

/// Declares structs that are read from Python classes, and lists their fields in `FIELDS`.
macro_rules! records {
    ($(struct $name:ident as $class:literal { $($field:ident: $kind:ty,)* })*) => {
        pub(super) const FIELDS: &[PythonName] = &[$($(
            PythonName::attribute($class, stringify!($field)),
        )*)*];

        $(
            #[derive(FromPyObject)]
            pub(crate) struct $name {
                $(pub(crate) $field: $kind,)*
            }
        )*
    };
}

/// A shard's losses, labels and predictions. Each is empty if it is not known.
#[derive(FromPyObject)]
pub(crate) struct SampleResults(
    pub(crate) Vec<f32>,
    pub(crate) Vec<i64>,
    pub(crate) Vec<i64>,
);

records! {
    struct RunResults as "loss.runner.RunResults" {
        magnitudes: Vec<f32>,
        losses: Vec<f64>,
        are_buffers_finite: bool,
        logged: Vec<NamedValues>,
    }

    struct TrainedStep as "ranks.step.TrainedStep" {
        losses: Vec<f64>,
        logged: Vec<NamedValues>,
        samples: Vec<SampleResults>,
        are_weights_finite: bool,
        learning_rate: f64,
        trace: Vec<String>,
        validation_seconds: Option<f64>,
        wants_to_stop: bool,
        data_seconds: f64,
    }

    struct KeptRows as "data.batch_file.KeptRows" {
        rows: Vec<usize>,
        problem: Option<String>,
    }

    struct Image as "data.samples.Image" {
        shape: [usize; 3],
        planes: Vec<f32>,
        boxes: Vec<f32>,
        mask: Vec<f32>,
    }

    struct ObservedPass as "diagnostics.inspection.ObservedPass" {
        operations: Vec<ObservedOperation>,
        layer_outputs: Vec<ObservedLayer>,
        results: SampleResults,
        is_finite: bool,
        bad_loss: Option<usize>,
        bad_buffer: Option<String>,
    }

    // Here and below, a pair is the root mean square and the largest absolute value.
    struct ObservedOperation as "diagnostics.observer.Operation" {
        name: String,
        layer: String,
        follows_layer: bool,
        source: Option<String>,
        reads: Vec<usize>,
        output: Option<(f64, f64)>,
        has_bad_backward: bool,
    }

    struct ObservedLayer as "diagnostics.observer.LayerOutput" {
        layer: String,
        output: (f64, f64),
        gradient: Option<(f64, f64)>,
    }
}
