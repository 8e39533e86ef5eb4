//! Lists and reads a folder of a dataset on the Hugging Face Hub.
//!
//! A file's version is the hash of its content, so unrelated commits to the dataset don't change
//! it. The Hub redirects large files to a CDN, whose ETags are not that hash. For those files the
//! hash comes from the redirect's `X-Linked-ETag`, which is safe because the CDN's URL always
//! serves that same content.

use std::collections::{BTreeMap, HashSet};

use serde::Deserialize;
use ureq::Body;
use ureq::http::{HeaderMap, Method, Response};
use url::Url;

use super::HubClient;
use super::links::{HubLinks, LINKED_ETAG};
use crate::address::{relative_name, url_decode, url_encode, url_encode_path};
use crate::client::{header_text, read_body};
use crate::error::{AttemptError, one_line};
use crate::retry::{MAX_ATTEMPTS, Retrier};
use crate::transfer::Range;
use crate::web::WebClient;
use crate::{Environment, RemoteFile, StoreError};

/// The size limit of a listing page, which has 1,000 entries.
const MAX_PAGE_BYTES: u64 = 16 << 20;
/// The page limit of a listing. It allows far more files than a repository on the Hub can have.
const MAX_PAGES: usize = 20_000;

pub(crate) struct HubFolder {
    pub(crate) address: String,
    client: WebClient,
    /// The folder's path in the dataset: empty, or ending with a slash.
    prefix: String,
    tree_url: Url,
    resolve_url: Url,
    links: HubLinks,
}

/// One response of the Hub's tree API.
pub struct TreePage {
    pub files: Vec<RemoteFile>,
    /// The query of the next page's URL. The rest of that URL is ignored, because mirrors link to
    /// the Hub itself.
    pub next_query: Option<String>,
}

#[derive(Deserialize)]
struct TreeEntry {
    r#type: String,
    path: String,
    size: Option<u64>,
    /// Git's hash. For a Git LFS file, this is the hash of the pointer, not of the content.
    oid: Option<String>,
    lfs: Option<LargeFile>,
}

#[derive(Deserialize)]
struct LargeFile {
    oid: String,
}

impl HubFolder {
    pub(crate) fn new(
        dataset: &str,
        path: &str,
        environment: &Environment,
    ) -> Result<Self, AttemptError> {
        let (name, revision) = dataset.split_once('@').unwrap_or((dataset, "main"));
        // Decode the revision first, because it may already be encoded, as in `refs%2Fpr%2F3`.
        let folder = format!(
            "{}/{}",
            url_encode(&url_decode(revision)),
            url_encode_path(path)
        );
        let hub = HubClient::new(environment.clone());
        let url = |route: String| {
            let url =
                Url::parse(format!("{}/{route}/{folder}", hub.endpoint()).trim_end_matches('/'));
            let url = url
                .ok()
                .filter(|url| ["https", "http"].contains(&url.scheme()));
            url.ok_or_else(|| {
                AttemptError::Settings("HF_ENDPOINT must begin with https:// or http://".to_owned())
            })
        };
        Ok(Self {
            address: format!("hf://datasets/{dataset}/{}", path.replace('?', "%3F")),
            client: WebClient::new(environment)?,
            prefix: format!("{path}/").trim_start_matches('/').to_owned(),
            tree_url: url(format!("api/datasets/{name}/tree"))?,
            resolve_url: url(format!("datasets/{name}/resolve"))?,
            links: HubLinks::default(),
        })
    }

    /// Lists the files whose names start with `name_prefix`, reading at most `max_pages` if given.
    pub(crate) fn list(
        &self,
        name_prefix: &str,
        max_pages: Option<usize>,
    ) -> Result<Vec<RemoteFile>, StoreError> {
        // `queries` holds the pages requested so far, to detect a listing that loops.
        let (mut files, mut queries) = (BTreeMap::new(), HashSet::new());
        let mut query = "recursive=true".to_owned();
        while queries.len() < MAX_PAGES && queries.insert(query.clone()) {
            let page = Retrier::new(&self.address, MAX_ATTEMPTS).run(|| self.page(&query))?;
            let wanted = page
                .files
                .into_iter()
                .filter(|file| file.name.starts_with(name_prefix));
            files.extend(wanted.map(|file| (file.name.clone(), file)));
            // Stop after the last page, or once `max_pages` have been read.
            match page.next_query.filter(|_| max_pages != Some(queries.len())) {
                Some(next) => query = next,
                None => return Ok(files.into_values().collect()),
            }
        }
        let reason = format!("the file listing repeats a page, or has more than {MAX_PAGES} pages");
        Err(AttemptError::InvalidResponse(reason).into_error(&self.address, 1))
    }

    fn page(&self, query: &str) -> Result<TreePage, AttemptError> {
        let mut url = self.tree_url.clone();
        url.set_query(Some(query));
        let (_, mut response) = self
            .client
            .follow(&Method::GET, &url, Range::ALL, |_| false)?;
        let body = read_body(response.body_mut(), MAX_PAGE_BYTES)?;
        TreePage::parse(&self.prefix, response.headers(), &body)
            .map_err(AttemptError::InvalidResponse)
    }

    /// Requests a file. The response's ETag is set to the file's version.
    pub(crate) fn get(&self, name: &str, range: Range) -> Result<Response<Body>, AttemptError> {
        let mut url = self.resolve_url.clone();
        url.set_path(&format!(
            "{}/{}",
            self.resolve_url.path(),
            url_encode_path(name)
        ));
        let mut response = self.links.get(&self.client, &url, range)?;
        if let Some(hash) = response.headers_mut().remove(LINKED_ETAG) {
            response.headers_mut().insert("etag", hash);
        }
        Ok(response)
    }
}

impl TreePage {
    /// Keeps the files whose paths start with `prefix`, and names them without it.
    ///
    /// # Errors
    /// If `body` is not a listing.
    pub fn parse(prefix: &str, headers: &HeaderMap, body: &[u8]) -> Result<Self, String> {
        let entries: Vec<TreeEntry> = serde_json::from_slice(body).map_err(|error| {
            one_line(&format!("the dataset's file listing is invalid: {error}"))
        })?;
        let files = entries.into_iter().filter(|entry| entry.r#type == "file");
        let files = files.filter_map(|entry| {
            Some(RemoteFile {
                name: relative_name(entry.path.strip_prefix(prefix)?).ok()?,
                bytes: entry.size,
                version: entry.lfs.map(|large| large.oid).or(entry.oid),
            })
        });
        // The header has the form `<URL>; rel="next"`, possibly among other links.
        let links = header_text(headers, "link").unwrap_or_default().split('<');
        let next = links
            .filter_map(|link| link.split_once('>'))
            .find(|(_, relation)| relation.contains("next"));
        Ok(Self {
            files: files.collect(),
            next_query: next.map(|(url, _)| url.split_once('?').unwrap_or_default().1.to_owned()),
        })
    }
}
