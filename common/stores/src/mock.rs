//! An in-memory S3 server on loopback, for tests. All bucket names share one key space, and
//! signatures are not checked.

mod responses;

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::ops::Range;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use reqsign_core::time::Timestamp;

use crate::address::url_decode;

/// Long enough that only a hang exceeds it.
const WAIT_TIMEOUT: Duration = Duration::from_secs(180);

/// Serves until it is dropped.
pub struct MockBucket {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
    outage_changed: Arc<Condvar>,
}

/// How requests fail during a simulated outage.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Outage {
    /// Status 503.
    Unavailable,
    /// Status 400 with the code `ExpiredToken`.
    ExpiredToken,
    /// No answer until the outage ends.
    Silent,
}

/// How a request that makes an object visible (a PUT, or the completion of a multipart upload)
/// misbehaves.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum WriteFault {
    /// Status 200 with white space, and no object.
    StoresNothing,
    /// Status 200, and an object without its last byte.
    DropsLastByte,
    /// Status 412, and no object.
    FailsPrecondition,
    /// Status 501 if the request has a condition.
    RejectsConditions,
    /// Status 503, although the object was stored.
    LosesAnswer,
}

struct Object {
    bytes: Vec<u8>,
    etag: u64,
    modified: Timestamp,
}

#[derive(Default)]
struct State {
    objects: BTreeMap<String, Object>,
    /// The multipart upload of each key, with its parts by their numbers.
    uploads: BTreeMap<String, BTreeMap<u32, Vec<u8>>>,
    reads: Vec<(String, Range<u64>)>,
    outage: Option<Outage>,
    /// The only key that the outage affects, if it is limited to one.
    outage_key: Option<String>,
    /// If set, the outage affects only parts and ranges, after this many were served.
    spared_parts: Option<usize>,
    served_parts: usize,
    /// The requests that have met an outage.
    affected_requests: usize,
    /// A fault, and the text that a key must contain to be affected by it.
    write_fault: Option<(String, WriteFault)>,
    /// The bucket's region. Requests signed for another region are redirected before their body is
    /// read.
    region: Option<String>,
    /// Whether deletions leave a marker, and each write gets an ETag of its own, as with SSE-KMS.
    is_versioned: bool,
    writes: u64,
    is_stopped: bool,
}

/// The query parameters and the lowercased headers of a request.
type Fields = BTreeMap<String, String>;

impl MockBucket {
    #[must_use]
    pub fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
        let address = listener.local_addr().expect("the listener is bound");
        let state = Arc::<Mutex<State>>::default();
        let outage_changed = Arc::<Condvar>::default();
        let shared = Arc::clone(&state);
        let changed = Arc::clone(&outage_changed);
        thread::spawn(move || {
            let streams = listener.incoming().flatten();
            for stream in streams.take_while(|_| !lock(&shared).is_stopped) {
                let shared = Arc::clone(&shared);
                let changed = Arc::clone(&changed);
                thread::spawn(move || serve(&stream, &shared, &changed));
            }
        });
        Self {
            address,
            state,
            outage_changed,
        }
    }

    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// The environment that directs `s3://` and `gs://` here.
    #[must_use]
    pub fn variables(&self) -> Vec<(String, String)> {
        let url = self.url();
        let variables = [
            ("AWS_ENDPOINT_URL", url.as_str()),
            ("AWS_ENDPOINT_URL_S3", url.as_str()),
            ("AWS_ACCESS_KEY_ID", "mock"),
            ("AWS_SECRET_ACCESS_KEY", "mock"),
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("GOOGLE_BASE_URL", url.as_str()),
            ("GOOGLE_SKIP_SIGNATURE", "true"),
            ("no_proxy", "127.0.0.1"),
        ];
        Vec::from(variables.map(|(name, value)| (name.to_owned(), value.to_owned())))
    }

    pub fn put(&self, key: &str, bytes: Vec<u8>) {
        lock(&self.state).put(key, bytes);
    }

    #[must_use]
    pub fn get(&self, key: &str) -> Option<Vec<u8>> {
        Some(lock(&self.state).objects.get(key)?.bytes.clone())
    }

    pub fn delete(&self, key: &str) {
        lock(&self.state).objects.remove(key);
    }

    #[must_use]
    pub fn keys(&self) -> Vec<String> {
        lock(&self.state).objects.keys().cloned().collect()
    }

    pub fn set_outage(&self, outage: Option<Outage>) {
        lock(&self.state).outage = outage;
        self.outage_changed.notify_all();
    }

    /// Makes all outages affect only the requests for this object.
    pub fn limit_outages_to(&self, key: &str) {
        lock(&self.state).outage_key = Some(key.to_owned());
    }

    /// Makes all outages affect only uploaded parts and requested ranges, once `spared` of them
    /// were served.
    pub fn limit_outages_to_parts(&self, spared: usize) {
        lock(&self.state).spared_parts = Some(spared);
    }

    /// Waits until `count` requests have met an outage.
    pub fn wait_for_affected_requests(&self, count: usize) {
        let is_pending = |state: &mut State| state.affected_requests < count;
        let waited =
            self.outage_changed
                .wait_timeout_while(lock(&self.state), WAIT_TIMEOUT, is_pending);
        let affected = waited.expect("no request has panicked").0.affected_requests;
        assert!(affected >= count, "{affected} of {count} requests came");
    }

    /// How many parts were stored and ranges were sent.
    #[must_use]
    pub fn served_parts(&self) -> usize {
        lock(&self.state).served_parts
    }

    /// How many multipart uploads have parts, and were neither completed nor aborted.
    #[must_use]
    pub fn unfinished_uploads(&self) -> usize {
        lock(&self.state).uploads.len()
    }

    /// Applies `fault` to the keys that contain `key_part`, in place of any earlier one.
    pub fn set_write_fault(&self, key_part: &str, fault: Option<WriteFault>) {
        lock(&self.state).write_fault = fault.map(|fault| (key_part.to_owned(), fault));
    }

    pub fn set_region(&self, region: &str) {
        lock(&self.state).region = Some(region.to_owned());
    }

    pub fn enable_versions(&self) {
        lock(&self.state).is_versioned = true;
    }

    /// The ranges of objects that were served since the last call.
    pub fn take_reads(&self) -> Vec<(String, Range<u64>)> {
        std::mem::take(&mut lock(&self.state).reads)
    }
}

impl Drop for MockBucket {
    fn drop(&mut self) {
        lock(&self.state).is_stopped = true;
        self.set_outage(None);
        // Wake the listener thread, so that it sees `is_stopped`.
        let _ = TcpStream::connect(self.address);
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().expect("no request has panicked")
}

/// Handles the HTTP/1.1 requests of one connection until the client closes it.
fn serve(mut stream: &TcpStream, state: &Mutex<State>, outage_changed: &Condvar) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut reader = BufReader::new(stream);
    loop {
        let mut lines = reader.by_ref().lines().map_while(Result::ok);
        let first = lines.next().unwrap_or_default();
        // There is no request line once the client has closed the connection.
        let [method, target, _] = Vec::from_iter(first.split(' '))[..] else {
            return Ok(());
        };
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut fields =
            Fields::from_iter(url::form_urlencoded::parse(query.as_bytes()).into_owned());
        // The headers end at the blank line, which has no colon.
        fields.extend(lines.map_while(|line| {
            let (name, value) = line.split_once(": ")?;
            Some((name.to_lowercase(), value.to_owned()))
        }));
        if let Some(region) = lock(state).other_region(&fields) {
            let headers = format!("x-amz-bucket-region: {region}\r\nConnection: close\r\n");
            let head = format!("HTTP/1.1 301 Mock\r\n{headers}Content-Length: 0\r\n\r\n");
            return stream.write_all(head.as_bytes());
        }
        if fields.contains_key("expect") {
            stream.write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?;
        }
        let length = fields
            .get("content-length")
            .and_then(|text| text.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        reader.read_exact(&mut body)?;
        // The path is `/BUCKET/KEY`.
        let key = url_decode(path.splitn(3, '/').nth(2).unwrap_or_default());
        let mut locked = lock(state);
        if locked.outage_of(&key, &fields).is_some() {
            locked.affected_requests += 1;
            outage_changed.notify_all();
        }
        // During a silent outage, hold the request until the outage ends.
        let is_silent = |state: &mut State| state.outage_of(&key, &fields) == Some(Outage::Silent);
        let (status, headers, body) = outage_changed
            .wait_while(locked, is_silent)
            .expect("no request has panicked")
            .respond(method, &key, &fields, body);
        let length = body.len();
        let head = format!("HTTP/1.1 {status} Mock\r\n{headers}Content-Length: {length}\r\n\r\n");
        stream.write_all(head.as_bytes())?;
        if method != "HEAD" {
            stream.write_all(&body)?;
        }
    }
}
