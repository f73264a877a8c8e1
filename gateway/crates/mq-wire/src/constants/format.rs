//! Format names, which identify the type of the data that follows a descriptor or header.

use crate::FormatName;

/// Declares the built-in format names from a constant name, the encoded name and a description.
macro_rules! formats {
    ($($constant:ident = $name:literal, $meaning:literal;)+) => {
        impl FormatName {
            $(#[doc = concat!("`MQFMT_", stringify!($constant), "`: ", $meaning)]
            pub const $constant: Self = Self::literal($name);)+

            /// All built-in format names.
            pub const BUILT_IN: &'static [Self] = &[$(Self::$constant),+];

            /// Returns the name of the `MQFMT_*` constant for a built-in or blank format.
            pub fn constant(&self) -> Option<&'static str> {
                match self.as_bytes() {
                    b"        " => Some("MQFMT_NONE"),
                    $($name => Some(concat!("MQFMT_", stringify!($constant))),)+
                    _ => None,
                }
            }
        }
    };
}

impl FormatName {
    /// MQFMT_NONE: the format of the data is unspecified.
    pub const NONE: Self = Self::BLANK;
}

formats! {
    ADMIN = b"MQADMIN ", "a PCF command or response";
    CHANNEL_COMPLETED = b"MQCHCOM ", "a channel-completed message";
    CICS = b"MQCICS  ", "a CICS header";
    COMMAND_1 = b"MQCMD1  ", "an MQSC command reply";
    COMMAND_2 = b"MQCMD2  ", "an MQSC command reply";
    DEAD_LETTER_HEADER = b"MQDEAD  ", "an MQDLH";
    DIST_HEADER = b"MQHDIST ", "a distribution header";
    EMBEDDED_PCF = b"MQHEPCF ", "an embedded PCF header (MQEPH)";
    EVENT = b"MQEVENT ", "an event";
    IMS = b"MQIMS   ", "an IMS header";
    IMS_VAR_STRING = b"MQIMSVS ", "IMS variable-length strings";
    MD_EXTENSION = b"MQHMDE  ", "an MQMDE";
    PCF = b"MQPCF   ", "a user-defined message in PCF format";
    REF_MSG_HEADER = b"MQHREF  ", "a reference message";
    RF_HEADER = b"MQHRF   ", "an MQRFH";
    RF_HEADER_2 = b"MQHRF2  ", "an MQRFH2";
    STRING = b"MQSTR   ", "text";
    TRIGGER = b"MQTRIG  ", "a trigger message";
    WORK_INFO_HEADER = b"MQHWIH  ", "a work information header";
    XMIT_Q_HEADER = b"MQXMIT  ", "an MQXQH";
}

#[cfg(test)]
mod tests {
    use crate::FormatName;

    #[test]
    fn format_names_are_unique_and_fit() {
        let mut names: Vec<_> = FormatName::BUILT_IN.iter().map(FormatName::text).collect();
        assert!(names.iter().all(|name| name.starts_with("MQ") && name.len() <= 8));
        names.sort();
        names.dedup();
        assert_eq!(names.len(), FormatName::BUILT_IN.len());
        assert_eq!(FormatName::STRING, FormatName::truncated("MQSTR"));
        let constants =
            [FormatName::STRING, FormatName::NONE, FormatName::truncated("MINE")].map(|name| name.constant());
        assert_eq!(constants, [Some("MQFMT_STRING"), Some("MQFMT_NONE"), None]);
    }
}
