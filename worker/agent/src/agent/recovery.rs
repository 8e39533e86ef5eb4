//! The agent's part when coordinators are replaced, or the cluster is recovered.

use std::sync::Arc;

use convoy_proto::v1;

use super::{Agent, Event};
use crate::life::Workplace;
use crate::members::MemberFile;
use crate::newest_checkpoint;

/// Reads what an earlier incarnation has learned, before the first session.
pub(super) fn load_members(
    workplace: &Workplace,
    hello: &mut v1::AgentHello,
) -> anyhow::Result<Option<MemberFile>> {
    let load = || MemberFile::load(&workplace.work_dir, &hello.node_id, &workplace.endpoints);
    let file = (!workplace.folders.is_prepared).then(load).transpose()?;
    hello.epoch = Some(workplace.endpoints.epoch().0);
    Ok(file)
}

impl Agent {
    /// Called at each welcome, so that the epoch is on the disk before any order is carried out.
    pub(super) async fn remember_cluster(&mut self) {
        let epoch = self.workplace.endpoints.epoch().0;
        self.hello.send_modify(|hello| hello.epoch = Some(epoch));
        if let Some(file) = &mut self.members {
            file.save().await;
        }
    }

    pub(super) fn find_checkpoint(&self, query: v1::FindCheckpoint) {
        let (workplace, events) = (Arc::clone(&self.workplace), self.events.clone());
        tokio::task::spawn_blocking(move || {
            // The agent receives as long as it lives.
            let _ = events.send(Event::Answered(newest_checkpoint::find(&workplace, query)));
        });
    }
}
