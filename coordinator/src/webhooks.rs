//! Sends cluster events to the admin's webhooks, at least once and in order.
//!
//! Each webhook has a task on every coordinator, but only the leader's task sends anything. It
//! sends the next event after the webhook's cursor (the number of the last event handled), and then
//! commits the new cursor to the replicated state, so that any leader can continue.
//!
//! **Invariant:** only a webhook's own task waits for its receiver.
//! **Invariant:** webhook URLs and secrets are handled only in [`request`], and never appear in an
//! error.

mod delivery;
mod long_waits;
mod message;
mod request;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use convoy_common::config::{WebhookConfig, WebhookEvent};
use futures::future::join_all;
use tokio::task::JoinSet;

use crate::event_source::EventSource;
use delivery::Delivery;
use message::Message;
pub use request::check_webhook_files;

/// The webhooks of this coordinator's configuration.
#[derive(Clone)]
pub(crate) struct Webhooks {
    cluster_name: Arc<str>,
    configs: Arc<[WebhookConfig]>,
}

impl Webhooks {
    pub(crate) fn new(cluster_name: &str, configs: &[WebhookConfig]) -> Self {
        Self {
            cluster_name: cluster_name.into(),
            configs: configs.into(),
        }
    }

    /// Starts the tasks that send events and, if a webhook wants it, the task that reports jobs
    /// that have waited longer than `long_wait`.
    pub(crate) fn start(&self, long_wait: Duration, source: &EventSource) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        for config in self.configs.iter() {
            let delivery = Delivery::new(config.clone(), self.cluster_name.clone(), source.clone());
            tasks.spawn(delivery.run());
        }
        let mut events = self.configs.iter().flat_map(|config| &config.events);
        if events.any(|event| *event == WebhookEvent::JobWaitsLong) {
            tasks.spawn(long_waits::report(long_wait, source.clone()));
        }
        tasks
    }

    /// Sends a test message to all webhooks at once. Returns their names and errors.
    pub(crate) async fn test(&self) -> Vec<(String, Option<String>)> {
        let message = &Message::test(&self.cluster_name);
        join_all(self.configs.iter().map(|config| async move {
            let error = request::send(config, message).await.err();
            (config.name.clone(), error.map(|error| error.to_string()))
        }))
        .await
    }
}
