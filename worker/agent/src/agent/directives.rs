//! What the agent does with each directive of the coordinator.

use convoy_proto::v1;
use convoy_proto::v1::agent_directive::Directive;
use convoy_session::agent::{RosterAction, parse_desired};

use super::{Agent, Departure};

impl Agent {
    pub(super) async fn obey(&mut self, directive: Directive) -> Vec<RosterAction> {
        match directive {
            Directive::Welcome(v1::Welcome {
                term,
                lets_go,
                orders_inputs,
                ..
            }) => {
                self.remember_cluster().await;
                tracing::debug!(term, "welcome");
                self.drain.on_welcome(lets_go);
                self.welcome_inputs(orders_inputs).await
            }
            Directive::Inputs(orders) => self.order_inputs(orders),
            Directive::Desired(desired) => self.desire(desired).await,
            Directive::FindCheckpoint(query) => {
                self.find_checkpoint(query);
                Vec::new()
            }
            Directive::Revocations(revocations) => {
                self.doors.revoke(revocations);
                Vec::new()
            }
            Directive::KeepCopy(order) => {
                self.keep_copy(order);
                Vec::new()
            }
            Directive::DeleteCopy(which) => {
                self.delete_copy(which);
                Vec::new()
            }
            Directive::VerifyCopies(request) => {
                self.answer_in_session(|| crate::copies::verify(request));
                Vec::new()
            }
            Directive::Clean(directive) => {
                self.clean(directive);
                Vec::new()
            }
            Directive::ReadLog(read) => {
                self.read_part(read);
                Vec::new()
            }
            Directive::Disturb(v1::Disturb { request, fault }) => {
                self.disturb(request, fault);
                Vec::new()
            }
            Directive::Shutdown(v1::Shutdown { reason }) => {
                self.leave(Departure {
                    reason,
                    failed: false,
                })
                .await
            }
        }
    }

    async fn desire(&mut self, desired: v1::DesiredWorkers) -> Vec<RosterAction> {
        match parse_desired(desired) {
            Ok((desired, departing, may_go)) => {
                self.drain.on_release(may_go);
                let ended = self.roster.set_departing(departing);
                ended
                    .into_iter()
                    .chain(self.roster.set_desired(desired))
                    .collect()
            }
            Err(error) => {
                let reason = format!("the coordinator's directive makes no sense: {error}");
                self.leave(Departure {
                    reason,
                    failed: true,
                })
                .await
            }
        }
    }
}
