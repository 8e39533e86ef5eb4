//! Prepares a coordinator pod: determines its id, and whether it creates the cluster or joins it.
//!
//! The cluster counts as created once its certificate authority (CA) is in the Kubernetes Secret.
//!
//! **Invariant:** the CA is stored only if the Secret has none and all other pods have recorded
//! there that their volumes are empty. Losing volumes or the Secret therefore never starts a second
//! cluster: a pod without data joins the existing one under a new id, or waits for it. Recovery
//! from a backup follows the same rules, with a different initial state.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use convoy_access::Token;
use convoy_access::tls::{AUTHORITY_FILE, Authority, Credentials, fingerprint_in};
use convoy_cli::config_file::ConfigFile;
use convoy_cli::coordinators::add_coordinator;
use convoy_client::{AccountsClient, Caller, CoordinatorAddress, CoordinatorsClient, Endpoints};
use convoy_common::accounts::HostRole;
use convoy_common::config::CoordinatorConfig;
use convoy_coordinator::recovery::recover;
use convoy_coordinator::{CertificateSettings, StartMode};
use convoy_output::eprint_line;
use serde::{Deserialize, Serialize};

use super::recovery::{close_inbox, received_backup};
use super::retry;
use super::secret::Secret;
use crate::arguments::CoordinatorPod;
use crate::commands::host::{create_cluster, is_empty};
use crate::commands::users::add_join_token;

/// Keys of the Secret, in addition to [`AUTHORITY_FILE`].
const AUTHORITY_WITH_KEY: &str = "authority-with-key.pem";
const NODE_TOKEN: &str = "node-token";
const RECOVERED_NAME: &str = "recovered-name";

/// Paths relative to the pod's folder.
const CONFIG_FILE: &str = "coordinator.toml";
const DATA_DIR: &str = "data";
const CREDENTIALS_DIR: &str = "credentials";
const MEMBERSHIP_FILE: &str = "membership.json";

/// The lifetime of the nodes' join token: ten years, because agents need it at every start.
const NODE_TOKEN_HOURS: u32 = (convoy_common::limits::MAX_LIFETIME_S / 3_600) as u32;

/// The coordinator's identity, stored on the volume beside its data.
#[derive(Serialize, Deserialize)]
struct Membership {
    id: u64,
    /// The coordinators' addresses by id, including this one's. Empty if it created the cluster.
    peers: BTreeMap<u64, CoordinatorAddress>,
    /// Overrides the configured name of the cluster after a recovery.
    recovered_name: Option<String>,
}

impl Membership {
    /// The membership of the coordinator that creates the cluster.
    fn founder(recovered_name: Option<String>) -> Self {
        Self {
            id: 1,
            peers: BTreeMap::new(),
            recovered_name,
        }
    }
}

/// Returns the path of the coordinator's configuration file.
pub(super) async fn prepare(pod: &CoordinatorPod) -> anyhow::Result<PathBuf> {
    // Validate the configuration before waiting for anything.
    let config: CoordinatorConfig = build_config(pod, &Membership::founder(None))?.validate()?;
    let path = pod.dir.join(MEMBERSHIP_FILE);
    let stored = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        read => Some(
            serde_json::from_slice(&read?)
                .with_context(|| format!("{} is damaged", path.display()))?,
        ),
    };
    // Ignore the membership file if the data that it was written for is gone.
    let membership = match stored.filter(|_| !is_empty(&config.data_dir)) {
        Some(membership) => membership,
        None => retry(async || create_or_join(pod, &config).await).await,
    };
    convoy_files::replace(&path, |file| Ok(serde_json::to_writer(file, &membership)?))?;
    close_inbox(&pod.dir).context("cannot delete the received backup")?;
    let file = build_config(pod, &membership)?;
    file.save()?;
    Ok(file.file().to_owned())
}

fn build_config(pod: &CoordinatorPod, membership: &Membership) -> anyhow::Result<ConfigFile> {
    let mut file = ConfigFile::open(pod.config.clone())?.with_path(pod.dir.join(CONFIG_FILE));
    file.set("id", i64::try_from(membership.id)?);
    file.set("advertised_address", pod.address.to_string());
    file.set("data_dir", DATA_DIR);
    file.set("credentials", CREDENTIALS_DIR);
    if let Some(name) = &membership.recovered_name {
        file.set("cluster", name);
    }
    if !membership.peers.is_empty() {
        file.set("join", true);
        file.set_peers(&membership.peers)?;
    }
    Ok(file)
}

/// Makes one attempt to become a member, for a pod that is new or has lost its data.
async fn create_or_join(
    pod: &CoordinatorPod,
    config: &CoordinatorConfig,
) -> anyhow::Result<Membership> {
    let (secret, credentials) = (Secret::read(&pod.secret)?, pod.dir.join(CREDENTIALS_DIR));
    let Some(pem) = secret.get(AUTHORITY_WITH_KEY) else {
        return create(pod, config, secret).await;
    };
    let authority = Authority::from_pem(&pem)
        .with_context(|| format!("the Secret {} is damaged", pod.secret))?;
    if !is_empty(&config.data_dir) {
        // This pod stored the CA in the Secret, but exited before it wrote its membership file.
        ensure!(
            fingerprint_in(&credentials) == Some(authority.fingerprint()),
            "{} holds the data of another cluster: delete this pod's volume",
            config.data_dir.display()
        );
        return Ok(Membership::founder(secret.get(RECOVERED_NAME)));
    }
    authority.write(&credentials)?;
    join(pod, authority, &secret).await.with_context(|| {
        format!(
            "this volume is empty, but the Secret {} shows that the cluster exists, so this pod will join it instead of creating a new one. If a majority of the volumes is lost, see \"On Kubernetes\" in docs/how-to/back-up-and-recover.md",
            pod.secret
        )
    })
}

/// In the first pod, creates the cluster once all others have reported an empty volume in the
/// Secret. In any other pod, reports its empty volume and fails, so that the caller retries.
async fn create(
    pod: &CoordinatorPod,
    config: &CoordinatorConfig,
    secret: Secret,
) -> anyhow::Result<Membership> {
    let addresses = pod.coordinators.addresses();
    // Every pod but the first reports its empty volume under its own key of the Secret.
    let empty_markers =
        Vec::from_iter((1..addresses.len()).map(|index| format!("volume-{index}-is-empty")));
    let mut others = addresses[1..].iter().zip(&empty_markers);
    if addresses[0] != pod.address {
        let own_entry = others.find(|(address, _)| **address == pod.address);
        let (_, marker) =
            own_entry.context("--address must be one of the addresses in --coordinators")?;
        if secret.get(marker).is_none() {
            secret.update(&[(marker, "true")], &[])?;
        }
        bail!("the first coordinator has not created the cluster yet");
    }
    if let Some((other, _)) = others.find(|(_, marker)| secret.get(marker).is_none()) {
        bail!(
            "cannot create a new cluster until coordinator {other} reports that its volume is \
             empty; if that volume has data, a cluster already exists, and you need to restore \
             the Secret {}",
            pod.secret
        );
    }
    // Any existing data is left over from an attempt that failed before it updated the Secret. No
    // client has seen that data, so it is safe to delete.
    if !is_empty(&config.data_dir) {
        fs::remove_dir_all(&config.data_dir)?;
    }
    // A stale membership file must not be applied to the new data.
    drop(fs::remove_file(pod.dir.join(MEMBERSHIP_FILE)));
    let credentials = pod.dir.join(CREDENTIALS_DIR);
    let (membership, start_mode) = if pod.recover {
        let backup = received_backup(&pod.dir)?;
        // An earlier attempt may have left a different CA. If this removal fails, `recover` reports
        // it.
        drop(fs::remove_dir_all(&credentials));
        let name = recover(config, &backup)?.name;
        (Membership::founder(Some(name)), StartMode::Open)
    } else {
        Authority::generate()?.write(&credentials)?;
        (Membership::founder(None), StartMode::Create)
    };
    let config: CoordinatorConfig = build_config(pod, &membership)?.validate()?;
    let authority = Authority::read(&credentials)?;
    let fingerprint = authority.fingerprint();
    let add_token = async |accounts: &AccountsClient| {
        add_join_token(accounts, fingerprint, HostRole::Node, NODE_TOKEN_HOURS).await
    };
    let token = create_cluster(&config, start_mode, authority.clone(), add_token).await?;
    let name = membership.recovered_name.as_deref();
    store_credentials(secret, &credentials, &token, name, &empty_markers)?;
    eprint_line(format_args!("created the cluster {}", config.cluster));
    Ok(membership)
}

/// Writes the CA in the folder `credentials` and the nodes' join token to the Secret, and deletes
/// the keys in `removed`.
fn store_credentials(
    secret: Secret,
    credentials: &Path,
    token: &Token,
    recovered_name: Option<&str>,
    removed: &[String],
) -> anyhow::Result<()> {
    let (pem, token) = (
        Authority::read(credentials)?.to_pem(),
        token.expose().to_string(),
    );
    let certificate = fs::read_to_string(credentials.join(AUTHORITY_FILE))?;
    let mut entries = vec![
        (AUTHORITY_WITH_KEY, pem.as_str()),
        (AUTHORITY_FILE, certificate.as_str()),
        (NODE_TOKEN, token.as_str()),
    ];
    entries.extend(recovered_name.map(|name| (RECOVERED_NAME, name)));
    secret.update(&entries, removed)
}

/// Stores the authority of the coordinator in `folder` in the Secret, with a new token for nodes.
pub(super) async fn update_secret(folder: &Path, name: &str) -> anyhow::Result<()> {
    let (secret, credentials) = (Secret::read(name)?, folder.join(CREDENTIALS_DIR));
    let config: CoordinatorConfig = convoy_toml_files::read(&folder.join(CONFIG_FILE))?;
    let address = config
        .advertised_address
        .context("the coordinator's configuration has no advertised_address")?;
    let authority = Authority::read(&credentials)?;
    let fingerprint = authority.fingerprint();
    let accounts = AccountsClient::new(caller(Endpoints::new(vec![address])?, authority)?);
    let token = add_join_token(&accounts, fingerprint, HostRole::Node, NODE_TOKEN_HOURS).await?;
    store_credentials(secret, &credentials, &token, None, &[])?;
    eprint_line(format_args!(
        "updated the Secret {name} with the current certificate authority"
    ));
    Ok(())
}

/// Returns a caller that authenticates as one of the cluster's coordinators.
fn caller(coordinators: Endpoints, authority: Authority) -> anyhow::Result<Caller> {
    let identity = CertificateSettings::default().identity(authority)?;
    let credentials = Credentials::default().with_identity(identity);
    Ok(Caller::new(coordinators.with_credentials(credentials)))
}

/// Joins the cluster under a new id. Any member with this pod's address is removed first: its Raft
/// votes were lost with its data, so its id can't be reused safely.
async fn join(
    pod: &CoordinatorPod,
    authority: Authority,
    secret: &Secret,
) -> anyhow::Result<Membership> {
    let caller = caller(pod.coordinators.clone(), authority)?;
    let coordinators = CoordinatorsClient::new(caller.clone());
    let mut peers = BTreeMap::new();
    for member in coordinators.status().await?.members {
        match member.address.parse() {
            Ok(address) if address == pod.address => coordinators.remove(member.id).await?,
            // Any other member becomes a peer, unless its address can't be parsed.
            address => peers.extend(address.map(|address| (member.id, address))),
        }
    }
    let id = AccountsClient::new(caller).reserve_coordinator().await?;
    add_coordinator(&coordinators, id, &pod.address).await?;
    peers.insert(id, pod.address.clone());
    eprint_line(format_args!("joining the cluster as coordinator {id}"));
    Ok(Membership {
        id,
        peers,
        recovered_name: secret.get(RECOVERED_NAME),
    })
}
