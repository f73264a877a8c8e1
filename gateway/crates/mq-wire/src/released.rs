//! Released names of items that have been renamed. They keep working, but are hidden from the documentation.

use bytes::BytesMut;

use crate::{Chars, DataDescription, Mqmd, Mqmde, Mqtm, QMgrName, Writer};

pub use crate::{
    ConvertOptions as Wanted, ConvertedMessage as Converted, DataDescription as Described,
    parse_properties as properties_of, prepend_properties as rfh2_of, skip_properties as behind_properties,
};

impl DataDescription {
    #[doc(hidden)]
    pub fn by(md: &Mqmd) -> Self {
        Self::from_md(md)
    }

    #[doc(hidden)]
    pub fn describe_in(self, md: &mut Mqmd) {
        self.apply_to(md)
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
