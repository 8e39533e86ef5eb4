//! Folders in buckets, by the part of S3's protocol that Google Cloud Storage speaks too.

mod aws;
mod aws_credentials;
mod aws_profiles;
mod credentials;
mod google;
pub(crate) mod listing;
mod platform;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, Once, PoisonError};

use ureq::Body;
use ureq::http::{Method, Response};

use crate::address::{Cloud, encoded, encoded_path, relative_name};
use crate::client::{self, Client, header_text, is_answer, is_denial, read_body, status_failure};
use crate::error::Failure;
use crate::retry::{Attempts, MAX_ATTEMPTS};
use crate::transfer::Range;
use crate::{Environment, RemoteFile, StoreError};
use aws::Aws;
use google::Google;
use listing::{ErrorBody, Page};

pub(crate) use aws::BucketUrl;

/// A page has 1,000 keys of up to 1 KiB, each byte of which may be escaped as six.
const MAX_PAGE_BYTES: u64 = 16 << 20;
/// 20 million files, more than all of ImageNet, whose names take some GB of memory.
const MAX_PAGES: usize = 20_000;
const MAX_ERROR_BYTES: u64 = 64 << 10;
/// S3's errors about credentials that have the status 400.
const CREDENTIAL_ERRORS: [&str; 3] = ["ExpiredToken", "InvalidToken", "TokenRefreshRequired"];

/// A folder in a bucket.
pub(crate) struct Bucket {
    client: Client,
    service: Service,
    name: String,
    /// Of the keys in the folder: empty, or with a slash at its end.
    prefix: String,
    /// Keys with `//` or `/./`, which no path can have, by the names that they were given.
    irregular_keys: Mutex<HashMap<String, String>>,
    searched_irregular_keys: Once,
}

enum Service {
    Aws(Box<Aws>),
    Google(Box<Google>),
}

impl Bucket {
    pub(crate) fn new(
        cloud: Cloud,
        name: &str,
        folder: &str,
        environment: &Environment,
    ) -> Result<Self, Failure> {
        match cloud {
            Cloud::Aws => Ok(Self::on_aws(Aws::new(environment)?, name, folder)),
            Cloud::Google => {
                let client = Client::new(environment, None)?;
                let service = Service::Google(Box::new(Google::new(environment, &client)?));
                Ok(Self::with_service(client, service, name, folder))
            }
        }
    }

    pub(crate) fn from_url(url: &BucketUrl, environment: &Environment) -> Result<Self, Failure> {
        let aws = Aws::new(environment)?.at(url);
        Ok(Self::on_aws(aws, &url.bucket, &url.folder))
    }

    fn on_aws(aws: Aws, name: &str, folder: &str) -> Self {
        let client = aws.client.clone();
        Self::with_service(client, Service::Aws(Box::new(aws)), name, folder)
    }

    fn with_service(client: Client, service: Service, name: &str, folder: &str) -> Self {
        Self {
            client,
            service,
            name: name.to_owned(),
            prefix: match folder {
                "" => String::new(),
                _ => format!("{folder}/"),
            },
            irregular_keys: Mutex::default(),
            searched_irregular_keys: Once::new(),
        }
    }

    pub(crate) fn address(&self) -> String {
        let scheme = match self.service {
            Service::Aws(_) => "s3",
            Service::Google(_) => "gs",
        };
        format!(
            "{scheme}://{}/{}",
            self.name,
            self.prefix.replace('?', "%3F")
        )
    }

    pub(crate) fn get(&self, name: &str, range: Range) -> Result<Response<Body>, Failure> {
        let key = self.irregular_key(name);
        let key = key.unwrap_or_else(|| format!("{}{name}", self.prefix));
        self.send(&format!("/{}", encoded_path(&key)), range)
    }

    /// Whether a name stands for an irregular key. The first call lists the folder to find out.
    pub(crate) fn find_irregular_key(&self, name: &str) -> bool {
        // Without a listing the file stays missing, which the caller reports.
        self.searched_irregular_keys
            .call_once(|| drop(self.list("", None)));
        self.irregular_key(name).is_some()
    }

    fn irregular_key(&self, name: &str) -> Option<String> {
        let keys = self
            .irregular_keys
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        keys.get(name).cloned()
    }

    /// The files whose names begin with `start`: all, or those on the first `pages`.
    pub(crate) fn list(
        &self,
        start: &str,
        pages: Option<usize>,
    ) -> Result<Vec<RemoteFile>, StoreError> {
        let address = self.address();
        let refused = |reason: String| Failure::Refused(reason).at(&address, 1);
        let mut files = BTreeMap::new();
        let mut token = None;
        for number in 1..=MAX_PAGES {
            let page =
                Attempts::new(&address, MAX_ATTEMPTS).run(|| self.page(start, token.as_deref()))?;
            for (key, bytes, version) in page.objects {
                self.insert(&mut files, key, bytes, version);
            }
            if page.next.is_none() || pages == Some(number) {
                return Ok(files.into_values().collect());
            }
            if page.next == token {
                return Err(refused("its listing repeats a page".to_owned()));
            }
            token = page.next;
        }
        Err(refused(format!(
            "its listing has more than {MAX_PAGES} pages; name a folder with fewer files"
        )))
    }

    fn page(&self, start: &str, token: Option<&str>) -> Result<Page, Failure> {
        let token = token.map(|token| format!("continuation-token={}&", encoded(token)));
        let prefix = encoded(&format!("{}{start}", self.prefix));
        let query = format!("?{}list-type=2&prefix={prefix}", token.unwrap_or_default());
        let mut response = self.send(&query, Range::ALL)?;
        Page::parse(&read_body(response.body_mut(), MAX_PAGE_BYTES)?).map_err(Failure::Refused)
    }

    fn insert(
        &self,
        files: &mut BTreeMap<String, RemoteFile>,
        key: String,
        bytes: u64,
        version: Option<String>,
    ) {
        // Consoles mark folders by keys that end with a slash.
        let Some(written) = key
            .strip_prefix(&self.prefix)
            .filter(|_| !key.ends_with('/'))
        else {
            return;
        };
        let Ok(name) = relative_name(written.trim_start_matches('/')) else {
            tracing::warn!(
                bucket = self.name,
                ?key,
                "a key that leads out of its folder is skipped"
            );
            return;
        };
        let is_regular = name == written;
        if files.contains_key(&name) {
            tracing::warn!(
                bucket = self.name,
                ?name,
                "of two keys that are the same path, one is skipped"
            );
            if !is_regular {
                return;
            }
        }
        let mut keys = self
            .irregular_keys
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        match is_regular {
            true => keys.remove(&name),
            false => keys.insert(name.clone(), key),
        };
        files.insert(
            name.clone(),
            RemoteFile {
                name,
                bytes: Some(bytes),
                version,
            },
        );
    }

    /// A signed request for `target`, which follows the address of the bucket. It is sent once more
    /// if the bucket is in another region, and once more with credentials that were loaded again.
    fn send(&self, target: &str, range: Range) -> Result<Response<Body>, Failure> {
        let (mut has_moved, mut has_reloaded) = (false, false);
        loop {
            let unsigned = |bucket: String| {
                client::request(Method::GET, &format!("{bucket}{target}"), range, None)
            };
            let (request, region) = match &self.service {
                Service::Aws(aws) => {
                    let region = aws.region();
                    (
                        aws.sign(unsigned(aws.url(&self.name, &region))?, &region)?,
                        Some(region),
                    )
                }
                Service::Google(google) => (google.sign(unsigned(google.url(&self.name))?)?, None),
            };
            let mut response = self.client.send(request)?;
            let status = response.status();
            if is_answer(status) {
                return Ok(response);
            }
            let body = read_body(response.body_mut(), MAX_ERROR_BYTES).unwrap_or_default();
            let error = ErrorBody::parse(&body);
            let named = header_text(response.headers(), "x-amz-bucket-region");
            if let (Service::Aws(aws), Some(named)) =
                (&self.service, named.or(error.region.as_deref()))
                && !has_moved
                && region.as_deref() != Some(named)
            {
                aws.move_to(named);
                has_moved = true;
                continue;
            }
            let code = error.code.as_deref();
            if !is_denial(status) && !code.is_some_and(|code| CREDENTIAL_ERRORS.contains(&code)) {
                return Err(status_failure(&response, code));
            }
            if has_reloaded {
                let code = code.unwrap_or(status.as_str());
                let advice = match &self.service {
                    Service::Aws(aws) => aws.advice(),
                    Service::Google(google) => google.advice(),
                };
                return Err(Failure::Forbidden(format!(
                    "the answer is {code}; {advice}"
                )));
            }
            match &self.service {
                Service::Aws(aws) => aws.credentials.expire(),
                Service::Google(google) => google.credentials.expire(),
            }
            has_reloaded = true;
        }
    }
}
