//! Released names of items that have been renamed. They keep working, but are hidden from the documentation.

use std::sync::Arc;

use crate::fleet::{Fleet, Report};
use crate::proxy::{Cut, InjectedFaults, Proxy};

pub(crate) mod proxy {
    pub use crate::proxy::InjectedFaults as Struck;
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

impl Cut {
    #[doc(hidden)]
    pub fn of_seed(seed: u64, connection: u64) -> Self {
        Self::from_seed(seed, connection)
    }
}
