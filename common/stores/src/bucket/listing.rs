//! Parses the XML responses of buckets: `ListObjectsV2` pages and errors.

use std::time::SystemTime;

use reqsign_core::time::Timestamp;
use serde::Deserialize;
use ureq::Body;
use ureq::http::Response;

use super::MAX_ERROR_BYTES;
use crate::address::is_safe_name;
use crate::client::read_body;
use crate::error::one_line;
use crate::transfer::normalize_etag;

/// Longer error codes and region names are ignored.
const MAX_NAME_BYTES: usize = 64;

/// One page of a listing.
pub struct Page {
    pub objects: Vec<ListedObject>,
    /// The continuation token for the next page.
    pub next: Option<String>,
}

/// An object in a [`Page`].
pub struct ListedObject {
    pub key: String,
    pub bytes: u64,
    pub version: Option<String>,
    pub modified: Option<SystemTime>,
}

#[derive(Deserialize)]
enum Document {
    ListBucketResult(Listing),
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listing {
    #[serde(default)]
    contents: Vec<Object>,
    #[serde(default)]
    is_truncated: bool,
    next_continuation_token: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Object {
    key: String,
    size: u64,
    e_tag: Option<String>,
    last_modified: Option<String>,
}

impl Page {
    /// # Errors
    /// If the XML is not a listing, or is truncated without a continuation token.
    pub fn parse(xml: &[u8]) -> Result<Self, String> {
        let Document::ListBucketResult(listing) =
            quick_xml::de::from_reader(xml).map_err(|error| {
                let error = one_line(&error.to_string());
                format!("the server's response is not a listing of a bucket ({error}); check the endpoint URL")
            })?;
        let next = listing
            .next_continuation_token
            .filter(|token| !token.is_empty());
        if listing.is_truncated && next.is_none() {
            return Err(
                "the listing is truncated: the server does not support ListObjectsV2".to_owned(),
            );
        }
        let objects = listing.contents.into_iter().map(|object| {
            let version = object.e_tag.as_deref().map(normalize_etag);
            let modified = object.last_modified.and_then(|text| text.parse().ok());
            ListedObject {
                key: object.key,
                bytes: object.size,
                version: version.filter(|version| !version.is_empty()),
                modified: modified.map(Timestamp::as_system_time),
            }
        });
        Ok(Self {
            objects: objects.collect(),
            next,
        })
    }
}

/// The parts of an error response that are safe to show. The other XML elements may quote the
/// request's signature and session token.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ErrorBody {
    /// Such as `AccessDenied`.
    pub code: Option<String>,
    /// The bucket's region, if the request was signed for a different one.
    pub region: Option<String>,
}

impl ErrorBody {
    /// Both fields are `None` if the body can't be read.
    pub(crate) fn read(response: &mut Response<Body>) -> Self {
        Self::parse(&read_body(response.body_mut(), MAX_ERROR_BYTES).unwrap_or_default())
    }

    /// Both fields are `None` if the XML can't be parsed.
    #[must_use]
    pub fn parse(xml: &[u8]) -> Self {
        let Self { code, region } = quick_xml::de::from_reader(xml).unwrap_or_default();
        let is_valid_name = |text: &String| is_safe_name(text) && text.len() <= MAX_NAME_BYTES;
        Self {
            code: code.filter(is_valid_name),
            region: region.filter(is_valid_name),
        }
    }
}
