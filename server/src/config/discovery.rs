//! Where the first members are looked up, if the flags do not name them.

use super::Failure;
use super::settings::{Settings, unfit};
use super::validate::duration;
use crate::calling::Reach;
use std::time::Duration;

/// See the head of this file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Discovery {
    /// In SRV records.
    Dns {
        /// Their domain.
        domain: String,
        /// What stands behind the service's name.
        suffix: String,
        /// Whether members' certificates are of an authority of their own.
        has_authority: bool,
    },
    /// In another cluster, where each writes itself down.
    Registry {
        /// The name of the new cluster there.
        token: String,
        /// Its members.
        endpoints: Vec<String>,
        /// How they are called.
        reach: Box<Reach>,
        /// For one request.
        timeout: Duration,
    },
}

pub(super) fn read(settings: &Settings) -> Result<Option<Discovery>, Failure> {
    let text = |name| settings.raw(&format!("discovery-{name}"));
    let (domain, token, mut endpoints) = (text("srv"), text("token"), settings.list("discovery-endpoints"));
    endpoints.retain(|endpoint| !endpoint.is_empty());
    if token.is_empty() != endpoints.is_empty() {
        return Err(unfit("both --discovery-token and --discovery-endpoints must be set".to_owned()));
    }
    if [&settings.raw("initial-cluster"), &domain, &token].iter().filter(|way| !way.is_empty()).count() > 1 {
        let ways = "Choose one of \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\"";
        return Err(unfit(format!("multiple discovery or bootstrap flags are set. {ways}")));
    }
    if token.is_empty() {
        let suffix =
            if text("srv-name").is_empty() { String::new() } else { format!("-{}", text("srv-name")) };
        let has_authority = !settings.raw("peer-trusted-ca-file").is_empty();
        return Ok((!domain.is_empty()).then_some(Discovery::Dns { domain, suffix, has_authority }));
    }
    let pings =
        (duration(settings, "discovery-keepalive-time")?, duration(settings, "discovery-keepalive-timeout")?);
    let reach = Box::new(Reach {
        prefix: "discovery-",
        cacert: text("cacert"),
        cert: text("cert"),
        key: text("key"),
        user: text("user"),
        password: text("password"),
        trusts_anybody: settings.boolean("discovery-insecure-skip-tls-verify"),
        is_secured: !settings.boolean("discovery-insecure-transport"),
        dial_timeout: duration(settings, "discovery-dial-timeout")?,
        pings: Some(pings).filter(|pings| !pings.0.is_zero() && !pings.1.is_zero()),
    });
    Ok(Some(Discovery::Registry {
        token,
        endpoints,
        reach,
        timeout: duration(settings, "discovery-request-timeout")?,
    }))
}
