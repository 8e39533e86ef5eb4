//! Compares the loops with their definition in f64.

use super::*;

const ROUNDING: Rounding = Rounding {
    scale: 4.0,
    limit: 1_000.0,
};

/// Rounding ties of both signs, values beyond the limit, and values that are not finite.
fn gradient(length: usize) -> Vec<f32> {
    let special = [f32::NAN, f32::INFINITY, f32::NEG_INFINITY, -0.0, 1e-42];
    let value = |index: usize| match special.get(index % 64) {
        Some(value) => *value,
        None => (index * 37 % 5_001) as f32 / 8.0 - 312.5,
    };
    (0..length).map(value).collect()
}

fn definition(value: f32) -> i32 {
    let limit = f64::from(ROUNDING.limit);
    let scaled = f64::from(value) * f64::from(ROUNDING.scale);
    scaled.min(limit).max(-limit).round_ties_even() as i32
}

/// Adds a gradient twice with each instruction set, and compares with the definition.
#[test]
fn every_instruction_set_gives_the_same_sums() {
    let gradient = gradient(1_003);
    let expected = Vec::from_iter(gradient.iter().map(|value| 2 * definition(*value)));
    // A macro, since each instruction set needs its own inlined copy.
    macro_rules! add_twice {
        () => {
            || {
                let mut sums = vec![-1; gradient.len()];
                add_integers::<true>(&gradient, &mut sums, ROUNDING);
                add_integers::<false>(&gradient, &mut sums, ROUNDING);
                sums
            }
        };
    }
    let baseline = add_twice!();
    assert_eq!(baseline(), expected);
    assert_eq!(vectorized(add_twice!()), expected);
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: a CPU with AVX2 also has SSE 4.1.
        let sums = unsafe { [with_avx2(add_twice!()), with_sse4(add_twice!())] };
        assert_eq!(sums, [expected.clone(), expected]);
    }
}

#[test]
fn first_gradient_overwrites_the_sums_and_later_ones_add() {
    for rounding in [None, Some(ROUNDING)] {
        let mut sums = [-1; 2];
        assert_eq!(add_gradient(&[1.0, -2.0], &mut sums, rounding, true), 2.0);
        assert_eq!(add_gradient(&[0.5, 0.25], &mut sums, rounding, false), 0.5);
        if rounding.is_some() {
            to_floats(&mut sums, 1.0 / ROUNDING.scale);
        }
        assert_eq!(bytemuck::cast::<_, [f32; 2]>(sums), [1.5, -1.75]);
    }
}

#[test]
fn magnitude_of_nan_is_infinite() {
    assert_eq!(magnitude(&[1.0, -3.0]), 3.0);
    assert_eq!(magnitude(&[1.0, -f32::NAN]), f32::INFINITY);
}
