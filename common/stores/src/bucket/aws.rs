//! Endpoint and region selection and request signing for S3 and compatible stores.

use std::sync::{Mutex, PoisonError};

use reqsign_aws_v4::{Credential, RequestSigner};
use reqsign_core::Context;
use ureq::http::{HeaderValue, Request};
use url::Url;

use super::aws_credentials::CredentialChain;
use super::aws_profiles::Profiles;
use super::credentials::{self, CredentialCache};
use super::platform;
use crate::Environment;
use crate::address::{is_safe_name, url_decode};
use crate::client::Client;
use crate::error::AttemptError;

/// Used for the first request if no region is configured. The response names the correct region.
const DEFAULT_REGION: &str = "us-east-1";
const ENDPOINT_VARIABLES: [&str; 3] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
const SKIP_SIGNATURE: &str = "AWS_SKIP_SIGNATURE";

pub(super) struct Aws {
    environment: Environment,
    context: Context,
    pub(super) client: Client,
    /// A custom endpoint, or `None` for AWS itself.
    endpoint: Option<String>,
    /// From `AWS_VIRTUAL_HOSTED_STYLE_REQUEST`: the bucket is part of the host name rather than the
    /// path. A custom endpoint is then expected to include the bucket already.
    is_virtual_hosted: bool,
    /// The profile's `addressing_style` asks to prepend the bucket to the endpoint's host.
    prepends_bucket: bool,
    /// The region in which roles are assumed, regardless of the bucket's region.
    configured_region: String,
    bucket_region: Mutex<String>,
    pub(super) credentials: CredentialCache<Credential>,
}

impl Aws {
    pub(super) fn new(environment: &Environment) -> Result<Self, AttemptError> {
        let profiles = Profiles::load(environment).map_err(AttemptError::Settings)?;
        let region = environment.first_set(&["AWS_REGION", "AWS_DEFAULT_REGION"]);
        let region = region
            .or(profiles.get(&profiles.selected, "region"))
            .unwrap_or(DEFAULT_REGION);
        if !is_safe_name(region) {
            let reason =
                format!("{region:?} is not a valid region; use a name like {DEFAULT_REGION}");
            return Err(AttemptError::Settings(reason));
        }
        let endpoint = environment
            .first_set(&ENDPOINT_VARIABLES)
            .or(profiles.s3_setting("endpoint_url"));
        let style = profiles.s3_setting("addressing_style").unwrap_or_default();
        // `AWS_CA_BUNDLE`, which `Client` reads itself, overrides the profile's bundle.
        let bundle = profiles.get(&profiles.selected, "ca_bundle");
        let bundle = bundle.filter(|_| environment.get("AWS_CA_BUNDLE").is_none());
        let bundle = bundle.map(|path| environment.expand_home(path));
        let client = Client::new(environment, bundle)?;
        Ok(Self {
            environment: environment.clone(),
            context: platform::context(environment, &client),
            client,
            endpoint: endpoint.map(parse_endpoint).transpose()?,
            is_virtual_hosted: environment.is_enabled("AWS_VIRTUAL_HOSTED_STYLE_REQUEST"),
            prepends_bucket: style.trim_matches(['"', '\'']).starts_with("virtual"),
            configured_region: region.to_owned(),
            bucket_region: Mutex::new(region.to_owned()),
            credentials: CredentialCache::new(),
        })
    }

    /// Uses the endpoint and region of `url` instead of the configured ones.
    pub(super) fn with_url(self, url: &BucketUrl) -> Self {
        if let Some(region) = &url.region {
            self.set_region(region);
        }
        Self {
            endpoint: url.endpoint.clone(),
            is_virtual_hosted: false,
            prepends_bucket: false,
            ..self
        }
    }

    pub(super) fn region(&self) -> String {
        self.bucket_region
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub(super) fn set_region(&self, region: &str) {
        if is_safe_name(region) {
            *self
                .bucket_region
                .lock()
                .unwrap_or_else(PoisonError::into_inner) = region.to_owned();
        }
    }

    /// The bucket's URL, without a trailing slash.
    pub(super) fn url(&self, bucket: &str, region: &str) -> String {
        let suffix = if region.starts_with("cn-") { ".cn" } else { "" };
        let host = format!("s3.{region}.amazonaws.com{suffix}");
        match (&self.endpoint, self.is_virtual_hosted) {
            (Some(endpoint), true) => endpoint.clone(),
            (Some(endpoint), false) => match virtual_host(endpoint, bucket) {
                Some(url) if self.prepends_bucket => url,
                Some(_) | None => format!("{endpoint}/{bucket}"),
            },
            (None, true) => format!("https://{bucket}.{host}"),
            (None, false) => format!("https://{host}/{bucket}"),
        }
    }

    /// Signs the request. Without credentials it stays anonymous, which a public bucket accepts.
    pub(super) fn sign(
        &self,
        mut request: Request<()>,
        region: &str,
    ) -> Result<Request<()>, AttemptError> {
        if self.environment.is_enabled(SKIP_SIGNATURE) {
            return Ok(request);
        }
        let credential_chain = || {
            let credential_chain = CredentialChain {
                environment: &self.environment,
                context: &self.context,
                profiles: Profiles::load(&self.environment)?,
                sts_region: &self.configured_region,
            };
            let hint = |reason| {
                format!("{reason}. If the bucket is public, set {SKIP_SIGNATURE}=true instead")
            };
            credential_chain.resolve().map_err(hint)
        };
        let Some(credential) = self.credentials.get(credential_chain)? else {
            return Ok(request);
        };
        if self.environment.is_enabled("AWS_REQUEST_PAYER")
            || self.environment.get("AWS_REQUEST_PAYER") == Some("requester")
        {
            let payer = HeaderValue::from_static("requester");
            request.headers_mut().insert("x-amz-request-payer", payer);
        }
        credentials::sign(
            &RequestSigner::new("s3", region),
            &self.context,
            request,
            &credential,
        )
    }

    /// What to check after the bucket has denied a read or a write.
    pub(super) fn access_denied_hint(&self, is_read: bool) -> String {
        match self.credentials.source() {
            Some(source) if !is_read => format!("the credentials of {source} must be valid and allow s3:PutObject and s3:DeleteObject"),
            Some(source) => format!(
                "the credentials of {source} must be valid and allow s3:GetObject and \
                 s3:ListBucket. If the bucket is public, set {SKIP_SIGNATURE}=true"
            ),
            None if self.environment.is_enabled(SKIP_SIGNATURE) => {
                format!("the bucket is not public: unset {SKIP_SIGNATURE}")
            }
            None => "the bucket is not public, and this machine has no credentials: run `aws configure`, or set AWS_PROFILE or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".to_owned(),
        }
    }
}

/// Prepends the bucket to the endpoint's host. `None` if the endpoint is an IP address, or no
/// wildcard certificate can cover the bucket's name.
fn virtual_host(endpoint: &str, bucket: &str) -> Option<String> {
    let is_label = bucket
        .bytes()
        .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    let has_domain = Url::parse(endpoint).ok()?.domain().is_some();
    (is_label && has_domain).then(|| endpoint.replacen("://", &format!("://{bucket}."), 1))
}

pub(super) fn parse_endpoint(endpoint: &str) -> Result<String, AttemptError> {
    let is_usable = |url: &Url| {
        ["http", "https"].contains(&url.scheme())
            && url.query().is_none()
            && !url.authority().contains('@')
    };
    match Url::parse(endpoint).ok().filter(is_usable) {
        Some(url) => Ok(url.as_str().trim_end_matches('/').to_owned()),
        None => Err(AttemptError::Settings(format!(
            "the endpoint {:?} is not of the form https://HOST[:PORT]",
            crate::redacted(endpoint)
        ))),
    }
}

/// A bucket and folder parsed from an HTTP(S) URL.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BucketUrl {
    /// A custom endpoint, or `None` for AWS itself.
    endpoint: Option<String>,
    region: Option<String>,
    pub(super) bucket: String,
    pub(super) folder: String,
}

impl BucketUrl {
    /// Recognizes S3, Cloudflare R2 and the endpoint configured in the environment. Requests to
    /// other hosts are never signed. The forms are, in order:
    /// - `CONFIGURED_ENDPOINT/BUCKET/FOLDER`
    /// - `https://R2_HOST/BUCKET/FOLDER`
    /// - `https://s3[.REGION].amazonaws.com/BUCKET/FOLDER`
    /// - `https://BUCKET.s3[.REGION].amazonaws.com/FOLDER`
    pub(crate) fn parse(url: &Url, environment: &Environment) -> Option<Self> {
        let (host, path) = (url.host_str()?, url_decode(url.path().trim_matches('/')));
        // The bucket and folder, for the forms that have the bucket in the path.
        let path_style = path.split_once('/').unwrap_or((&path, ""));
        let origin = Some(url.origin().ascii_serialization());
        let configured = environment
            .first_set(&ENDPOINT_VARIABLES)
            .map(parse_endpoint);
        let (endpoint, region, (bucket, folder)) = if configured.and_then(Result::ok) == origin {
            (origin, None, path_style)
        } else if url.scheme() != "https" {
            return None;
        } else if host.ends_with(".r2.cloudflarestorage.com") {
            // R2 has no regions, and expects this name in signatures.
            (origin, Some("auto"), path_style)
        } else {
            // What remains is `s3` or `BUCKET.s3`, optionally followed by `.REGION`.
            let service = host.strip_suffix(".amazonaws.com")?;
            let (service, region) = match service.rsplit_once('.') {
                Some((service, region)) if region != "s3" => (service, Some(region)),
                Some(_) | None => (service, None),
            };
            match service {
                "s3" => (None, region, path_style),
                _ => (None, region, (service.strip_suffix(".s3")?, &*path)),
            }
        };
        is_safe_name(bucket).then(|| Self {
            endpoint,
            region: region.map(str::to_owned),
            bucket: bucket.to_owned(),
            folder: folder.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn virtual_addressing_style_puts_the_bucket_before_the_host() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().display().to_string();
        let environment = Environment::from_variables([("AWS_CONFIG_FILE".to_owned(), path)]);
        for (style, host, bucket, expected) in [
            ("virtual", "s3.test:9000", "photos", "photos.s3.test:9000"),
            ("virtual", "s3.test", "my.photos", "s3.test/my.photos"),
            ("virtual", "127.0.0.1", "photos", "127.0.0.1/photos"),
            ("'virtual' # needed", "s3.test", "photos", "photos.s3.test"),
            ("path", "s3.test", "photos", "s3.test/photos"),
        ] {
            let text = format!(
                "[default]\nendpoint_url = https://{host}\ns3 =\n  addressing_style = {style}\n"
            );
            std::fs::write(&file, text).unwrap();
            let aws = Aws::new(&environment).unwrap();
            assert_eq!(aws.url(bucket, "auto"), format!("https://{expected}"));
        }
    }

    #[test]
    fn only_known_bucket_hosts_are_recognized() {
        let parse = |host: &str, path: &str| {
            let url = Url::parse(&format!("https://{host}/{path}")).unwrap();
            let url = BucketUrl::parse(&url, &Environment::from_variables([]))?;
            Some(format!(
                "{} {} {}",
                url.region.unwrap_or_default(),
                url.bucket,
                url.folder
            ))
        };
        for (host, path, expected) in [
            ("s3.amazonaws.com", "photos/a/b", " photos a/b"),
            ("s3.eu-west-1.amazonaws.com", "photos", "eu-west-1 photos "),
            ("my.photos.s3.amazonaws.com", "a%20b", " my.photos a b"),
            (
                "photos.s3.eu-west-1.amazonaws.com",
                "a/",
                "eu-west-1 photos a",
            ),
            (
                "account.r2.cloudflarestorage.com",
                "photos/a",
                "auto photos a",
            ),
        ] {
            assert_eq!(parse(host, path).as_deref(), Some(expected), "{host}");
        }
        for host in [
            "example.com",
            "s3.amazonaws.com.example",
            "x.compute.amazonaws.com",
        ] {
            assert_eq!(parse(host, "photos/a"), None, "{host}");
        }
    }
}
