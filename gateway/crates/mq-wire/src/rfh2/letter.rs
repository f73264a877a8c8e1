//! Finds the properties that a gateway has put between a dead letter's MQDLH and its original data.

use bytes::{Bytes, BytesMut};

use crate::{
    Coding, DataDescription, FormatName, Mqdlh, Mqrfh2, Properties, Reader, Writer, parse_properties,
};

/// The MQRFH2 headers that follow an MQDLH and have only the `gateway` folder. A copy's explanation is in a second one.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct GatewayHeader<'a> {
    coding: Coding,
    dlh: Mqdlh,
    headers: &'a [u8],
    data_description: DataDescription,
    data: &'a [u8],
}

impl<'a> GatewayHeader<'a> {
    /// Returns `None` unless the message is a dead letter with such a header.
    pub fn find(description: DataDescription, letter: &'a [u8]) -> Option<Self> {
        if description.format != FormatName::DEAD_LETTER_HEADER {
            return None;
        }
        let coding = Coding::detect(description.encoding, description.ccsid, letter);
        let mut reader = Reader::new(letter, coding);
        let dlh = Mqdlh::decode(&mut reader).ok()?;
        let rest = reader.rest();

        let first = skip_header(described_by(&dlh), rest);
        let (data_description, data) =
            std::iter::successors(first, |(next, data)| skip_header(*next, data)).last()?;
        Some(Self { coding, dlh, headers: &rest[..rest.len() - data.len()], data_description, data })
    }

    /// Returns its length in bytes.
    pub fn length(&self) -> u32 {
        self.headers.len() as u32
    }

    /// Returns the properties in it.
    pub fn properties(&self) -> Properties {
        parse_properties(described_by(&self.dlh), self.headers)
    }

    /// Returns the letter without it.
    pub fn remove(self) -> Bytes {
        let DataDescription { format, encoding, ccsid } = self.data_description;
        let mut letter = BytesMut::with_capacity(Mqdlh::length(1) + self.data.len());
        Mqdlh { format, encoding, ccsid, ..self.dlh }.encode(&mut Writer::new(&mut letter, self.coding));
        letter.extend_from_slice(self.data);
        letter.freeze()
    }
}

fn described_by(dlh: &Mqdlh) -> DataDescription {
    DataDescription { format: dlh.format, encoding: dlh.encoding, ccsid: dlh.ccsid }
}

fn skip_header(description: DataDescription, data: &[u8]) -> Option<(DataDescription, &[u8])> {
    if description.format != FormatName::RF_HEADER_2 {
        return None;
    }
    let mut reader = Reader::new(data, Coding::detect(description.encoding, description.ccsid, data));
    let Mqrfh2 { format, encoding, ccsid, folders, .. } = Mqrfh2::decode(&mut reader).ok()?;
    let is_own = matches!(&folders[..], [folder] if folder.starts_with("<gateway content='properties'>"));
    is_own.then(|| (DataDescription { format, encoding, ccsid }, reader.rest()))
}
