//! Compares the eBPF implementation of SHA-256 and HMAC with that of the sha2 and hmac crates. The program
//! takes padded blocks from the packet; the test adds the padding (FIPS 180-4, 5.1.1).

use agent_common::{
    auth::{hmac::hmac, sha256},
    maps::KeyState,
};
use agent_tests::{
    kernel::{Kernel, TX},
    privileged::skip,
};

const SHA256: u8 = 0;
const HMAC: u8 = 1;
/// The program hashes at most eight blocks, and the HMAC key uses one.
const MESSAGE_MAX: usize = 8 * 64 - 9;

struct SelfTest(Kernel);

impl SelfTest {
    fn new() -> Self {
        Self(Kernel::unconfigured("xbeat-selftest.bpf.o", "selftest_hmac").unwrap())
    }

    fn run(&mut self, kind: u8, key: &KeyState, before: usize, message: &[u8]) -> String {
        self.0.array("KEY").unwrap().set(0, key, 0).unwrap();
        let mut blocks = message.to_vec();
        blocks.push(0x80);
        while blocks.len() % 64 != 56 {
            blocks.push(0);
        }
        blocks.extend((8 * (before + message.len()) as u64).to_be_bytes());
        let mut packet = vec![0; 16];
        packet[..2].copy_from_slice(&[kind, (blocks.len() / 64) as u8]);
        packet.extend(blocks);
        assert_eq!(self.0.run(&packet, 1).unwrap().0, TX);
        let words: [u32; 8] = self.0.array("RESULT").unwrap().get(&0, 0).unwrap();
        hex(&words.iter().flat_map(|word| word.to_be_bytes()).collect::<Vec<_>>())
    }

    fn sha256(&mut self, message: &[u8]) -> String {
        self.run(SHA256, &KeyState::default(), 0, message)
    }

    fn hmac(&mut self, secret: &[u8], message: &[u8]) -> String {
        self.run(HMAC, &KeyState::from_secret(secret), 64, message)
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn kernel_and_userspace_digests_match() {
    if skip() {
        return;
    }
    let mut kernel = SelfTest::new();
    for len in 0..=MESSAGE_MAX {
        let message: Vec<u8> = (0..len).map(|at| (at * 7 + len) as u8).collect();
        let secret: Vec<u8> = (0..32 + len % 33).map(|at| (at * 31 + len) as u8).collect();
        assert_eq!(kernel.sha256(&message), hex(&sha256::digest(&message)), "{len} bytes");
        let expected = hex(&hmac(&secret, &message));
        assert_eq!(kernel.hmac(&secret, &message), expected, "{len} bytes");
    }
}
