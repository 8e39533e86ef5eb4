//! Tries Convoy's BatchNorm beside libtorch's, for `convoy doctor --gpus`. Both are compared with
//! f64 on the same rounded inputs.

use tch::{Device, Kind, TchError, Tensor};

use crate::normalise::{BatchNorm, normalise};
use crate::{Activation, TrialError, backward_on_this_thread};

const GPU: Device = Device::Cuda(0);
const MOMENTUM: f64 = 0.1;
const EPSILON: f64 = 1e-5;
/// The rounding of f32 sums, which differs with their order.
const MIN_TOLERANCE: f64 = 2e-6;
/// Closer to 0, rounding decides whether ReLU passes a gradient.
const RELU_MARGIN: f64 = 0.05;

const KINDS: [Kind; 3] = [Kind::BFloat16, Kind::Half, Kind::Float];
/// One vector of channels; several stripes; several tiles, the last one short.
const SHAPES: [[i64; 4]; 3] = [[1, 8, 1, 5], [3, 64, 15, 14], [2, 536, 7, 5]];
/// Its blocks have idle threads.
const EVALUATED_SHAPE: [i64; 4] = [3, 24, 7, 9];
/// It has more stripes than a block adds up at once.
const TALL_SHAPE: [i64; 4] = [1, 8, 270, 270];
const LARGE_MEANS: [(Kind, f64); 3] =
    [(Kind::Float, 1e4), (Kind::Half, 1e3), (Kind::BFloat16, 1e2)];
const EPILOGUES: [Epilogue; 4] = [
    Epilogue::Identity,
    Epilogue::Relu,
    Epilogue::AddRelu,
    Epilogue::Silu,
];

/// Runs all cases on the first GPU.
///
/// # Errors
/// If a kernel fails, is less exact than libtorch, or gives other bits a second time.
pub fn try_gpu_norm() -> Result<(), TrialError> {
    super::install();
    backward_on_this_thread();
    for epilogue in EPILOGUES {
        for kind in KINDS {
            for shape in SHAPES {
                Case::new(kind, shape, epilogue).check()?;
            }
            let mut evaluation = Case::new(kind, EVALUATED_SHAPE, epilogue);
            evaluation.is_training = false;
            evaluation.check()?;
        }
    }
    for (kind, mean) in LARGE_MEANS {
        let mut case = Case::new(kind, [4, 16, 28, 28], Epilogue::Identity);
        case.mean = mean;
        case.check()?;
    }
    for epilogue in [Epilogue::Identity, Epilogue::AddRelu, Epilogue::Silu] {
        for outlier in [f64::NAN, f64::INFINITY] {
            let mut case = Case::new(Kind::BFloat16, [2, 16, 3, 3], epilogue);
            case.outlier = Some(outlier);
            case.check_finite_values()?;
        }
    }
    Case::new(Kind::BFloat16, TALL_SHAPE, Epilogue::AddRelu).check()
}

/// The operations that follow BatchNorm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Epilogue {
    Identity,
    Relu,
    AddRelu,
    Silu,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Path {
    Kernels,
    Libtorch,
    /// libtorch in f64 on the CPU.
    Exact,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Case {
    kind: Kind,
    shape: [i64; 4],
    epilogue: Epilogue,
    is_training: bool,
    /// Of the inputs, which lie within 3 of it.
    mean: f64,
    /// Replaces the last input.
    outlier: Option<f64>,
}

/// Each result with its name, as f64 on the CPU.
type Results = Vec<(&'static str, Tensor)>;

impl Case {
    pub(super) fn new(kind: Kind, shape: [i64; 4], epilogue: Epilogue) -> Self {
        Self {
            kind,
            shape,
            epilogue,
            is_training: true,
            mean: 0.5,
            outlier: None,
        }
    }

    pub(super) fn check(&self) -> Result<(), TrialError> {
        let own = self.run(Path::Kernels)?;
        if own != self.run(Path::Kernels)? {
            return Err(TrialError::Varies);
        }
        let (plain, exact) = (self.run(Path::Libtorch)?, self.run(Path::Exact)?);
        for (index, (result, expected)) in exact.iter().enumerate() {
            let error = relative_error(&own[index].1, expected)?;
            let plain_error = relative_error(&plain[index].1, expected)?;
            // False for NaN.
            let is_exact = error <= 2.0 * plain_error + MIN_TOLERANCE;
            if !is_exact {
                return Err(TrialError::Inexact {
                    case: format!("{self:?}"),
                    result,
                    error,
                    plain_error,
                });
            }
        }
        Ok(())
    }

    /// Values that are not finite must spread as they do in f64.
    fn check_finite_values(&self) -> Result<(), TrialError> {
        let (own, exact) = (self.run(Path::Kernels)?, self.run(Path::Exact)?);
        for ((_, actual), (_, expected)) in own.iter().zip(&exact) {
            if !actual.f_isfinite()?.f_equal(&expected.f_isfinite()?)? {
                return Err(TrialError::Differs("NaNs in BatchNorm"));
            }
        }
        Ok(())
    }

    pub(super) fn run(&self, path: Path) -> Result<Results, TrialError> {
        let layer = Layer::new(self, path)?;
        let out = match path {
            Path::Kernels => layer.by_kernels(self)?,
            Path::Libtorch | Path::Exact => self.activate(&layer.before_activation(self)?)?,
        };
        let gradient = self.out_gradient()?.f_to_kind(out.kind())?;
        let products = out.f_mul(&gradient.f_to_device(out.device())?)?;
        products.f_sum(out.kind())?.f_backward()?;
        let mut results = vec![
            ("output", out),
            ("gradient of the input", layer.x.grad()),
            ("gradient of the weight", layer.weight.grad()),
            ("gradient of the bias", layer.bias.grad()),
            ("running mean", layer.running_mean),
            ("running variance", layer.running_var),
        ];
        if self.epilogue == Epilogue::AddRelu {
            results.push(("gradient of the residual", layer.residual.grad()));
        }
        for (_, tensor) in &mut results {
            let on_host = tensor.f_detach()?.f_to_device(Device::Cpu)?;
            *tensor = on_host.f_to_kind(Kind::Double)?;
        }
        Ok(results)
    }

    fn activate(&self, values: &Tensor) -> Result<Tensor, TchError> {
        match self.epilogue {
            Epilogue::Identity => Ok(values.shallow_clone()),
            Epilogue::Relu | Epilogue::AddRelu => values.f_relu(),
            Epilogue::Silu => values.f_silu(),
        }
    }

    /// Noise, which is 0 within [`RELU_MARGIN`].
    fn out_gradient(&self) -> Result<Tensor, TchError> {
        let values = Layer::new(self, Path::Exact)?.before_activation(self)?;
        let is_near_zero = values.f_abs()?.f_lt(RELU_MARGIN)?;
        let gradient = noise(&self.shape, 7.0)?.f_masked_fill(&is_near_zero, 0.0)?;
        gradient.f_to_kind(self.kind)
    }
}

/// The tensors of a case on one path.
struct Layer {
    x: Tensor,
    residual: Tensor,
    weight: Tensor,
    bias: Tensor,
    running_mean: Tensor,
    running_var: Tensor,
}

impl Layer {
    fn new(case: &Case, path: Path) -> Result<Self, TchError> {
        let convert = |values: Tensor, kind: Kind| {
            let rounded = values.f_to_kind(kind)?;
            match path {
                Path::Kernels | Path::Libtorch => rounded.f_to_device(GPU),
                Path::Exact => rounded.f_to_kind(Kind::Double),
            }
        };
        let images = |values: Tensor| {
            let pixels = values.f_permute([0, 2, 3, 1])?.f_contiguous()?;
            let channels_last = convert(pixels, case.kind)?.f_permute([0, 3, 1, 2])?;
            channels_last.f_set_requires_grad(true)
        };
        let per_channel = |salt: f64, mean: f64| {
            let values = noise(&case.shape[1..2], salt)?.f_add_scalar(mean)?;
            convert(values, Kind::Float)
        };
        let x = noise(&case.shape, 1.0)?.f_mul_scalar(3.0)?;
        let x = x.f_add_scalar(case.mean)?;
        if let Some(outlier) = case.outlier {
            drop(x.f_view([-1])?.f_get(-1)?.f_fill_(outlier)?);
        }
        Ok(Self {
            x: images(x)?,
            residual: images(noise(&case.shape, 2.0)?)?,
            weight: per_channel(3.0, 0.3)?.f_set_requires_grad(true)?,
            bias: per_channel(4.0, 0.0)?.f_set_requires_grad(true)?,
            running_mean: per_channel(5.0, 0.0)?,
            running_var: per_channel(6.0, 2.0)?,
        })
    }

    fn by_kernels(&self, case: &Case) -> Result<Tensor, TrialError> {
        let norm = BatchNorm {
            weight: &self.weight,
            bias: &self.bias,
            running_mean: &self.running_mean,
            running_var: &self.running_var,
            momentum: MOMENTUM,
            epsilon: EPSILON,
            is_training: case.is_training,
        };
        let (residual, activation) = match case.epilogue {
            Epilogue::Identity => (None, Activation::None),
            Epilogue::Relu => (None, Activation::Relu),
            Epilogue::AddRelu => (Some(&self.residual), Activation::Relu),
            Epilogue::Silu => (None, Activation::Silu),
        };
        let out = normalise(&self.x, norm, residual, activation)?;
        out.ok_or(TrialError::Unsupported)
    }

    fn before_activation(&self, case: &Case) -> Result<Tensor, TchError> {
        let uses_cudnn = true;
        let normalised = self.x.f_batch_norm(
            Some(&self.weight),
            Some(&self.bias),
            Some(&self.running_mean),
            Some(&self.running_var),
            case.is_training,
            MOMENTUM,
            EPSILON,
            uses_cudnn,
        )?;
        if case.epilogue == Epilogue::AddRelu {
            return normalised.f_add(&self.residual);
        }
        Ok(normalised)
    }
}

/// Uniform in -1..1 and different for each salt, as f64 on the CPU.
fn noise(shape: &[i64], salt: f64) -> Result<Tensor, TchError> {
    let count: i64 = shape.iter().product();
    let value = |index: i64| {
        let wave = ((index as f64 + salt * 1e3) * 12.9898).sin();
        (wave * 43_758.547).rem_euclid(2.0) - 1.0
    };
    Tensor::f_from_slice(&Vec::from_iter((0..count).map(value)))?.f_reshape(shape)
}

/// The norm of the difference, relative to that of `expected`.
fn relative_error(actual: &Tensor, expected: &Tensor) -> Result<f64, TchError> {
    let difference = actual.f_sub(expected)?.f_norm()?.f_double_value(&[])?;
    Ok(difference / expected.f_norm()?.f_double_value(&[])?)
}
