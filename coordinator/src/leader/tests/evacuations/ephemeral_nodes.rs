//! Tests what is copied from ephemeral nodes, and when they are forgotten.

use convoy_common::inputs::CopyCost;

use super::*;

const TEN_MINUTES_MS: u64 = 600_000;

impl Site {
    fn with_ephemeral(names: &[&'static str]) -> Self {
        let mut site = Self::new();
        site.ephemeral = names.to_vec();
        for name in names {
            site.connect(name, store(&[]));
        }
        site
    }

    fn give_notice(&mut self, name: &str) {
        let reason = "it got a spot notice".to_owned();
        let session = self.agents[name].session;
        let leaving = AgentReport::Leaving { reason };
        self.fixture.agent_reports_as(name, session, leaving);
        self.tick();
    }

    /// The node whose files `receiver` is ordered to copy.
    fn copy_source(&self, receiver: &str) -> &str {
        let repair = self.agents[receiver].orders.repair.as_ref().unwrap();
        repair.sources[0].node.as_str()
    }

    fn report_cost(&mut self, receiver: &str, bytes: u64) {
        let repair = self.agents[receiver].orders.repair.clone().unwrap();
        let order_id = repair.job_files.unwrap().id;
        self.report(receiver, |report| {
            report.copy_cost = Some(Box::new(CopyCost { order_id, bytes }));
        });
    }

    fn has_node(&self, name: &str) -> bool {
        self.fixture.leader.cluster.node(&node(name)).is_some()
    }
}

#[test]
fn leaving_node_hands_its_files_to_a_stable_one_and_is_forgotten_at_once() {
    let mut site = Site::with_ephemeral(&["n1", "n2"]);
    site.connect("n3", store(&[]));
    let session = site.agents["n1"].session;
    site.give_notice("n1");
    assert!(!site.fixture.leader.may_leave(&node("n1")));
    site.complete_repair("n3");
    assert!(site.fixture.leader.may_leave(&node("n1")));
    site.agents.remove("n1");
    site.fixture.handle(Event::AgentDetached {
        node: node("n1"),
        session,
        reason: DetachReason::Closed("it has exited".to_owned()),
    });
    site.tick();
    assert!(!site.has_node("n1"));
}

#[test]
fn cheaper_copy_goes_first_also_from_another_node() {
    let mut site = Site::with_ephemeral(&["n1", "n2"]);
    site.give_notice("n1");
    site.complete_repair("n2");
    site.give_notice("n2");
    site.connect("n3", store(&[]));
    assert_eq!(site.copy_source("n3"), "n1");
    site.report_cost("n3", 1 << 30);
    assert_eq!(site.copy_source("n3"), "n2", "its cost is not known yet");
    site.report_cost("n3", 2 << 30);
    assert_eq!(site.copy_source("n3"), "n1");
    site.report_cost("n3", 1 << 30);
    assert_eq!(site.copy_source("n3"), "n1");
    site.complete_repair("n3");
    assert_eq!(site.copy_source("n3"), "n2");
}

#[test]
fn silent_node_gets_time_to_return_and_a_stable_one_is_never_forgotten() {
    let mut site = Site::with_ephemeral(&["n2"]);
    site.lose("n1");
    site.lose("n2");
    site.fixture.advance_ms(60_000, &[]);
    assert!(site.has_node("n2"));
    site.fixture.advance_ms(TEN_MINUTES_MS, &[]);
    assert!(site.has_node("n1") && !site.has_node("n2"));
}

#[test]
fn upload_of_an_open_job_gets_a_third_copy_on_a_stable_node() {
    let mut site = Site::with_ephemeral(&["n1", "n2", "n3"]);
    site.add_waiting_job(7);
    site.connect("n1", store(&[7]));
    site.complete_repair("n2");
    assert!(
        site.agents
            .values()
            .all(|agent| agent.orders.repair.is_none())
    );
    site.connect("n4", store(&[]));
    assert!(site.agents["n4"].orders.repair.is_some());
}

#[test]
fn node_with_a_last_copy_is_forgotten_only_if_the_bucket_has_it() {
    for bucket in [None, Some("s3://b")] {
        let mut fixture = Fixture::new(InMemoryLog::default());
        let mut hello = agent_hello("n1", 1);
        let (label, value) = EPHEMERAL_LABEL;
        hello.offer.labels.insert(label.into(), value.into());
        hello.offer.copies_address = "n1:7713".to_owned();
        fixture.attach_agent_with(hello).unwrap();
        let mut fixture = Fixture::training_in(fixture, 1, bucket);
        fixture.report_completion(Generation(1));
        assert!(fixture.phase().is_over());
        fixture.advance_ms(30_000, &[]);
        let synced = crate::leader::SyncedBucket {
            uploaded: [(2, 1)].into(),
            ..Default::default()
        };
        fixture.agent_reports(AgentReport::BucketSynced(Ok(synced)));
        fixture.disconnect_agent();
        let cluster = &fixture.leader.cluster;
        assert_eq!(cluster.last_copies_on(&node("n1")).count(), 1);
        fixture.advance_ms(TEN_MINUTES_MS, &[]);
        let is_forgotten = fixture.leader.cluster.node(&node("n1")).is_none();
        assert_eq!(is_forgotten, bucket.is_some());
    }
}
