//! Detects a model whose training diverged, by running it on random input. Checking the weights is
//! not enough: they may all be finite and still overflow in the forward pass.

use anyhow::ensure;
use convoy_common::diagnostic::Diagnostic;
use convoy_common::order::SplitMix64;
use convoy_common::trained::PredictReply;
use convoy_graph_training::model::{ModelError, StartingWeightsError};
use convoy_output::eprint_line;
use convoy_runtime::json_lines;

use super::{PredictArguments, Predictor};

#[derive(Debug, thiserror::Error)]
#[error(
    "the model's outputs are not finite, so its training diverged: use an earlier checkpoint with --step or --best, or train with a lower optimizer.learning_rate"
)]
struct Diverged;

/// Implements `--probe`. Fails only if the model has diverged; any other error becomes a note,
/// since a model that can't run here may still be exported.
pub(super) fn probe(arguments: &PredictArguments) -> anyhow::Result<()> {
    match Predictor::load(arguments).and_then(|predictor| predictor.check_on_noise()) {
        Err(error) if error.is::<Diverged>() => return Err(error),
        Err(error) => {
            let note = Diagnostic::note(format!("the model's outputs were not checked: {error}"));
            eprint_line(note.render());
        }
        Ok(()) => {}
    }
    json_lines::send(&PredictReply::Finished(Vec::new()))
}

/// Maps non-finite weights to [`Diverged`]. The original error would mention `model.init`, because
/// the model is loaded as starting weights.
pub(super) fn load_error(error: ModelError) -> anyhow::Error {
    if matches!(
        error,
        ModelError::StartingWeights(StartingWeightsError::NotFinite { .. })
    ) {
        return Diverged.into();
    }
    error.into()
}

impl Predictor<'_> {
    /// Runs the model on one random sample, and fails with [`Diverged`] if an output is not finite.
    pub(super) fn check_on_noise(&self) -> anyhow::Result<()> {
        let (images, inputs) = self.noise(1, &mut SplitMix64::new(1));
        let inference = self.model.predict(&self.tensor(&images)?, &inputs, None)?;
        ensure!(inference.not_finite.is_empty(), Diverged);
        Ok(())
    }
}
