//! Prepares starting weights from the Hugging Face Hub for submission.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use convoy_client::inputs::run_on_thread;
use convoy_common::diagnostic::Severity;
use convoy_common::inputs::InputKind;
use convoy_common::spec::{HubAddress, WeightsSource};

use super::Submission;
use crate::display::TransferBar;

/// How long a node may take to query the Hugging Face Hub. A slower one probably has no internet
/// access.
const HUB_TIMEOUT: Duration = Duration::from_secs(5);

impl Submission<'_> {
    /// Resolves `address` to a fixed Hub commit where possible ("pins" it), so that the weights
    /// cannot change during the job. Normally a node downloads them. With `--upload`, or if the
    /// nodes cannot reach the Hub, this machine downloads and uploads them.
    pub(super) async fn prepare_hub_weights(&mut self, address: HubAddress) -> anyhow::Result<()> {
        let (kind, hub) = (InputKind::Weights, convoy_hub::for_job(self.spec));
        if !self.uploader.always_uploads {
            // Ask two nodes first: a node that can reach the Hub replies with the pinned address.
            let replies = self
                .nodes
                .find(&self.spec.to_json()?, kind, 2, HUB_TIMEOUT)
                .await;
            let pinned = replies
                .iter()
                .map(|(_, reply)| WeightsSource::from(PathBuf::from(&reply.found)))
                .find(|found| matches!(found, WeightsSource::Hub(_)));
            if let Some(pinned) = pinned {
                self.print_line(&format!("weights: a node will download {pinned}"));
                self.spec.model.init = Some(pinned);
                return Ok(());
            }
            // No node resolved the address. If uploading is impossible too, try to pin the address
            // here, and leave the download to a node anyway.
            if !self.nodes.all_accept_uploads() {
                let pinned = run_on_thread(move || hub.pin(&address).unwrap_or(address)).await;
                self.print_line(&format!("weights: a node will download {pinned}"));
                self.spec.model.init = Some(WeightsSource::Hub(pinned));
                return Ok(());
            }
        }
        // Download the weights to this machine, then upload them to the cluster.
        let bar = TransferBar::start(self.uploader.plain);
        let progress = Arc::clone(bar.progress());
        let found =
            run_on_thread(move || convoy_hub::pin_and_download(&hub, &address, &progress)).await;
        drop(bar);
        match found {
            Ok((pinned, path)) => {
                self.upload_file(kind, &path, pinned.to_string().into())
                    .await?;
                self.spec.model.init = Some(WeightsSource::Hub(pinned));
            }
            Err(error) if self.uploader.always_uploads => {
                return Err(error).context("model.init can't be used");
            }
            Err(error) => {
                let warning = error.diagnostic().with_severity(Severity::Warning).context(
                    "cannot check model.init on this machine, so a node will try to download it",
                );
                self.uploader.emit(&warning);
            }
        }
        Ok(())
    }
}
