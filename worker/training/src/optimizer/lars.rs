//! LARS: You, Gitman and Ginsburg, "Large Batch Training of Convolutional Networks", 2017, algorithm 1.

use convoy_torch::{FlatBuffer, upload};
use tch::{Kind, TchError, Tensor};

use super::norm::{length, sum_of_squares};
use super::segments::{Segment, Treatment};

/// The numbers of one update.
#[derive(Clone, Copy, Debug)]
pub(super) struct LarsStep {
    pub(super) learning_rate: f64,
    /// Share of the velocity that is kept.
    pub(super) momentum: f64,
    /// The paper's eta.
    pub(super) trust_coefficient: f64,
    /// Gradients are multiplied by it first.
    pub(super) gradient_factor: f64,
}

/// `v = momentum * v + rate * (g + decay * w)`, `w = w - v`, where the rate of each parameter is the learning rate times
/// `eta * |w| / (|g| + decay * |w|)`. As is common, that ratio is 1 for normalisations and biases, and where either norm is
/// zero. As in the paper, the velocity holds steps, not gradients: a change of the learning rate does not touch what is in it.
pub(super) fn update(
    step: LarsStep,
    segments: &[Segment],
    treatment: impl Fn(&Segment) -> Treatment,
    parameters: &mut FlatBuffer,
    gradients: &mut FlatBuffer,
    velocity: &mut FlatBuffer,
) {
    parameters.with_f32(|w| {
        gradients.with_f32(|g| {
            velocity.with_f32(|v| {
                for segment in segments {
                    let part = segment.range.clone();
                    let (w, g) = (&mut w[part.clone()], &g[part.clone()]);
                    let Treatment {
                        weight_decay: decay,
                        rate_factor,
                        ..
                    } = treatment(segment);
                    let trust = if segment.norm_or_bias {
                        1.0
                    } else {
                        let length = |values: &[f32]| sum_of_squares(values).sqrt();
                        trust_ratio(step, decay, length(w), length(g))
                    };
                    let rate = step.learning_rate * rate_factor * trust;
                    advance(step, rate, decay, w, g, &mut v[part]);
                }
            });
        });
    });
}

/// [`update`] of libtorch's operations, for segments on one GPU. The rates stay there too.
pub(super) fn update_on_gpu(
    step: LarsStep,
    segments: &[Segment],
    treatment: impl Fn(&Segment) -> Treatment,
    memories: [&FlatBuffer; 3],
) -> Result<(), TchError> {
    let parts: Vec<[Tensor; 3]> = segments
        .iter()
        .map(|segment| memories.map(|memory| part(memory, segment)))
        .collect();
    let Some(device) = parts.first().map(|[w, ..]| w.device()) else {
        return Ok(());
    };
    let (mut lengths, mut settings) = (Vec::new(), Vec::new());
    // A length of zero makes the ratio 1.
    let zero = Tensor::f_zeros([], (Kind::Double, device))?;
    for (segment, [w, g, _]) in segments.iter().zip(&parts) {
        lengths.extend(match segment.norm_or_bias {
            true => [zero.shallow_clone(), zero.shallow_clone()],
            false => [length(w)?, length(g)?],
        });
        let own = treatment(segment);
        settings.extend([own.weight_decay, step.learning_rate * own.rate_factor]);
    }
    let columns = |pairs: Tensor| {
        let pairs = pairs.f_view([-1, 2])?;
        Ok::<_, TchError>((pairs.f_select(1, 0)?, pairs.f_select(1, 1)?))
    };
    let (parameter, gradient) = columns(Tensor::f_stack(&lengths, 0)?)?;
    let (decay, rate) = columns(upload(memories[0].device_type(), &settings).f_to_device(device)?)?;
    let gradient = gradient.f_mul_scalar(step.gradient_factor)?;
    let rate = parameter
        .f_mul_scalar(step.trust_coefficient)?
        .f_div(&gradient.f_addcmul(&decay, &parameter)?)?
        .f_mul(&rate)?
        .f_where_self(&parameter.f_minimum(&gradient)?.f_gt(0.0)?, &rate)?;
    let of_gradient = rate
        .f_mul_scalar(step.gradient_factor)?
        .f_to_kind(Kind::Float)?;
    let of_parameter = rate.f_mul(&decay)?.f_to_kind(Kind::Float)?;
    for (index, [mut w, g, mut v]) in (0..).zip(parts) {
        let moved = g
            .f_mul(&of_gradient.f_get(index)?)?
            .f_addcmul_(&w, &of_parameter.f_get(index)?)?;
        let _ = w.f_sub_(&v.f_mul_scalar_(step.momentum)?.f_add_(&moved)?)?;
    }
    Ok(())
}

fn part(memory: &FlatBuffer, segment: &Segment) -> Tensor {
    let length = i64::try_from(segment.range.len()).unwrap_or(i64::MAX);
    memory.view(segment.range.start, &[length], &[1])
}

fn trust_ratio(step: LarsStep, decay: f64, parameter: f64, gradient: f64) -> f64 {
    let gradient = gradient * step.gradient_factor;
    if parameter > 0.0 && gradient > 0.0 {
        step.trust_coefficient * parameter / (gradient + decay * parameter)
    } else {
        1.0
    }
}

fn advance(step: LarsStep, rate: f64, decay: f64, w: &mut [f32], g: &[f32], v: &mut [f32]) {
    let momentum = step.momentum as f32;
    let (of_gradient, of_parameter) = ((rate * step.gradient_factor) as f32, (rate * decay) as f32);
    for ((w, g), v) in w.iter_mut().zip(g).zip(v) {
        *v = momentum * *v + (of_gradient * g + of_parameter * *w);
        *w -= *v;
    }
}
