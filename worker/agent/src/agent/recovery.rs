//! Lets the agent follow replaced coordinators and a recovered cluster: persists the coordinators
//! and the cluster epoch, and looks up local checkpoints.

use convoy_proto::v1;

use super::{Agent, Event};
use crate::members::MemberFile;
use crate::newest_checkpoint;
use crate::worker_process::WorkerContext;

/// Loads what an earlier agent process saved about the cluster. Called before the first session.
pub(super) fn load_members(
    context: &WorkerContext,
    hello: &mut v1::AgentHello,
) -> anyhow::Result<Option<MemberFile>> {
    let load = || MemberFile::load(&context.work_dir, &hello.node_id, &context.endpoints);
    let file = (!context.folders.is_prepared).then(load).transpose()?;
    hello.epoch = Some(context.endpoints.epoch().0);
    Ok(file)
}

impl Agent {
    /// Called at each `Welcome`, so that the cluster epoch is on disk before any directive is
    /// executed.
    pub(super) async fn persist_cluster(&mut self) {
        let epoch = self.context.endpoints.epoch().0;
        self.hello.send_modify(|hello| hello.epoch = Some(epoch));
        if let Some(file) = &mut self.members {
            file.save().await;
        }
    }

    pub(super) fn find_checkpoint(&self, query: v1::FindCheckpoint) {
        self.spawn_blocking(|context| {
            Event::QueryFinished(newest_checkpoint::find(context, query))
        });
    }
}
