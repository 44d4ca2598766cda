//! Members in the SRV records `_etcd-server-ssl._tcp.DOMAIN` and `_etcd-server._tcp.DOMAIN`.

use crate::config::{Url, value};
use crate::member::first::{is_same, look_up};
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};
use std::error::Error;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

const PORT: u16 = 53;
const TIMEOUT: Duration = Duration::from_secs(3);

/// Hosts with their ports.
type Records = Vec<(String, u16)>;

pub(super) struct Resolver {
    servers: Vec<SocketAddr>,
    search: Vec<String>,
}

impl Resolver {
    /// By the text of `resolv.conf`.
    pub(super) fn of(text: &str) -> Resolver {
        let (mut servers, mut search) = (Vec::new(), Vec::new());
        for mut words in text.lines().map(str::split_whitespace) {
            match words.next() {
                Some("nameserver") => servers
                    .extend(words.next().and_then(|word| Some(SocketAddr::new(word.parse().ok()?, PORT)))),
                Some("search" | "domain") => search = words.map(str::to_owned).collect(),
                _ => {}
            }
        }
        if servers.is_empty() {
            servers.push((Ipv4Addr::LOCALHOST, PORT).into());
        }
        Resolver { servers, search }
    }

    /// This member's name, and all members as `--initial-cluster` has them. Until they say their names they go by their addresses.
    pub(super) fn members(
        &self,
        domain: &str,
        suffix: &str,
        has_authority: bool,
        own: &[Url],
    ) -> Result<(String, String), String> {
        let (mut name, mut members) = (None, Vec::new());
        for (scheme, service) in [("https", "etcd-server-ssl"), ("http", "etcd-server")] {
            let (found_in, records) = self.find(&format!("_{service}{suffix}._tcp"), domain)?;
            for (host, port) in records {
                // anybody can have a certificate for a host of his own
                if scheme == "https"
                    && !has_authority
                    && !format!(".{host}").ends_with(&format!(".{found_in}"))
                {
                    return Err(format!(
                        "--discovery-srv: {host} is not in {found_in}: that needs --peer-trusted-ca-file"
                    ));
                }
                let url = value::url(&format!("{scheme}://{host}:{port}"))?;
                if own.iter().any(|own| is_same(own, &url, &look_up)) {
                    name = Some(format!("{host}:{port}"));
                }
                members.push(format!("{host}:{port}={}", url.text));
            }
        }
        let members = members.join(",");
        let missing = || {
            format!(
                "cannot find local etcd member in SRV records of {domain}: --initial-advertise-peer-urls is none of [{members}]"
            )
        };
        Ok((name.ok_or_else(missing)?, members))
    }

    /// The domain as it was completed, and its records. A failure is not taken for their absence: it would make a smaller cluster.
    fn find(&self, service: &str, domain: &str) -> Result<(String, Records), String> {
        let longer =
            self.search.iter().filter(|_| !domain.ends_with('.')).map(|end| format!("{domain}.{end}"));
        let mut outcome = Ok(Default::default());
        for (number, domain) in std::iter::once(domain.to_owned()).chain(longer).enumerate() {
            let domain = domain.trim_end_matches('.').to_ascii_lowercase();
            let name = format!("{service}.{domain}");
            let twice = self.servers.iter().chain(&self.servers);
            let mut answer = Ok(Vec::new());
            for server in twice {
                answer = ask(*server, &name).map_err(|error| {
                    format!("error querying DNS SRV records for {name} at {server}: {error}")
                });
                if answer.is_ok() {
                    break;
                }
            }
            match answer {
                Ok(records) if !records.is_empty() => return Ok((domain, records)),
                Err(error) if number == 0 => outcome = Err(error),
                _ => {}
            }
        }
        outcome
    }
}

fn ask(server: SocketAddr, name: &str) -> Result<Records, Box<dyn Error>> {
    let mut question = Packet::new_query(RandomState::new().hash_one(name) as u16);
    question.set_flags(PacketFlag::RECURSION_DESIRED);
    question.questions.push(Question::new(Name::new(name)?, TYPE::SRV.into(), CLASS::IN.into(), false));
    let (asked, mut bytes) = (question.build_bytes_vec()?, vec![0; u16::MAX.into()]);
    let socket = UdpSocket::bind(if server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect(server)?;
    socket.send(&asked)?;
    let mut length = socket.recv(&mut bytes)?;
    if !Packet::parse(&bytes[..length]).is_ok_and(|answer| !answer.has_flags(PacketFlag::TRUNCATION)) {
        let mut stream = TcpStream::connect_timeout(&server, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(&[&(asked.len() as u16).to_be_bytes()[..], &asked].concat())?;
        stream.read_exact(&mut bytes[..2])?;
        length = u16::from_be_bytes([bytes[0], bytes[1]]).into();
        stream.read_exact(&mut bytes[..length])?;
    }
    let answer = Packet::parse(&bytes[..length])?;
    if answer.id() != question.id() {
        return Err("the answer is to another question".into());
    }
    // a server without an upstream refuses names that it does not have
    if !matches!(answer.rcode(), RCODE::NoError | RCODE::NameError | RCODE::Refused) {
        return Err(format!("{:?}", answer.rcode()).into());
    }
    let records = answer.answers.iter().filter_map(|record| match &record.rdata {
        RData::SRV(record) => Some((record.target.to_string().to_ascii_lowercase(), record.port)),
        _ => None,
    });
    Ok(records.filter(|record| !record.0.is_empty()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use simple_dns::ResourceRecord;
    use simple_dns::rdata::SRV;
    use std::net::TcpListener;

    /// Knows one name, whose records do not fit into a datagram.
    fn server() -> SocketAddr {
        fn reply(asked: &[u8], is_whole: bool) -> Vec<u8> {
            let asked = Packet::parse(asked).unwrap();
            let (mut answer, name) = (Packet::new_reply(asked.id()), &asked.questions[0].qname);
            if name.to_string() != "_etcd-server-ssl-x._tcp.store.test" {
                *answer.rcode_mut() = RCODE::NameError;
            } else if is_whole {
                let record = |port| {
                    RData::SRV(SRV { priority: 0, weight: 0, port, target: Name::new_unchecked("localhost") })
                };
                answer
                    .answers
                    .extend([1, 2].map(|port| ResourceRecord::new(name.clone(), CLASS::IN, 5, record(port))));
            } else {
                answer.set_flags(PacketFlag::TRUNCATION);
            }
            answer.build_bytes_vec().unwrap()
        }
        let streams = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = streams.local_addr().unwrap();
        let (datagrams, mut bytes) = (UdpSocket::bind(address).unwrap(), [0; 512]);
        std::thread::spawn(move || {
            while let Ok((length, from)) = datagrams.recv_from(&mut bytes) {
                datagrams.send_to(&reply(&bytes[..length], false), from).unwrap();
            }
        });
        std::thread::spawn(move || {
            for mut stream in streams.incoming().flatten() {
                let length = stream.read(&mut bytes).unwrap();
                let answer = reply(&bytes[2..length], true);
                stream.write_all(&[&(answer.len() as u16).to_be_bytes()[..], &answer].concat()).unwrap();
            }
        });
        address
    }

    #[test]
    fn members_are_found_below_the_search_path_and_know_themselves_by_their_address() {
        let read = Resolver::of("# a\nnameserver ::1\nsearch other.test test\noptions ndots:5");
        assert_eq!(read.servers, ["[::1]:53".parse().unwrap()]);
        let resolver = Resolver { servers: vec![server()], ..read };
        let find =
            |has_authority, own| resolver.members("store", "-x", has_authority, &[value::url(own).unwrap()]);
        let all = "localhost:1=https://localhost:1,localhost:2=https://localhost:2";
        assert_eq!(find(true, "https://127.0.0.1:2"), Ok(("localhost:2".into(), all.into())));
        assert!(find(true, "https://127.0.0.1:3").unwrap_err().contains("cannot find local etcd member"));
        assert!(find(false, "https://127.0.0.1:2").unwrap_err().contains("localhost is not in store.test"));
    }
}
