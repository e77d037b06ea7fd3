//! `AUTH` and `HELLO`. The password is a token of the server, and the user name is ignored.

use bytes::Bytes;

use super::server::REDIS_VERSION;
use super::{Host, Session, client, map};
use crate::command::args::{self, Keyword, SYNTAX};
use crate::command::quoted;
use crate::discovery::Mode;
use crate::resp::{ErrorReply, Protocol, Reply};

const WRONG_TOKEN: ErrorReply =
    ErrorReply::constant("WRONGPASS invalid username-password pair or user is disabled.");
const NO_TOKENS: ErrorReply = ErrorReply::constant(
    "ERR AUTH <password> called without any password configured for the default user. Are you \
     sure your configuration is correct?",
);
const HELLO_NEEDS_TOKEN: ErrorReply = ErrorReply::constant(
    "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO \
     <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP \
     protocol version at the same time",
);

impl Session {
    pub(super) fn auth(&mut self, args: &[Bytes], host: &impl Host) -> Result<Reply, ErrorReply> {
        match args {
            [_, _] if host.accepts(None) => Err(NO_TOKENS),
            [_, token] | [_, _, token] => self.log_in(token, host).map(|()| Reply::OK),
            _ => Err(SYNTAX),
        }
    }

    pub(super) fn hello(
        &mut self,
        args: &[Bytes],
        is_authenticated: bool,
        host: &impl Host,
    ) -> Result<Reply, ErrorReply> {
        let protocol = (args.get(1)).map_or(Ok(self.protocol()), |arg| parse_version(arg))?;
        let (mut token, mut name) = (None, None);
        let mut options = args.get(2..).unwrap_or_default();
        while let Some((option, rest)) = options.split_first() {
            match (&*Keyword::new(option), rest) {
                (b"auth", [_user, given, rest @ ..]) => (token, options) = (Some(given), rest),
                (b"setname", [given, rest @ ..]) => {
                    (name, options) = (Some(client::parse_name(given)?), rest);
                }
                _ => {
                    let option = quoted(option, 128);
                    let text = format!("ERR Syntax error in HELLO option '{option}'");
                    return Err(ErrorReply::new(text));
                }
            }
        }
        match token {
            Some(token) => self.log_in(token, host)?,
            None if is_authenticated => {}
            None => return Err(HELLO_NEEDS_TOKEN),
        }
        if let Some(name) = name {
            self.client.name = name;
        }
        self.client.protocol = protocol;
        let mut reply = map([
            ("server", Reply::bulk("redis")),
            ("version", Reply::bulk(REDIS_VERSION)),
            ("proto", self.client.protocol_version().into()),
            ("id", Reply::count(self.client.id())),
            ("mode", Reply::bulk(self.client.mode().name())),
            ("role", Reply::bulk("master")),
            ("modules", Reply::Array(Vec::new())),
        ]);
        // A sentinel is neither a primary nor a replica.
        if let (Mode::Sentinel, Reply::Map(fields)) = (self.client.mode(), &mut reply) {
            fields.retain(|(name, _)| *name != Reply::bulk("role"));
        }
        Ok(reply)
    }

    /// Keeps `token` for the later commands. A wrong token leaves the previous one in place.
    fn log_in(&mut self, token: &[u8], host: &impl Host) -> Result<(), ErrorReply> {
        if !host.accepts(Some(token)) {
            return Err(WRONG_TOKEN);
        }
        // A server without tokens accepts any text, which is not worth keeping.
        self.token = (!host.accepts(None)).then(|| Bytes::copy_from_slice(token));
        Ok(())
    }
}

fn parse_version(arg: &[u8]) -> Result<Protocol, ErrorReply> {
    match args::integer(arg) {
        Ok(2) => Ok(Protocol::Resp2),
        Ok(3) => Ok(Protocol::Resp3),
        Ok(_) => Err(ErrorReply::constant("NOPROTO unsupported protocol version")),
        Err(_) => Err(ErrorReply::constant(
            "ERR Protocol version is not an integer or out of range",
        )),
    }
}
