//! The JSON gateway, on plain sockets. Answers are those of etcd 3.7.3, but where docs/compat.md says otherwise.

use crate::binary::Process;
use crate::locks::line_becomes;
use crate::support::{Client, PATIENCE, TestMember, run};
use crate::users::{CHEAP, Manager};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

struct Talk(BufReader<TcpStream>);

/// Each header is `H`.
fn short(json: &str) -> String {
    match json.split_once("\"header\":{") {
        Some((before, rest)) => format!("{before}H{}", short(rest.split_once('}').unwrap().1)),
        None => json.to_owned(),
    }
}

impl Talk {
    fn begin(endpoint: &str, request: &str) -> Talk {
        let stream = TcpStream::connect(endpoint.strip_prefix("http://").unwrap()).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut talk = Talk(BufReader::new(stream));
        talk.send(request.as_bytes());
        talk
    }

    fn post(endpoint: &str, path: &str, headers: &str, body: &str) -> Talk {
        Talk::begin(
            endpoint,
            &format!(
                "POST {path} HTTP/1.0\r\nhost: a\r\n{headers}content-length: {}\r\n\r\n{body}",
                body.len()
            ),
        )
    }

    fn socket(endpoint: &str, path: &str, headers: &str) -> Talk {
        let upgrade = "connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\nsec-websocket-key: MDEyMzQ1Njc4OWFiY2RlZg==";
        Talk::begin(endpoint, &format!("GET {path} HTTP/1.1\r\nhost: a\r\n{headers}{upgrade}\r\n\r\n"))
    }

    fn send(&mut self, bytes: &[u8]) {
        self.0.get_mut().write_all(bytes).unwrap();
    }

    fn status(&mut self) -> u16 {
        let head: Vec<String> =
            (&mut self.0).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
        head[0][9..12].parse().unwrap()
    }

    fn answer(mut self) -> String {
        format!("{} {}", self.status(), short(&std::io::read_to_string(self.0).unwrap()))
    }

    /// Sends a chunk, and reads a line of JSON.
    fn chunk(&mut self, text: &str) -> String {
        self.send(format!("{:x}\r\n{text}\r\n", text.len()).as_bytes());
        short(&(&mut self.0).lines().map(Result::unwrap).find(|line| line.starts_with('{')).unwrap())
    }

    fn say(&mut self, text: &str) {
        self.send(&[&[0x81, 0x80 | text.len() as u8, 0, 0, 0, 0], text.as_bytes()].concat());
    }

    fn hear(&mut self) -> String {
        let mut read = |bytes: usize| {
            let mut read = vec![0; bytes];
            self.0.read_exact(&mut read).unwrap();
            read
        };
        let length = match read(2)[..] {
            [0x81, 126] => u16::from_be_bytes(read(2).try_into().unwrap()).into(),
            [0x81, length] => length.into(),
            ref other => panic!("{other:?}"),
        };
        short(&String::from_utf8(read(length)).unwrap())
    }
}

#[test]
fn requests_and_answers_have_etcds_form() {
    let member = TestMember::start(&[]);
    let table = r#"
        /v3/maintenance/hash | {} | 200 {H,"hash":0}
        /v3/kv/put | {"key":"YQ==","value":"YQ"} | 200 {H}
        /v3beta/kv/range | {"key":"YQ=="} | 200 {H,"kvs":[{"key":"YQ==","create_revision":"2","mod_revision":"2","version":"1","value":"YQ=="}],"count":"1"}
        /v3/kv/txn | {"compare":[{"key":"Yg==","target":"CREATE","createRevision":0}],"success":[{"requestPut":{"key":"YQ=="}}]} | 200 {H,"succeeded":true,"responses":[{"response_put":{H}}]}
        /v3/lease/grant | {"TTL":500,"ID":"5"} | 200 {H,"ID":"5","TTL":"500"}
        /v3/lease/keepalive | {"ID":5}{"ID":6} {"ID":"x"} | 200 {"result":{H,"ID":"5","TTL":"500"}}~{"result":{H,"ID":"6"}}~
        /v3/kv/lease/revoke | {"ID":6} | 404 {"code":5,"message":"etcdserver: requested lease not found"}
        /v3/maintenance/defragment |  | 200 {}
        /v3/kv/put |  | 400 {"code":3,"message":"etcdserver: key is not provided"}
        /v3/kv/put | { | 400 {"code":3,"message":"unexpected EOF"}
        /v3/watch | x | 400 {"code":3,"message":"invalid character 'x' looking for beginning of value"}
        /v3/kv/put/ |  | 404 {"code":5,"message":"Not Found"}
        /v3/election/leader | {} | 500 {"code":2,"message":"election: no leader"}"#;
    for row in table.trim().lines() {
        let [path, body, answer] = row.trim().split(" | ").collect::<Vec<_>>()[..] else { panic!("{row}") };
        assert_eq!(Talk::post(&member.endpoint, path, "", body).answer(), answer.replace('~', "\n"));
    }
    assert_eq!(Talk::begin(&member.endpoint, "GET /v3/kv/put HTTP/1.0\r\n\r\n").status(), 501);
    let late = Talk::post(&member.endpoint, "/v3/election/observe", "grpc-timeout: 50m\r\n", "").answer();
    assert_eq!(late, "504 {\"error\":{\"code\":4,\"message\":\"context deadline exceeded\"}}\n");
    let without = TestMember::start(&["--enable-grpc-gateway=false"]);
    assert_eq!(Talk::post(&without.endpoint, "/v3/kv/put", "", "").answer(), "404 404 page not found\n");
}

#[test]
fn a_watch_is_made_and_canceled_in_one_body() {
    let member = TestMember::start(&[]);
    let mut talk = Talk::begin(
        &member.endpoint,
        "POST /v3/watch HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n",
    );
    assert_eq!(
        talk.chunk(r#"{"create_request":{"key":"YQ==","filters":["NOPUT"]}}"#),
        r#"{"result":{H,"created":true}}"#
    );
    for path in ["/v3/kv/put", "/v3/kv/deleterange"] {
        assert_eq!(Talk::post(&member.endpoint, path, "", r#"{"key":"YQ=="}"#).status(), 200);
    }
    assert_eq!(
        talk.chunk(r#"{"cancel_"#),
        r#"{"result":{H,"events":[{"type":"DELETE","kv":{"key":"YQ==","mod_revision":"3"}}]}}"#
    );
    assert_eq!(talk.chunk(r#"request":{}}"#), r#"{"result":{H,"canceled":true}}"#);
}

#[test]
fn users_and_origins_are_judged_over_a_websocket_too() {
    let member = TestMember::start(&[CHEAP, "--cors=http://page.test:80"]);
    let token = run(async {
        let mut manager = Manager::new(&member.client().await);
        manager.enable().await;
        manager.token_of("root", "r").await.unwrap()
    });
    let grant = |headers: &str| {
        Talk::post(&member.endpoint, "/v3/lease/grant", headers, r#"{"ID":5,"TTL":500}"#).status()
    };
    let from = |page| format!("origin: http://{page}.test\r\nauthorization: {token}\r\n");
    assert_eq!(["", "authorization: x\r\n", &from("other"), &from("page")].map(grant), [400, 401, 403, 200]);
    let open = |headers: &str| Talk::socket(&member.endpoint, "/v3/lease/keepalive", headers);
    assert_eq!(open(&from("other")).status(), 403);
    let (mut known, mut nobody) = (open(&format!("sec-websocket-protocol: Bearer, {token}\r\n")), open(""));
    assert_eq!([known.status(), nobody.status()], [101, 101]);
    for _ in 0..2 {
        known.say(r#"{"ID":5}"#);
        assert_eq!(known.hear(), r#"{"result":{H,"ID":"5","TTL":"500"}}"#);
    }
    nobody.say(r#"{"ID":5}"#);
    assert_eq!(nobody.hear(), r#"{"error":{"code":3,"message":"etcdserver: user name is empty"}}"#);
}

#[test]
fn who_hangs_up_waits_for_no_lock() {
    let member = TestMember::start(&[]);
    let post = |path, body: &str| Talk::post(&member.endpoint, path, "", body);
    let lock = |lease: i64| {
        assert_eq!(post("/v3/lease/grant", &format!(r#"{{"ID":{lease},"TTL":500}}"#)).status(), 200);
        format!(r#"{{"name":"bA==","lease":{lease}}}"#)
    };
    assert_eq!(post("/v3/lock/lock", &lock(1)).answer(), r#"200 {H,"key":"bC8x"}"#);
    let mut waiting = [post("/v3/lock/lock", &lock(2)), Talk::socket(&member.endpoint, "/v3/lock/lock", "")];
    assert_eq!(waiting[1].status(), 101);
    waiting[1].say(&lock(3));
    run(async {
        let mut client = member.client().await;
        line_becomes(&mut client, &["l/1", "l/2", "l/3"]).await;
        drop(waiting);
        line_becomes(&mut client, &["l/1"]).await;
    });
}

#[test]
fn requests_and_answers_that_wait_have_bounds() {
    let place = tempfile::tempdir().unwrap();
    let member = Process::start(place.path(), &["--gateway-answer-bytes-max=1"]);
    let put = |bytes: usize| {
        Talk::post(
            &member.endpoint,
            "/v3/kv/put",
            "",
            &format!(r#"{{"key":"YQ==","value":"{}"}}"#, "A".repeat(bytes)),
        )
    };
    assert_eq!(
        [2_000_000, 2_200_000, 3_000_000, (4 << 20) - 24].map(|bytes| put(bytes).status()),
        [200, 400, 429, 429]
    );
    run(async {
        let mut client = Client::connect(&member.endpoint).await;
        for key in 0..40 {
            client.put(&format!("k{key}"), &"v".repeat(1 << 20)).await;
        }
    });
    let list = |more: &str| {
        Talk::post(
            &member.endpoint,
            "/v3/kv/range",
            "",
            &format!(r#"{{"key":"AA==","range_end":"AA=="{more}}}"#),
        )
    };
    let mut slow = list("");
    assert_eq!([slow.status(), list("").status(), list(r#","keys_only":true"#).status()], [200, 429, 200]);
    assert!(std::io::read_to_string(slow.0).unwrap().ends_with(r#""count":"41"}"#));
    assert_eq!(list("").status(), 200);
}
