//! Who may use which route of the status API. Handlers check the owner of a job.

use axum::http::Method;
use convoy_access::gate::Rule;
use convoy_common::accounts::Role;

/// `route` is a pattern as in `/openapi.json`. What has no rule needs an admin.
pub(super) fn rule(method: &Method, route: &str) -> Rule {
    let is_of_a_job = matches!(
        route,
        "/v1/jobs" | "/v1/jobs/{job}/cancel" | "/v1/jobs/{job}/pause" | "/v1/jobs/{job}/resume"
    );
    Rule::User(match (method.is_safe(), is_of_a_job) {
        (true, _) => Role::Viewer,
        (false, true) => Role::Member,
        (false, false) => Role::Admin,
    })
}
