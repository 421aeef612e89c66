//! The requests that a connection may send before it is authenticated: ApiVersions and SASL.

use ringfence_protocol::exchange::SaslError;
use ringfence_protocol::kafka::security::SaslAuthenticateResponse;
use ringfence_protocol::kafka::wire::Blob;
use ringfence_protocol::kafka::{self, Api, Request, RequestHeader};

use super::sessions::{Policies, Progress, Session};
use crate::security::SecurityState;
use crate::security::sasl::{Check, Verified};
use crate::{BufSlice, Now};

const SASL_AUTHENTICATION_FAILED: i16 = 58;
pub(super) const LOGIN_REQUIRED: &str = "this listener requires SASL authentication; set security.protocol=SASL_SSL and credentials (--command-config)";

pub(super) enum Step {
    Respond(Vec<BufSlice>),
    /// The header is absent for a raw token.
    Check(Option<RequestHeader>, u16, Check),
    /// The last response, which may be empty, and the cause.
    Fail(Vec<BufSlice>, String),
}

/// Whether a request frame is a SaslHandshake.
pub(super) fn is_handshake(frame: &[u8]) -> bool {
    frame.get(kafka::LENGTH..kafka::LENGTH + 2) == Some(&Api::SaslHandshake.key().to_be_bytes())
}

pub(super) fn on_frame(
    now: Now,
    session: &mut Session,
    policies: &Policies,
    state: &SecurityState,
    frame: &BufSlice,
) -> Step {
    if session.awaits_raw_token() {
        return conclude(
            None,
            session.token(
                now,
                policies,
                state,
                frame.get(kafka::LENGTH..).unwrap_or_default(),
            ),
        );
    }
    match kafka::decode_request(frame).map(|request| (request.header, request.body)) {
        Ok((header, Request::SaslHandshake(request))) => {
            match session.handshake(policies, &request.mechanism, header.shape.version == 0) {
                response if response.error == 0 => Step::Respond(header.encode_response(&response)),
                response => Step::Fail(
                    header.encode_response(&response),
                    format!("the SASL mechanism {:.40} is not enabled", request.mechanism),
                ),
            }
        }
        Ok((header, Request::SaslAuthenticate(request))) => conclude(
            Some(header),
            session.token(now, policies, state, &zeroize::Zeroizing::new(request.token.0)),
        ),
        Ok((header, Request::ApiVersions(_))) => Step::Respond(header.encode_response(&kafka::features())),
        other => match other.err().and_then(kafka::RequestError::response) {
            Some(response) => Step::Respond(response),
            None => Step::Fail(Vec::new(), LOGIN_REQUIRED.to_owned()),
        },
    }
}

/// Handles the result of a [`Step::Check`].
pub(super) fn checked(
    now: Now,
    session: &mut Session,
    policies: &Policies,
    header: Option<RequestHeader>,
    user: Result<Verified, SaslError>,
) -> Step {
    let lifetime = user.and_then(|user| session.log_in(now, policies, &user));
    conclude(header, lifetime.map(|ms| Progress::Done(String::new(), ms)))
}

fn respond(header: Option<RequestHeader>, token: String, lifetime_ms: u64) -> Step {
    Step::Respond(match header {
        Some(header) => header.encode_response(&SaslAuthenticateResponse {
            token: Blob(token.into()),
            session_lifetime_ms: lifetime_ms.cast_signed(),
            ..SaslAuthenticateResponse::default()
        }),
        None => vec![BufSlice::copy_of(
            &[&(token.len() as u32).to_be_bytes(), token.as_bytes()].concat(),
        )],
    })
}

fn conclude(header: Option<RequestHeader>, progress: Result<Progress, SaslError>) -> Step {
    match (header, progress) {
        (header, Ok(Progress::Check(listener, check))) => Step::Check(header, listener, check),
        // Clients give up after a refusal, but try again after a disconnect.
        (_, Err(error @ (SaslError::NoKeys | SaslError::UnknownKey))) => {
            Step::Fail(Vec::new(), error.to_string())
        }
        (header, Ok(Progress::Respond(token))) => respond(header, token, 0),
        (header, Ok(Progress::Done(token, lifetime_ms))) => respond(header, token, lifetime_ms),
        (header, Err(error)) => {
            let response = SaslAuthenticateResponse {
                error: SASL_AUTHENTICATION_FAILED,
                message: Some(error.to_string()),
                ..SaslAuthenticateResponse::default()
            };
            Step::Fail(
                header
                    .map(|header| header.encode_response(&response))
                    .unwrap_or_default(),
                error.to_string(),
            )
        }
    }
}
