//! A client's SASL login as a sequence of Kafka requests. Sans-IO.

use std::io;
use std::time::{Duration, Instant};

use ringfence_engine::io::buf::BufSlice;
use ringfence_protocol::exchange::{Client, Login};
use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::security::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use ringfence_protocol::kafka::wire::{Blob, Field};

pub(super) struct LoginExchange<'a> {
    login: &'a Login,
    client: Client,
    sent: Option<Api>,
    /// As the broker has stated it; 0 is for ever.
    lifetime_ms: i64,
}

/// An error that a retry will not fix.
pub(super) fn rejected(message: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, message.to_string())
}

fn decode<T: Field>(api: Api, frame: &[u8]) -> io::Result<T> {
    Ok(api
        .header(1)
        .decode_response(&BufSlice::copy_of(frame))
        .map_err(io::Error::other)?
        .1)
}

impl<'a> LoginExchange<'a> {
    pub(super) fn new(login: &'a Login) -> Self {
        LoginExchange {
            login,
            client: Client::Start,
            sent: None,
            lifetime_ms: 0,
        }
    }

    /// Takes the response to the last request; `None` when the login is complete.
    pub(super) fn next_request(&mut self, response: &[u8]) -> io::Result<Option<Vec<BufSlice>>> {
        let mechanism = self.login.mechanism.name().to_owned();
        let token = match self.sent {
            None => {
                return Ok(Some(
                    self.request(Api::SaslHandshake, &SaslHandshakeRequest { mechanism }),
                ));
            }
            Some(api @ Api::SaslHandshake) => match decode(api, response)? {
                SaslHandshakeResponse { error: 0, .. } => Vec::new(),
                refused if refused.mechanisms.is_empty() => {
                    return Err(rejected(
                        "this connection needs no SASL login; check security.protocol",
                    ));
                }
                refused => {
                    return Err(rejected(format!(
                        "{mechanism} is not enabled; set sasl.mechanism to {}",
                        refused.mechanisms.join(" or ")
                    )));
                }
            },
            Some(api) => match decode(api, response)? {
                response @ SaslAuthenticateResponse { error: 0, .. } => {
                    self.lifetime_ms = response.session_lifetime_ms;
                    response.token.0
                }
                refused if self.login.user.is_empty() => {
                    return Err(rejected(refused.message.unwrap_or_default()));
                }
                refused => {
                    return Err(rejected(format!(
                        "{} (user {}, {mechanism})",
                        refused.message.unwrap_or_default(),
                        self.login.user
                    )));
                }
            },
        };
        let token = self.client.step(self.login, &token).map_err(rejected)?;
        Ok(token.map(|token| {
            self.request(
                Api::SaslAuthenticate,
                &SaslAuthenticateRequest {
                    token: Blob(token.into()),
                },
            )
        }))
    }

    /// When to renew a login that has just completed (KIP-368). The rest of its lifetime is for requests under way.
    pub(super) fn renewal_time(&self) -> Option<Instant> {
        let lifetime_ms = u64::try_from(self.lifetime_ms).ok().filter(|ms| *ms > 0)?;
        Instant::now().checked_add(Duration::from_millis(lifetime_ms) / 4 * 3)
    }

    fn request(&mut self, api: Api, body: &dyn Field) -> Vec<BufSlice> {
        self.sent = Some(api);
        api.header(1).encode_request(body)
    }
}
