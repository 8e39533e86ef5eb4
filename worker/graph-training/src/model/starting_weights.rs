//! Loads `model.init`: weights from a file that replace the random initialization.
//!
//! [`WeightMapping`] decides from names, types and shapes which tensors are used. **Invariant:**
//! nothing is written before the whole file is known to fit.

use std::path::PathBuf;

use convoy_checkpoint::{CheckpointError, WeightsFile};
use convoy_common::spec::{HubAddress, ModelSpec, WeightsSource};
use convoy_network::{NetworkError, WeightMapping};
use tch::{Kind, TchError, Tensor};

use super::registry::{Registry, to_tensor};

/// The source of a model's initial weights.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartingWeights {
    pub file: PathBuf,
    /// Which of the file's tensors were used.
    pub fit: WeightMapping,
}

/// Why `model.init` can't be loaded.
#[derive(Debug, thiserror::Error)]
pub enum StartingWeightsError {
    /// A file on the Hub must be downloaded before the model is built.
    #[error("model.init: {0} was not downloaded")]
    NotDownloaded(HubAddress),
    /// The file can't be read or is not a safetensors file.
    #[error("model.init: {0}")]
    File(#[from] CheckpointError),
    /// The file belongs to a different network.
    #[error("model.init: {0}")]
    Mismatch(#[from] NetworkError),
    /// A weight is infinite or not a number.
    #[error(
        "model.init: {} has NaN or infinite values in {tensor}: use another weights file",
        file.display()
    )]
    NotFinite { file: PathBuf, tensor: String },
    /// A libtorch operation failed.
    #[error("libtorch could not load the weights of model.init: {0}")]
    Torch(#[from] TchError),
}

/// Overwrites the tensors in `registry` with the weights of `model.init`, if the spec sets it.
pub(super) fn load(
    registry: &Registry,
    spec: &ModelSpec,
    images: [usize; 3],
    class_names: Option<&[String]>,
) -> Result<Option<StartingWeights>, StartingWeightsError> {
    let path = match &spec.init {
        None => return Ok(None),
        Some(WeightsSource::File(path)) => path.clone(),
        Some(WeightsSource::Hub(address)) => {
            return Err(StartingWeightsError::NotDownloaded(address.clone()));
        }
    };
    let mut file = WeightsFile::open(&path)?;
    let mut weight_mapping = WeightMapping::new(spec, images, &file)?;
    if let Some(names) = class_names {
        weight_mapping.match_classes(&file, names);
    }
    for named in registry.parameters.iter().chain(&registry.buffers) {
        let Some(source) = weight_mapping.sources.get(&named.name) else {
            continue;
        };
        let mut values = to_tensor(&file.read(&source.name)?)?.f_to_kind(Kind::Float)?;
        if source.sums_channels {
            values = values.f_sum_dim_intlist([1i64].as_slice(), true, Kind::Float)?;
        }
        if !all_finite(&values)? {
            return Err(StartingWeightsError::NotFinite {
                file: path,
                tensor: source.name.clone(),
            });
        }
        tch::no_grad(|| copy_rows(&values, source.rows.as_deref(), &named.tensor))?;
    }
    Ok(Some(StartingWeights {
        file: path,
        fit: weight_mapping,
    }))
}

/// Copies `values` to `to`. With `rows`, it copies source row `rows[i]` to row `i`, and leaves row
/// `i` unchanged where that entry is `None`.
fn copy_rows(values: &Tensor, rows: Option<&[Option<i64>]>, to: &Tensor) -> Result<(), TchError> {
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
