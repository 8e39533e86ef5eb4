//! Configures the protocol and TLS of the connection to an OTLP collector. `opentelemetry_otlp`
//! reads the other settings, such as headers and timeouts, from the environment.

use hyper_rustls::HttpsConnectorBuilder;
use opentelemetry_http::hyper::HyperClient;
use opentelemetry_otlp::tonic_types::transport::ClientTlsConfig;
use opentelemetry_otlp::{
    ExporterBuildError, OTEL_EXPORTER_OTLP_PROTOCOL, OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT,
    OTEL_EXPORTER_OTLP_TRACES_PROTOCOL, SpanExporter, WithHttpConfig, WithTonicConfig,
};

use crate::config::first_nonempty_var;

/// Builds an exporter for the collector configured in the environment, whose endpoint is `address`.
pub(super) fn connect(address: &str) -> Result<SpanExporter, ExporterBuildError> {
    // Load root certificates only for TLS, because some machines have none.
    let is_plaintext = address.starts_with("http://");
    let protocol = first_nonempty_var(&[
        OTEL_EXPORTER_OTLP_TRACES_PROTOCOL,
        OTEL_EXPORTER_OTLP_PROTOCOL,
    ]);
    match protocol.as_deref() {
        None | Some("grpc") => {
            let exporter = SpanExporter::builder().with_tonic();
            if is_plaintext {
                return exporter.build();
            }
            let tls = ClientTlsConfig::new().with_enabled_roots();
            exporter.with_tls_config(tls).build()
        }
        Some("http/protobuf") => {
            let exporter = SpanExporter::builder().with_http();
            if is_plaintext {
                return exporter.build();
            }
            #[expect(deprecated, reason = "ring, which needs a C compiler only")]
            let tls = HttpsConnectorBuilder::new().with_native_roots();
            let tls = tls.map_err(|error| {
                let message = format!("cannot load trusted CA certificates: {error}");
                ExporterBuildError::InvalidConfiguration(message)
            })?;
            let connector = tls.https_only().enable_http1().build();
            let timeout = OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT;
            let client = HyperClient::new(connector, timeout, None);
            exporter.with_http_client(client).build()
        }
        Some(other) => {
            let message = format!(
                "{OTEL_EXPORTER_OTLP_PROTOCOL} must be grpc or http/protobuf (got {other})"
            );
            Err(ExporterBuildError::InvalidConfiguration(message))
        }
    }
}
