//! `ringfence users`: SASL users. Passwords are hashed here and never sent.

use std::io::IsTerminal;

use clap::{Args, Subcommand};
use ringfence_protocol::connection::text;
use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::security::{
    AlterUsersRequest, AlterUsersResponse, CredentialDeletion, CredentialUpsertion, DescribeUsersRequest,
    DescribeUsersResponse, DescribedUser,
};
use ringfence_protocol::kafka::wire::Blob;
use ringfence_protocol::sasl::{Hash, Mechanism};
use ringfence_protocol::scram::{self, ITERATIONS};
use serde_json::json;
use zeroize::Zeroizing;

use super::Remote;
use super::groups::printable;
use super::output::{self, CliError, Table};

const NOT_FOUND: i16 = 91;

/// Create, list and delete SASL users
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence users set alice < password.txt
  ringfence users list --command-config admin.properties")]
pub(super) struct Users {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create a user or change its password, which is read from stdin
    #[command(
        visible_alias = "create",
        after_help = "Example:\n  ringfence users set alice < password.txt"
    )]
    Set(Named),
    /// List the users and their mechanisms
    #[command(alias = "ls", after_help = "Example:\n  ringfence users list --json")]
    List(Remote),
    /// Delete a user and close its connections; its ACLs stay
    #[command(after_help = "Example:\n  ringfence users delete alice")]
    Delete(Named),
}

#[derive(Debug, Args)]
struct Named {
    /// The user name, without "User:"
    name: String,
    #[command(flatten)]
    remote: Remote,
}

impl Users {
    pub(super) async fn run(self) -> Result<(), CliError> {
        match self.action {
            Action::List(remote) => list(&remote).await,
            Action::Set(user) => {
                let password = read_password()?;
                let request = AlterUsersRequest {
                    deletions: Vec::new(),
                    upsertions: Hash::ALL
                        .map(|hash| credential(&user.name, hash, &password))
                        .into(),
                };
                user.alter("set", request).await
            }
            Action::Delete(user) => {
                let deletion = |hash: Hash| CredentialDeletion {
                    name: user.name.clone(),
                    mechanism: hash as i8,
                };
                let request = AlterUsersRequest {
                    deletions: Hash::ALL.map(deletion).into(),
                    upsertions: Vec::new(),
                };
                user.alter("deleted", request).await
            }
        }
    }
}

impl Named {
    async fn alter(&self, outcome: &str, request: AlterUsersRequest) -> Result<(), CliError> {
        let header = Api::AlterUserScramCredentials.header(0);
        let response: AlterUsersResponse = self.remote.call(header, request).await?;
        let results: Vec<_> = response
            .users
            .iter()
            .filter(|user| user.error != NOT_FOUND)
            .collect();
        results
            .iter()
            .try_for_each(|user| CliError::check(user.error, user.message.as_ref()))?;
        match (results.is_empty(), self.remote.json) {
            (true, _) => Err(CliError::failed(format!(
                "user '{}' does not exist; `ringfence users list` shows those that do",
                self.name
            ))),
            (_, true) => output::json(&json!({ "user": self.name, "result": outcome })),
            (_, false) => output::line(&format!("user {} {outcome}", self.name)),
        }
    }
}

fn read_password() -> Result<Zeroizing<String>, CliError> {
    let read = if std::io::stdin().is_terminal() {
        rpassword::prompt_password("Password: ")
    } else {
        first_line(&mut std::io::stdin().lock())
    };
    let password =
        Zeroizing::new(read.map_err(|error| CliError::failed(format!("cannot read the password: {error}")))?);
    if password.is_empty() {
        Err(CliError::failed(
            "the password is empty; type it, or pass it as the first line of stdin",
        ))
    } else {
        Ok(password)
    }
}

fn first_line(input: &mut impl std::io::BufRead) -> std::io::Result<String> {
    let mut bytes = Zeroizing::new(Vec::new());
    input.read_until(b'\n', &mut bytes)?;
    // It may be UTF-16, where that byte can be part of any character.
    if str::from_utf8(&bytes).is_err() {
        input.read_to_end(&mut bytes)?;
    }
    let first = |text: &str| text.lines().next().unwrap_or_default().to_owned();
    Ok(first(&Zeroizing::new(text::decode_for(&bytes, first)?)))
}

fn credential(name: &str, hash: Hash, password: &str) -> CredentialUpsertion {
    let (salt, iterations) = (scram::random(), *ITERATIONS.start());
    CredentialUpsertion {
        name: name.to_owned(),
        mechanism: hash as i8,
        iterations: iterations.cast_signed(),
        salt: Blob(salt.into()),
        salted_password: Blob(hash.salted(password, &salt, iterations).to_vec()),
    }
}

fn mechanisms(user: &DescribedUser) -> Vec<&'static str> {
    user.credentials
        .iter()
        .filter_map(|credential| Hash::from_code(credential.mechanism))
        .map(|hash| Mechanism::Scram(hash).name())
        .collect()
}

async fn list(remote: &Remote) -> Result<(), CliError> {
    let response: DescribeUsersResponse = remote
        .call(
            Api::DescribeUserScramCredentials.header(0),
            DescribeUsersRequest { users: None },
        )
        .await?;
    CliError::check(response.error, response.message.as_ref())?;
    if remote.json {
        return output::json(
            &response
                .users
                .iter()
                .map(|user| json!({ "user": user.name, "mechanisms": mechanisms(user) }))
                .collect::<Vec<_>>(),
        );
    }
    let mut table = Table::new(&["USER", "MECHANISMS"]);
    response
        .users
        .iter()
        .for_each(|user| table.row(vec![printable(&user.name), mechanisms(user).join(",")]));
    table.print()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_file_is_read_in_any_encoding() {
        for bytes in text::variants("p\u{10a}w\r\nrest") {
            assert_eq!(first_line(&mut &bytes[..]).unwrap(), "p\u{10a}w");
        }
        for bytes in [&b"p\xe4w\n"[..], b"p\0w\0\n\0"] {
            assert!(first_line(&mut &bytes[..]).is_err());
        }
    }
}
