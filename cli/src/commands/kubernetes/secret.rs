//! Reads and updates the cluster's Secret through the Kubernetes API, using the pod's service
//! account.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use ureq::Agent;
use ureq::http::Request;
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Twice the maximum size of a Secret.
const MAX_REPLY_BYTES: u64 = 2 << 20;

/// A snapshot of the Secret. Not `Debug`, since it holds the CA's private key.
pub(super) struct Secret {
    url: String,
    object: Value,
}

impl Secret {
    pub(super) fn read(name: &str) -> anyhow::Result<Self> {
        let variable = |name| {
            std::env::var(name)
                .with_context(|| format!("{name} is not set, so this is not a Kubernetes pod"))
        };
        let (host, port) = (
            variable("KUBERNETES_SERVICE_HOST")?,
            variable("KUBERNETES_SERVICE_PORT")?,
        );
        let host = if host.contains(':') {
            format!("[{host}]")
        } else {
            host
        };
        let namespace = read_account_file("namespace")?;
        let url = format!("https://{host}:{port}/api/v1/namespaces/{namespace}/secrets/{name}");
        let object = call_api("GET", &url, Vec::new())
            .with_context(|| format!("cannot read the Secret {name}"))?;
        Ok(Self { url, object })
    }

    pub(super) fn get(&self, key: &str) -> Option<String> {
        String::from_utf8(STANDARD.decode(self.object["data"][key].as_str()?).ok()?).ok()
    }

    /// Sets and removes entries. Fails if the Secret has changed since it was read.
    pub(super) fn update(
        mut self,
        entries: &[(&str, &str)],
        removed: &[String],
    ) -> anyhow::Result<()> {
        for (key, value) in entries {
            self.object["data"][key] = json!(STANDARD.encode(value));
        }
        if let Some(data) = self.object["data"].as_object_mut() {
            data.retain(|key, _| !removed.contains(key));
        }
        // The object's `resourceVersion` makes the update conditional.
        let updated = call_api("PUT", &self.url, serde_json::to_vec(&self.object)?);
        updated.map(drop).context("cannot update the Secret")
    }
}

fn read_account_file(name: &str) -> anyhow::Result<String> {
    let path = Path::new(SERVICE_ACCOUNT).join(name);
    let text = std::fs::read_to_string(&path)
        .with_context(|| format!("cannot read {}", path.display()))?;
    Ok(text.trim().to_owned())
}

fn call_api(method: &str, url: &str, body: Vec<u8>) -> anyhow::Result<Value> {
    let request = Request::builder()
        .method(method)
        .uri(url)
        .header(
            "authorization",
            format!("Bearer {}", read_account_file("token")?),
        )
        .header("content-type", "application/json");
    let mut response = http_client()?.run(request.body(body)?)?;
    let bytes = response
        .body_mut()
        .with_config()
        .limit(MAX_REPLY_BYTES)
        .read_to_vec()?;
    let reply: Value =
        serde_json::from_slice(&bytes).context("the API server's response is not valid JSON")?;
    let (status, message) = (
        response.status(),
        reply["message"].as_str().unwrap_or_default(),
    );
    ensure!(status.is_success(), "{status}: {message}");
    ensure!(
        reply["kind"] == "Secret",
        "the API server's response is not a Secret"
    );
    Ok(reply)
}

fn http_client() -> anyhow::Result<Agent> {
    let pem = read_account_file("ca.crt")?;
    let certificates = parse_pem(pem.as_bytes()).flatten();
    let roots = certificates.filter_map(|item| {
        if let PemItem::Certificate(root) = item {
            Some(root)
        } else {
            None
        }
    });
    let tls = TlsConfig::builder()
        .root_certs(RootCerts::Specific(Arc::new(roots.collect())))
        .unversioned_rustls_crypto_provider(convoy_stores::crypto_provider());
    let config = Agent::config_builder()
        .tls_config(tls.build())
        .proxy(None)
        .http_status_as_error(false)
        .max_redirects(0)
        .timeout_global(Some(REQUEST_TIMEOUT));
    Ok(config.build().into())
}
