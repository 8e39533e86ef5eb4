//! The exporter, in one Python process for all tests: PyTorch takes seconds to start.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::{LazyLock, Mutex};

use convoy_network::NetworkFile;

/// It ends with its input, when the tests do.
struct Server {
    process: Child,
    answers: BufReader<ChildStdout>,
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
    let (mut answers, mut first) = (BufReader::new(process.stdout.take()?), String::new());
    answers.read_line(&mut first).ok()?;
    (first == "ready\n").then_some(Server { process, answers })
}

/// Reports a skip where there is none. A run that was given a Python fails instead.
pub(crate) fn has_torch() -> bool {
    assert!(SERVER.is_some() || std::env::var_os("CONVOY_PYTHON").is_none());
    if SERVER.is_none() {
        convoy_skip::say_skipped("set CONVOY_PYTHON to a Python with torch 2.11.0");
    }
    SERVER.is_some()
}

/// Exports `text` as `net.py` to `net.graph` in `folder`; the error is the exporter's.
pub(crate) fn export(folder: &Path, text: &str, arguments: &[&str]) -> Result<NetworkFile, String> {
    let source = folder.join("net.py");
    fs::write(&source, text).unwrap();
    export_source(folder, source.to_str().unwrap(), arguments)
}

/// The same for a file, or a network of a library.
pub(crate) fn export_source(
    folder: &Path,
    source: &str,
    arguments: &[&str],
) -> Result<NetworkFile, String> {
    let words = [
        &[folder.to_str().unwrap(), source, "--out=net.graph"],
        arguments,
    ]
    .concat();
    let mut server = SERVER.as_ref().unwrap().lock().unwrap();
    let requests = server.process.stdin.as_mut().unwrap();
    writeln!(requests, "{}", serde_json::json!(words)).unwrap();
    let mut answer = String::new();
    server.answers.read_line(&mut answer).unwrap();
    drop(server);
    match serde_json::from_str::<String>(&answer).unwrap() {
        error if error.is_empty() => Ok(NetworkFile::open(&folder.join("net.graph")).unwrap()),
        error => Err(error),
    }
}
