//! The search for AWS credentials, in the order of AWS's own tools.
//!
//! reqsign talks to each source. Its default chain is not used: it goes on to the instance's role
//! when a profile fails, and its roles take only keys and SSO as their source.

use reqsign_aws_v4::{
    AssumeRoleCredentialProvider, AssumeRoleWithWebIdentityCredentialProvider, Credential,
    ECSCredentialProvider, IMDSv2CredentialProvider, ProcessCredentialProvider, RequestSigner,
    SSOCredentialProvider, StaticCredentialProvider,
};
use reqsign_core::{Context, Signer};

use super::aws_profiles::Profiles;
use super::credentials::{Found, Identity, provide};
use super::platform;
use crate::Environment;

/// Roles that are assumed one after another. More are a cycle.
const MAX_ROLES: usize = 8;
/// What the owner of a role sees in the audit log, unless the profile names a session.
const SESSION_NAME: &str = "convoy";

/// One search. The files are read anew for each.
pub(super) struct Search<'a> {
    pub(super) environment: &'a Environment,
    pub(super) context: &'a Context,
    pub(super) profiles: Profiles,
    /// Of the service that issues the credentials of roles.
    pub(super) sts_region: &'a str,
}

impl Search<'_> {
    pub(super) fn run(&self) -> Found<Credential> {
        let sources: [&dyn Fn() -> Found<Credential>; 5] = [
            &|| self.variables(),
            &|| self.web_identity_in_variables(),
            &|| self.profile(&self.profiles.selected, 0),
            &|| self.container(),
            &|| Ok(self.instance()),
        ];
        sources
            .iter()
            .find_map(|source| source().transpose())
            .transpose()
    }

    fn variables(&self) -> Found<Credential> {
        let get = |name| self.environment.get(name);
        let token = self.environment.first(&["AWS_SESSION_TOKEN", "AWS_TOKEN"]);
        let source = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
        keys(
            get("AWS_ACCESS_KEY_ID"),
            get("AWS_SECRET_ACCESS_KEY"),
            token,
            source,
        )
    }

    fn web_identity_in_variables(&self) -> Found<Credential> {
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
    ) -> Found<Credential> {
        let provider =
            AssumeRoleWithWebIdentityCredentialProvider::with_config(role.to_owned(), file.into())
                .with_role_session_name(session.unwrap_or(SESSION_NAME).to_owned())
                .with_region(self.sts_region.to_owned())
                .with_regional_sts_endpoint();
        provide(&provider, self.context, source)
    }

    /// `roles` were passed on the way to this profile.
    fn profile(&self, name: &str, roles: usize) -> Found<Credential> {
        let get = |key| self.profiles.get(name, key);
        let source = format!("the AWS profile {name:?}");
        let id = get("aws_access_key_id");
        // As the source of a role, a profile with keys stands for them, so that it can be its own.
        if let Some(role) = get("role_arn").filter(|_| roles == 0 || id.is_none()) {
            return self.role(name, role, roles, &source);
        }
        if get("sso_account_id").or(get("sso_role_name")).is_some() {
            let provider = SSOCredentialProvider::new().with_profile(name);
            return provide(&provider, self.context, &source)
                .map_err(|reason| format!("{reason}; run `aws sso login --profile {name}`"));
        }
        if let Some(command) = get("credential_process").filter(|_| id.is_none()) {
            let provider = ProcessCredentialProvider::new().with_command(command);
            return provide(&provider, self.context, &source);
        }
        if get("login_session").is_some() && id.is_none() {
            return Err(format!(
                "{source} uses `aws login`; {}",
                export_advice(name)
            ));
        }
        keys(
            id,
            get("aws_secret_access_key"),
            get("aws_session_token"),
            &source,
        )
    }

    fn role(&self, name: &str, role: &str, roles: usize, source: &str) -> Found<Credential> {
        let get = |key| self.profiles.get(name, key);
        if roles >= MAX_ROLES {
            return Err(format!("{source}: its source_profile leads in a circle"));
        }
        if get("mfa_serial").is_some() {
            return Err(format!(
                "{source} asks for an MFA code; {}",
                export_advice(name)
            ));
        }
        let session = get("role_session_name");
        if let Some(file) = get("web_identity_token_file") {
            return self.web_identity(role, file, session, source);
        }
        let caller = match (get("source_profile"), get("credential_source")) {
            (Some(profile), None) => self.profile(profile, roles + 1)?,
            (None, Some("Environment")) => self.variables()?,
            (None, Some("EcsContainer")) => self.container()?,
            (None, Some("Ec2InstanceMetadata")) => self.instance(),
            _ => None,
        };
        let Some(Identity { credential, .. }) = caller else {
            return Err(format!(
                "{source} has a role_arn, and needs either a source_profile or a credential_source that has credentials"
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
            let wrong = |_| format!("{source}: duration_seconds is no whole number");
            provider = provider.with_duration_seconds(seconds.parse().map_err(wrong)?);
        }
        provide(&provider, self.context, source)
    }

    /// ECS and EKS name their service in a variable; without one nothing is sent.
    fn container(&self) -> Found<Credential> {
        provide(
            &ECSCredentialProvider::new(),
            self.context,
            "the role of this container",
        )
    }

    fn instance(&self) -> Option<Identity<Credential>> {
        if self.environment.is_on("AWS_EC2_METADATA_DISABLED") {
            return None;
        }
        let mut provider = IMDSv2CredentialProvider::new();
        let endpoints = ["AWS_EC2_METADATA_SERVICE_ENDPOINT", "AWS_METADATA_ENDPOINT"];
        if let Some(endpoint) = self.environment.first(&endpoints) {
            provider = provider.with_endpoint(endpoint.trim_end_matches('/'));
        }
        if self.environment.is_on("AWS_IMDSV1_FALLBACK") {
            provider = provider.with_imdsv1_fallback();
        }
        let context = platform::for_metadata(self.context);
        let found = provide(&provider, &context, "the role of this instance");
        found
            .inspect_err(|reason| tracing::debug!(%reason, "the instance has no role"))
            .ok()?
    }
}

fn keys(
    id: Option<&str>,
    secret: Option<&str>,
    token: Option<&str>,
    source: &str,
) -> Found<Credential> {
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
            "{source}: set both the id of the key and its secret, or neither"
        )),
    }
}

fn export_advice(profile: &str) -> String {
    format!(
        "use another profile with `credential_process = aws configure export-credentials --profile {profile}`"
    )
}
