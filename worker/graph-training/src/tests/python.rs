//! Runs the network exporter in one Python process shared by all tests, because PyTorch takes
//! seconds to start.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::{LazyLock, Mutex};

use convoy_network::NetworkFile;

/// The process exits when its stdin closes at the end of the tests.
struct Server {
    process: Child,
    responses: BufReader<ChildStdout>,
}

static SERVER: LazyLock<Option<Mutex<Server>>> = LazyLock::new(|| start().map(Mutex::new));

fn start() -> Option<Server> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR"));
    let python = std::env::var_os("CONVOY_PYTHON").unwrap_or_else(|| "python3".into());
    let mut process = Command::new(python)
        .arg("-B")
        .arg(folder.join("testdata/export_server.py"))
        .arg(folder.with_file_name("network").join("exporter"))
        .arg(convoy_torch::EXPECTED_VERSION)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .ok()?;
    let (mut responses, mut first_line) = (BufReader::new(process.stdout.take()?), String::new());
    responses.read_line(&mut first_line).ok()?;
    (first_line == "ready\n").then_some(Server { process, responses })
}

/// Whether PyTorch is available. If not, reports a skip, or fails if `CONVOY_PYTHON` is set.
pub(crate) fn has_torch() -> bool {
    assert!(SERVER.is_some() || std::env::var_os("CONVOY_PYTHON").is_none());
    if SERVER.is_none() {
        convoy_skip::report_skipped("set CONVOY_PYTHON to a Python with torch 2.11.0");
    }
    SERVER.is_some()
}

/// Exports `text` as `net.py` to `net.graph` in `folder`; the error is the exporter's.
pub(crate) fn export(folder: &Path, text: &str, arguments: &[&str]) -> Result<NetworkFile, String> {
    let source = folder.join("net.py");
    fs::write(&source, text).unwrap();
    export_source(folder, source.to_str().unwrap(), arguments)
}

/// Like [`export`], where `source` is a file or a library network.
pub(crate) fn export_source(
    folder: &Path,
    source: &str,
    arguments: &[&str],
) -> Result<NetworkFile, String> {
    let request = [
        &[folder.to_str().unwrap(), source, "--out=net.graph"],
        arguments,
    ]
    .concat();
    let mut server = SERVER.as_ref().unwrap().lock().unwrap();
    let requests = server.process.stdin.as_mut().unwrap();
    writeln!(requests, "{}", serde_json::json!(request)).unwrap();
    let mut response = String::new();
    server.responses.read_line(&mut response).unwrap();
    drop(server);
    match serde_json::from_str::<String>(&response).unwrap() {
        error if error.is_empty() => Ok(NetworkFile::open(&folder.join("net.graph")).unwrap()),
        error => Err(error),
    }
}
