//! Shortcuts for a CRC-32 (IEEE): that of a label, and its continuation after a label or zeros without a pass over the bytes.
//!
//! A CRC is a polynomial over GF(2), with x^0 in its highest bit. Appending n bytes multiplies it by x^(8n), and adds the
//! CRC of those bytes.

use crc32fast::Hasher;

use super::batch::{self, LABEL_BYTES};

const POLYNOMIAL: u32 = 0xedb8_8320;
const ONE: u32 = 1 << 31;
/// Zeros are skipped in multiples of this many bytes.
const ZERO_STEP: usize = 128;
/// Fewer steps are cheaper to read than to skip.
const MIN_ZERO_STEPS: usize = 4;

/// The factor for each number of steps.
static ZERO_FACTORS: [u32; 32] = {
    let (mut table, mut steps) = ([ONE; 32], 1);
    while steps < table.len() {
        table[steps] = shifted(table[steps - 1], 8 * ZERO_STEP);
        steps += 1;
    }
    table
};

/// For each byte of a CRC, its product with the factor of a label.
static LABEL_PRODUCTS: [[u32; 256]; 4] = {
    let factor = shifted(ONE, 8 * LABEL_BYTES);
    let (mut table, mut at) = ([[0; 256]; 4], 0);
    while at < 4 * 256 {
        let (place, byte) = (at / 256, at % 256);
        table[place][byte] = product((byte as u32) << (8 * place), factor);
        at += 1;
    }
    table
};

/// For each place in a label, what each value there adds to the CRC of zeros. A general routine takes three times as long for so few bytes.
static LABEL_TERMS: [[u32; 256]; LABEL_BYTES] = {
    let (mut table, mut byte) = ([[0; 256]; LABEL_BYTES], 0);
    while byte < 256 {
        let (mut term, mut place) = (byte as u32, LABEL_BYTES);
        while place > 0 {
            (term, place) = (shifted(term, 8), place - 1);
            table[place][byte] = term;
        }
        byte += 1;
    }
    table
};
const ZERO_LABEL_CRC: u32 = !shifted(!0, 8 * LABEL_BYTES);

/// Multiplies by x^`bits`.
const fn shifted(mut value: u32, mut bits: usize) -> u32 {
    while bits > 0 {
        value = (value >> 1) ^ ((value & 1) * POLYNOMIAL);
        bits -= 1;
    }
    value
}

const fn product(mut left: u32, mut right: u32) -> u32 {
    let mut sum = 0;
    while left != 0 {
        sum ^= (left >> 31) * right;
        (left, right) = (left << 1, shifted(right, 1));
    }
    sum
}

/// The CRC of a batch's [label](batch::label), which both the journal and the index need.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LabelCrc(pub(crate) u32);

impl LabelCrc {
    #[inline(always)]
    pub(crate) fn of(head: &[u8]) -> LabelCrc {
        let terms = LABEL_TERMS.iter().zip(batch::label(head));
        LabelCrc(terms.fold(ZERO_LABEL_CRC, |crc, (terms, byte)| {
            crc ^ terms[usize::from(*byte)]
        }))
    }

    /// The CRC of the bytes that `crc` covers, followed by this label.
    #[inline(always)]
    pub(crate) fn after(self, crc: u32) -> u32 {
        let part = |place: usize| LABEL_PRODUCTS[place][usize::from(crc.to_le_bytes()[place])];
        self.0 ^ part(0) ^ part(1) ^ part(2) ^ part(3)
    }
}

/// Like [`Hasher::update`], for bytes that are all zero.
pub(crate) fn add_zeros(crc: &mut Hasher, mut zeros: &[u8]) {
    let steps = (zeros.len() / ZERO_STEP).min(ZERO_FACTORS.len() - 1);
    if steps >= MIN_ZERO_STEPS {
        // The register of a CRC-32 is the complement of its value.
        *crc = Hasher::new_with_initial(!product(ZERO_FACTORS[steps], !crc.clone().finalize()));
        zeros = &zeros[steps * ZERO_STEP..];
    }
    crc.update(zeros);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_add_up_to_the_crc_of_their_bytes() {
        let (mut read, mut crc) = (Hasher::new(), 0);
        for seed in 0..10_000_usize {
            let label: [u8; LABEL_BYTES] = std::array::from_fn(|at| (seed * at / 7) as u8);
            read.update(&label);
            crc = LabelCrc::of(&label).after(crc);
            assert_eq!(crc, read.clone().finalize());
        }
    }

    #[test]
    fn skipped_zeros_give_the_crc_of_read_ones() {
        let (mut read, mut skipped, zeros) = (Hasher::new(), Hasher::new(), vec![0; 5_000]);
        for len in 0..zeros.len() {
            read.update(&zeros[..len]);
            add_zeros(&mut skipped, &zeros[..len]);
            assert_eq!(skipped.clone().finalize(), read.clone().finalize(), "{len}");
        }
    }
}
