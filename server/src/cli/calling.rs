//! How commands reach members: by the flags, variables and URLs that etcdctl has.

use super::Failure;
use super::args::{ArgumentKind, Arguments, Flag};
use crate::calling::Reach;
pub(super) use crate::calling::{Called, Calling};

static CACERT: Flag = Flag::new(
    "cacert",
    ArgumentKind::Text,
    "",
    "verify certificates of TLS-enabled secure servers using this CA bundle",
);
static CERT: Flag =
    Flag::new("cert", ArgumentKind::Text, "", "identify secure client using this TLS certificate file");
static KEY: Flag = Flag::new("key", ArgumentKind::Text, "", "identify secure client using this TLS key file");
static SKIP_VERIFY: Flag = Flag::new(
    "insecure-skip-tls-verify",
    ArgumentKind::Bool,
    "false",
    "skip server certificate verification; anybody could answer then",
);

static USER: Flag =
    Flag::new("user", ArgumentKind::Text, "", "username[:password] where users are turned on");
static PASSWORD: Flag =
    Flag::new("password", ArgumentKind::Text, "", "password, if --user is given without one");

/// The flags of all commands that ask members.
pub(super) static HOW_TO_CALL: [&Flag; 6] = [&CACERT, &CERT, &KEY, &SKIP_VERIFY, &USER, &PASSWORD];

impl Calling {
    pub(super) fn new(arguments: &Arguments) -> Result<Calling, Failure> {
        Calling::by(arguments, "", arguments.text("endpoints"))
    }

    /// The same by the flags that begin with `prefix`, where they are given.
    pub(super) fn by(arguments: &Arguments, prefix: &str, endpoints: &str) -> Result<Calling, Failure> {
        let own_text =
            |name: &str| Some(arguments.text(&format!("{prefix}{name}"))).filter(|text| !text.is_empty());
        let text = |name| own_text(name).unwrap_or(arguments.text(name));
        let password = if own_text("user").is_some() {
            own_text("password").unwrap_or_default()
        } else {
            text("password")
        };
        let reach = Reach {
            prefix: "",
            cacert: text("cacert").to_owned(),
            cert: text("cert").to_owned(),
            key: text("key").to_owned(),
            user: text("user").to_owned(),
            password: password.to_owned(),
            trusts_anybody: arguments.boolean("insecure-skip-tls-verify"),
            is_secured: false,
            dial_timeout: arguments.duration("dial-timeout"),
            pings: None,
        };
        Calling::of(&reach, endpoints).map_err(Failure::of)
    }

    /// One of `--endpoints` as a URL.
    pub(super) fn url(&self, endpoint: &str) -> Result<String, Failure> {
        self.url_of(endpoint).map_err(|error| Failure::of(format!("--endpoints: {error}")))
    }
}
