//! Google Cloud Storage: endpoint and application default credentials.

use reqsign_core::Context;
use reqsign_google::{
    Credential, FileCredentialProvider, RequestSigner, StaticCredentialProvider,
    TokenCredentialProvider, VmMetadataCredentialProvider,
};
use ureq::http::Request;

use super::aws::checked_endpoint;
use super::credentials::{self, Credentials, Found, provide};
use super::platform;
use crate::Environment;
use crate::client::Client;
use crate::error::Failure;

const ENDPOINT: &str = "https://storage.googleapis.com";
const SKIP_SIGNATURE: &str = "GOOGLE_SKIP_SIGNATURE";
/// Each names a file with credentials of any type.
const FILE_VARIABLES: [&str; 3] = [
    "GOOGLE_SERVICE_ACCOUNT",
    "GOOGLE_SERVICE_ACCOUNT_PATH",
    "GOOGLE_APPLICATION_CREDENTIALS",
];

pub(super) struct Google {
    environment: Environment,
    context: Context,
    endpoint: String,
    /// It keeps the token that it gets for the key of a service account.
    signer: RequestSigner,
    pub(super) credentials: Credentials<Credential>,
}

impl Google {
    pub(super) fn new(environment: &Environment, client: &Client) -> Result<Self, Failure> {
        let endpoint = match environment.first(&["GOOGLE_BASE_URL", "STORAGE_EMULATOR_HOST"]) {
            Some(host) if !host.contains("://") => checked_endpoint(&format!("http://{host}"))?,
            endpoint => checked_endpoint(endpoint.unwrap_or(ENDPOINT))?,
        };
        Ok(Self {
            environment: environment.clone(),
            context: platform::context(environment, client),
            endpoint,
            signer: RequestSigner::new("storage"),
            credentials: Credentials::new(),
        })
    }

    /// The address of a bucket, without a slash at its end.
    pub(super) fn url(&self, bucket: &str) -> String {
        format!("{}/{bucket}", self.endpoint)
    }

    /// Leaves the request anonymous if there are no credentials, which a public bucket accepts.
    pub(super) fn sign(&self, request: Request<()>) -> Result<Request<()>, Failure> {
        if self.environment.is_on(SKIP_SIGNATURE) {
            return Ok(request);
        }
        let hint = |reason| format!("{reason} (a public bucket needs only {SKIP_SIGNATURE}=true)");
        match self.credentials.get(|| self.search().map_err(hint))? {
            Some(credential) => {
                credentials::sign(&self.signer, &self.context, request, &credential)
            }
            None => Ok(request),
        }
    }

    fn search(&self) -> Found<Credential> {
        let (environment, context) = (&self.environment, &self.context);
        if let Some(token) = environment.get("GOOGLE_BEARER_TOKEN") {
            return provide(
                &TokenCredentialProvider::new(token),
                context,
                "GOOGLE_BEARER_TOKEN",
            );
        }
        if let Some(json) = environment.get("GOOGLE_SERVICE_ACCOUNT_KEY") {
            let provider = StaticCredentialProvider::new(json);
            return provide(&provider, context, "GOOGLE_SERVICE_ACCOUNT_KEY");
        }
        let gcloud = environment
            .path("CLOUDSDK_CONFIG")
            .or(environment.in_home(".config/gcloud"));
        let login = gcloud.map(|folder| folder.join("application_default_credentials.json"));
        let named = FILE_VARIABLES
            .iter()
            .find_map(|variable| environment.path(variable));
        if let Some(path) = named.or(login.filter(|path| path.is_file())) {
            let provider = FileCredentialProvider::new(path.to_string_lossy());
            return provide(&provider, context, &format!("{path:?}"));
        }
        if environment.is_on("NO_GCE_CHECK") {
            return Ok(None);
        }
        let (provider, context) = (
            VmMetadataCredentialProvider::new(),
            platform::for_metadata(context),
        );
        provide(&provider, &context, "the service account of this instance").or_else(|reason| {
            tracing::debug!(%reason, "the instance has no service account");
            Ok(None)
        })
    }

    /// The cure for a denial.
    pub(super) fn advice(&self) -> String {
        match self.credentials.source() {
            Some(source) => format!(
                "the credentials of {source} must be valid and allow storage.objects.get and storage.objects.list; for a public bucket set {SKIP_SIGNATURE}=true"
            ),
            None if self.environment.is_on(SKIP_SIGNATURE) => {
                format!("it is not public: unset {SKIP_SIGNATURE}")
            }
            None => "it is not public, and this machine has no credentials: run `gcloud auth application-default login`, or set GOOGLE_APPLICATION_CREDENTIALS".to_owned(),
        }
    }
}
