//! Turns the library's errors and panics into errors of the tier.

use std::cell::Cell;
use std::future::poll_fn;
use std::panic::{self, AssertUnwindSafe};
use std::pin::pin;
use std::sync::Once;
use std::task::Poll;

use object_store::Error;
use ringfence_core::tier::TierError;

const MAX_MESSAGE_CHARS: usize = 600;
const MALFORMED: &str =
    "an address or a token in the options, the environment, a file of credentials or a response is malformed";
/// Parts of the error codes with which a store says that another writer has the key.
const CONFLICT_CODES: [&str; 3] = [
    "AlreadyExists",
    "ConditionalRequestConflict",
    "PreconditionFailed",
];

thread_local! {
    static IS_CATCHING: Cell<bool> = const { Cell::new(false) };
}

/// The library takes every status 409 for an existing object, also that of an archived blob or a bucket that is being deleted.
pub(super) fn of_creation(error: Error) -> TierError {
    let text = error.to_string();
    let code = text
        .split_once("409 Conflict")
        .and_then(|(_, body)| Some(body.split_once("<Code>")?.1));
    match error {
        Error::AlreadyExists { .. }
            if code.is_none_or(|code| CONFLICT_CODES.iter().any(|it| code.contains(it))) =>
        {
            TierError::Conflict
        }
        other => tier_error(other),
    }
}

/// The library takes every status 404 for a missing object, also that of a bucket that is gone.
pub(super) fn is_missing_object(error: &Error) -> bool {
    matches!(error, Error::NotFound { .. }) && !names_missing_bucket(&error.to_string())
}

pub(super) fn names_missing_bucket(cause: &str) -> bool {
    ["NoSuchBucket", "ContainerNotFound"]
        .iter()
        .any(|it| cause.contains(it))
}

pub(super) fn root_cause(error: &Error) -> Option<&(dyn std::error::Error + 'static)> {
    std::iter::successors(std::error::Error::source(error), |it| it.source()).last()
}

pub(super) fn tier_error(error: Error) -> TierError {
    TierError::Bucket(one_line(&describe(&error)))
}

pub(super) fn describe(error: &Error) -> String {
    let mut text = match error {
        Error::AlreadyExists { source, .. } => source.to_string(),
        other => other.to_string(),
    };
    if let Some(cause) = root_cause(error)
        .map(ToString::to_string)
        .filter(|it| !text.contains(it))
    {
        text = format!("{text}: {cause}");
    }
    if text.contains("UnknownIssuer") || text.contains("No CA certificates") {
        text += "; name the PEM file of the store's CA in SSL_CERT_FILE or, for S3, in AWS_CA_BUNDLE";
    } else if text.contains("CaUsedAsEndEntity") {
        text += "; reissue the store's certificate with `-addext basicConstraints=critical,CA:FALSE`";
    } else if text.contains("Invalid URI") || text.contains("Invalid Header Value") {
        text = format!("{MALFORMED} ({text})");
    }
    text
}

/// The library quotes URLs, with the password of an endpoint or a shared access signature.
pub(super) fn one_line(text: &str) -> String {
    ringfence_protocol::connection::redact(text)
        .chars()
        .filter(|it| !it.is_control())
        .take(MAX_MESSAGE_CHARS)
        .collect()
}

/// The library can panic on text that does not fit into a request. Options are checked beforehand, but it also takes such text from
/// key files, token files and responses.
pub(super) async fn catch_panic<T>(
    request: impl Future<Output = Result<T, TierError>>,
) -> Result<T, TierError> {
    silence_caught_panics();
    let mut request = pin!(request);
    poll_fn(|cx| {
        let was_catching = IS_CATCHING.replace(true);
        let polled = panic::catch_unwind(AssertUnwindSafe(|| request.as_mut().poll(cx)));
        IS_CATCHING.set(was_catching);
        polled.unwrap_or_else(|panic| Poll::Ready(Err(of_panic(&*panic))))
    })
    .await
}

fn of_panic(panic: &dyn std::any::Any) -> TierError {
    let message = panic
        .downcast_ref::<String>()
        .map(String::as_str)
        .or(panic.downcast_ref::<&str>().copied());
    TierError::Bucket(one_line(&format!(
        "{MALFORMED} ({})",
        message.unwrap_or_default()
    )))
}

fn silence_caught_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let report = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !IS_CATCHING.get() {
                report(info);
            }
        }));
    });
}
