//! Implements SHA-256 (FIPS 180-4) for eBPF: no path can panic, and it fits the BPF stack. Userspace fills
//! the same message schedule, but compresses it with the hardware-accelerated `sha2` crate.
//!
//! BPF has no rotate instruction, so a word `x` is stored *doubled*, as `x << 32 | x` in 64 bits. The low
//! half of `y >> n` is then `x` rotated by n, and each sigma function is one nested chain of shifts. Sums are
//! computed in 64 bits, and their upper halves are ignored.

/// A block's sixteen words, doubled by [`double`]. [`compress`] extends them in place.
pub type Schedule = [u64; 16];

/// A hash in progress.
#[derive(Clone, Copy, Default)]
#[repr(C)]
pub struct Work {
    pub words: Schedule,
    pub state: [u32; 8],
}

/// The storage of a hash in progress. In userspace it is a local variable. In eBPF it is per-CPU memory, so
/// that [`compress`] can be a global function without arguments, which the verifier checks once instead of at
/// every call.
pub trait Hasher {
    fn work(&mut self) -> &mut Work;
    /// Hashes the block in the schedule into the state. The schedule holds garbage afterwards.
    fn compress(&mut self);
}

#[cfg(not(target_arch = "bpf"))]
impl Hasher for Work {
    fn work(&mut self) -> &mut Work {
        self
    }

    fn compress(&mut self) {
        let mut block = [0; BLOCK_LEN];
        for (bytes, word) in block.as_chunks_mut().0.iter_mut().zip(self.words) {
            *bytes = (word as u32).to_be_bytes();
        }
        sha2::block_api::compress256(&mut self.state, &[block]);
    }
}

/// The hash's initial state (FIPS 180-4, 5.3.3).
pub const INITIAL: [u32; 8] =
    [0x6a09e667, 0xbb67ae85, 0x3c6ef372, 0xa54ff53a, 0x510e527f, 0x9b05688c, 0x1f83d9ab, 0x5be0cd19];

pub const BLOCK_LEN: usize = 64;
/// The padding bit that ends a message, at the start of a word.
pub const END_MARK: u32 = 0x80000000;

/// The round constants (FIPS 180-4, 4.2.2).
static K: [u32; 64] = [
    0x428a2f98, 0x71374491, 0xb5c0fbcf, 0xe9b5dba5, 0x3956c25b, 0x59f111f1, 0x923f82a4, 0xab1c5ed5,
    0xd807aa98, 0x12835b01, 0x243185be, 0x550c7dc3, 0x72be5d74, 0x80deb1fe, 0x9bdc06a7, 0xc19bf174,
    0xe49b69c1, 0xefbe4786, 0x0fc19dc6, 0x240ca1cc, 0x2de92c6f, 0x4a7484aa, 0x5cb0a9dc, 0x76f988da,
    0x983e5152, 0xa831c66d, 0xb00327c8, 0xbf597fc7, 0xc6e00bf3, 0xd5a79147, 0x06ca6351, 0x14292967,
    0x27b70a85, 0x2e1b2138, 0x4d2c6dfc, 0x53380d13, 0x650a7354, 0x766a0abb, 0x81c2c92e, 0x92722c85,
    0xa2bfe8a1, 0xa81a664b, 0xc24b8b70, 0xc76c51a3, 0xd192e819, 0xd6990624, 0xf40e3585, 0x106aa070,
    0x19a4c116, 0x1e376c08, 0x2748774c, 0x34b0bcb5, 0x391c0cb3, 0x4ed8aa4a, 0x5b9cca4f, 0x682e6ff3,
    0x748f82ee, 0x78a5636f, 0x84c87814, 0x8cc70208, 0x90befffa, 0xa4506ceb, 0xbef9a3f7, 0xc67178f2,
];

/// Sixteen unrolled rounds. The working variables are rotated by name instead of being copied.
macro_rules! sixteen {
    ($w:ident, $first:expr, $a:ident $b:ident $c:ident $d:ident $e:ident $f:ident $g:ident $h:ident) => {
        four!($w, $first, 0, $a $b $c $d $e $f $g $h);
        four!($w, $first, 4, $e $f $g $h $a $b $c $d);
        four!($w, $first, 8, $a $b $c $d $e $f $g $h);
        four!($w, $first, 12, $e $f $g $h $a $b $c $d);
    };
}

macro_rules! four {
    ($w:ident, $first:expr, $i:expr, $a:ident $b:ident $c:ident $d:ident $e:ident $f:ident $g:ident $h:ident) => {
        round!($a $b $c $d $e $f $g $h, constant($first + $i), load($w, $i) as u32);
        round!($h $a $b $c $d $e $f $g, constant($first + $i + 1), load($w, $i + 1) as u32);
        round!($g $h $a $b $c $d $e $f, constant($first + $i + 2), load($w, $i + 2) as u32);
        round!($f $g $h $a $b $c $d $e, constant($first + $i + 3), load($w, $i + 3) as u32);
    };
}

/// FIPS 180-4, 6.2.2 step 3.
macro_rules! round {
    ($a:ident $b:ident $c:ident $d:ident $e:ident $f:ident $g:ident $h:ident, $k:expr, $w:expr) => {
        let y = double($e);
        let sigma1 = (((((y >> 14) ^ y) >> 5) ^ y) >> 6) as u32;
        let choice = $g ^ ($e & ($f ^ $g));
        let t1 = $h.wrapping_add(sigma1).wrapping_add(choice).wrapping_add($k).wrapping_add($w);
        $d = $d.wrapping_add(t1);
        let y = double($a);
        let sigma0 = (((((y >> 9) ^ y) >> 11) ^ y) >> 2) as u32;
        let majority = ($a & $b) ^ ($c & ($a ^ $b));
        $h = t1.wrapping_add(sigma0).wrapping_add(majority);
    };
}

/// Implements [`Hasher::compress`] in plain Rust.
#[inline(always)]
pub fn compress(work: &mut Work) {
    let w = &mut work.words;
    let [mut a, mut b, mut c, mut d, mut e, mut f, mut g, mut h] = work.state;
    sixteen!(w, 0, a b c d e f g h);
    let mut first = 16;
    while first < 64 {
        extend(w);
        sixteen!(w, first, a b c d e f g h);
        first += 16;
    }
    for (word, add) in work.state.iter_mut().zip([a, b, c, d, e, f, g, h]) {
        *word = word.wrapping_add(add);
    }
}

/// Returns `x` in both halves.
#[inline(always)]
pub const fn double(x: u32) -> u64 {
    let x = x as u64;
    x << 32 | x
}

#[inline(always)]
fn constant(round: usize) -> u32 {
    K[round & 63]
}

/// Computes the schedule's next sixteen words in place (FIPS 180-4, 6.2.2 step 1). They are computed
/// together, because between the rounds each would occupy stack space.
#[inline(always)]
fn extend(w: &mut Schedule) {
    extend_four(w, 0);
    extend_four(w, 4);
    extend_four(w, 8);
    extend_four(w, 12);
}

#[inline(always)]
fn extend_four(w: &mut Schedule, first: usize) {
    extend_one(w, first);
    extend_one(w, first + 1);
    extend_one(w, first + 2);
    extend_one(w, first + 3);
}

#[inline(always)]
fn extend_one(w: &mut Schedule, i: usize) {
    let y = load(w, i + 1);
    let z = load(w, i + 14);
    let sigma0 = (((((y >> 17) ^ y) >> 11) ^ y) >> 7) as u32;
    let sigma1 = (((((z >> 23) ^ z) >> 2) ^ z) >> 17) as u32;
    let before = (load(w, i) as u32).wrapping_add(load(w, i + 9) as u32);
    store(w, i, double(before.wrapping_add(sigma0).wrapping_add(sigma1)));
}

/// Reads a word. Volatile, because LLVM would otherwise keep the whole schedule in registers and spill beyond
/// the 512 bytes of BPF stack.
#[inline(always)]
fn load(w: &Schedule, i: usize) -> u64 {
    // SAFETY: a reference to an array element, which is aligned and initialised.
    unsafe { core::ptr::read_volatile(&w[i & 15]) }
}

/// Writes a word. Volatile for the same reason as `load`.
#[inline(always)]
pub fn store(w: &mut Schedule, i: usize, doubled: u64) {
    // SAFETY: an exclusive reference to an array element, which is aligned.
    unsafe { core::ptr::write_volatile(&mut w[i & 15], doubled) }
}

/// Hashes a whole message.
#[cfg(not(target_arch = "bpf"))]
pub fn digest(message: &[u8]) -> [u8; 32] {
    use sha2::Digest as _;
    sha2::Sha256::digest(message).into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{Hasher as _, Work, compress};

    proptest! {
        #[test]
        fn ebpf_implementation_matches_the_sha2_crate(block: [u32; 16], state: [u32; 8]) {
            let mut ours = Work { words: block.map(super::double), state };
            let mut theirs = ours;
            compress(&mut ours);
            theirs.compress();
            prop_assert_eq!(ours.state, theirs.state);
        }
    }
}
