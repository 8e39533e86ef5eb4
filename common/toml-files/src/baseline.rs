//! The baseline file of `convoy bench nodes`: what a healthy node of some hardware achieves.

use std::path::PathBuf;

use convoy_common::document::{Document, Finding};
use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The speed of a healthy node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct Baseline {
    /// GFLOP/s of one worker's matrix products.
    #[garde(range(min = 1e-3, max = 1e9))]
    pub gflops: f64,
    /// GB/s of an all-reduce between two nodes. Default: links are not compared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1e-6, max = 1e6))]
    pub link_gb_s: Option<f64>,
    /// The nodes' `gpu` label or, without GPUs, their `cpu` label. "CPU" if they have neither.
    // Written last, so that a truncated file is invalid instead of having smaller numbers.
    #[garde(length(min = 1, max = 1_000))]
    pub hardware: String,
}

impl Document for Baseline {
    const KIND: &'static str = "baseline";

    fn paths_mut(&mut self) -> Vec<&mut PathBuf> {
        Vec::new()
    }

    fn check_rules(&self) -> Vec<Finding> {
        Vec::new()
    }
}
