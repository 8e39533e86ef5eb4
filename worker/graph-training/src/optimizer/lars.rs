//! The LARS optimizer, which scales each layer's learning rate by the ratio of its weight norm to
//! its gradient norm. It follows algorithm 1 of You, Gitman and Ginsburg, "Large Batch Training of
//! Convolutional Networks", 2017.

use convoy_torch::{FlatBuffer, upload};
use tch::{Kind, TchError, Tensor};

use super::norm::{l2_norm, sum_of_squares};
use super::segments::{GroupSettings, Segment};

/// The hyperparameters of one update.
#[derive(Clone, Copy, Debug)]
pub(super) struct LarsStep {
    pub(super) learning_rate: f64,
    pub(super) momentum: f64,
    /// The paper's eta.
    pub(super) trust_coefficient: f64,
    /// Gradients are first multiplied by this.
    pub(super) gradient_factor: f64,
}

/// Updates each parameter tensor `w` from its gradient `g` and velocity `v`:
///
/// ```text
/// trust = eta * |w| / (|g| + decay * |w|)
/// v     = momentum * v + learning_rate * trust * (g + decay * w)
/// w     = w - v
/// ```
///
/// As is common, the trust ratio is 1 for normalisation layers and biases, and if either norm is
/// zero. As in the paper, the velocity holds steps, not gradients, so a new learning rate does not
/// rescale it.
pub(super) fn update(
    step: LarsStep,
    segments: &[Segment],
    settings_for: impl Fn(&Segment) -> GroupSettings,
    parameters: &mut FlatBuffer,
    gradients: &mut FlatBuffer,
    velocity: &mut FlatBuffer,
) {
    parameters.with_f32(|w| {
        gradients.with_f32(|g| {
            velocity.with_f32(|v| {
                for segment in segments {
                    let range = segment.range.clone();
                    let (w, g) = (&mut w[range.clone()], &g[range.clone()]);
                    let GroupSettings {
                        weight_decay: decay,
                        rate_factor,
                        ..
                    } = settings_for(segment);
                    let trust = if segment.norm_or_bias {
                        1.0
                    } else {
                        let norm = |values: &[f32]| sum_of_squares(values).sqrt();
                        trust_ratio(step, decay, norm(w), norm(g))
                    };
                    let rate = step.learning_rate * rate_factor * trust;
                    apply_step(step, rate, decay, w, g, &mut v[range]);
                }
            });
        });
    });
}

/// Runs [`update_on_gpu`] for the segments of each GPU in turn.
pub(super) fn update_on_gpus(
    step: LarsStep,
    segments: &[Segment],
    settings_for: impl Fn(&Segment) -> GroupSettings,
    buffers: [&FlatBuffer; 3],
) -> Result<(), TchError> {
    let [parameters, _, _] = buffers;
    // `segments` is in buffer order, so those of one device are consecutive.
    let count_before = |end| segments.partition_point(|other| other.range.start < end);
    for piece in parameters.ranges() {
        let on_device = &segments[count_before(piece.start)..count_before(piece.end)];
        update_on_gpu(step, on_device, &settings_for, buffers)?;
    }
    Ok(())
}

/// [`update`] in libtorch operations, for segments on one GPU. The rates never leave the device.
/// `buffers` is `[parameters, gradients, velocity]`.
fn update_on_gpu(
    step: LarsStep,
    segments: &[Segment],
    settings_for: impl Fn(&Segment) -> GroupSettings,
    buffers: [&FlatBuffer; 3],
) -> Result<(), TchError> {
    let parts: Vec<[Tensor; 3]> = segments
        .iter()
        .map(|segment| buffers.map(|buffer| buffer.slice(segment.range.clone())))
        .collect();
    let Some(device) = parts.first().map(|[w, ..]| w.device()) else {
        return Ok(());
    };
    let (mut norms, mut settings) = (Vec::new(), Vec::new());
    // A norm of zero makes the trust ratio 1.
    let zero = Tensor::f_zeros([], (Kind::Double, device))?;
    for (segment, [w, g, _]) in segments.iter().zip(&parts) {
        norms.extend(match segment.norm_or_bias {
            true => [zero.shallow_clone(), zero.shallow_clone()],
            false => [l2_norm(w)?, l2_norm(g)?],
        });
        let group = settings_for(segment);
        settings.extend([group.weight_decay, step.learning_rate * group.rate_factor]);
    }
    // Both lists hold a pair per segment. Split them into vectors with one value per segment.
    let columns = |pairs: Tensor| {
        let pairs = pairs.f_view([-1, 2])?;
        Ok::<_, TchError>((pairs.f_select(1, 0)?, pairs.f_select(1, 1)?))
    };
    let (parameter_norm, gradient_norm) = columns(Tensor::f_stack(&norms, 0)?)?;
    let (decay, rate) = columns(upload(buffers[0].device_type(), &settings).f_to_device(device)?)?;
    let gradient_norm = gradient_norm.f_mul_scalar(step.gradient_factor)?;
    // Multiply each rate by its trust ratio, unless one of the norms is zero.
    let rate = parameter_norm
        .f_mul_scalar(step.trust_coefficient)?
        .f_div(&gradient_norm.f_addcmul(&decay, &parameter_norm)?)?
        .f_mul(&rate)?
        .f_where_self(&parameter_norm.f_minimum(&gradient_norm)?.f_gt(0.0)?, &rate)?;
    let gradient_coefficient = rate
        .f_mul_scalar(step.gradient_factor)?
        .f_to_kind(Kind::Float)?;
    let parameter_coefficient = rate.f_mul(&decay)?.f_to_kind(Kind::Float)?;
    for (index, [mut w, g, mut v]) in (0..).zip(parts) {
        let delta = g
            .f_mul(&gradient_coefficient.f_get(index)?)?
            .f_addcmul_(&w, &parameter_coefficient.f_get(index)?)?;
        let _ = w.f_sub_(&v.f_mul_scalar_(step.momentum)?.f_add_(&delta)?)?;
    }
    Ok(())
}

fn trust_ratio(step: LarsStep, decay: f64, parameter_norm: f64, gradient_norm: f64) -> f64 {
    let gradient_norm = gradient_norm * step.gradient_factor;
    if parameter_norm > 0.0 && gradient_norm > 0.0 {
        step.trust_coefficient * parameter_norm / (gradient_norm + decay * parameter_norm)
    } else {
        1.0
    }
}

fn apply_step(step: LarsStep, rate: f64, decay: f64, w: &mut [f32], g: &[f32], v: &mut [f32]) {
    let momentum = step.momentum as f32;
    let (gradient_coefficient, parameter_coefficient) =
        ((rate * step.gradient_factor) as f32, (rate * decay) as f32);
    for ((w, g), v) in w.iter_mut().zip(g).zip(v) {
        *v = momentum * *v + (gradient_coefficient * g + parameter_coefficient * *w);
        *w -= *v;
    }
}
