//! The `allow-partners` exit.

use async_trait::async_trait;

use super::{ChannelContext, ChannelExit, SecurityExit, SecurityResponse};
use crate::access_list::{matches, name_pattern};
use crate::options::PatternError;
use crate::{DataOptions, ExitError};

/// `allow-partners`: a security exit that admits only listed partners.
///
/// ```text
/// ALTER CHANNEL(SHOPS.IN) CHLTYPE(RCVR) SCYEXIT('allow-partners') SCYDATA('qmgr=SHOP*|HQ from=10.1.*')
/// ```
///
/// `qmgr` and `from` (the address) are lists separated by `|`, in which `*` matches any characters. The
/// partner must be on every list that is given. The queue manager name is reported by the partner and not
/// verified, and a client has none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AllowPartners {
    q_mgrs: Option<Vec<String>>,
    addresses: Option<Vec<String>>,
}

impl AllowPartners {
    /// The exit's name in SCYEXIT.
    pub const KIND: &'static str = "allow-partners";

    /// Creates the exit from SCYDATA.
    pub fn from_data(data: &str) -> Result<Self, ExitError> {
        let mut options = DataOptions::parse(data)?;
        let (q_mgrs, addresses) =
            (options.take_patterns("qmgr", name_pattern)?, options.take_patterns("from", address_pattern)?);
        options.finish(&["qmgr", "from"])?;
        if q_mgrs.is_none() && addresses.is_none() {
            return Err(ExitError::option(
                "qmgr",
                "is required unless from is set, because any partner would be accepted",
            ));
        }
        Ok(Self { q_mgrs, addresses })
    }
}

/// Validates an address pattern, and normalizes it to the form in which addresses are printed.
fn address_pattern(pattern: &str) -> Result<String, PatternError> {
    if let Ok(address) = pattern.parse::<std::net::IpAddr>() {
        return Ok(address.to_canonical().to_string());
    }
    let is_v4_part = |part: &str| part == "*" || part.replace('*', "").parse::<u8>().is_ok();
    let valid = match pattern.contains(':') {
        true => pattern.bytes().all(|byte| byte.is_ascii_hexdigit() || b":*".contains(&byte)),
        false => pattern.split('.').count() <= 4 && pattern.split('.').all(is_v4_part),
    };
    (valid && pattern.contains('*')).then(|| pattern.to_ascii_lowercase()).ok_or(PatternError::Address)
}

impl ChannelExit for AllowPartners {}

#[async_trait]
impl SecurityExit for AllowPartners {
    async fn message(
        &mut self,
        channel: &ChannelContext,
        _message: &[u8],
    ) -> Result<SecurityResponse, ExitError> {
        let (partner, address) = (channel.partner.to_string(), channel.address.to_canonical().to_string());
        for (list, name) in [(&self.q_mgrs, partner), (&self.addresses, address)] {
            if let Some(list) = list
                && !list.iter().any(|pattern| matches(pattern, &name))
            {
                return Ok(SecurityResponse::CloseChannel(format!(
                    "{name:?} does not match {} in SCYDATA",
                    list.join("|")
                )));
            }
        }
        Ok(SecurityResponse::Ok)
    }
}
