//! The exits of the cookbook in the manual. Each file can be copied into a custom gateway.

pub mod lookup;
pub mod prefix;
pub mod sign;
pub mod split;
pub mod xml_to_json;
