//! The stages of a worker's life, and their names in gRPC and JSON.
//!
//! A *generation* is a fixed set of workers that train together. Its members share the *data
//! shards* (the parts of each batch).

/// A worker's lifecycle stage. The lowercase names are part of the API, and never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
pub enum WorkerStage {
    /// The scheduler has given it a slot on a node.
    Assigned,
    /// Its process runs.
    Started,
    /// It is connected to the leading coordinator.
    Attached,
    /// It is ready to join a generation.
    Ready,
    /// It is a member of the current generation, with data shards.
    Training,
    /// It is a standby member of the current generation, without data shards.
    Spare,
    /// Its process is gone.
    Exited,
}

impl WorkerStage {
    /// Returns `None` for an unknown name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        name.parse().ok()
    }

    /// Whether the worker belongs to the current generation.
    #[must_use]
    pub fn is_member(self) -> bool {
        matches!(self, Self::Training | Self::Spare)
    }

    /// Whether the worker is on its way into a generation.
    #[must_use]
    pub fn is_joining(self) -> bool {
        matches!(
            self,
            Self::Assigned | Self::Started | Self::Attached | Self::Ready
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stages_keep_their_released_names() {
        for (stage, name) in [
            (WorkerStage::Assigned, "assigned"),
            (WorkerStage::Started, "started"),
            (WorkerStage::Attached, "attached"),
            (WorkerStage::Ready, "ready"),
            (WorkerStage::Training, "training"),
            (WorkerStage::Spare, "spare"),
            (WorkerStage::Exited, "exited"),
        ] {
            assert_eq!(stage.to_string(), name);
            assert_eq!(WorkerStage::parse(name), Some(stage));
        }
    }
}
