//! The role that each route of the status API requires. Handlers check the owner of a job.

use axum::http::Method;
use convoy_access::gate::Rule;
use convoy_common::accounts::Role;

/// Mutating routes that aren't listed here require an admin.
pub(super) fn rule(method: &Method, path: &str) -> Rule {
    // One more than the five segments of the longest pattern, so that longer paths don't match.
    let segments: Vec<&str> = path.splitn(6, '/').collect();
    Rule::User(match segments[..] {
        _ if method.is_safe() => Role::Viewer,
        // A profile changes no result, and shows no more than logs and stack traces do.
        ["", "v1", "jobs", _, "profile"] => Role::Viewer,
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
