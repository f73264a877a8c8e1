//! Released names of items that have been renamed. They keep working, but are hidden from the documentation.

use bytes::BytesMut;

use crate::pcf::Control;
use crate::tls::CipherSpec;
use crate::{ApiHeader, Ccsid, Coding, ConnAuth, Encoding, PropertyControl};
use crate::{Chars, DataDescription, Mqmd, Mqmde, Mqtm, QMgrName, Writer};

pub use crate::{
    ConvertOptions as Wanted, ConvertedMessage as Converted, DataDescription as Described,
    parse_properties as properties_of, prepend_properties as rfh2_of, skip_properties as behind_properties,
};

pub(crate) mod fuzz {
    pub use crate::fuzz::conversion_with_format as conversion_of;
}

impl DataDescription {
    #[doc(hidden)]
    pub fn by(md: &Mqmd) -> Self {
        Self::from_md(md)
    }

    #[doc(hidden)]
    pub fn describe_in(self, md: &mut Mqmd) {
        self.apply_to(md);
    }
}

impl Mqmde {
    #[doc(hidden)]
    pub fn of(md: &Mqmd) -> Self {
        Self::from_md(md)
    }
}

impl Mqtm {
    #[doc(hidden)]
    pub fn characters(&self, q_mgr: QMgrName) -> [u8; Self::CHARACTERS_LENGTH] {
        self.to_mqtmc2(q_mgr)
    }
}

impl<const N: usize> Chars<N> {
    #[doc(hidden)]
    pub fn cut(text: &str) -> Self {
        Self::truncated(text)
    }
}

impl<'a> Writer<'a> {
    #[doc(hidden)]
    pub fn beside<'b>(&self, out: &'b mut BytesMut) -> Writer<'b> {
        self.with_buffer(out)
    }
}

impl ApiHeader {
    #[doc(hidden)]
    pub fn reply_length_of(body_length: usize) -> u32 {
        Self::reply_length_for(body_length)
    }
}

impl Coding {
    #[doc(hidden)]
    pub const fn of(encoding: Encoding, ccsid: Ccsid) -> Self {
        Self::new(encoding, ccsid)
    }

    #[doc(hidden)]
    pub fn of_header(encoding: Encoding, ccsid: Ccsid, bytes: &[u8]) -> Self {
        Self::detect(encoding, ccsid, bytes)
    }
}

impl Control {
    #[doc(hidden)]
    pub const fn of(value: i32) -> Option<Self> {
        Self::from_value(value)
    }
}

impl PropertyControl {
    #[doc(hidden)]
    pub const fn of(value: i32) -> Option<Self> {
        Self::from_value(value)
    }
}

impl CipherSpec {
    #[doc(hidden)]
    pub fn of_suite(suite: u16) -> Option<Self> {
        Self::from_suite(suite)
    }
}

impl ConnAuth {
    #[doc(hidden)]
    pub fn password_in_clear(&self) -> &[u8] {
        self.cleartext_password()
    }
}
