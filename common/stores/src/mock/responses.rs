//! The request handlers of `MockBucket`, an in-memory S3 server for tests, including its simulated
//! outages and write faults.

use std::hash::{DefaultHasher, Hash, Hasher};

use reqsign_core::time::Timestamp;

use super::{Fields, Object, Outage, State, WriteFault};

/// Status, header lines and body.
type Reply = (u16, String, Vec<u8>);

/// Whether the request uploads a part, or reads a range of more than the first byte.
fn is_part(fields: &Fields) -> bool {
    let range = fields.get("range");
    fields.contains_key("partNumber") || range.is_some_and(|range| range != "bytes=0-0")
}

fn reply(status: u16, body: &str) -> Reply {
    (status, String::new(), body.into())
}

impl State {
    pub(super) fn respond(
        &mut self,
        method: &str,
        key: &str,
        fields: &Fields,
        body: Vec<u8>,
    ) -> Reply {
        let has = |name: &str| fields.contains_key(name);
        let outage = self.outage_of(key, fields);
        self.served_parts += usize::from(outage.is_none() && is_part(fields));
        match method {
            _ if outage == Some(Outage::Unavailable) => reply(503, ""),
            _ if outage == Some(Outage::ExpiredToken) => {
                reply(400, "<Error><Code>ExpiredToken</Code></Error>")
            }
            "GET" if has("list-type") => self.list(fields.get("prefix").map_or("", String::as_str)),
            "GET" | "HEAD" => self.read(key, fields),
            "POST" if has("uploads") => reply(200, "<Result><UploadId>1</UploadId></Result>"),
            "PUT" if has("uploadId") => {
                let number = fields.get("partNumber").and_then(|text| text.parse().ok());
                let parts = self.uploads.entry(key.to_owned()).or_default();
                parts.insert(number.unwrap_or(0), body);
                (200, "ETag: \"part\"\r\n".to_owned(), Vec::new())
            }
            "PUT" => self.publish(key, fields, body),
            // Complete a multipart upload by joining its parts in the order of their numbers.
            "POST" => match self.uploads.get(key) {
                Some(parts) => {
                    let bytes = Vec::from_iter(parts.values().map(Vec::as_slice)).concat();
                    self.publish(key, fields, bytes)
                }
                None => reply(404, "<Error><Code>NoSuchUpload</Code></Error>"),
            },
            "DELETE" if has("uploadId") => {
                self.uploads.remove(key);
                reply(204, "")
            }
            "DELETE" => {
                self.objects.remove(key);
                let marker = format!("x-amz-delete-marker: {}\r\n", self.is_versioned);
                (204, marker, Vec::new())
            }
            _ => reply(405, ""),
        }
    }

    /// The outage that affects this request, if any.
    pub(super) fn outage_of(&self, key: &str, fields: &Fields) -> Option<Outage> {
        let has_key = self.outage_key.as_ref().is_none_or(|only| only == key);
        let is_late_part = |spared: usize| is_part(fields) && self.served_parts >= spared;
        let is_affected = has_key && self.spared_parts.is_none_or(is_late_part);
        self.outage.filter(|_| is_affected)
    }

    /// The bucket's region, if the request is signed for another.
    pub(super) fn other_region(&self, fields: &Fields) -> Option<String> {
        let region = self.region.clone()?;
        let scope = format!("/{region}/s3/");
        (!fields.get("authorization")?.contains(&scope)).then_some(region)
    }

    /// Stores a complete object, subject to the request's conditions and any injected write fault.
    fn publish(&mut self, key: &str, fields: &Fields, mut bytes: Vec<u8>) -> Reply {
        let conditions = ["if-none-match", "x-goog-if-generation-match"];
        let must_be_new = conditions.iter().any(|name| fields.contains_key(*name));
        let fault = self.write_fault.as_ref();
        let fault = fault.and_then(|(part, fault)| key.contains(part).then_some(*fault));
        match fault {
            Some(WriteFault::StoresNothing) => return reply(200, " \n"),
            Some(WriteFault::FailsPrecondition) => return reply(412, ""),
            Some(WriteFault::RejectsConditions) if must_be_new => {
                return reply(501, "<Error><Code>NotImplemented</Code></Error>");
            }
            Some(WriteFault::DropsLastByte) => drop(bytes.pop()),
            Some(WriteFault::RejectsConditions | WriteFault::LosesAnswer) | None => {}
        }
        if must_be_new && self.objects.contains_key(key) {
            return reply(412, "");
        }
        self.uploads.remove(key);
        self.put(key, bytes);
        if fault == Some(WriteFault::LosesAnswer) {
            return reply(503, "");
        }
        reply(200, "")
    }

    pub(super) fn put(&mut self, key: &str, bytes: Vec<u8>) {
        let mut hasher = DefaultHasher::new();
        bytes.hash(&mut hasher);
        self.writes += 1;
        // In a versioned bucket, every write gets a different ETag, even for the same content.
        self.is_versioned.then_some(self.writes).hash(&mut hasher);
        let object = Object {
            bytes,
            etag: hasher.finish(),
            modified: Timestamp::now(),
        };
        self.objects.insert(key.to_owned(), object);
    }

    fn list(&self, prefix: &str) -> Reply {
        let mut xml = String::new();
        for (
            key,
            Object {
                bytes,
                etag,
                modified,
            },
        ) in self
            .objects
            .iter()
            .filter(|(key, _)| key.starts_with(prefix))
        {
            let key = quick_xml::escape::escape(key.as_str());
            let size = bytes.len();
            xml += &format!(
                "<Contents><Key>{key}</Key><Size>{size}</Size><ETag>\"{etag}\"</ETag><LastModified>{modified}</LastModified></Contents>"
            );
        }
        reply(200, &format!("<ListBucketResult>{xml}</ListBucketResult>"))
    }

    /// Serves an object, or the part of it that the `Range` header asks for.
    fn read(&mut self, key: &str, fields: &Fields) -> Reply {
        let Some(Object { bytes, etag, .. }) = self.objects.get(key) else {
            return reply(404, "");
        };
        let (size, mut headers) = (bytes.len(), format!("ETag: \"{etag}\"\r\n"));
        let (mut status, mut range) = (200, 0..size);
        let requested = fields
            .get("range")
            .and_then(|text| text.strip_prefix("bytes=")?.split_once('-'));
        if let Some((first, last)) = requested {
            let end = last.parse().map_or(size, |last: usize| size.min(last + 1));
            (status, range) = (206, first.parse().unwrap_or(0)..end);
            if range.is_empty() {
                return (
                    416,
                    format!("{headers}Content-Range: bytes */{size}\r\n"),
                    Vec::new(),
                );
            }
            headers += &format!("Content-Range: bytes {first}-{}/{size}\r\n", end - 1);
        }
        self.reads
            .push((key.to_owned(), range.start as u64..range.end as u64));
        (status, headers, bytes[range].to_vec())
    }
}
