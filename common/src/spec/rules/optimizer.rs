//! Cross-field validation of a job spec's `[optimizer]`.

use super::super::optimizer::MAX_BETA;
use super::super::{OptimizerName, OptimizerSpec};
use super::{check_only_for, path};
use crate::document::Finding;

pub(super) fn check(spec: &OptimizerSpec) -> Vec<Finding> {
    let mut findings = Vec::new();
    findings.extend(check_betas(spec));
    findings.extend(check_momentum(spec));
    findings.extend(check_nesterov(spec));
    let only_for =
        |key, is_set, required| check_only_for("optimizer", key, is_set, spec.name, required);
    let (sgd, adamw, lars) = (
        OptimizerName::Sgd,
        OptimizerName::AdamW,
        OptimizerName::Lars,
    );
    findings.extend(only_for("betas", spec.betas.is_some(), adamw));
    findings.extend(only_for("eps", spec.eps.is_some(), adamw));
    let has_trust = spec.trust_coefficient.is_some();
    findings.extend(only_for("trust_coefficient", has_trust, lars));
    // Without momentum, `check_nesterov` has already reported the key.
    let uses_nesterov = spec.nesterov && spec.momentum > 0.0;
    findings.extend(only_for("nesterov", uses_nesterov, sgd));
    findings
}

/// Checks the range of each beta. garde's range check would not report which of the two is wrong.
fn check_betas(spec: &OptimizerSpec) -> Option<Finding> {
    let is_out_of_range = |(_, beta): &(usize, &f64)| !(0.0..=MAX_BETA).contains(*beta);
    let (index, beta) = spec
        .betas
        .iter()
        .flatten()
        .enumerate()
        .find(is_out_of_range)?;
    let reason = format!("must be from 0 to {MAX_BETA} (got {beta})");
    Some(Finding::value(
        path(&format!("optimizer.betas[{index}]")),
        reason,
    ))
}

fn check_momentum(spec: &OptimizerSpec) -> Option<Finding> {
    let supports_momentum = match spec.name {
        OptimizerName::Sgd | OptimizerName::Lars => true,
        OptimizerName::AdamW => false,
    };
    (spec.momentum > 0.0 && !supports_momentum).then(|| {
        Finding::value(path("optimizer.momentum"), "\"adamw\" has no momentum")
            .note("remove the key; adamw uses optimizer.betas instead")
    })
}

fn check_nesterov(spec: &OptimizerSpec) -> Option<Finding> {
    (spec.nesterov && spec.momentum <= 0.0).then(|| {
        let reason = format!("needs optimizer.momentum above 0 (got {})", spec.momentum);
        let note = match spec.name {
            OptimizerName::Sgd => {
                "set optimizer.momentum (for example, to 0.9), or set nesterov = false"
            }
            OptimizerName::AdamW | OptimizerName::Lars => {
                "remove the key: it only applies to \"sgd\" with momentum"
            }
        };
        Finding::value(path("optimizer.nesterov"), reason).note(note)
    })
}
