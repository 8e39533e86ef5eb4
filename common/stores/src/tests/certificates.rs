//! Tests of custom CA bundles against HTTPS servers with self-signed certificates.

use std::fs;
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::server::{Reply, Server};
use super::{assert_contains, environment, file_named, open, read};
use crate::Remote;

const CONTENT: &str = "0123456789";

/// A server, and its self-signed certificate as PEM.
fn serve(is_ca: IsCa) -> (Server, String) {
    let mut parameters = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    parameters.is_ca = is_ca;
    let key = KeyPair::generate().unwrap();
    let certificate = parameters.self_signed(&key).unwrap();
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(crate::client::crypto_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key);
    let config = Arc::new(config.unwrap());
    let server = Server::with_transport(
        "https",
        move |stream| {
            Box::new(StreamOwned::new(
                ServerConnection::new(Arc::clone(&config)).unwrap(),
                stream,
            ))
        },
        |request| match &*request.target {
            "/plain" => Reply::new(302, "").with_header("location", "http://127.0.0.1/a.tar"),
            _ => Reply::file(request, CONTENT),
        },
    );
    (server, certificate.pem())
}

#[test]
fn ca_bundle_from_the_environment_is_trusted() {
    let (server, pem) = serve(IsCa::NoCa);
    let bundle = tempfile::NamedTempFile::new().unwrap();
    let path = bundle.path().to_str().unwrap();
    let empty = Remote::new(
        &server.address,
        false,
        &environment(&[("AWS_CA_BUNDLE", path)]),
    );
    assert_contains(&empty.unwrap_err(), "contains no certificate");
    fs::write(path, pem).unwrap();
    for variable in ["AWS_CA_BUNDLE", "REQUESTS_CA_BUNDLE"] {
        let remote = open(&server.address, &[(variable, path)]);
        assert_eq!(read(&remote, &file_named("a.tar"), 0).unwrap(), CONTENT);
        assert_contains(
            &remote.stat("plain").unwrap_err(),
            "to an insecure (non-HTTPS) address",
        );
    }
    let untrusted = open(&server.address, &[]).stat("a.tar").unwrap_err();
    assert_contains(&untrusted, "CA certificate in AWS_CA_BUNDLE");
    // Only this node fails, and not a job that streams from the server.
    assert!(matches!(untrusted, crate::StoreError::Settings { .. }));
}

/// Reads a file with a profile whose `ca_bundle` contains `pem`.
fn read_with_profile(server: &Server, pem: &str) -> Result<String, crate::StoreError> {
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("ca.pem"), pem).unwrap();
    fs::write(
        home.path().join("config"),
        "[default]\nCA_Bundle = ~/ca.pem",
    )
    .unwrap();
    let environment = environment(&[
        ("HOME", home.path().to_str().unwrap()),
        ("AWS_CONFIG_FILE", "~/config"),
        ("AWS_ENDPOINT_URL", &server.address),
    ]);
    read(
        &Remote::open_with("s3://bucket", &environment)?,
        &file_named("a.tar"),
        0,
    )
}

#[test]
fn ca_bundle_of_the_profile_is_trusted() {
    let (server, pem) = serve(IsCa::ExplicitNoCa);
    assert_eq!(read_with_profile(&server, &pem).unwrap(), CONTENT);
    let error = read_with_profile(&server, "").unwrap_err();
    assert_contains(&error, "ca_bundle of the AWS profile points to");
}

#[test]
fn server_certificate_that_is_marked_as_an_authority_is_explained() {
    let (server, pem) = serve(IsCa::Ca(BasicConstraints::Unconstrained));
    assert_contains(&read_with_profile(&server, &pem).unwrap_err(), "CA:FALSE");
}
