//! Implements the traits through which reqsign, the crate that finds cloud credentials and signs
//! requests, reads files, sends HTTP requests, runs programs and does cryptography.
//!
//! The trait methods are `async`, but these implementations block, so no runtime is needed.

use std::fs::File;
use std::io::{self, Read};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use bytes::Bytes;
use reqsign_core::crypto::CryptoProvider;
use reqsign_core::{
    CommandExecute, CommandOutput, Context, Error, FileRead, HttpSend, Result, StaticEnv,
};
use ring::rand::SystemRandom;
use ring::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use ring::{digest, hmac};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use ureq::http::{Method, Request, Response};

use crate::Environment;
use crate::client::{Client, read_body, status_failure};
use crate::error::AttemptError;
use crate::retry::Retrier;

/// The size limit of a credential file, response or program output. These are normally a few
/// kilobytes.
const MAX_BYTES: u64 = 4 << 20;
/// Attempts per request to a credential service.
const MAX_ATTEMPTS: usize = 5;
/// Long, because a `credential_process` may wait for the user to log in.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(120);
const PROCESS_POLL: Duration = Duration::from_millis(10);

pub(super) fn context(environment: &Environment, client: &Client) -> Context {
    let variables = StaticEnv {
        home_dir: environment.home.clone(),
        envs: environment.variables.clone(),
    };
    Context::new()
        .with_env(variables)
        .with_file_read(Host)
        .with_command_execute(Host)
        .with_crypto(Host)
        .with_http_send(Http {
            client: client.clone(),
            attempts: MAX_ATTEMPTS,
        })
}

/// A context for the cloud's instance metadata service. It fails fast, because many machines have
/// no such service.
pub(super) fn for_metadata(context: &Context) -> Context {
    context.clone().with_http_send(Http {
        client: Client::for_metadata(),
        attempts: 1,
    })
}

struct Http {
    client: Client,
    attempts: usize,
}

impl fmt::Debug for Http {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Http").finish_non_exhaustive()
    }
}

impl HttpSend for Http {
    async fn http_send(&self, request: Request<Bytes>) -> Result<Response<Bytes>> {
        let address = request.uri().to_string();
        let response = Retrier::new(&address, self.attempts).run(|| {
            let (parts, body) = request.clone().into_parts();
            let response = match parts.method {
                Method::GET => self.client.send(Request::from_parts(parts, ())),
                _ => self.client.send(Request::from_parts(parts, &body[..])),
            }?;
            // Retry only statuses that are transient. reqsign interprets all other responses
            // itself.
            if let attempt_error @ AttemptError::Transient { .. } = status_failure(&response, None)
            {
                return Err(attempt_error);
            }
            let (parts, mut body) = response.into_parts();
            Ok(Response::from_parts(
                parts,
                read_body(&mut body, MAX_BYTES)?.into(),
            ))
        });
        response.map_err(|error| Error::unexpected(error.to_string()).set_retryable(true))
    }
}

/// Gives reqsign this machine's files, programs and cryptography.
#[derive(Debug)]
struct Host;

impl FileRead for Host {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>> {
        let bytes = File::open(path).and_then(read_limited);
        bytes.map_err(|error| Error::config_invalid(format!("cannot read {path:?}: {error}")))
    }
}

pub(super) fn read_limited(source: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    match source.take(MAX_BYTES + 1).read_to_end(&mut bytes)? as u64 {
        0..=MAX_BYTES => Ok(bytes),
        _ => Err(io::Error::other(format!(
            "the content is larger than {MAX_BYTES} bytes"
        ))),
    }
}

impl CommandExecute for Host {
    async fn command_execute(&self, program: &str, arguments: &[&str]) -> Result<CommandOutput> {
        let output = run(program, arguments, PROCESS_TIMEOUT)
            .map_err(|error| Error::config_invalid(format!("cannot run {program:?}: {error}")))?;
        if output.success() {
            return Ok(output);
        }
        // reqsign would report only the status, but the program's message usually has the cure.
        Err(Error::unexpected(format!(
            "credential process failed with status {}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr).trim()
        )))
    }
}

fn run(program: &str, arguments: &[&str], timeout: Duration) -> io::Result<CommandOutput> {
    let deadline = Instant::now() + timeout;
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let (stdout, stderr) = (
        read_in_background(child.stdout.take()),
        read_in_background(child.stderr.take()),
    );
    let timed_out = || io::Error::other(format!("it did not finish within {timeout:?}"));
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if Instant::now() >= deadline {
            child.kill()?;
            child.wait()?;
            return Err(timed_out());
        }
        thread::sleep(PROCESS_POLL);
    };
    // Reading also needs the deadline, because a child of the program may hold the pipes open.
    let output = |pipe: Receiver<_>| {
        let remaining = deadline.saturating_duration_since(Instant::now());
        pipe.recv_timeout(remaining).map_err(|_| timed_out())?
    };
    Ok(CommandOutput {
        status: status.code().unwrap_or(-1),
        stdout: output(stdout)?,
        stderr: if status.success() {
            Vec::new()
        } else {
            output(stderr)?
        },
    })
}

fn read_in_background(pipe: Option<impl Read + Send + 'static>) -> Receiver<io::Result<Vec<u8>>> {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || sender.send(pipe.map_or(Ok(Vec::new()), read_limited)));
    receiver
}

impl CryptoProvider for Host {
    /// Used for the file name under which `aws sso login` caches its token.
    fn sha1(&self, input: &[u8]) -> Result<[u8; 20]> {
        to_array(digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, input))
    }

    fn sha256(&self, input: &[u8]) -> Result<[u8; 32]> {
        to_array(digest::digest(&digest::SHA256, input))
    }

    fn hmac_sha1(&self, key: &[u8], input: &[u8]) -> Result<[u8; 20]> {
        to_array(hmac::sign(
            &hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, key),
            input,
        ))
    }

    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> Result<[u8; 32]> {
        to_array(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), input))
    }

    /// Used to authenticate Google service accounts.
    fn rsa_pkcs1v15_sha256_sign(&self, pem: &[u8], message: &[u8]) -> Result<Vec<u8>> {
        let invalid =
            || Error::credential_invalid("the private key is not an RSA key in PEM format");
        let key = PrivateKeyDer::from_pem_slice(pem).map_err(|_| invalid())?;
        let der = key.secret_der();
        let key = RsaKeyPair::from_pkcs8(der).or_else(|_| RsaKeyPair::from_der(der));
        let key = key.map_err(|_| invalid())?;
        let mut signature = vec![0; key.public().modulus_len()];
        let signed = key.sign(
            &RSA_PKCS1_SHA256,
            &SystemRandom::new(),
            message,
            &mut signature,
        );
        signed.map_err(|_| invalid())?;
        Ok(signature)
    }
}

fn to_array<const N: usize>(digest: impl AsRef<[u8]>) -> Result<[u8; N]> {
    let bytes = digest.as_ref().try_into();
    bytes.map_err(|_| Error::unexpected("a digest has the wrong length"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credential_process_that_never_ends_is_stopped() {
        let error = run("tail", &["-f", "/dev/null"], Duration::ZERO).unwrap_err();
        assert!(error.to_string().contains("did not finish"), "{error}");
    }
}
