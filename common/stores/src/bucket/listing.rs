//! The XML of buckets: pages of `ListObjectsV2`, and errors.

use serde::Deserialize;

use crate::address::is_plain;
use crate::error::one_line;
use crate::transfer::etag;

/// The longest name of an error or a region that is believed.
const MAX_WORD_BYTES: usize = 64;

/// A part of a listing.
pub struct Page {
    /// Key, size and version of each.
    pub objects: Vec<(String, u64, Option<String>)>,
    /// The token that asks for the next page.
    pub next: Option<String>,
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
}

impl Page {
    /// # Errors
    /// If it is no listing, or one that can't be continued.
    pub fn parse(xml: &[u8]) -> Result<Self, String> {
        let Document::ListBucketResult(listing) =
            quick_xml::de::from_reader(xml).map_err(|error| {
                let error = one_line(&error.to_string());
                format!("the answer is no listing ({error}); check the endpoint")
            })?;
        let next = listing
            .next_continuation_token
            .filter(|token| !token.is_empty());
        if listing.is_truncated && next.is_none() {
            return Err("the listing breaks off: the server lacks ListObjectsV2".to_owned());
        }
        let objects = listing.contents.into_iter().map(|object| {
            let version = object.e_tag.as_deref().map(etag);
            (
                object.key,
                object.size,
                version.filter(|version| !version.is_empty()),
            )
        });
        Ok(Self {
            objects: objects.collect(),
            next,
        })
    }
}

/// What may be shown of an error. Its other elements quote the signature and the session token.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ErrorBody {
    /// Such as `AccessDenied`.
    pub code: Option<String>,
    /// That of the bucket, if the request was signed for another.
    pub region: Option<String>,
}

impl ErrorBody {
    /// Empty if it is no such XML.
    #[must_use]
    pub fn parse(xml: &[u8]) -> Self {
        let Self { code, region } = quick_xml::de::from_reader(xml).unwrap_or_default();
        let is_word = |text: &String| is_plain(text) && text.len() <= MAX_WORD_BYTES;
        Self {
            code: code.filter(is_word),
            region: region.filter(is_word),
        }
    }
}
