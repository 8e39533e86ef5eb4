//! A minimal HTTP server for tests, which records requests and replies through a closure.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

#[derive(Clone, Debug)]
pub(super) struct Request {
    /// The zero-based index of this request.
    pub(super) number: usize,
    pub(super) method: String,
    /// Path and query, as they were sent.
    pub(super) target: String,
    headers: BTreeMap<String, String>,
    pub(super) body: String,
}

impl Request {
    /// Empty if the header is absent.
    pub(super) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }
}

pub(super) struct Reply {
    status: u16,
    headers: BTreeMap<&'static str, String>,
    body: String,
}

impl Reply {
    pub(super) fn new(status: u16, body: &str) -> Self {
        Self {
            status,
            headers: BTreeMap::from([("content-length", body.len().to_string())]),
            body: body.to_owned(),
        }
    }

    /// The requested range of a file, with the ETag `"v1"`.
    pub(super) fn file(request: &Request, content: &str) -> Self {
        let Some(range) = request.header("range").strip_prefix("bytes=") else {
            return Self::new(200, content).with_header("etag", "\"v1\"");
        };
        let (first, last) = range.split_once('-').unwrap();
        let (first, total): (usize, _) = (first.parse().unwrap(), content.len());
        if first >= total {
            return Self::new(416, "").with_header("content-range", &format!("bytes */{total}"));
        }
        let last = last.parse().unwrap_or(total - 1);
        Self::new(206, &content[first..=last])
            .with_header("etag", "\"v1\"")
            .with_header("content-range", &format!("bytes {first}-{last}/{total}"))
    }

    pub(super) fn with_header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.insert(name, value.to_owned());
        self
    }

    pub(super) fn without_header(mut self, name: &str) -> Self {
        self.headers.remove(name);
        self
    }

    /// Simulates a connection that breaks after `bytes` of the body.
    pub(super) fn truncate_body(mut self, bytes: usize) -> Self {
        self.body.truncate(bytes);
        self
    }
}

pub(super) trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

pub(super) struct Server {
    /// The base URL, without a trailing slash.
    pub(super) address: String,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Server {
    pub(super) fn new(reply: impl Fn(&Request) -> Reply + Send + 'static) -> Self {
        Self::with_transport("http", |stream| Box::new(stream), reply)
    }

    /// `wrap` puts a layer such as TLS around each connection.
    pub(super) fn with_transport(
        scheme: &str,
        wrap: impl Fn(TcpStream) -> Box<dyn Stream> + Send + 'static,
        reply: impl Fn(&Request) -> Reply + Send + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = format!("{scheme}://{}", listener.local_addr().unwrap());
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&requests);
        thread::spawn(move || {
            for stream in listener.incoming() {
                // The client may be gone.
                let _ = serve(&mut *wrap(stream.unwrap()), &log, &reply);
            }
        });
        Self { address, requests }
    }

    pub(super) fn requests(&self) -> Vec<Request> {
        self.requests.lock().unwrap().clone()
    }

    /// The value of header `name` in each request so far.
    pub(super) fn headers(&self, name: &str) -> Vec<String> {
        let requests = self.requests();
        requests
            .iter()
            .map(|request| request.header(name).to_owned())
            .collect()
    }

    pub(super) fn targets(&self) -> Vec<String> {
        self.requests()
            .into_iter()
            .map(|request| request.target)
            .collect()
    }
}

fn serve(
    stream: &mut dyn Stream,
    log: &Mutex<Vec<Request>>,
    reply: &dyn Fn(&Request) -> Reply,
) -> io::Result<()> {
    let mut reader = BufReader::new(&mut *stream);
    let mut lines = (&mut reader).lines();
    let request_line = lines.next().ok_or(io::ErrorKind::UnexpectedEof)??;
    let lines = lines
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty());
    let headers = lines.filter_map(|line| {
        let (name, value) = line.split_once(": ")?;
        Some((name.to_lowercase(), value.to_owned()))
    });
    let mut words = request_line.split(' ').map(str::to_owned);
    let mut request = Request {
        number: log.lock().unwrap().len(),
        method: words.next().unwrap(),
        target: words.next().unwrap(),
        headers: headers.collect(),
        body: String::new(),
    };
    let length = request.header("content-length").parse().unwrap_or(0);
    reader.take(length).read_to_string(&mut request.body)?;
    log.lock().unwrap().push(request.clone());
    let Reply {
        status,
        headers,
        body,
    } = reply(&request);
    let lines: Vec<_> = headers
        .iter()
        .map(|(name, value)| format!("{name}: {value}\r\n"))
        .collect();
    let text = format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\n{}\r\n{body}",
        lines.concat()
    );
    stream.write_all(text.as_bytes())?;
    stream.flush()
}
