//! Changes the MQRFH2 headers of a message, keeping their byte order, code page and other folders.

use bytes::BytesMut;

use super::{PropertyNameError, check_property_name, parse_chain, set_description, split};
use crate::{
    Ccsid, Coding, DataDescription, Encoding, Folder, FormatName, Mqrfh2, Property, PropertyValue, Writer,
};

/// The consecutive MQRFH2 headers at the start of a message. There may be none.
#[doc(hidden)]
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct PropertyHeaders {
    /// Each header, with its own description.
    headers: Vec<(DataDescription, Mqrfh2)>,
    /// The description of the data after the headers.
    pub data_description: DataDescription,
    /// The offset of that data in the parsed message.
    pub data_offset: usize,
}

impl PropertyHeaders {
    /// Parses the headers. One that cannot be decoded is treated as data.
    pub fn parse(description: DataDescription, message: &[u8]) -> Self {
        let chain = parse_chain(description, message);
        let headers = chain.headers.into_iter().map(|parsed| (parsed.description, parsed.header)).collect();
        Self { headers, data_description: chain.next, data_offset: chain.length }
    }

    /// Returns the texts of all folders, including those that hold no properties or cannot be parsed.
    pub fn folders(&self) -> impl Iterator<Item = &str> {
        self.headers.iter().flat_map(|(_, header)| &header.folders).map(String::as_str)
    }

    /// Removes every occurrence of a property. Returns whether there was one.
    pub fn remove(&mut self, name: &str) -> bool {
        let mut was_found = false;
        self.headers.retain_mut(|(_, header)| {
            let was_empty = header.folders.is_empty();
            header.folders.retain_mut(|text| {
                let Some(mut folder) = property_folder(text) else { return true };
                let count = folder.properties.len();
                folder.properties.retain(|it| {
                    ![split(name), ("usr", name)].contains(&(&it.folder, &it.name)) && !it.is_displaced(name)
                });
                if folder.properties.len() == count {
                    return true;
                }
                (*text, was_found) = (Folder::write(&folder.name, &folder.properties), true);
                !folder.properties.is_empty()
            });
            was_empty || !header.folders.is_empty()
        });
        was_found
    }

    /// Adds or replaces a property.
    pub fn set(&mut self, name: &str, value: PropertyValue) -> Result<(), PropertyNameError> {
        check_property_name(name)?;
        self.remove(name);
        let (folder_name, name) = split(name);
        let property = Property { folder: folder_name.to_owned(), name: name.to_owned(), value };
        for text in self.headers.iter_mut().flat_map(|(_, header)| &mut header.folders) {
            if let Some(mut folder) = property_folder(text).filter(|folder| folder.name == folder_name) {
                folder.properties.push(property);
                *text = Folder::write(folder_name, &folder.properties);
                return Ok(());
            }
        }
        // A header that also has other folders reaches a device as data, so it cannot hold the property.
        let has_only_properties =
            |header: &Mqrfh2| header.folders.iter().all(|it| property_folder(it).is_some());
        if !self.headers.first().is_some_and(|(_, header)| has_only_properties(header)) {
            let (format, encoding, ccsid) = (FormatName::RF_HEADER_2, Encoding::NATIVE, Ccsid::UTF_8);
            self.headers.insert(
                0,
                (DataDescription { format, encoding, ccsid }, Mqrfh2 { ccsid, ..Mqrfh2::default() }),
            );
        }
        self.headers[0].1.folders.push(Folder::write(folder_name, &[property]));
        Ok(())
    }

    /// Returns the encoded headers, and the description of a message that starts with them.
    pub fn encode(mut self) -> (DataDescription, BytesMut) {
        let (mut following, mut out) = (self.data_description, BytesMut::new());
        for (own, header) in self.headers.iter_mut().rev() {
            set_description(header, following, own.ccsid);
            following = *own;
        }
        for (own, header) in &self.headers {
            header.encode(&mut Writer::as_read(&mut out, Coding::new(own.encoding, own.ccsid)));
        }
        (following, out)
    }
}

fn property_folder(text: &str) -> Option<Folder> {
    Folder::parse(text).ok().filter(|folder| folder.is_properties)
}
