//! Renders the `/metrics` page of coordinators and agents.

use std::fmt;

use prometheus_client::encoding::{prometheus_text, text};
use prometheus_client::registry::Registry;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Returns the content type and body: OpenMetrics if the `Accept` header lists it, otherwise the
/// Prometheus text format, whose parsers (such as promtool) misread OpenMetrics counters.
///
/// # Errors
/// If a collector fails.
pub fn metrics_page(
    registry: &Registry,
    accept: &str,
) -> Result<(&'static str, String), fmt::Error> {
    let mut page = String::new();
    if accept.contains("application/openmetrics-text") {
        text::encode(&mut page, registry)?;
        return Ok((OPEN_METRICS, page));
    }
    prometheus_text::encode(&mut page, registry)?;
    Ok((prometheus_text::CONTENT_TYPE, page))
}
