//! Who a member is that starts for the first time: itself and its cluster, from the flags.
//!
//! `--initial-cluster` says who the members are; the entry under this member's own name makes its id, so that every member
//! comes to the same one. `--initial-advertise-peer-urls` must name the same addresses, whether by name or by number.

use super::identity;
use crate::config::{Config, Scheme, Url};
use coffer_engine::command::Member as MemberInfo;
use coffer_raftlog::recovery;
use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs as _};

/// What a first start makes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct First {
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
    /// All first members, this one among them.
    pub(crate) members: Vec<MemberInfo>,
}

impl First {
    /// From the flags of a first start; names of hosts are looked up only where the flags differ.
    ///
    /// # Errors
    /// What is wrong with the flags, which are named.
    pub(crate) fn of(config: &Config) -> Result<First, String> {
        First::with(config, &look_up)
    }

    /// The owner's mark that log and page file get.
    pub(crate) fn mark(&self) -> [u8; 16] {
        recovery::owner(self.cluster_id, self.member_id)
    }

    /// The first members as far as the flags say it without looking anything up; none where they do not fit. A log that has
    /// entries does not ask.
    pub(crate) fn members_of(config: &Config) -> Vec<MemberInfo> {
        First::with(config, &|_, _| None)
            .ok()
            .filter(|_| config.discovery.is_none())
            .map(|first| first.members)
            .unwrap_or_default()
    }

    fn with(config: &Config, find: &Find<'_>) -> Result<First, String> {
        let first = config.initial_cluster.as_ref().map_err(String::clone)?;
        let id = |urls: &[Url]| identity::member_id(&texts(urls), &config.initial_cluster_token);
        let own = first.iter().find(|member| member.name == config.name).ok_or_else(|| {
            format!("couldn't find local name {:?} in the initial cluster configuration", config.name)
        })?;
        same_urls(&config.name, &own.peer_urls, &config.initial_advertise_peer_urls, find)?;
        let members: Vec<MemberInfo> = first
            .iter()
            .map(|member| MemberInfo {
                id: id(&member.peer_urls),
                name: member.name.clone(),
                peer_urls: texts(&member.peer_urls),
                ..MemberInfo::default()
            })
            .collect();
        let cluster_id = identity::cluster_id(members.iter().map(|member| member.id));
        Ok(First { cluster_id, member_id: id(&own.peer_urls), members })
    }
}

pub(super) fn look_up(host: &str, port: u16) -> Option<IpAddr> {
    Some((host, port).to_socket_addrs().ok()?.next()?.ip())
}

/// Finds the address of a host, if it has one.
type Find<'f> = dyn Fn(&str, u16) -> Option<IpAddr> + 'f;

/// Both must name the same addresses.
fn same_urls(name: &str, initial: &[Url], advertised: &[Url], find: &Find<'_>) -> Result<(), String> {
    let lacks = |urls: &[Url], url: &Url| !urls.iter().any(|other| is_same(url, other, find));
    let tagged = |urls: &[&Url]| -> String {
        urls.iter().map(|url| format!("{name}={}", url.text)).collect::<Vec<_>>().join(",")
    };
    let missing: Vec<&Url> = initial.iter().filter(|url| lacks(advertised, url)).collect();
    if !missing.is_empty() {
        return Err(format!(
            "--initial-cluster has {} but missing from --initial-advertise-peer-urls={}",
            tagged(&missing),
            texts(advertised).join(",")
        ));
    }
    let missing: Vec<&Url> = advertised.iter().filter(|url| lacks(initial, url)).collect();
    if !missing.is_empty() {
        let missing: Vec<&str> = missing.iter().map(|url| url.text.as_str()).collect();
        return Err(format!(
            "--initial-advertise-peer-urls has {} but missing from --initial-cluster={}",
            missing.join(","),
            tagged(&initial.iter().collect::<Vec<_>>())
        ));
    }
    Ok(())
}

pub(super) fn is_same(left: &Url, right: &Url, find: &Find<'_>) -> bool {
    if left.text == right.text {
        return true;
    }
    if (left.scheme, left.port) != (right.scheme, right.port) {
        return false;
    }
    if matches!(left.scheme, Scheme::Unix | Scheme::Unixs) {
        return left.host == right.host;
    }
    let address = |url: &Url| match url.host.as_str() {
        "localhost" => Some(IpAddr::V4(Ipv4Addr::LOCALHOST)),
        host => host.parse().ok().or_else(|| find(host, url.port)),
    };
    left.host == right.host || address(left).is_some_and(|found| Some(found) == address(right))
}

fn texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(|url| url.text.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Start, load};

    fn first(line: &str) -> Result<First, String> {
        let Ok(Start::Run(config)) = load(line.split_whitespace().map(str::to_owned), Vec::new()) else {
            panic!("{line}")
        };
        First::with(&config, &|host, _| match host {
            "one.example" => "192.0.2.1".parse().ok(),
            "two.example" => "192.0.2.2".parse().ok(),
            _ => None,
        })
    }

    #[test]
    fn the_flags_must_name_the_same_addresses() {
        for (line, text) in [
            (
                "--name=a --initial-cluster=a=http://h:1",
                "--initial-cluster has a=http://h:1 but missing from --initial-advertise-peer-urls=http://localhost:2380",
            ),
            (
                "--name=a --initial-cluster=a=http://h:1 --initial-advertise-peer-urls=http://h:1,http://h:2",
                "--initial-advertise-peer-urls has http://h:2 but missing from --initial-cluster=a=http://h:1",
            ),
            (
                "--name=a --initial-cluster=a=http://one.example:1 --initial-advertise-peer-urls=http://192.0.2.2:1",
                "--initial-cluster has a=http://one.example:1 but missing from --initial-advertise-peer-urls=http://192.0.2.2:1",
            ),
            (
                "--name=a --initial-cluster=a=http://one.example:1 --initial-advertise-peer-urls=http://one.example:2",
                "--initial-cluster has a=http://one.example:1 but missing from --initial-advertise-peer-urls=http://one.example:2",
            ),
        ] {
            assert_eq!(first(line), Err(text.to_owned()), "{line}");
        }
    }

    #[test]
    fn a_name_and_its_address_are_the_same_and_the_initial_cluster_makes_the_id() {
        for (initial, advertised) in [
            ("http://localhost:2380", "http://127.0.0.1:2380"),
            ("http://127.0.0.1:2380", "http://localhost:2380"),
            ("http://one.example:1", "http://192.0.2.1:1"),
            ("http://[::1]:1", "http://[0:0:0:0:0:0:0:1]:1"),
        ] {
            let line =
                format!("--name=a --initial-cluster=a={initial} --initial-advertise-peer-urls={advertised}");
            let first = first(&line).expect(&line);
            let id = identity::member_id(&[initial.to_owned()], "etcd-cluster");
            assert_eq!(first.member_id, id, "{line}");
            assert_eq!(first.members.len(), 1, "{line}");
            assert_eq!(first.members[0].name, "a", "{line}");
            assert_eq!(
                (first.members[0].id, &first.members[0].peer_urls[..]),
                (id, &[initial.to_owned()][..])
            );
        }
    }

    #[test]
    fn every_member_comes_to_the_same_cluster_with_ids_as_etcd_makes_them() {
        let cluster = "c=http://127.0.0.1:32380,a=http://127.0.0.1:2380,b=http://127.0.0.1:22380";
        let of = |name: &str, port: u16| {
            first(&format!(
                "--name={name} --initial-cluster={cluster} --initial-cluster-token=tkn \
                 --initial-advertise-peer-urls=http://127.0.0.1:{port}"
            ))
            .expect(name)
        };
        let (a, b, c) = (of("a", 2380), of("b", 22380), of("c", 32380));
        assert_eq!((&a.members, a.cluster_id), (&b.members, b.cluster_id));
        assert_eq!((&a.members, a.cluster_id), (&c.members, c.cluster_id));
        // what etcd 3.7.3 logs for these flags
        assert_eq!(format!("{:x}", a.cluster_id), "6a180b08df946f4a");
        assert_eq!(
            [a, b, c].map(|each| format!("{:x}", each.member_id)),
            ["ed398ac0e0cb95a", "e52329470e35c0c0", "763c9e70aa15678a"]
        );
    }
}
