//! The public methods of [`Area`]. Each passes a request to the part that owns the state, or connects several parts.

mod admission;
mod deliveries;
mod devices;
mod downloads;
mod groups;
mod history;
mod logins;
mod messages;
mod moves_in;
mod moves_out;
mod peer_notices;
mod puts;
mod recovery;
mod releases;
mod resends;
mod schedule;
mod sessions;
mod sharding;
mod stopped;
mod storage;
mod timers;
mod versions;
mod views;

pub use admission::{Admission, EnqueueOutcome, Intake};
pub(crate) use devices::RemovalCheck;
pub use devices::RemovalMode;
pub use moves_in::{Arrival, Arrivals};
pub use recovery::unsettled_owners;
pub use releases::Resend;
pub(crate) use sharding::SlotSweep;
pub(crate) use stopped::StoppedDevices;
pub use versions::BehindPage;
pub use views::{DeviceView, MessageState, MessageView};
