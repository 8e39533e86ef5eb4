//! Protobuf conversions for the named values that a user's script logs during training, such as the
//! terms of its loss.

use convoy_common::ids::StepIndex;
use convoy_common::logged_values::{LoggedValue, MAX_REPORTED_VALUES};
use convoy_proto::v1;

#[must_use]
pub fn logged_values(values: &[LoggedValue]) -> Vec<v1::LoggedValue> {
    let convert = |logged: &LoggedValue| v1::LoggedValue {
        name: logged.name.clone(),
        step: logged.step.0,
        value: logged.value,
    };
    values.iter().map(convert).collect()
}

/// Drops values that are not finite or have an invalid name, and those beyond
/// `MAX_REPORTED_VALUES`.
#[must_use]
pub fn parse_logged_values(values: Vec<v1::LoggedValue>) -> Vec<LoggedValue> {
    let parsed = values.into_iter().map(|wire| LoggedValue {
        name: wire.name,
        step: StepIndex(wire.step),
        value: wire.value,
    });
    let valid = parsed.filter(LoggedValue::is_valid);
    valid.take(MAX_REPORTED_VALUES).collect()
}
