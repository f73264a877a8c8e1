//! Splits a batch file with lines such as `SHOP00042,MILK,1.09` into one message for each shop.

use std::collections::BTreeMap;

use mqe_exits::mq_wire::QName;
use mqe_exits::prelude::*;

#[derive(Debug, serde::Deserialize)]
pub struct Split {
    queue: String,
}

impl Split {
    pub fn new(setup: &ExitSetup) -> ExitResult<Self> {
        let exit: Self = setup.options()?;
        QName::new(&exit.queue).map_err(|error| ExitError::option("queue", error.to_string()))?;
        Ok(exit)
    }
}

#[async_trait]
impl ReceiveExit for Split {
    async fn receive(&self, cx: &mut ExitContext, message: &mut ExitMessage) -> ExitResult {
        let text = message.text()?;
        let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines());
        let mut shops = BTreeMap::<&str, Vec<&str>>::new();
        for (number, line) in lines.filter(|(_, line)| !line.trim().is_empty()) {
            let Some((shop, rest)) = line.split_once(',').filter(|(shop, _)| is_shop(shop.trim())) else {
                return Ok(ExitResponse::suppress(format!("line {number} does not start with a shop")));
            };
            shops.entry(shop.trim()).or_default().push(rest);
        }
        if shops.is_empty() {
            return Ok(ExitResponse::suppress("the batch is empty"));
        }
        for (shop, lines) in shops {
            let mut part = message.clone();
            part.set_queue(&self.queue)?;
            part.set_device(shop)?;
            part.set_text(lines.join("\n"))?;
            cx.emit(part);
        }
        Ok(ExitResponse::discard("split by shop"))
    }
}

/// Excludes addresses such as `/all`, so that a line cannot reach a whole group.
fn is_shop(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}
