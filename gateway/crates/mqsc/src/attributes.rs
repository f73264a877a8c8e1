//! A map of attribute values, either those that a command sets or all those of an object.

use std::sync::Arc;

use mq_wire::ObjectName;

use crate::kind::ObjectKind;
use crate::secret::{HIDDEN, is_sensitive};
use crate::table::{row, rows};
use crate::value::Value;
use crate::words::{Attribute, Keyword};

/// An ordered map from attributes to values.
///
/// The attributes of a command are valid for its object kind: type, range and length have been checked
/// against the table. The typed getters return `None` if the attribute is absent or has another type.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Attributes(
    /// Sorted by attribute. Values are shared because each object has about fifty, and nearly all equal those
    /// of the object it was created from.
    Vec<(Attribute, Arc<Value>)>,
);

/// Masks the values that may be secret.
impl std::fmt::Debug for Attributes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_map().entries(self.masked().iter()).finish()
    }
}

impl Attributes {
    /// Returns a copy with passwords and exit data masked, for use in events and logs.
    #[must_use]
    pub fn masked(&self) -> Self {
        let mask = |(attribute, value): &(Attribute, Arc<Value>)| match &**value {
            _ if !is_sensitive(*attribute) => (*attribute, Arc::clone(value)),
            Value::Text(text) if text.is_empty() => (*attribute, Arc::clone(value)),
            Value::List(items) => {
                (*attribute, Arc::new(Value::List(vec![Value::Text(HIDDEN.to_owned()); items.len()])))
            }
            _ => (*attribute, Arc::new(Value::Text(HIDDEN.to_owned()))),
        };
        Self(self.0.iter().map(mask).collect())
    }

    /// Creates an empty map.
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    /// Creates an empty map with capacity for `count` attributes.
    pub fn with_capacity(count: usize) -> Self {
        Self(Vec::with_capacity(count))
    }

    /// Returns every settable attribute of this kind, with the value that its SYSTEM.DEFAULT object has in a
    /// new queue manager.
    pub fn defaults(kind: ObjectKind) -> Self {
        rows(kind).filter_map(|row| Some((row.attribute(), row.default_value()?))).collect()
    }

    /// Returns the value of `attribute`.
    pub fn get(&self, attribute: Attribute) -> Option<&Value> {
        self.find(attribute).ok().map(|at| &*self.0[at].1)
    }

    /// Returns the value of an integer attribute.
    pub fn int(&self, attribute: Attribute) -> Option<i32> {
        if let Some(Value::Int(number)) = self.get(attribute) { Some(*number) } else { None }
    }

    /// Returns the value of a keyword attribute.
    pub fn keyword(&self, attribute: Attribute) -> Option<Keyword> {
        if let Some(Value::Keyword(keyword)) = self.get(attribute) { Some(*keyword) } else { None }
    }

    /// Returns `true` if `attribute` is set to `keyword`, such as ENABLED or YES.
    pub fn is(&self, attribute: Attribute, keyword: Keyword) -> bool {
        self.keyword(attribute) == Some(keyword)
    }

    /// Returns the value of a flag, which is written as a bare word such as SHARE or NOSHARE.
    pub fn flag(&self, attribute: Attribute) -> Option<bool> {
        if let Some(Value::Flag(on)) = self.get(attribute) { Some(*on) } else { None }
    }

    /// Returns the value of a text attribute.
    pub fn text(&self, attribute: Attribute) -> Option<&str> {
        if let Some(Value::Text(text)) = self.get(attribute) { Some(text) } else { None }
    }

    /// Returns the value of a name attribute. The name is blank if it was left empty.
    pub fn name(&self, attribute: Attribute) -> Option<ObjectName> {
        if let Some(Value::Name(name)) = self.get(attribute) { Some(*name) } else { None }
    }

    /// Returns the items of a list attribute.
    pub fn list(&self, attribute: Attribute) -> Option<&[Value]> {
        if let Some(Value::List(values)) = self.get(attribute) { Some(values) } else { None }
    }

    /// Iterates over the strings of a list attribute, or over the single string of a text attribute.
    pub fn texts(&self, attribute: Attribute) -> impl Iterator<Item = &str> {
        let values =
            self.list(attribute).or(self.get(attribute).map(std::slice::from_ref)).unwrap_or_default();
        values
            .iter()
            .filter_map(|value| if let Value::Text(text) = value { Some(text.as_str()) } else { None })
    }

    /// Returns the value as MQINQ and PCF report it, if they report it as an integer. Keywords also have
    /// integer values.
    pub fn number(&self, kind: ObjectKind, attribute: Attribute) -> Option<i32> {
        row(kind, attribute)?.number(self.get(attribute)?)
    }

    /// Returns the value as MQINQ and PCF report it, if they report it as a string. It is padded with blanks
    /// to its fixed length.
    pub fn characters(&self, kind: ObjectKind, attribute: Attribute) -> Option<Vec<u8>> {
        row(kind, attribute)?.characters(self.get(attribute)?)
    }

    /// Sets `attribute`, replacing any previous value.
    pub fn set(&mut self, attribute: Attribute, value: Value) {
        self.set_shared(attribute, Arc::new(value));
    }

    /// Sets `attribute` to a value that is shared with other maps.
    pub fn set_shared(&mut self, attribute: Attribute, value: Arc<Value>) {
        // Fast path: stored records and other objects supply their attributes in order.
        if self.0.last().is_none_or(|(last, _)| *last < attribute) {
            return self.0.push((attribute, value));
        }
        match self.find(attribute) {
            Ok(at) => self.0[at].1 = value,
            Err(at) => self.0.insert(at, (attribute, value)),
        }
    }

    /// Copies every value from `others`, replacing existing values.
    pub fn merge(&mut self, others: &Self) {
        for (attribute, value) in &others.0 {
            self.set_shared(*attribute, Arc::clone(value));
        }
    }

    /// Iterates over the attributes and their values in order.
    pub fn iter(&self) -> impl Iterator<Item = (Attribute, &Value)> {
        self.0.iter().map(|(attribute, value)| (*attribute, &**value))
    }

    /// Returns `true` if `attribute` is present.
    pub fn contains(&self, attribute: Attribute) -> bool {
        self.find(attribute).is_ok()
    }

    /// Returns the number of attributes.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns `true` if the map has no attributes.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn find(&self, attribute: Attribute) -> Result<usize, usize> {
        self.0.binary_search_by_key(&attribute, |(known, _)| *known)
    }
}

impl FromIterator<(Attribute, Value)> for Attributes {
    fn from_iter<I: IntoIterator<Item = (Attribute, Value)>>(pairs: I) -> Self {
        let mut all = Self::new();
        for (attribute, value) in pairs {
            all.set(attribute, value);
        }
        all
    }
}
