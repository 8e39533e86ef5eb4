//! Identifies the authenticated caller of a request, and checks what the caller may do and see.

use axum::http::Extensions;
use convoy_access::gate::{AccessDenied, Principal};
use convoy_common::accounts::Role;
use convoy_common::confinement::check_member_spec;
use convoy_common::ids::{JobId, UserName};
use convoy_common::redaction::{has_masked_argument, public_spec};
use convoy_common::scheduling::{ENVIRONMENT_LABEL_PREFIX, JobRequest, environment_label};
use convoy_common::spec::{JobSpec, SpecErrors, check_message_size};
use convoy_state_machine::command::Origin;
use convoy_state_machine::spec::StoredSpec;
use tonic::{Request, Status};

use super::Api;
use crate::leader::{Event, StateRead};
use crate::random::random_u64;

impl Api {
    /// The caller of a request with these extensions.
    pub(super) fn caller(&self, extensions: &Extensions) -> Result<Principal, Status> {
        match extensions.get::<Principal>() {
            Some(principal) => Ok(principal.clone()),
            // Simulations call handlers directly.
            None if !self.gate.requires_credentials() => Ok(Principal::Unrestricted),
            None => Err(AccessDenied::Missing.into()),
        }
    }

    /// The caller and the message of a gRPC call.
    pub(super) fn split_request<T>(&self, request: Request<T>) -> Result<(Principal, T), Status> {
        Ok((self.caller(request.extensions())?, request.into_inner()))
    }

    /// Fails unless `caller` may manage `job`. Needed only for requests that don't become commands,
    /// since commands are checked when they are applied.
    pub(super) async fn check_manages_job(
        &self,
        caller: &Principal,
        job: &JobId,
    ) -> Result<(), Status> {
        // A caller who may manage a job without an owner may manage any job.
        if caller.manages(None) {
            return Ok(());
        }
        let spec_request = |reply| {
            Event::client(StateRead::Spec {
                job: job.clone(),
                reply,
            })
        };
        match caller.manages(self.call_leader(spec_request).await?.owner.as_ref()) {
            true => Ok(()),
            false => Err(Status::permission_denied(format!(
                "job {job} does not belong to {caller}: ask its owner or an admin"
            ))),
        }
    }
}

/// Identifies a command's sender and sequence number. `None` if there is neither a client id nor a
/// user.
pub(super) fn origin(caller: &Principal, client_id: String, sequence: u64) -> Option<Origin> {
    let actor = caller.actor().cloned();
    let client_id = match (client_id.is_empty(), &actor) {
        (false, _) => client_id,
        // A random id still records the user, but deduplicates no retries.
        (true, Some(_)) => format!("{:016x}", random_u64()),
        (true, None) => return None,
    };
    Some(Origin {
        client_id,
        sequence,
        actor,
    })
}

/// Rejects a spec that is invalid, or too long for `workers` workers. For non-admins, also rejects
/// up front what the agents would reject later. Adds the labels that a script or command needs to
/// its `request`.
pub(super) fn validate_spec(
    caller: &Principal,
    spec: Result<JobSpec, SpecErrors>,
    workers: u32,
    request: &mut JobRequest,
) -> Result<StoredSpec, Status> {
    let invalid = |errors: SpecErrors| Status::invalid_argument(errors.to_string());
    let spec = spec.map_err(invalid)?;
    if caller.role() != Some(Role::Admin) {
        check_member_spec(&spec).map_err(|error| Status::permission_denied(error.to_string()))?;
        if spec.has_code() {
            request.require_sandbox();
        }
    }
    request.require_packages(spec.packages.as_ref());
    if let Some(name) = spec.environment_name() {
        // A job forked from another job's checkpoint inherits its parent's environment label, so
        // replace that label.
        let labels = &mut request.required_labels;
        labels.retain(|label, _| !label.starts_with(ENVIRONMENT_LABEL_PREFIX));
        labels.extend([environment_label(name)]);
    }
    let stored = StoredSpec::new(&spec).map_err(invalid)?;
    if has_masked_argument(stored.json()) {
        return Err(Status::invalid_argument(
            "an argument of the spec is only a placeholder for a secret: write your own value",
        ));
    }
    check_message_size(stored.json(), workers)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    Ok(stored)
}

/// Returns the spec with its secrets masked, or `None` if the caller may see the spec as it is.
pub(super) fn mask_secrets(
    caller: &Principal,
    owner: Option<&UserName>,
    json: &str,
) -> Option<String> {
    if caller.manages(owner) {
        return None;
    }
    let masked = public_spec(json);
    (masked != json).then_some(masked)
}
