//! Options that are handled by the channel and never reach the queue manager: those of MQCONNX and the SPI.

use mq_wire::{ConnectOptions, Lpoo, OpenOptions, Reason};

/// The connection tag options, which serialize applications on z/OS only.
const CONN_TAG_OPTIONS: ConnectOptions = ConnectOptions::SERIALIZE_CONN_TAG_Q_MGR
    .union(ConnectOptions::SERIALIZE_CONN_TAG_QSG)
    .union(ConnectOptions::RESTRICT_CONN_TAG_Q_MGR)
    .union(ConnectOptions::RESTRICT_CONN_TAG_QSG);
/// Valid options that `ConnectOptions` has no names for: MQCNO_CD_FOR_OUTPUT_ONLY and MQCNO_USE_CD_SELECTION,
/// which the client handles, and the two MQCNO_ACTIVITY_TRACE options.
const UNNAMED_VALID_OPTIONS: u32 = 0x8_0000 | 0x10_0000 | 0x800_0000 | 0x1000_0000;
/// The bits of [`Lpoo::lpi_options`] that request saving the identity, origin and user context.
const SAVE_CONTEXT: u32 = 0x1 | 0x2 | 0x4;

/// Returns a reason code if the connect options are undefined, contradictory or unsupported.
pub(super) fn check_connect_options(options: ConnectOptions) -> Option<Reason> {
    let contradictory = options
        .contains(ConnectOptions::ACCOUNTING_MQI_ENABLED | ConnectOptions::ACCOUNTING_MQI_DISABLED)
        || options.contains(ConnectOptions::ACCOUNTING_Q_ENABLED | ConnectOptions::ACCOUNTING_Q_DISABLED);
    let undefined = options.unknown() & !UNNAMED_VALID_OPTIONS != 0;
    (undefined || contradictory || options.intersects(CONN_TAG_OPTIONS)).then_some(Reason::OPTIONS_ERROR)
}

/// Returns the MQOPEN options that are equivalent to an SPI OPEN. JMS consumers use the SPI's own options to
/// save the context, which they pass on when they move a message to its backout queue.
pub(super) fn spi_open_options(lpoo: &Lpoo) -> OpenOptions {
    let input = OpenOptions::INPUT_AS_Q_DEF | OpenOptions::INPUT_SHARED | OpenOptions::INPUT_EXCLUSIVE;
    let mut options = lpoo.open_options;
    if lpoo.lpi_options & SAVE_CONTEXT != 0 && options.intersects(input) {
        options.insert(OpenOptions::SAVE_ALL_CONTEXT);
    }
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_unsupported_connect_options() {
        let refusal = |bits| check_connect_options(ConnectOptions::from_bits_retain(bits));
        for bits in [0, 0x40, 0x1000, 0x8_0000, 0x20_0000, 0x100_0000, 0x800_0000] {
            assert_eq!(refusal(bits), None, "{bits:#x}");
        }
        for bits in [0x2, 0x4, 0x8, 0x10, 0x3000, 0xC000, 0x4000_0000] {
            assert_eq!(refusal(bits), Some(Reason::OPTIONS_ERROR), "{bits:#x}");
        }
    }
}
