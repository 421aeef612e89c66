//! APIs whose request and response are JSON in the frame's tail.

use ringfence_engine::io::buf::BufSlice;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::envelope::wrap_as;
use super::{Api, FLAG_RESPONSE, Refusal, Response};
use crate::error::WireError;

pub trait JsonRequest: Serialize + DeserializeOwned {
    const API: Api;
    const MAX_BYTES: usize = 4096;
    type Response: Serialize + DeserializeOwned;

    fn encode(&self) -> Vec<BufSlice> {
        frame(Self::API, 0, 0, self)
    }

    fn decode(tail: &[u8]) -> Result<Self, Refusal> {
        let invalid = |message: String| Refusal::because(WireError::InvalidRequest, message);
        if tail.len() <= Self::MAX_BYTES {
            serde_json::from_slice(tail).map_err(|error| invalid(error.to_string()))
        } else {
            Err(invalid(format!(
                "this request has at most {} bytes",
                Self::MAX_BYTES
            )))
        }
    }

    /// A refusal has Hello's number, like that of an unknown API.
    fn encode_result(correlation: u64, result: Result<Self::Response, Refusal>) -> Vec<BufSlice> {
        match result {
            Ok(response) => frame(Self::API, FLAG_RESPONSE, correlation, &response),
            Err(refusal) => Response::<BufSlice>::Refused(refusal)
                .encode(Api::Hello, correlation)
                .into_pieces(),
        }
    }
}

fn frame(api: Api, flags: u16, correlation: u64, message: &impl Serialize) -> Vec<BufSlice> {
    let json = serde_json::to_vec(message).expect("a message has only numbers, strings and lists");
    wrap_as(api, flags, correlation, vec![BufSlice::copy_of(&json)])
}
