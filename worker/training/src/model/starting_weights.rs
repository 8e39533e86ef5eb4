//! `model.init`: weights from a file in the place of drawn ones.
//!
//! What is taken from it is decided by [`Fit`], from names, types and shapes. **Invariant:** nothing is written before the whole file is
//! known to fit.

use std::path::PathBuf;

use convoy_checkpoint::{CheckpointError, WeightsFile};
use convoy_common::spec::{HubAddress, ModelSpec, WeightsSource};
use convoy_network::{NetworkError, WeightMapping};
use tch::{Kind, TchError, Tensor};

use super::registry::{Registry, tensor_of};

/// What a model started from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartingWeights {
    /// The file.
    pub file: PathBuf,
    /// What was taken from it.
    pub fit: WeightMapping,
}

/// Weights that a model can't start from.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Whoever loads the job downloads the file first.
    #[error("model.init: {0} was not downloaded")]
    NotHere(HubAddress),
    /// The file can't be read or is no safetensors file.
    #[error("model.init: {0}")]
    File(#[from] CheckpointError),
    /// The file is of another network.
    #[error("model.init: {0}")]
    Misfit(#[from] NetworkError),
    /// A weight is infinite or not a number.
    #[error(
        "model.init: {} holds values in {tensor} that are not finite: training that begins so cannot recover; take another file",
        file.display()
    )]
    NotFinite {
        /// The file.
        file: PathBuf,
        /// The tensor.
        tensor: String,
    },
    /// libtorch refused.
    #[error("libtorch could not take over the weights of model.init: {0}")]
    Torch(#[from] TchError),
}

/// Replaces what `registry` holds by the weights of `model.init`, if the spec names any.
pub(super) fn load(
    registry: &Registry,
    spec: &ModelSpec,
    images: [usize; 3],
    class_names: Option<&[String]>,
) -> Result<Option<StartingWeights>, StartError> {
    let path = match &spec.init {
        None => return Ok(None),
        Some(WeightsSource::File(path)) => path.clone(),
        Some(WeightsSource::Hub(address)) => return Err(StartError::NotHere(address.clone())),
    };
    let mut file = WeightsFile::open(&path)?;
    let mut fit = WeightMapping::new(spec, images, &file)?;
    if let Some(names) = class_names {
        fit.match_classes(&file, names);
    }
    for named in registry.parameters.iter().chain(&registry.buffers) {
        let Some(source) = fit.sources.get(&named.name) else {
            continue;
        };
        let mut values = tensor_of(&file.read(&source.name)?)?.f_to_kind(Kind::Float)?;
        if source.sums_channels {
            values = values.f_sum_dim_intlist([1i64].as_slice(), true, Kind::Float)?;
        }
        if !all_finite(&values)? {
            return Err(StartError::NotFinite {
                file: path,
                tensor: source.name.clone(),
            });
        }
        tch::no_grad(|| copy(&values, source.rows.as_deref(), &named.tensor))?;
    }
    Ok(Some(StartingWeights { file: path, fit }))
}

fn copy(values: &Tensor, rows: Option<&[Option<i64>]>, to: &Tensor) -> Result<(), TchError> {
    let Some(rows) = rows else {
        return to.shallow_clone().f_copy_(values);
    };
    for (output, row) in (0..).zip(rows) {
        if let Some(row) = row {
            to.f_get(output)?.f_copy_(&values.f_get(*row)?)?;
        }
    }
    Ok(())
}

fn all_finite(values: &Tensor) -> Result<bool, TchError> {
    Ok(values.f_isfinite()?.f_all()?.f_int64_value(&[])? != 0)
}
