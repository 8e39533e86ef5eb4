//! Folders on web servers: redirects, presigned queries, and which host gets which credential.

use std::sync::OnceLock;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ureq::Body;
use ureq::http::{Method, Response};
use url::{Position, Url};

use crate::Environment;
use crate::address::{decoded, encoded_path, relative_name, split_last};
use crate::bucket::{Bucket, BucketUrl};
use crate::client::{self, Client, header_text, is_answer, is_denial, status_failure};
use crate::error::Failure;
use crate::hub::HubToken;
use crate::transfer::Range;

/// A renamed repository on a mirror of the Hub takes three.
const MAX_REDIRECTS: usize = 10;
/// Parameters of signatures that are valid for one file: S3's and Google's, new and old.
const FILE_SIGNATURES: [&str; 4] = [
    "x-amz-signature",
    "awsaccesskeyid",
    "x-goog-signature",
    "googleaccessid",
];

/// Follows redirects, and decides anew for each host what it may see.
pub(crate) struct Browser {
    pub(crate) client: Client,
    hub: HubToken,
}

impl Browser {
    pub(crate) fn new(environment: &Environment) -> Result<Self, Failure> {
        Ok(Self {
            client: Client::new(environment, None)?,
            hub: HubToken::new(environment),
        })
    }

    /// The answer at the end of the redirects, or the first redirect that `is_final`, with the
    /// address that gave it.
    pub(crate) fn follow(
        &self,
        method: &Method,
        first: &Url,
        range: Range,
        is_final: impl Fn(&Response<Body>) -> bool,
    ) -> Result<(Url, Response<Body>), Failure> {
        let mut url = first.clone();
        for _ in 0..=MAX_REDIRECTS {
            let password = basic_authorization(first).filter(|_| url.origin() == first.origin());
            let authorization = password.or_else(|| self.hub.authorization(&url));
            let target = &url[Position::BeforeHost..Position::AfterQuery];
            let target = format!("{}://{target}", url.scheme());
            let request =
                client::request(method.clone(), &target, range, authorization.as_deref())?;
            let response = self.client.send(request)?;
            let status = response.status();
            if is_answer(status) || (status.is_redirection() && is_final(&response)) {
                return Ok((url, response));
            }
            if is_denial(status) {
                let advice = self.advice(&url, first, &response);
                return Err(Failure::Forbidden(format!(
                    "the answer is {status}; {advice}"
                )));
            }
            match header_text(response.headers(), "location").filter(|_| status.is_redirection()) {
                Some(location) => url = redirect(&url, location)?,
                None => return Err(status_failure(&response, None)),
            }
        }
        let reason = format!("it is redirected more than {MAX_REDIRECTS} times");
        Err(Failure::Refused(reason))
    }

    fn advice(&self, url: &Url, first: &Url, response: &Response<Body>) -> String {
        if self.hub.is_hub(url) {
            return self.hub.advice(response.headers());
        }
        let advice = match (first.query(), basic_authorization(first)) {
            (Some(_), _) => "if the address is presigned, it may have expired: sign it again",
            (None, Some(_)) => "check the user and the password in the address",
            (None, None) => {
                "check the address; a private file needs a presigned one, s3:// or gs://"
            }
        };
        advice.to_owned()
    }
}

fn redirect(from: &Url, location: &str) -> Result<Url, Failure> {
    let is_safe = |to: &Url| to.scheme() == "https" || to.scheme() == from.scheme();
    let to = from.join(location).ok().filter(is_safe);
    to.ok_or_else(|| Failure::Refused("it is redirected to an address without https".to_owned()))
}

fn basic_authorization(url: &Url) -> Option<String> {
    let (user, password) = (url.username(), url.password().unwrap_or_default());
    let pair = format!("{}:{}", decoded(user), decoded(password));
    (pair != ":").then(|| format!("Basic {}", BASE64_STANDARD.encode(pair)))
}

/// A folder on a web server.
pub(crate) struct WebFolder {
    browser: Browser,
    /// With the query that is valid for all its files.
    folder: Url,
    /// The file that the address named, and that address: a signature covers its exact spelling.
    file: Option<(String, Url)>,
    /// The same folder as a part of a bucket, which is tried with credentials after a denial.
    in_bucket: Option<(BucketUrl, Environment)>,
    /// Set once the bucket has answered.
    bucket: OnceLock<Bucket>,
}

impl WebFolder {
    /// The folder at `url`, or the one around it if it `is_file`.
    pub(crate) fn new(url: Url, is_file: bool, environment: &Environment) -> Result<Self, Failure> {
        let mut folder = url.clone();
        let mut file = None;
        if is_file {
            let (parent, name) = split_last(url.path());
            folder.set_path(parent);
            if has_file_signature(&url) {
                folder.set_query(None);
            }
            file = relative_name(&decoded(name))
                .ok()
                .map(|name| (name, url.clone()));
        }
        let is_bare = url.query().is_none() && basic_authorization(&url).is_none();
        let in_bucket = BucketUrl::parse(&folder, environment).filter(|_| is_bare);
        Ok(Self {
            browser: Browser::new(environment)?,
            in_bucket: in_bucket.map(|bucket| (bucket, environment.clone())),
            bucket: OnceLock::new(),
            folder,
            file,
        })
    }

    /// Not redacted.
    pub(crate) fn address(&self) -> &str {
        self.folder.as_str()
    }

    pub(crate) fn get(&self, name: &str, range: Range) -> Result<Response<Body>, Failure> {
        if let Some(bucket) = self.bucket.get() {
            return bucket.get(name, range);
        }
        let public = self
            .browser
            .follow(&Method::GET, &self.url(name), range, |_| false)
            .map(|(_, response)| response);
        let (Err(Failure::Forbidden(_)), Some((url, environment))) = (&public, &self.in_bucket)
        else {
            return public;
        };
        let Ok(bucket) = Bucket::from_url(url, environment) else {
            return public;
        };
        match bucket.get(name, range) {
            Ok(response) => {
                let _ = self.bucket.set(bucket);
                Ok(response)
            }
            // Credentials that nobody asked for must not turn a denial into another error.
            Err(Failure::Settings(_) | Failure::Refused(_)) => public,
            Err(failure) => Err(failure),
        }
    }

    fn url(&self, name: &str) -> Url {
        if let Some((_, url)) = self.file.as_ref().filter(|(file, _)| file == name) {
            return url.clone();
        }
        let mut url = self.folder.clone();
        let folder = self.folder.path().trim_end_matches('/');
        url.set_path(&format!("{folder}/{}", encoded_path(name)));
        url
    }
}

/// Other queries go with every file of the folder: `?download=true`, or the token of a container.
fn has_file_signature(url: &Url) -> bool {
    url.query_pairs().any(|(name, value)| {
        // Azure's signed resource is a blob.
        FILE_SIGNATURES.contains(&&*name.to_lowercase()) || (name == "sr" && value.starts_with('b'))
    })
}
