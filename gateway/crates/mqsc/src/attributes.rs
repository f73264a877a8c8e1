//! Attributes with their values: what a command sets, or all that an object has.

use std::sync::Arc;

use mq_wire::ObjectName;

use crate::kind::ObjectKind;
use crate::secret::{HIDDEN, is_sensitive};
use crate::table::{row, rows};
use crate::value::Value;
use crate::words::{Attribute, Keyword};

/// Attributes with their values, in a fixed order.
///
/// Those of a command fit the kind of its object: type, range and length have been checked against the table. The
/// typed getters answer `None` for an attribute that is not there or is of another type.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Attributes(
    /// Sorted. Each object has some fifty, and nearly all values are those of the object that it was made from: they are shared.
    Vec<(Attribute, Arc<Value>)>,
);

/// Masks the values that may be secret.
impl std::fmt::Debug for Attributes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_map().entries(self.masked().iter()).finish()
    }
}

impl Attributes {
    /// Returns a copy for records such as events and logs, in which passwords and the data of exits are masked.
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

    /// None at all.
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    /// None yet, with room for so many.
    pub fn with_capacity(count: usize) -> Self {
        Self(Vec::with_capacity(count))
    }

    /// Every attribute that can be set on an object of this kind, with the values of its SYSTEM.DEFAULT object when
    /// the queue manager is created.
    pub fn defaults(kind: ObjectKind) -> Self {
        rows(kind).filter_map(|row| Some((row.attribute(), row.default_value()?))).collect()
    }

    /// The value of one.
    pub fn get(&self, attribute: Attribute) -> Option<&Value> {
        self.find(attribute).ok().map(|at| &*self.0[at].1)
    }

    /// The value of a number.
    pub fn int(&self, attribute: Attribute) -> Option<i32> {
        if let Some(Value::Int(number)) = self.get(attribute) { Some(*number) } else { None }
    }

    /// The value of a word.
    pub fn keyword(&self, attribute: Attribute) -> Option<Keyword> {
        if let Some(Value::Keyword(keyword)) = self.get(attribute) { Some(*keyword) } else { None }
    }

    /// Whether the word of a pair such as ENABLED and DISABLED, YES and NO is this one.
    pub fn is(&self, attribute: Attribute, keyword: Keyword) -> bool {
        self.keyword(attribute) == Some(keyword)
    }

    /// The value of a pair of bare words such as SHARE and NOSHARE.
    pub fn flag(&self, attribute: Attribute) -> Option<bool> {
        if let Some(Value::Flag(on)) = self.get(attribute) { Some(*on) } else { None }
    }

    /// The value of text.
    pub fn text(&self, attribute: Attribute) -> Option<&str> {
        if let Some(Value::Text(text)) = self.get(attribute) { Some(text) } else { None }
    }

    /// The value of a name; blank if none is given.
    pub fn name(&self, attribute: Attribute) -> Option<ObjectName> {
        if let Some(Value::Name(name)) = self.get(attribute) { Some(*name) } else { None }
    }

    /// The values of a list.
    pub fn list(&self, attribute: Attribute) -> Option<&[Value]> {
        if let Some(Value::List(values)) = self.get(attribute) { Some(values) } else { None }
    }

    /// The texts of a list, or the one text.
    pub fn texts(&self, attribute: Attribute) -> impl Iterator<Item = &str> {
        let values =
            self.list(attribute).or(self.get(attribute).map(std::slice::from_ref)).unwrap_or_default();
        values
            .iter()
            .filter_map(|value| if let Value::Text(text) = value { Some(text.as_str()) } else { None })
    }

    /// The value as MQINQ and PCF give it, if it is a number there: words have numbers too.
    pub fn number(&self, kind: ObjectKind, attribute: Attribute) -> Option<i32> {
        row(kind, attribute)?.number(self.get(attribute)?)
    }

    /// The value as MQINQ and PCF give it, if it is characters there: padded with blanks to its fixed length.
    pub fn characters(&self, kind: ObjectKind, attribute: Attribute) -> Option<Vec<u8>> {
        row(kind, attribute)?.characters(self.get(attribute)?)
    }

    /// Sets one.
    pub fn set(&mut self, attribute: Attribute, value: Value) {
        self.set_shared(attribute, Arc::new(value));
    }

    /// Sets one to a value that others have too.
    pub fn set_shared(&mut self, attribute: Attribute, value: Arc<Value>) {
        // Records and other objects give them in order.
        if self.0.last().is_none_or(|(last, _)| *last < attribute) {
            return self.0.push((attribute, value));
        }
        match self.find(attribute) {
            Ok(at) => self.0[at].1 = value,
            Err(at) => self.0.insert(at, (attribute, value)),
        }
    }

    /// Takes over each value of the others.
    pub fn merge(&mut self, others: &Self) {
        for (attribute, value) in &others.0 {
            self.set_shared(*attribute, Arc::clone(value));
        }
    }

    /// Each with its value.
    pub fn iter(&self) -> impl Iterator<Item = (Attribute, &Value)> {
        self.0.iter().map(|(attribute, value)| (*attribute, &**value))
    }

    /// Whether this one is there.
    pub fn contains(&self, attribute: Attribute) -> bool {
        self.find(attribute).is_ok()
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are none.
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
