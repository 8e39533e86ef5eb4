//! Who may use which route of the status API. Handlers check the owner of a job.

use axum::http::Method;
use convoy_access::gate::Rule;
use convoy_common::accounts::Role;

/// Any change that is not named here needs an admin.
pub(super) fn rule(method: &Method, path: &str) -> Rule {
    let segments: Vec<&str> = path.splitn(6, '/').collect();
    Rule::User(match segments[..] {
        _ if method.is_safe() => Role::Viewer,
        ["", "v1", "jobs"]
        | [
            "",
            "v1",
            "jobs",
            _,
            "cancel" | "pause" | "resume" | "scheduling",
        ] => Role::Member,
        _ => Role::Admin,
    })
}
