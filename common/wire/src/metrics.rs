//! Converts evaluation metrics to and from protobuf.

use convoy_common::best::RankingMetric;
use convoy_common::metrics::{EncodedEvaluation, EvaluationCounts, Metric};
use convoy_common::skipped::SkippedSamples;
use convoy_common::spec::BestIs;
use convoy_proto::v1;

/// Converts an evaluation to protobuf. The message's step and epoch are left unset.
#[must_use]
pub fn evaluation(encoded: EncodedEvaluation) -> v1::Evaluation {
    let metrics = encoded.metrics.into_iter().map(|metric| v1::Metric {
        name: metric.name,
        value: metric.value,
        validation: metric.validation,
    });
    v1::Evaluation {
        samples: encoded.test.samples,
        correct: encoded.test.correct,
        loss: encoded.test.loss,
        validation: encoded.validation.map(|counts| v1::EvaluationCounts {
            samples: counts.samples,
            correct: counts.correct,
            loss: counts.loss,
        }),
        metrics: metrics.collect(),
        score: encoded.score,
        without_accuracy: encoded.without_accuracy,
        ranking: encoded.ranking.map(|ranking_metric| v1::Ranking {
            metric: ranking_metric.metric,
            lowest_is_best: ranking_metric.direction == BestIs::Lowest,
        }),
        ..Default::default()
    }
}

#[must_use]
pub fn parse_evaluation(wire: v1::Evaluation) -> EncodedEvaluation {
    let counts = |samples, correct, loss| EvaluationCounts {
        samples,
        correct,
        loss,
    };
    let metrics = wire.metrics.into_iter().map(|metric| Metric {
        name: metric.name,
        value: metric.value,
        validation: metric.validation,
    });
    EncodedEvaluation {
        test: counts(wire.samples, wire.correct, wire.loss),
        validation: wire
            .validation
            .map(|split| counts(split.samples, split.correct, split.loss)),
        without_accuracy: wire.without_accuracy,
        metrics: metrics.collect(),
        score: wire.score,
        ranking: wire.ranking.map(|ranking| RankingMetric {
            metric: ranking.metric,
            direction: match ranking.lowest_is_best {
                true => BestIs::Lowest,
                false => BestIs::Highest,
            },
        }),
    }
}

#[must_use]
pub fn skipped_samples(skipped: SkippedSamples) -> v1::SkippedSamples {
    v1::SkippedSamples {
        train: skipped.train,
        train_samples: skipped.train_samples,
        test: skipped.test,
        test_samples: skipped.test_samples,
        validation: skipped.validation,
        validation_samples: skipped.validation_samples,
        is_lower_bound: skipped.is_lower_bound,
    }
}

#[must_use]
pub fn parse_skipped_samples(wire: v1::SkippedSamples) -> SkippedSamples {
    SkippedSamples {
        train: wire.train,
        train_samples: wire.train_samples,
        test: wire.test,
        test_samples: wire.test_samples,
        validation: wire.validation,
        validation_samples: wire.validation_samples,
        is_lower_bound: wire.is_lower_bound,
    }
}
