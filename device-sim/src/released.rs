//! Released names of items that have been renamed. They keep working, but are hidden from the documentation.

use std::sync::Arc;

use crate::fleet::{Fleet, Report};
use crate::proxy::{DisconnectPoint, InjectedFaults, Proxy};

pub(crate) mod fleet {
    pub use crate::fleet::{
        DeliverySummary as Account, DirectionReport as WayReport, DirectionSample as WaySample,
        LabelError as Unreadable, MessageDirection as Way, MessageIdList as Findings,
    };
}

pub(crate) mod proxy {
    pub use crate::proxy::{DisconnectPoint as Cut, InjectedFaults as Struck};
}

impl Fleet {
    #[doc(hidden)]
    pub async fn play(&self) -> anyhow::Result<Report> {
        self.run_to_completion().await
    }
}

impl Proxy {
    #[doc(hidden)]
    pub fn struck(&self) -> Arc<InjectedFaults> {
        self.injected_faults()
    }
}

impl DisconnectPoint {
    #[doc(hidden)]
    pub fn of_seed(seed: u64, connection: u64) -> Self {
        Self::from_seed(seed, connection)
    }
}
