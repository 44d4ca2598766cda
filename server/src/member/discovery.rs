//! Finds out what `--initial-cluster` would say, at a first start.

mod dns;
mod registry;

use crate::config::{Config, Discovery, first_members};

/// The flags, with the first members in them.
pub(super) fn find(config: &Config) -> Result<Config, String> {
    let mut found = config.clone();
    let members;
    match &config.discovery {
        None => return Ok(found),
        Some(Discovery::Dns { domain, suffix, has_authority }) => {
            let resolver =
                dns::Resolver::of(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default());
            (found.name, members) =
                resolver.members(domain, suffix, *has_authority, &config.initial_advertise_peer_urls)?;
        }
        Some(Discovery::Registry { token, endpoints, reach, timeout }) => {
            found.initial_cluster_token.clone_from(token);
            members = registry::members(&found, endpoints, reach, *timeout)?;
        }
    }
    tracing::info!(members, "discovered the first members");
    found.initial_cluster = first_members(&members, &found.name);
    Ok(found)
}
