//! Locates each parameter in the flat buffer, and groups the parameters that share optimizer
//! settings.

use std::ops::Range;

use convoy_common::spec::OptimizerSpec;
use convoy_step::buckets::BucketLayout;

use crate::model::NamedTensor;

/// One parameter's range in the flat buffer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Segment {
    pub(crate) range: Range<usize>,
    /// Scale or shift of a normalisation, or a bias: a parameter of at most one dimension.
    pub(crate) norm_or_bias: bool,
    /// Part of the last layer, which is never frozen.
    pub(crate) is_head: bool,
}

impl Segment {
    /// The segments of all parameters, in buffer order.
    pub(crate) fn from_parameters(parameters: &[NamedTensor], layout: &BucketLayout) -> Vec<Self> {
        let mut segments: Vec<Self> = parameters
            .iter()
            .zip(&layout.offsets)
            .map(|(parameter, offset)| Self {
                range: *offset..offset + parameter.tensor.numel(),
                norm_or_bias: parameter.tensor.dim() <= 1,
                is_head: parameter.is_head,
            })
            .collect();
        segments.sort_by_key(|segment| segment.range.start);
        segments
    }
}

/// The optimizer settings that vary between parameters.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct GroupSettings {
    pub(super) weight_decay: f64,
    /// Multiplies the learning rate.
    pub(super) rate_factor: f64,
    pub(super) is_head: bool,
}

impl GroupSettings {
    pub(super) fn from_spec(spec: &OptimizerSpec, segment: &Segment) -> Self {
        let decays = !segment.norm_or_bias || spec.decay_norm_and_bias;
        Self {
            weight_decay: if decays { spec.weight_decay } else { 0.0 },
            rate_factor: if segment.is_head {
                spec.head_factor()
            } else {
                1.0
            },
            is_head: segment.is_head,
        }
    }
}

/// Groups a buffer of `elements` values into ranges by settings. Adjacent parameters merge into one
/// range, including their padding, which is zero and stays zero under every update.
pub(super) fn groups(
    spec: &OptimizerSpec,
    segments: &[Segment],
    elements: usize,
) -> Vec<(GroupSettings, Vec<Range<usize>>)> {
    let mut groups: Vec<(GroupSettings, Vec<Range<usize>>)> = Vec::new();
    // Extend each parameter to the start of the next one, so that its range includes its padding.
    let ends = segments
        .iter()
        .skip(1)
        .map(|next| next.range.start)
        .chain([elements]);
    for (segment, end) in segments.iter().zip(ends) {
        let settings = GroupSettings::from_spec(spec, segment);
        let range = segment.range.start..end;
        let group = groups
            .iter_mut()
            .find(|(existing, _)| *existing == settings);
        match group {
            Some((_, ranges)) => match ranges.last_mut() {
                Some(last) if last.end == range.start => last.end = range.end,
                Some(_) | None => ranges.push(range),
            },
            None => groups.push((settings, vec![range])),
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use convoy_common::spec::OptimizerName;

    use super::*;

    fn spec(weight_decay: f64, decay_norm_and_bias: bool) -> OptimizerSpec {
        OptimizerSpec {
            weight_decay,
            decay_norm_and_bias,
            ..OptimizerSpec::new(OptimizerName::Sgd, 0.1)
        }
    }

    fn segments() -> Vec<Segment> {
        [
            (0..10, true),
            (16..32, true),
            (32..50, false),
            (64..67, true),
        ]
        .map(|(range, norm_or_bias)| Segment {
            range,
            norm_or_bias,
            is_head: false,
        })
        .to_vec()
    }

    /// Each group's weight decay and ranges.
    fn decays(spec: &OptimizerSpec) -> Vec<(f64, Vec<Range<usize>>)> {
        let groups = groups(spec, &segments(), 80).into_iter();
        groups
            .map(|(settings, ranges)| (settings.weight_decay, ranges))
            .collect()
    }

    #[test]
    fn last_layer_has_its_own_group_and_learning_rate() {
        let mut segments = segments();
        segments[3].is_head = true;
        let spec = OptimizerSpec {
            head_learning_rate: Some(0.4),
            ..spec(0.1, true)
        };
        let actual: Vec<_> = groups(&spec, &segments, 80)
            .into_iter()
            .map(|(settings, ranges)| (settings.rate_factor, settings.is_head, ranges))
            .collect();
        let parts = [0..64, 64..80].map(|part| vec![part]);
        let [others, head] = parts;
        assert_eq!(actual, [(1.0, false, others), (4.0, true, head)]);
    }

    #[test]
    fn uniform_decay_gives_one_range() {
        let whole = |decay: f64| vec![(decay, vec![Range { start: 0, end: 80 }])];
        assert_eq!(decays(&spec(0.1, true)), whole(0.1));
        assert_eq!(decays(&spec(0.0, false)), whole(0.0));
    }

    #[test]
    fn adjacent_norms_and_biases_share_a_range_without_decay() {
        let expected = vec![
            (0.0, vec![0..32, 64..80]),
            (0.1, vec![Range { start: 32, end: 64 }]),
        ];
        assert_eq!(decays(&spec(0.1, false)), expected);
    }
}
