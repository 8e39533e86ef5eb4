//! Addresses of folders, and the names of the files in them.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use url::Url;

use crate::{StoreError, redacted};

/// All but the unreserved characters of RFC 3986, which is what signatures of buckets assume.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Whose buckets a scheme means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cloud {
    Aws,
    Google,
}

/// A parsed address.
pub(crate) enum Location {
    Bucket {
        cloud: Cloud,
        bucket: String,
        /// Decoded, without a slash at either end.
        key: String,
    },
    Web(Url),
}

impl Location {
    pub(crate) fn parse(address: &str) -> Result<Self, StoreError> {
        let wrong = |reason: &str| StoreError::Address {
            address: redacted(address),
            reason: reason.to_owned(),
        };
        let (cloud, rest) = match address.split_once("://") {
            Some(("s3", rest)) => (Cloud::Aws, rest),
            Some(("gs", rest)) => (Cloud::Google, rest),
            Some(("http" | "https", _)) => {
                let url = Url::parse(address).map_err(|error| wrong(&error.to_string()))?;
                return Ok(Self::Web(url));
            }
            Some(_) | None => {
                return Err(wrong("it begins with s3://, gs://, https:// or http://"));
            }
        };
        if rest.contains('?') {
            return Err(wrong("a bucket takes no query; write a ? of a name as %3F"));
        }
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        if !is_plain(bucket) {
            return Err(wrong(
                "the name of a bucket consists of letters, digits, '.', '-' and '_'",
            ));
        }
        Ok(Self::Bucket {
            cloud,
            bucket: bucket.to_owned(),
            key: decoded(key.trim_matches('/')),
        })
    }
}

/// The last part of the path of an address, decoded. It is empty for a whole bucket or server.
///
/// # Errors
/// If the address can't be parsed.
pub fn file_name(address: &str) -> Result<String, StoreError> {
    Ok(match Location::parse(address)? {
        Location::Bucket { key, .. } => split_last(&key).1.to_owned(),
        Location::Web(url) => decoded(split_last(url.path()).1),
    })
}

/// A name as a [`RemoteFile`](crate::RemoteFile) has it: without empty parts and `.`, so that it
/// can be a path below a folder.
///
/// # Errors
/// If it is empty or absolute, or leads out of its folder.
pub fn relative_name(name: &str) -> Result<String, StoreError> {
    let parts = name.split('/').filter(|part| !["", "."].contains(part));
    let parts: Vec<&str> = parts.collect();
    if parts.is_empty() || parts.contains(&"..") || name.starts_with('/') || name.contains('\0') {
        let name = name.to_owned();
        return Err(StoreError::Name { name });
    }
    Ok(parts.join("/"))
}

/// The folder and the last part of a path.
pub(crate) fn split_last(path: &str) -> (&str, &str) {
    let path = path.trim_end_matches('/');
    path.rsplit_once('/').unwrap_or(("", path))
}

/// Whether the name of a bucket or a region is safe as a part of a host or a path.
pub(crate) fn is_plain(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    name.starts_with(|first: char| first.is_ascii_alphanumeric()) && name.bytes().all(is_allowed)
}

pub(crate) fn decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

pub(crate) fn encoded(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

/// Like [`encoded`], but slashes stay.
pub(crate) fn encoded_path(path: &str) -> String {
    let parts: Vec<String> = path.split('/').map(encoded).collect();
    parts.join("/")
}
