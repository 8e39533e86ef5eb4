//! The AWS credential provider chain, in the same order as in AWS's own tools.
//!
//! reqsign implements the individual providers. Its default chain is not used, because it falls
//! back to the instance role when a profile fails, and can assume roles only from static keys or
//! SSO.

use reqsign_aws_v4::{
    AssumeRoleCredentialProvider, AssumeRoleWithWebIdentityCredentialProvider, Credential,
    ECSCredentialProvider, IMDSv2CredentialProvider, ProcessCredentialProvider, RequestSigner,
    SSOCredentialProvider, StaticCredentialProvider,
};
use reqsign_core::{Context, Signer};

use super::aws_profiles::Profiles;
use super::credentials::{Identity, LookupResult, query_provider};
use super::platform;
use crate::Environment;

/// A longer chain of assumed roles is treated as a cycle.
const MAX_ROLE_DEPTH: usize = 8;
/// The default role session name, which appears in audit logs.
const SESSION_NAME: &str = "convoy";

/// One credential lookup. The profile files are reread for each lookup.
pub(super) struct CredentialChain<'a> {
    pub(super) environment: &'a Environment,
    pub(super) context: &'a Context,
    pub(super) profiles: Profiles,
    /// The region of the STS endpoint used to assume roles.
    pub(super) sts_region: &'a str,
}

impl CredentialChain<'_> {
    pub(super) fn resolve(&self) -> LookupResult<Credential> {
        let sources: [&dyn Fn() -> LookupResult<Credential>; 5] = [
            &|| self.variables(),
            &|| self.web_identity_in_variables(),
            &|| self.profile(&self.profiles.selected, 0),
            &|| self.container(),
            &|| Ok(self.instance()),
        ];
        // Stop at the first source that has credentials or fails.
        sources
            .iter()
            .find_map(|source| source().transpose())
            .transpose()
    }

    fn variables(&self) -> LookupResult<Credential> {
        let get = |name| self.environment.get(name);
        let token = self
            .environment
            .first_set(&["AWS_SESSION_TOKEN", "AWS_TOKEN"]);
        let source = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
        static_keys(
            get("AWS_ACCESS_KEY_ID"),
            get("AWS_SECRET_ACCESS_KEY"),
            token,
            source,
        )
    }

    fn web_identity_in_variables(&self) -> LookupResult<Credential> {
        let get = |name| self.environment.get(name);
        let (Some(role), Some(file)) = (get("AWS_ROLE_ARN"), get("AWS_WEB_IDENTITY_TOKEN_FILE"))
        else {
            return Ok(None);
        };
        self.web_identity(
            role,
            file,
            get("AWS_ROLE_SESSION_NAME"),
            "AWS_WEB_IDENTITY_TOKEN_FILE",
        )
    }

    fn web_identity(
        &self,
        role: &str,
        file: &str,
        session: Option<&str>,
        source: &str,
    ) -> LookupResult<Credential> {
        let provider =
            AssumeRoleWithWebIdentityCredentialProvider::with_config(role.to_owned(), file.into())
                .with_role_session_name(session.unwrap_or(SESSION_NAME).to_owned())
                .with_region(self.sts_region.to_owned())
                .with_regional_sts_endpoint();
        query_provider(&provider, self.context, source)
    }

    /// `depth` is the number of `source_profile` links followed to reach this profile.
    fn profile(&self, name: &str, depth: usize) -> LookupResult<Credential> {
        let get = |key| self.profiles.get(name, key);
        let source = format!("the AWS profile {name:?}");
        let key_id = get("aws_access_key_id");
        // In a source profile, static keys take precedence over the role, so a profile can be its
        // own source.
        let prefers_static_keys = depth > 0 && key_id.is_some();
        if !prefers_static_keys && let Some(role) = get("role_arn") {
            return self.assume_role(name, role, depth, &source);
        }
        if get("sso_account_id").or(get("sso_role_name")).is_some() {
            let provider = SSOCredentialProvider::new().with_profile(name);
            return query_provider(&provider, self.context, &source)
                .map_err(|reason| format!("{reason}; run `aws sso login --profile {name}`"));
        }
        if key_id.is_none()
            && let Some(command) = get("credential_process")
        {
            let provider = ProcessCredentialProvider::new().with_command(command);
            return query_provider(&provider, self.context, &source);
        }
        if get("login_session").is_some() && key_id.is_none() {
            return Err(format!(
                "{source} uses `aws login`, which Convoy doesn't support; {}",
                export_hint(name)
            ));
        }
        static_keys(
            key_id,
            get("aws_secret_access_key"),
            get("aws_session_token"),
            &source,
        )
    }

    /// Assumes the `role` of profile `name`, using a web identity token if the profile has one, and
    /// otherwise the credentials of its `source_profile` or `credential_source`.
    fn assume_role(
        &self,
        name: &str,
        role: &str,
        depth: usize,
        source: &str,
    ) -> LookupResult<Credential> {
        let get = |key| self.profiles.get(name, key);
        if depth >= MAX_ROLE_DEPTH {
            return Err(format!("{source}: its source_profile forms a cycle"));
        }
        if get("mfa_serial").is_some() {
            return Err(format!(
                "{source} asks for an MFA code, which Convoy can't prompt for; {}",
                export_hint(name)
            ));
        }
        let session = get("role_session_name");
        if let Some(file) = get("web_identity_token_file") {
            return self.web_identity(role, file, session, source);
        }
        let caller_identity = match (get("source_profile"), get("credential_source")) {
            (Some(profile), None) => self.profile(profile, depth + 1)?,
            (None, Some("Environment")) => self.variables()?,
            (None, Some("EcsContainer")) => self.container()?,
            (None, Some("Ec2InstanceMetadata")) => self.instance(),
            _ => None,
        };
        let Some(Identity { credential, .. }) = caller_identity else {
            return Err(format!(
                "{source} has a role_arn, but no source_profile or credential_source that \
                 provides credentials"
            ));
        };
        let mut caller =
            StaticCredentialProvider::new(&credential.access_key_id, &credential.secret_access_key);
        if let Some(token) = &credential.session_token {
            caller = caller.with_session_token(token);
        }
        let signer = Signer::new(
            self.context.clone(),
            caller,
            RequestSigner::new("sts", self.sts_region),
        );
        let mut provider = AssumeRoleCredentialProvider::new(role.to_owned(), signer)
            .with_role_session_name(session.unwrap_or(SESSION_NAME).to_owned())
            .with_region(self.sts_region.to_owned())
            .with_regional_sts_endpoint();
        if let Some(id) = get("external_id") {
            provider = provider.with_external_id(id.to_owned());
        }
        if let Some(seconds) = get("duration_seconds") {
            let invalid = |_| format!("{source}: duration_seconds is not an integer");
            provider = provider.with_duration_seconds(seconds.parse().map_err(invalid)?);
        }
        query_provider(&provider, self.context, source)
    }

    /// Asks for the container's role. ECS and EKS set a variable with the endpoint; without that
    /// variable, no request is sent.
    fn container(&self) -> LookupResult<Credential> {
        query_provider(
            &ECSCredentialProvider::new(),
            self.context,
            "the role of this container",
        )
    }

    /// Asks the EC2 metadata service. A failure is not an error, since this may not be EC2 at all.
    fn instance(&self) -> Option<Identity<Credential>> {
        if self.environment.is_enabled("AWS_EC2_METADATA_DISABLED") {
            return None;
        }
        let mut provider = IMDSv2CredentialProvider::new();
        let endpoints = ["AWS_EC2_METADATA_SERVICE_ENDPOINT", "AWS_METADATA_ENDPOINT"];
        if let Some(endpoint) = self.environment.first_set(&endpoints) {
            provider = provider.with_endpoint(endpoint.trim_end_matches('/'));
        }
        if self.environment.is_enabled("AWS_IMDSV1_FALLBACK") {
            provider = provider.with_imdsv1_fallback();
        }
        let context = platform::for_metadata(self.context);
        let result = query_provider(&provider, &context, "the role of this instance");
        result
            .inspect_err(|reason| tracing::debug!(%reason, "the instance has no role"))
            .ok()?
    }
}

fn static_keys(
    id: Option<&str>,
    secret: Option<&str>,
    token: Option<&str>,
    source: &str,
) -> LookupResult<Credential> {
    match (id, secret) {
        (Some(id), Some(secret)) => Ok(Some(Identity {
            credential: Credential {
                access_key_id: id.trim().to_owned(),
                secret_access_key: secret.trim().to_owned(),
                session_token: token.map(|token| token.trim().to_owned()),
                expires_in: None,
            },
            source: source.to_owned(),
        })),
        (None, None) => Ok(None),
        (Some(_), None) | (None, Some(_)) => Err(format!(
            "{source}: set both the access key ID and the secret access key, or neither"
        )),
    }
}

fn export_hint(profile: &str) -> String {
    format!(
        "use another profile with `credential_process = aws configure export-credentials --profile {profile}`"
    )
}
