//! Protobuf conversions for diagnostics.

use convoy_common::diagnostic::{Code, Diagnostic, Excerpt, FailedStep, Place, Severity};
use convoy_common::ids::{ShardIndex, StepIndex};
use convoy_proto::v1;

#[must_use]
pub fn diagnostic(diagnostic: &Diagnostic) -> v1::Diagnostic {
    let severity = match diagnostic.severity {
        Severity::Note => v1::Severity::Note,
        Severity::Warning => v1::Severity::Warning,
        Severity::Error => v1::Severity::Error,
        Severity::Bug => v1::Severity::Bug,
    };
    v1::Diagnostic {
        severity: severity.into(),
        code: diagnostic.code.to_string(),
        headline: diagnostic.headline.clone(),
        causes: diagnostic.causes.clone(),
        hints: diagnostic.hints.clone(),
        place: diagnostic
            .place
            .clone()
            .map(|known| Box::new(place(*known))),
    }
}

/// Converts from protobuf, and truncates the text to its limit.
#[must_use]
pub fn parse_diagnostic(wire: v1::Diagnostic) -> Diagnostic {
    let severity = match wire.severity() {
        v1::Severity::Note => Severity::Note,
        v1::Severity::Warning => Severity::Warning,
        v1::Severity::Error | v1::Severity::Unspecified => Severity::Error,
        v1::Severity::Bug => Severity::Bug,
    };
    let diagnostic = Diagnostic {
        severity,
        code: Code::parse(&wire.code),
        headline: wire.headline,
        causes: wire.causes,
        hints: wire.hints,
        place: wire.place.map(|place| Box::new(parse_place(*place))),
    };
    diagnostic.truncated()
}

/// What a job does, or why it waits or has failed.
#[must_use]
pub fn job_diagnostic(view: &v1::JobView) -> Diagnostic {
    match &view.diagnostic {
        Some(wire) => parse_diagnostic((**wire).clone()),
        None => Diagnostic::note(&view.reason),
    }
}

fn place(place: Place) -> v1::Place {
    let excerpt = place.excerpt.map(|excerpt| v1::Excerpt {
        text: excerpt.text,
        offset: excerpt.offset.into(),
        width: excerpt.width.into(),
    });
    let shard = place.step.and_then(|failed| failed.shard);
    v1::Place {
        file: place.file,
        line: place.line,
        column: place.column,
        key: place.key,
        excerpt,
        step: place.step.map(|failed| failed.step.0),
        shard: shard.map(|shard| shard.0),
        context: place.context,
        trace: place.trace,
        log: place.log,
    }
}

fn parse_place(wire: v1::Place) -> Place {
    let excerpt = wire.excerpt.map(|excerpt| Excerpt {
        text: excerpt.text,
        offset: u16::try_from(excerpt.offset).unwrap_or(u16::MAX),
        width: u16::try_from(excerpt.width).unwrap_or(u16::MAX),
    });
    let step = wire.step.map(|step| FailedStep {
        step: StepIndex(step),
        shard: wire.shard.map(ShardIndex),
    });
    Place {
        file: wire.file,
        line: wire.line,
        column: wire.column,
        key: wire.key,
        excerpt,
        step,
        context: wire.context,
        trace: wire.trace,
        log: wire.log,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_survives_being_sent() {
        let text = |text: &str| Some(text.to_owned());
        let place = Place {
            file: text("job.toml"),
            line: Some(3),
            column: Some(5),
            key: text("training.epochs"),
            excerpt: Some(Excerpt {
                text: "epochs = 0".to_owned(),
                offset: 9,
                width: 1,
            }),
            step: Some(FailedStep {
                step: StepIndex(7),
                shard: Some(ShardIndex(2)),
            }),
            context: vec!["In step 7.".to_owned()],
            trace: text("Traceback"),
            log: text("worker-0.log"),
        };
        let sent = Diagnostic::bug("no epochs").cause("a cause").at(place);
        assert_eq!(parse_diagnostic(diagnostic(&sent)), sent);
    }
}
