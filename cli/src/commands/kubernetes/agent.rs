//! Prepares an agent pod: writes its configuration and requests a new certificate at each start.

use std::path::PathBuf;

use anyhow::{Context, bail};
use convoy_access::tls::{Credentials, Identity, generate_key};
use convoy_cli::config_file::ConfigFile;
use convoy_client::{AccountsClient, Caller, Endpoints};
use convoy_common::config::AgentConfig;
use convoy_proto::v1;
use convoy_proto::v1::join_reply::Credentials as IssuedCredentials;

use super::retry;
use crate::arguments::AgentPod;
use crate::commands::login::read_token;

/// Returns the path of the agent's configuration file.
pub(super) async fn prepare(pod: &AgentPod) -> anyhow::Result<PathBuf> {
    let mut file = ConfigFile::open(pod.config.clone())?.with_path(pod.dir.join("agent.toml"));
    file.set("node_id", pod.name.as_str());
    file.set("credentials", "credentials");
    if !file.has("interface") {
        file.set("listen", pod.address.to_string());
    }
    let config: AgentConfig = file.validate()?;
    let key = generate_key()?;
    let request = v1::JoinRequest {
        node_id: pod.name.to_string(),
        public_key: key.public_key_raw().to_vec(),
    };
    let reply = retry(async || {
        // Reread the token on each attempt, since an admin may replace it.
        let token = std::fs::read_to_string(&pod.token_file);
        let token = token.with_context(|| format!("cannot read {}", pod.token_file.display()))?;
        let credentials = Credentials::default().with_token(read_token(Some(token.trim()))?);
        let endpoints = Endpoints::new(config.coordinators.clone())?.with_credentials(credentials);
        Ok(AccountsClient::new(Caller::new(endpoints))
            .join(&request)
            .await?)
    })
    .await;
    let Some(IssuedCredentials::Node(signed)) = reply.credentials else {
        bail!(
            "{} does not contain a node join token: create one with `convoy cluster token node`",
            pod.token_file.display()
        );
    };
    Identity::write_node(
        &pod.dir.join("credentials"),
        &key,
        &signed.chain,
        signed.lifetime_s,
    )?;
    file.save()?;
    Ok(file.file().to_owned())
}
