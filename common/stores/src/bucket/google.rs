//! Endpoint selection and request signing for Google Cloud Storage, with application default
//! credentials.

use reqsign_core::Context;
use reqsign_google::{
    Credential, FileCredentialProvider, RequestSigner, StaticCredentialProvider,
    TokenCredentialProvider, VmMetadataCredentialProvider,
};
use ureq::http::{HeaderValue, Request};

use super::aws::parse_endpoint;
use super::credentials::{self, CredentialCache, LookupResult, query_provider};
use super::platform;
use crate::Environment;
use crate::client::Client;
use crate::error::AttemptError;

const ENDPOINT: &str = "https://storage.googleapis.com";
const SKIP_SIGNATURE: &str = "GOOGLE_SKIP_SIGNATURE";
/// Names the project that pays for requests, as in Google's own libraries.
const BILLING_PROJECT: &str = "GOOGLE_CLOUD_QUOTA_PROJECT";
/// The error code of a Requester Pays bucket for a request without a project.
pub(super) const NO_BILLING_PROJECT: &str = "UserProjectMissing";
/// Describes the credentials that the metadata service of a VM provides.
const INSTANCE_ACCOUNT: &str = "the service account of this instance";
/// Each of these variables names a credentials file of any type.
const FILE_VARIABLES: [&str; 3] = [
    "GOOGLE_SERVICE_ACCOUNT",
    "GOOGLE_SERVICE_ACCOUNT_PATH",
    "GOOGLE_APPLICATION_CREDENTIALS",
];

pub(super) struct Google {
    environment: Environment,
    context: Context,
    endpoint: String,
    /// Reused, because it caches the token obtained for a service account key.
    signer: RequestSigner,
    pub(super) credentials: CredentialCache<Credential>,
}

pub(super) fn billing_project_error() -> AttemptError {
    AttemptError::Settings(format!(
        "a billing project is required for this bucket; log in to Google Cloud, and set \
         {BILLING_PROJECT} to the id of the project to bill"
    ))
}

impl Google {
    pub(super) fn new(environment: &Environment, client: &Client) -> Result<Self, AttemptError> {
        let endpoint = match environment.first_set(&["GOOGLE_BASE_URL", "STORAGE_EMULATOR_HOST"]) {
            Some(host) if !host.contains("://") => parse_endpoint(&format!("http://{host}"))?,
            endpoint => parse_endpoint(endpoint.unwrap_or(ENDPOINT))?,
        };
        Ok(Self {
            environment: environment.clone(),
            context: platform::context(environment, client),
            endpoint,
            signer: RequestSigner::new("storage"),
            credentials: CredentialCache::new(),
        })
    }

    /// The bucket's URL, without a trailing slash.
    pub(super) fn url(&self, bucket: &str) -> String {
        format!("{}/{bucket}", self.endpoint)
    }

    /// Signs the request. Without credentials it stays anonymous, which a public bucket accepts.
    pub(super) fn sign(&self, mut request: Request<()>) -> Result<Request<()>, AttemptError> {
        if self.environment.is_enabled(SKIP_SIGNATURE) {
            return Ok(request);
        }
        let hint = |reason| {
            format!("{reason}. If the bucket is public, set {SKIP_SIGNATURE}=true instead")
        };
        match self
            .credentials
            .get(|| self.find_credentials().map_err(hint))?
        {
            Some(credential) => {
                if let Some(project) = self.environment.get(BILLING_PROJECT) {
                    let project = HeaderValue::try_from(project.trim());
                    let project = project.map_err(|_| billing_project_error())?;
                    request.headers_mut().insert("x-goog-user-project", project);
                }
                credentials::sign(&self.signer, &self.context, request, &credential)
            }
            None => Ok(request),
        }
    }

    /// Tries, in order: a token or key in a variable, a file named by a variable, gcloud's login,
    /// and the instance's service account.
    fn find_credentials(&self) -> LookupResult<Credential> {
        let (environment, context) = (&self.environment, &self.context);
        if let Some(token) = environment.get("GOOGLE_BEARER_TOKEN") {
            return query_provider(
                &TokenCredentialProvider::new(token),
                context,
                "GOOGLE_BEARER_TOKEN",
            );
        }
        if let Some(json) = environment.get("GOOGLE_SERVICE_ACCOUNT_KEY") {
            let provider = StaticCredentialProvider::new(json);
            return query_provider(&provider, context, "GOOGLE_SERVICE_ACCOUNT_KEY");
        }
        let gcloud = environment
            .path("CLOUDSDK_CONFIG")
            .or(environment.in_home(".config/gcloud"));
        let login = gcloud.map(|folder| folder.join("application_default_credentials.json"));
        let configured = FILE_VARIABLES
            .iter()
            .find_map(|variable| environment.path(variable));
        if let Some(path) = configured.or(login.filter(|path| path.is_file())) {
            let provider = FileCredentialProvider::new(path.to_string_lossy());
            return query_provider(&provider, context, &format!("{path:?}"));
        }
        if environment.is_enabled("NO_GCE_CHECK") {
            return Ok(None);
        }
        let (provider, context) = (
            VmMetadataCredentialProvider::new(),
            platform::for_metadata(context),
        );
        // A failure is not an error, since this machine may not be in Google Cloud at all.
        query_provider(&provider, &context, INSTANCE_ACCOUNT).or_else(|reason| {
            tracing::debug!(%reason, "the instance has no service account");
            Ok(None)
        })
    }

    pub(super) fn access_denied_hint(&self, is_read: bool) -> String {
        let mut hint = self.permission_hint(is_read);
        // A VM's access scopes limit its token, whatever roles the account has.
        if self.credentials.source().as_deref() == Some(INSTANCE_ACCOUNT) {
            hint += match is_read {
                true => ". The VM also needs the access scope storage-ro or cloud-platform",
                false => {
                    ". The VM also needs the access scope storage-rw or cloud-platform, since the \
                     default scopes only allow reading"
                }
            };
        }
        if self.environment.get(BILLING_PROJECT).is_none() {
            return hint;
        }
        format!(
            "{hint}. Because {BILLING_PROJECT} is set, the credentials also need the permission \
             serviceusage.services.use in that project"
        )
    }

    fn permission_hint(&self, is_read: bool) -> String {
        match self.credentials.source() {
            Some(source) if !is_read => format!("the credentials of {source} must be valid and allow storage.objects.create and storage.objects.delete"),
            Some(source) => format!(
                "the credentials of {source} must be valid and allow storage.objects.get and \
                 storage.objects.list. If the bucket is public, set {SKIP_SIGNATURE}=true"
            ),
            None if self.environment.is_enabled(SKIP_SIGNATURE) => {
                format!("the bucket is not public: unset {SKIP_SIGNATURE}")
            }
            None => "the bucket is not public, and this machine has no credentials: run `gcloud auth application-default login`, or set GOOGLE_APPLICATION_CREDENTIALS".to_owned(),
        }
    }
}
