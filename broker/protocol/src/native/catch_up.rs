//! CatchUpCredit: a follower lets its leader push committed records to replicas outside the ISR. It has no response.

use ringfence_engine::io::buf::BufSlice;

use super::Api;
use super::envelope::wrap_as;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CatchUpCredit {
    /// The most bytes that may be on their way to the follower's logs. The first value on a connection counts.
    pub window: usize,
    /// The bytes that those logs have taken, or that the follower has discarded, since the last request.
    pub returned: usize,
}

impl CatchUpCredit {
    pub fn encode(self, correlation: u64) -> Vec<BufSlice> {
        let tail = [self.window, self.returned].map(|bytes| (bytes as u64).to_le_bytes());
        wrap_as(
            Api::CatchUpCredit,
            0,
            correlation,
            vec![BufSlice::copy_of(tail.as_flattened())],
        )
    }

    pub fn decode(tail: &[u8]) -> Option<CatchUpCredit> {
        let bytes = |field: &[u8]| usize::try_from(u64::from_le_bytes(field.try_into().ok()?)).ok();
        let (window, returned) = tail.split_at_checked(size_of::<u64>())?;
        Some(CatchUpCredit {
            window: bytes(window)?,
            returned: bytes(returned)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tail_is_two_numbers_and_nothing_else() {
        let credit = CatchUpCredit {
            window: 258,
            returned: 3,
        };
        let tail = credit.encode(1)[1].to_vec();
        assert_eq!(tail, [2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(CatchUpCredit::decode(&tail), Some(credit));
        for len in [0, 8, 15, 17] {
            assert_eq!(CatchUpCredit::decode(&vec![0; len]), None);
        }
    }
}
