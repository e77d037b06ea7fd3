//! The `token` commands, which issue and revoke tokens, and the `whoami` command.

use std::io;
use std::path::Path;

use anyhow::{Result, anyhow};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand, ValueEnum};
use ringwood_api::error::{Code, Outcome as WriteOutcome};
use ringwood_api::json::{self, IdentityKind, NewTokenReply, SECRET_PREFIX, TokenBody, TokenRow};
use ringwood_cli_core::client::{Client, ClientError, Reply};
use ringwood_cli_core::outcome::{Outcome, UsageError};
use ringwood_cli_core::ui::human;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::units::{Seconds, with_unit};
use ringwood_client::blocking::Wait as _;
use ringwood_service::tls::CertificateInfo;
use serde::{Deserialize, Serialize};

use crate::config::pem_file;
use crate::config::target::Target;

const NOT_ENFORCED: &str = "this node has no --token-file, so it accepts every client as an \
    administrator and ignores issued tokens; start every node with --token-file to enforce them";

/// Create, list and revoke tokens.
#[derive(Subcommand, Debug)]
pub(crate) enum Token {
    Create(Create),
    /// List the issued tokens, without their secrets.
    ///
    /// With --namespace, lists only the tokens that are limited to that namespace. The tokens of a
    /// server's --token-file are not listed.
    #[command(visible_alias = "ls")]
    List,
    /// Revoke a token.
    ///
    /// Succeeds once every node refuses the token, also on open connections. Otherwise it names the nodes
    /// that have not confirmed this, and exits with 5. It is safe to repeat until it succeeds.
    /// Exits with 6 if the token's certificate keeps a role through a token without an issuer.
    Revoke {
        /// Name of the token.
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        name: String,
    },
}

/// Create a token and print it once, or give a role to a client certificate.
///
/// The token applies to all namespaces, unless --namespace is given. If RINGWOOD_NAMESPACE is set, the
/// command requires --namespace. Dropping a namespace revokes its tokens.
#[derive(Args, Debug)]
pub(crate) struct Create {
    /// Name of the token: 1 to 63 characters from a-z, 0-9, '.', '_' and '-'.
    name: String,
    /// Operations that the token allows.
    #[arg(long, value_enum)]
    role: Role,
    /// Limit a reader or a writer to the keys with this prefix. Requires --namespace.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    prefix: Option<String>,
    /// Lifetime of the token, such as 90d or 12h. By default it does not expire.
    #[arg(long, value_name = "DURATION", value_parser = with_unit::<Seconds>)]
    expires: Option<Seconds>,
    /// Give the rights to the client certificates with this name, instead of creating a secret.
    /// `ringwood cert show FILE` prints the name, which is usually the common name.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    certificate: Option<String>,
    /// Limit --certificate to one CA: a file with its certificate, or its fingerprint from
    /// `ringwood cert show`. The default is the CA in --tls-client-ca, if that file has only one.
    #[arg(long, value_name = "FILE", requires = "certificate")]
    issuer: Option<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Role {
    /// Reads data.
    Reader,
    /// Reads and writes data.
    Writer,
    /// Also administers the cluster, or only the namespace of --namespace.
    Admin,
    /// Reads metrics and status, and no data.
    Monitor,
}

/// Show the name, the role and the scope of the token in use.
#[derive(Args, Debug)]
pub(crate) struct WhoAmI {}

/// The response to a list request, with each token as the server sent it.
#[derive(Deserialize, Serialize)]
struct List {
    tokens: Vec<Reply<TokenRow>>,
    enforced: bool,
}

impl Token {
    /// Runs the subcommand.
    pub(crate) fn run(self, target: &Target, format: Format) -> Result<Outcome> {
        let (client, namespace) = (target.client()?, target.typed_namespace());
        match self {
            Self::Create(create) => create.run(&client, namespace, format)?,
            Self::List => list(&client, namespace, format)?,
            Self::Revoke { name } => return revoke(&client, &name, format),
        }
        Ok(Outcome::Done)
    }
}

impl Create {
    fn run(self, client: &Client, namespace: Option<&str>, format: Format) -> Result<()> {
        if self.prefix.is_some() && namespace.is_none() {
            let error = UsageError::new("--prefix requires --namespace on the command line");
            let help = "add `--namespace default` for the default namespace";
            return Err(error.with_help(help).into());
        }
        if let Some(name) = &self.certificate
            && (name.starts_with("CN=")
                || matches!(name.rsplit_once('.'), Some((_, "crt" | "pem"))))
        {
            let error = UsageError::new("--certificate takes a name, without CN=, and not a file");
            return Err(error
                .with_help("`ringwood cert show FILE` prints the name")
                .into());
        }
        let issuer = self.issuer.map(|given| fingerprint(given, format));
        let body = TokenBody {
            name: self.name,
            role: self.role.into(),
            namespace: namespace.map(str::to_owned),
            prefix: self.prefix,
            certificate: self.certificate,
            issuer: issuer.transpose()?,
            expires_in: self.expires.map(|Seconds(seconds)| seconds),
        };
        let created = client.admin().create_token(&body).with_json().wait()?;
        let printed = match format {
            Format::Json => output::json(&mut io::stdout(), &created),
            Format::Table if body.certificate.is_some() => Ok(()),
            Format::Table => {
                output::text(format_args!("{}\n", output::single_line(&created.token)))
            }
        };
        // Unlike other commands, this one reports a closed pipe, because the secret is lost.
        printed.map_err(|error| {
            let name = &body.name;
            anyhow!(
                "token {name} was created, but its secret could not be printed ({error}); run \
                 `ringwood token revoke {name}` and create it again"
            )
        })?;
        confirm_creation(&created, format);
        Ok(())
    }
}

impl From<Role> for json::Role {
    fn from(role: Role) -> Self {
        match role {
            Role::Reader => Self::Reader,
            Role::Writer => Self::Writer,
            Role::Admin => Self::Admin,
            Role::Monitor => Self::Monitor,
        }
    }
}

impl WhoAmI {
    /// Runs the command.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let me = client.admin().whoami().with_json().wait()?;
        output::show(format, &me, |me| {
            let source = match me.kind {
                IdentityKind::Anonymous => "none; this node accepts every client".to_owned(),
                IdentityKind::File => "from the node's token file".to_owned(),
                IdentityKind::Issued => me.certificate.as_ref().map_or_else(
                    || "issued".to_owned(),
                    |name| format!("for the client certificate {name}"),
                ),
            };
            let rows = [
                ("name", me.name.clone()),
                ("token", source),
                ("role", me.role.to_string()),
                (
                    "scope",
                    scope(me.namespace.as_deref(), me.prefix.as_deref()),
                ),
                ("expires", expiry(me.expires_at)),
            ];
            (rows.map(|(label, value)| vec![label.to_owned(), value])).into()
        })?;
        Ok(Outcome::Done)
    }
}

/// Returns the fingerprint for the value of `--issuer`.
fn fingerprint(given: String, format: Format) -> Result<String, UsageError> {
    if given.starts_with("sha256:") {
        return Ok(given);
    }
    let invalid = |why: &str| UsageError::new(format!("--issuer {given}: {why}"));
    let text = pem_file::read(Path::new(&given)).map_err(UsageError::new)?;
    let infos = CertificateInfo::of_pem(&text).map_err(|error| invalid(&error.why))?;
    let first = &infos[0];
    if infos.iter().any(|one| one.fingerprint != first.fingerprint) {
        let help = format!("pass one of the fingerprints that `ringwood cert show {given}` prints");
        return Err(
            invalid("the file has several certificates, but a token has one issuer")
                .with_help(help),
        );
    }
    if !first.is_ca && first.subject != first.issuer {
        let warning = format!(
            "{given} is not the certificate of a CA, so the token works only if --tls-client-ca \
             lists this very certificate"
        );
        output::warn(format, &warning);
    }
    Ok(first.fingerprint.clone())
}

fn confirm_creation(created: &NewTokenReply, format: Format) {
    let token = &created.details;
    let scope = scope(token.namespace.as_deref(), token.prefix.as_deref());
    let usage = token.certificate.as_ref().map_or_else(
        || "Store it now; it cannot be shown again".to_owned(),
        |name| match &token.issuer {
            Some(issuer) => format!("It applies to certificates named {name:?} from the CA {issuer}"),
            None => format!(
                "It applies to certificates named {name:?} from every CA in --tls-client-ca, because \
                 the server runs a release before 0.20.0; --issuer limits a token to one"
            ),
        },
    );
    output::note(
        format,
        format_args!(
            "created token {}: {}, {scope}, expires {}. {usage}",
            token.name,
            token.role,
            expiry(token.expires_at)
        ),
    );
    if !created.enforced {
        output::warn(format, NOT_ENFORCED);
    }
    if !created.unconfirmed_nodes.is_empty() {
        let nodes = created.unconfirmed_nodes.join(", ");
        let warning = format!(
            "these nodes have not confirmed the token, and refuse it until they catch up: {nodes}"
        );
        output::warn(format, &warning);
    }
}

fn list(client: &Client, namespace: Option<&str>, format: Format) -> Result<()> {
    let mut list: List = client.admin().tokens().decode_as().wait()?;
    (list.tokens).retain(|one| namespace.is_none() || one.namespace.as_deref() == namespace);
    if list.tokens.is_empty() && format == Format::Table {
        output::note(format, "there are no issued tokens");
        return Ok(());
    }
    output::show(format, &list, |list| {
        let header = [
            "NAME",
            "ROLE",
            "SCOPE",
            "CREATED",
            "EXPIRES",
            "CERTIFICATE",
            "ISSUER",
        ]
        .map(str::to_owned);
        let has_certificates = list.tokens.iter().any(|token| token.certificate.is_some());
        let columns = header.len() - 2 * usize::from(!has_certificates);
        let rows = list.tokens.iter().map(|token| row(token));
        [header]
            .into_iter()
            .chain(rows)
            .map(|row| row[..columns].to_vec())
            .collect()
    })?;
    if !list.enforced && !list.tokens.is_empty() {
        output::warn(format, NOT_ENFORCED);
    }
    Ok(())
}

fn revoke(client: &Client, name: &str, format: Format) -> Result<Outcome> {
    // Keep a secret out of the request path, which proxies log.
    if name.contains(SECRET_PREFIX) {
        let error = UsageError::new("this is the secret of a token, but `revoke` takes its name");
        let help = "`ringwood whoami --token-file FILE` shows the name of the token in FILE";
        return Err(error.with_help(help).into());
    }
    // A revocation is urgent, so it does not depend on the list.
    let tokens = client.admin().tokens().wait().unwrap_or_default().tokens;
    let revoked = client.admin().revoke_token(name).with_json().wait();
    let is_revoked =
        (revoked.as_ref().err()).is_none_or(|error| error.outcome() == WriteOutcome::Applied);
    let outcome = match is_revoked {
        true => report_related(&tokens, name, format),
        false => Outcome::Done,
    };
    let revoked = revoked?;
    // A server before 0.20.0 reports the nodes in a successful response.
    if !revoked.unconfirmed_nodes.is_empty() {
        let detail = format!(
            "the token is revoked, but these nodes have not confirmed that: {}. A node that is running \
             but cut off from the cluster still accepts it, so stop it if clients can reach it",
            revoked.unconfirmed_nodes.join(", ")
        );
        let error = ClientError::new(Code::RevocationUnconfirmed, &detail);
        return Err(error.with_outcome(WriteOutcome::Applied).into());
    }
    match format {
        Format::Json => output::json(&mut io::stdout(), &revoked)?,
        Format::Table => output::note(format, format_args!("revoked token {name}")),
    }
    Ok(outcome)
}

/// Names the other tokens for the certificate name of the revoked token. One with an issuer is usually
/// for the certificates of another CA. One without takes over, so the revocation is then partial.
fn report_related(tokens: &[TokenRow], name: &str, format: Format) -> Outcome {
    let revoked = tokens.iter().find(|token| token.name == name);
    let Some(certificate) = revoked.and_then(|token| token.certificate.as_ref()) else {
        return Outcome::Done;
    };
    let others = tokens
        .iter()
        .filter(|token| token.name != name && !token.expired);
    let mut outcome = Outcome::Done;
    for other in others.filter(|token| token.certificate.as_ref() == Some(certificate)) {
        let source = other.issuer.as_ref().map_or_else(
            || {
                outcome = Outcome::Partial;
                ", which has no issuer".to_owned()
            },
            |issuer| format!(", if the CA {issuer} is in their chain"),
        );
        let warning = format!(
            "certificates named {certificate:?} keep the role {} through the token {}{source}",
            other.role, other.name
        );
        output::warn(format, &warning);
    }
    outcome
}

fn row(token: &TokenRow) -> [String; 7] {
    let expires = match token.expired {
        true => format!("{} (expired)", expiry(token.expires_at)),
        false => expiry(token.expires_at),
    };
    [
        token.name.clone(),
        token.role.to_string(),
        scope(token.namespace.as_deref(), token.prefix.as_deref()),
        human::timestamp(token.created_at),
        expires,
        token.certificate.clone().unwrap_or_default(),
        match (&token.certificate, &token.issuer) {
            (Some(_), None) => "none".to_owned(),
            (_, issuer) => issuer.clone().unwrap_or_default(),
        },
    ]
}

fn scope(namespace: Option<&str>, prefix: Option<&str>) -> String {
    match (namespace, prefix) {
        (None, _) => "all namespaces".to_owned(),
        (Some(namespace), None) => format!("namespace {namespace}"),
        (Some(namespace), Some(prefix)) => format!("namespace {namespace}, prefix {prefix:?}"),
    }
}

fn expiry(expires_at: Option<u64>) -> String {
    expires_at.map_or_else(|| "never".to_owned(), human::timestamp)
}
