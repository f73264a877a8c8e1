//! The protocols of devices other than the native one.

/// A protocol whose session state the gateway keeps on behalf of the device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Protocol {
    /// MQTT 3.1.1 or 5.
    #[default]
    Mqtt = 0,
    /// HTTP.
    Http = 1,
}
