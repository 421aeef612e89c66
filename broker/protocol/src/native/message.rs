//! What requests and responses share: each is a table of bodies, named after their APIs.

use super::frame::Records;
use super::wire::{DecodeError, Reader, Wire};

/// The body of a message. Its records, if it has any, are the frame's tail.
pub(super) trait Body<B>: Sized {
    fn put_head(&self, out: &mut Vec<u8>);

    fn take_body(input: &mut Reader<'_>, tail: &B) -> Result<Self, DecodeError>;
}

impl<B: Records, T: Wire> Body<B> for T {
    #[inline]
    fn put_head(&self, out: &mut Vec<u8>) {
        self.put(out);
    }

    #[inline]
    fn take_body(input: &mut Reader<'_>, _: &B) -> Result<T, DecodeError> {
        T::take(input)
    }
}

#[inline]
pub(super) fn expect_empty(tail: &[u8]) -> Result<(), DecodeError> {
    if tail.is_empty() { Ok(()) } else { Err(DecodeError::Trailing(tail.len())) }
}

/// Defines an enum with a variant for each API, and its codec.
macro_rules! messages {
    (@first $first:ident $_type:ty) => { $first };
    (
        $(#[$doc:meta])*
        pub enum $name:ident<B> $(or $refused:ident($refusal:ty))? {
            $($(#[$variant_doc:meta])* $api:ident $(($body:ty))?,)*
        }
    ) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum $name<B> {
            $($refused($refusal),)?
            $($(#[$variant_doc])* $api $(($body))?,)*
        }

        impl<B: Records> $name<B> {
            /// Its api. A refusal has that of Hello.
            #[must_use]
            pub fn api(&self) -> Api {
                match self {
                    $($name::$refused(_) => Api::Hello,)?
                    $($name::$api { .. } => Api::$api,)*
                }
            }

            pub(super) fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $($name::$refused(refusal) => refusal.put(out),)?
                    $($name::$api $((messages!(@first body $body)))? => {
                        $(<$body as Body<B>>::put_head(body, out);)?
                    })*
                }
            }

            fn take(api: Api, input: &mut Reader<'_>, tail: &B) -> Result<$name<B>, DecodeError> {
                Ok(match api {
                    $(Api::$api => $name::$api $((<$body as Body<B>>::take_body(input, tail)?))?,)*
                    other => return Err(DecodeError::NoLayout(other.number())),
                })
            }
        }
    };
}

pub(super) use messages;
