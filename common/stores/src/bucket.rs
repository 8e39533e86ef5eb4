//! Lists and reads a folder in an S3 or Google Cloud Storage bucket, using the subset of the S3 API
//! that both support.
//!
//! A file's name is its key without the folder's prefix, normalized. A key is *irregular* if
//! normalizing changes it, as for `a//b` or `a/./b`. It can't be derived from the name, so it is
//! remembered from a listing.

mod aws;
mod aws_credentials;
mod aws_profiles;
mod credentials;
mod denials;
mod google;
pub(crate) mod listing;
mod platform;
pub(crate) mod writer;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Mutex, Once, PoisonError};

use ureq::Body;
use ureq::http::{Method, Request, Response, StatusCode};

use crate::address::{Cloud, relative_name, url_encode, url_encode_path};
use crate::client::{
    self, Client, header_text, is_access_denied, is_file_response, read_body, status_failure,
};
use crate::error::AttemptError;
use crate::retry::{MAX_ATTEMPTS, Retrier};
use crate::transfer::Range;
use crate::upload_body::UploadBody;
use crate::{Environment, InjectedOutage, RemoteFile, StoreError};
use aws::Aws;
use denials::CREDENTIAL_ERRORS;
use google::Google;
use listing::{ErrorBody, ListedObject, Page};

pub(crate) use aws::BucketUrl;

/// The size limit of a listing page. A page has 1,000 keys of up to 1 KiB, each byte of which may
/// be escaped as six.
const MAX_PAGE_BYTES: u64 = 16 << 20;
/// The page limit of a listing. It allows 20 million files, more than all of ImageNet. Their names
/// take a few GB of memory.
const MAX_PAGES: usize = 20_000;
/// How many empty listing pages are skipped when looking for one key. Stores return empty pages for
/// ranges of deleted keys.
const MAX_EMPTY_PAGES: usize = 100;
const MAX_ERROR_BYTES: u64 = 64 << 10;
/// How many skipped keys are logged and shown to the user.
const MAX_SKIPPED_KEYS: usize = 3;

/// A folder in a bucket.
pub(crate) struct Bucket {
    client: Client,
    service: Service,
    name: String,
    /// The folder's key prefix: empty, or ending with a slash.
    prefix: String,
    /// Maps normalized file names to their keys, for keys that contain `//` or `/./`.
    irregular_keys: Mutex<HashMap<String, String>>,
    searched_irregular_keys: Once,
    /// The first keys that listings have skipped.
    skipped_keys: Mutex<BTreeSet<String>>,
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
    ) -> Result<Self, AttemptError> {
        match cloud {
            Cloud::Aws => Ok(Self::on_aws(Aws::new(environment)?, name, folder)),
            Cloud::Google => {
                let client = Client::new(environment, None)?;
                let service = Service::Google(Box::new(Google::new(environment, &client)?));
                Ok(Self::with_service(client, service, name, folder))
            }
        }
    }

    pub(crate) fn from_url(
        url: &BucketUrl,
        environment: &Environment,
    ) -> Result<Self, AttemptError> {
        let aws = Aws::new(environment)?.with_url(url);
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
            skipped_keys: Mutex::default(),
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

    pub(crate) fn get(&self, name: &str, range: Range) -> Result<Response<Body>, AttemptError> {
        let key = self.irregular_key(name);
        let key = key.unwrap_or_else(|| format!("{}{name}", self.prefix));
        self.send(&format!("/{}", url_encode_path(&key)), range)
    }

    /// Whether the file `name` has an irregular key. The first call lists the folder to find out.
    pub(crate) fn find_irregular_key(&self, name: &str) -> bool {
        // The listing is done only for its side effect: `insert` records the irregular keys. If it
        // fails, the caller reports the file as missing.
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

    /// Lists the files whose names start with `name_prefix`, reading at most `max_pages` if given.
    pub(crate) fn list(
        &self,
        name_prefix: &str,
        max_pages: Option<usize>,
    ) -> Result<Vec<RemoteFile>, StoreError> {
        self.list_filtered(name_prefix, max_pages, &|_| true)
    }

    /// Like [`Self::list`], with only the objects that pass `filter`.
    pub(crate) fn list_filtered(
        &self,
        name_prefix: &str,
        max_pages: Option<usize>,
        filter: &dyn Fn(&ListedObject) -> bool,
    ) -> Result<Vec<RemoteFile>, StoreError> {
        let address = self.address();
        let invalid_listing =
            |reason: String| AttemptError::InvalidResponse(reason).into_error(&address, 1);
        let mut files = BTreeMap::new();
        let mut token = None;
        for number in 1..=MAX_PAGES {
            let page = Retrier::new(&address, MAX_ATTEMPTS)
                .run(|| self.page(name_prefix, token.as_deref()))?;
            for object in page.objects.into_iter().filter(filter) {
                self.insert(&mut files, object);
            }
            if page.next.is_none() || max_pages == Some(number) {
                return Ok(files.into_values().collect());
            }
            if page.next == token {
                return Err(invalid_listing(
                    "the server returned the same listing page twice".to_owned(),
                ));
            }
            token = page.next;
        }
        Err(invalid_listing(format!(
            "the folder's listing has more than {MAX_PAGES} pages; choose a folder with fewer files"
        )))
    }

    /// The size of the file `name` according to the bucket's listing, if it is listed.
    fn listed_size(&self, name: &str) -> Result<Option<u64>, AttemptError> {
        let key = format!("{}{name}", self.prefix);
        let mut page = self.page(name, None)?;
        // Skip empty pages. The key sorts before all others that start with it, so it can only be
        // on the first page that has any keys.
        for _ in 0..MAX_EMPTY_PAGES {
            match &page.next {
                Some(token) if page.objects.is_empty() => page = self.page(name, Some(token))?,
                Some(_) | None => break,
            }
        }
        let object = page.objects.iter().find(|object| object.key == key);
        Ok(object.map(|object| object.bytes))
    }

    fn page(&self, name_prefix: &str, token: Option<&str>) -> Result<Page, AttemptError> {
        let token = token.map(|token| format!("continuation-token={}&", url_encode(token)));
        let prefix = url_encode(&format!("{}{name_prefix}", self.prefix));
        let query = format!("?{}list-type=2&prefix={prefix}", token.unwrap_or_default());
        let mut response = self.send(&query, Range::ALL)?;
        Page::parse(&read_body(response.body_mut(), MAX_PAGE_BYTES)?)
            .map_err(AttemptError::InvalidResponse)
    }

    /// Adds a listed object to `files`. If two keys normalize to the same name, a regular key wins,
    /// and otherwise the first one.
    fn insert(&self, files: &mut BTreeMap<String, RemoteFile>, object: ListedObject) {
        let key = object.key;
        // Skip the folder markers that web consoles create: keys that end with a slash.
        if key.ends_with('/') {
            return;
        }
        let Some(raw_name) = key.strip_prefix(&self.prefix) else {
            return;
        };
        let Ok(name) = relative_name(raw_name.trim_start_matches('/')) else {
            self.skip(&key);
            return;
        };
        let is_regular = name == raw_name;
        if files.contains_key(&name) {
            if !is_regular {
                self.skip(&key);
                return;
            }
            if let Some(replaced) = self.irregular_key(&name) {
                self.skip(&replaced);
            }
        }
        let mut keys = self
            .irregular_keys
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if is_regular {
            keys.remove(&name);
        } else {
            keys.insert(name.clone(), key);
        }
        files.insert(
            name.clone(),
            RemoteFile {
                name,
                bytes: Some(object.bytes),
                version: object.version,
            },
        );
    }

    fn skip(&self, key: &str) {
        let mut keys = self
            .skipped_keys
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if keys.len() < MAX_SKIPPED_KEYS && keys.insert(key.to_owned()) {
            tracing::warn!(
                bucket = self.name,
                ?key,
                "skipping an object whose key is not a unique path inside the folder"
            );
        }
    }

    /// A message for the user, if listings have skipped objects.
    pub(crate) fn skipped_warning(&self) -> Option<String> {
        let keys = self
            .skipped_keys
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let examples = Vec::from_iter(keys.iter().map(|key| format!("{key:?}"))).join(", ");
        (!keys.is_empty()).then(|| {
            format!(
                "objects in {} are skipped if their key contains \"..\" or gives the same path as \
                 another key, such as {examples}. Rename them if they belong to the data",
                self.address()
            )
        })
    }

    /// Sends a GET for the bucket's URL plus `target`.
    fn send(&self, target: &str, range: Range) -> Result<Response<Body>, AttemptError> {
        let get = |bucket: String| {
            client::request(Method::GET, &format!("{bucket}{target}"), range, None)
        };
        self.send_signed(&get, None)
    }

    /// Signs and sends the request that `unsigned` makes from the bucket's URL. Retries once if the
    /// bucket is in another region, and once with reloaded credentials.
    fn send_signed(
        &self,
        unsigned: &dyn Fn(String) -> Result<Request<()>, AttemptError>,
        body: Option<UploadBody<'_>>,
    ) -> Result<Response<Body>, AttemptError> {
        InjectedOutage::check()?;
        let mut changed_region = false;
        let mut reloaded_credentials = false;
        loop {
            // `region` is the one that this request is signed for, and `None` for Google.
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
            let is_read = request.method() == Method::GET;
            let mut response = match body {
                Some(body) => self.client.upload(request, body)?,
                None => self.client.send(request)?,
            };
            let status = response.status();
            // Status 412 for a write is left to the writer, since it may mean that the object
            // exists.
            if is_file_response(status) || (!is_read && status == StatusCode::PRECONDITION_FAILED) {
                return Ok(response);
            }
            let error = ErrorBody::read(&mut response);
            // If S3 names another region for the bucket, switch to that and send the request again.
            let reported_region = header_text(response.headers(), "x-amz-bucket-region");
            if let (Service::Aws(aws), Some(reported_region)) =
                (&self.service, reported_region.or(error.region.as_deref()))
                && !changed_region
                && region.as_deref() != Some(reported_region)
            {
                aws.set_region(reported_region);
                changed_region = true;
                continue;
            }
            let code = error.code.as_deref();
            // These codes are temporary failures, whatever their status.
            if let Some(code @ ("ConditionalRequestConflict" | "RequestTimeout")) = code {
                return Err(AttemptError::transient(format!(
                    "the server returned {code}"
                )));
            }
            if code == Some(google::NO_BILLING_PROJECT) {
                return Err(google::billing_project_error());
            }
            let is_credential_error = code.is_some_and(|code| CREDENTIAL_ERRORS.contains(&code));
            if !is_access_denied(status) && !is_credential_error {
                return Err(status_failure(&response, code));
            }
            // Access is denied. The first time, look up the credentials again and retry, since they
            // may have been rotated.
            if reloaded_credentials {
                return Err(self.denial(status, code, is_read));
            }
            match &self.service {
                Service::Aws(aws) => aws.credentials.invalidate(),
                Service::Google(google) => google.credentials.invalidate(),
            }
            reloaded_credentials = true;
        }
    }
}
