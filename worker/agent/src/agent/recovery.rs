//! The agent's part in recovering a cluster. It saves the coordinators' addresses and the *cluster
//! epoch*, which rises with each recovery from a backup, and finds local checkpoints for the new
//! leader. It also takes over what an earlier agent process has left on the node.

use convoy_proto::v1;

use super::{Agent, Event};
use crate::cluster_file::ClusterFile;
use crate::commands::{ExitsFile, kill_orphans};
use crate::newest_checkpoint;
use crate::worker_process::WorkerContext;

/// Removes the processes and sandboxes that an earlier agent process has left.
pub(super) fn remove_leftovers(context: &WorkerContext) {
    kill_orphans();
    if let Ok(sandboxes) = &context.sandboxes {
        sandboxes.remove_leftovers();
    }
}

/// Loads what an earlier agent process saved about the cluster. Called before the first session.
pub(super) fn load_cluster_file(
    context: &WorkerContext,
    hello: &mut v1::AgentHello,
) -> anyhow::Result<Option<ClusterFile>> {
    // `convoy run` creates a new cluster each time, so it has no file to load.
    let file = if context.folders.is_under_convoy_run {
        None
    } else {
        Some(ClusterFile::load(
            &context.work_dir,
            &hello.node_id,
            &context.endpoints,
        )?)
    };
    hello.epoch = Some(context.endpoints.epoch().0);
    Ok(file)
}

/// Loads the exits that an earlier agent process could not report, and adds them to `hello`.
pub(super) fn load_exits(context: &WorkerContext, hello: &mut v1::AgentHello) -> ExitsFile {
    if context.folders.is_under_convoy_run {
        return ExitsFile::default();
    }
    let file = ExitsFile::load(&context.work_dir, &hello.node_id);
    hello.command_exits = Some(file.exits.0.clone());
    file
}

impl Agent {
    /// Saves the coordinators' addresses and the cluster epoch. This is called at each `Welcome`
    /// from a leader, so that the epoch is on disk before any of its directives is executed.
    pub(super) async fn persist_cluster(&mut self) {
        let epoch = self.context.endpoints.epoch().0;
        self.hello.send_modify(|hello| hello.epoch = Some(epoch));
        if let Some(file) = &mut self.cluster_file {
            file.save().await;
        }
    }

    pub(super) fn find_checkpoint(&self, query: v1::FindCheckpoint) {
        self.spawn_blocking(|context| {
            Event::QueryFinished(newest_checkpoint::find(context, query))
        });
    }
}
