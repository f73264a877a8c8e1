//! Validates an order such as `<order id="7"><item sku="MILK" quantity="2"/></order>`, and converts it to JSON.

use std::num::NonZeroU32;

use mqe_exits::prelude::*;
use serde::{Deserialize, Serialize};

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Root {
    Order(Order),
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Order {
    #[serde(rename(deserialize = "@id"))]
    id: String,
    #[serde(rename(deserialize = "item"))]
    items: Vec<Item>,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Item {
    #[serde(rename(deserialize = "@sku"))]
    sku: String,
    #[serde(rename(deserialize = "@quantity"))]
    quantity: NonZeroU32,
}

#[derive(Debug)]
pub struct XmlToJson;

#[async_trait]
impl ReceiveExit for XmlToJson {
    async fn receive(&self, _: &mut ExitContext, message: &mut ExitMessage) -> ExitResult {
        // Reading a list makes the parser check the text after the first element too.
        let roots = match quick_xml::de::from_str::<Vec<Root>>(&message.text()?) {
            Ok(roots) => roots,
            Err(error) => return Ok(ExitResponse::suppress(format!("invalid order: {error}"))),
        };
        let [Root::Order(order)] = &roots[..] else {
            return Ok(ExitResponse::suppress("expected one order"));
        };
        message.set_text(serde_json::to_string(order).map_err(ExitError::failed)?)?;
        Ok(ExitResponse::Ok)
    }
}
