//! Checks the query of a POST request. Clients and proxies add parameters of their own, which are ignored. A misplaced
//! option is refused, because `?dry_run=true` would otherwise perform the real request.

use std::collections::BTreeSet;

use schemars::{JsonSchema, SchemaGenerator};
use serde_json::Value;

use crate::schema::Problem;
use crate::settings::nearest;

/// A shorter option must match exactly, because the usual `t` and `sid` are one letter away from `to` and `id`.
const SIMILAR_LENGTH_MIN: usize = 4;

/// The names of the options in a route's body.
pub(crate) struct BodyOptions(BTreeSet<String>);

impl BodyOptions {
    pub(crate) fn of<B: JsonSchema>() -> Self {
        Self::new(B::json_schema(&mut SchemaGenerator::default()).as_value())
    }

    /// Collects the fields from the JSON Schema of a struct, or of all variants of an enum.
    fn new(schema: &Value) -> Self {
        let variants = schema["oneOf"].as_array().into_iter().flatten();
        let objects = variants.chain([schema]).filter_map(|object| object["properties"].as_object());
        Self(objects.flat_map(|fields| fields.keys().cloned()).collect())
    }

    /// Fails if a parameter names or nearly names an option, or a dry run on any route.
    pub(crate) fn check_query(&self, query: &str) -> Result<(), Problem> {
        // A script that appends to a URL may use the wrong separator.
        let query = query.replace(['?', ';'], "&");
        let parameters: Vec<(String, String)> =
            serde_urlencoded::from_str(&query).map_err(Problem::malformed)?;
        for (parameter, _) in parameters {
            let Some(option) = self.intended_option(&parameter) else { continue };
            let advice = if option == "dry_run" {
                "post an operation to /v1/operate/dry-run, or see /openapi.json for the routes that take it in the body"
            } else {
                "options belong in the JSON body"
            };
            return Err(Problem::malformed(format!(
                "nothing was done, because the query parameter {parameter:?} looks like the option `{option}`; {advice}"
            )));
        }
        Ok(())
    }

    fn intended_option(&self, parameter: &str) -> Option<&str> {
        let name = parameter.trim_matches(|c: char| !c.is_alphanumeric()).to_lowercase();
        let letters = name.replace(|c: char| !c.is_alphabetic(), "");
        if letters == "dry" || letters.contains("dryrun") {
            return Some("dry_run");
        }

        let options = self.0.iter().map(String::as_str).chain(["dry_run"]);
        // With another first letter it is another word, such as `node` or `service`, and not a typing error.
        let options =
            options.filter(|option| *option == "dry_run" || option.chars().next() == name.chars().next());
        nearest(&name, options.filter(|option| option.len() >= SIMILAR_LENGTH_MIN || *option == name))
    }
}
