//! Runs the eBPF programs that receive heartbeats under `BPF_PROG_TEST_RUN`.
//!
//! They are loaded with the test cluster in their maps, and get one packet at a time. Tests then inspect
//! their counters, slots and ring buffers.

use std::env;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use agent_common::{
    Reject,
    maps::{COUNTERS, Counter, DuplicateNode, Gap, KeyState, OutdatedFrame, PeerSlot, SlotChanged, name},
};
use anyhow::{Context as _, Result};
use aya::{
    Ebpf, EbpfLoader, TestRun as _,
    maps::{Array, HashMap, Map, MapData, PerCpuArray, RingBuf},
    programs::{Program, ProgramError, SchedClassifier, TestRunOptions, TestRunResult, Xdp},
};

use crate::frames::{cluster_config, key, link_table, names};

pub const DROP: u32 = 1;
pub const PASS: u32 = 2;
pub const TX: u32 = 3;

pub const XDP: &str = "xbeat";
/// The TC classifier that is equivalent to the XDP program.
pub const INGRESS: &str = "xbeat_ingress";
/// `TCX_NEXT` as the kernel returns it.
pub const NEXT: u32 = u32::MAX;
/// `TC_ACT_SHOT`.
pub const SHOT: u32 = 2;
const ETHERNET_LEN: usize = 14;

/// The result of processing a packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// Passed to the network stack, and not counted.
    Foreign,
    /// Rejected, and counted under this reason.
    Rejected(Reject),
    /// Newer than all earlier heartbeats of its sender.
    Newest {
        /// Whether userspace is woken.
        wakes: bool,
    },
    /// A copy, which only refreshed its link.
    Copy,
}

/// Returns the path of an object that `cargo xtask build-ebpf` keeps in the tree. `XBEAT_EBPF_OBJECT`
/// overrides the path of the main object, and the others are then taken from its directory.
pub fn object(file: &str) -> PathBuf {
    if let Some(product) = env::var_os("XBEAT_EBPF_OBJECT") {
        return PathBuf::from(product).with_file_name(file);
    }
    let directory = if file == PRODUCT { "../agent/kernel/ebpf" } else { "ebpf" };
    Path::new(env!("CARGO_MANIFEST_DIR")).join(directory).join(file)
}

pub const PRODUCT: &str = "xbeat.bpf.o";

/// Loads a program into the kernel, and returns the name of its type.
pub fn load_program(program: &mut Program) -> Result<&'static str, ProgramError> {
    if let Program::Xdp(xdp) = program {
        return xdp.load().map(|()| "xdp");
    }
    if let Program::SchedClassifier(classifier) = program {
        return classifier.load().map(|()| "tc");
    }
    if let Program::SockOps(sock_ops) = program {
        return sock_ops.load().map(|()| "sock_ops");
    }
    if let Program::SocketFilter(filter) = program {
        return filter.load().map(|()| "socket");
    }
    Err(ProgramError::UnexpectedProgramType)
}

/// Loads an object as the daemon does, with logging disabled.
pub fn load(path: &Path) -> Result<Ebpf> {
    let mut loader = EbpfLoader::new();
    loader.override_global("AYA_LOG_LEVEL", &0_u8, false);
    let bytes = std::fs::read(path).map_err(anyhow::Error::from);
    let object =
        bytes.and_then(|bytes| Ok(loader.load(&agent_kernel::xdp::object::for_this_kernel(&bytes))?));
    object.with_context(|| format!("cannot load {} (cargo xtask build-ebpf makes it)", path.display()))
}

/// A loaded eBPF object, and the program under test.
pub struct Kernel {
    object: Ebpf,
    program: &'static str,
}

impl Kernel {
    /// Loads the XDP program, with the test cluster in the maps.
    pub fn new() -> Result<Self> {
        Self::with_program(XDP)
    }

    /// Loads [`XDP`] or [`INGRESS`], with the test cluster in the maps.
    pub fn with_program(program: &'static str) -> Result<Self> {
        let mut kernel = Self::unconfigured(PRODUCT, program)?;
        kernel.configure()?;
        Ok(kernel)
    }

    /// Loads a program of an object, with zeroed maps.
    pub fn unconfigured(file: &str, program: &'static str) -> Result<Self> {
        let mut object = load(&object(file))?;
        let loaded = object.program_mut(program).context("no such program")?;
        if let Ok(classifier) = <&mut SchedClassifier>::try_from(&mut *loaded) {
            classifier.load()
        } else {
            <&mut Xdp>::try_from(loaded)?.load()
        }
        .context("the kernel rejects the program")?;
        Ok(Self { object, program })
    }

    /// Writes the test cluster into the maps.
    pub fn configure(&mut self) -> Result<()> {
        self.array(name::CONFIG)?.set(0, &cluster_config(), 0)?;
        self.array(name::LINKS)?.set(0, &link_table(), 0)?;
        let mut keys: Array<_, KeyState> = self.array(name::KEYS)?;
        for id in 0..=u8::MAX {
            keys.set(u32::from(id), &key(id), 0)?;
        }
        let map = self.object.map_mut(name::GROUPS).context("no groups")?;
        let mut groups: HashMap<_, u32, u32> = HashMap::try_from(map)?;
        for (group, hash) in (0..).zip(names().groups) {
            groups.insert(&hash, &group, 0)?;
        }
        Ok(())
    }

    /// Returns the underlying object.
    pub fn ebpf(&mut self) -> &mut Ebpf {
        &mut self.object
    }

    pub fn program(&self, name: &str) -> Result<&Program> {
        self.object.program(name).with_context(|| format!("no program {name}"))
    }

    pub fn map(&self, name: &str) -> Result<&Map> {
        self.object.map(name).with_context(|| format!("no map {name}"))
    }

    pub fn array<T: aya::Pod>(&mut self, name: &str) -> Result<Array<&mut MapData, T>> {
        let map = self.object.map_mut(name).with_context(|| format!("no map {name}"))?;
        Ok(Array::try_from(map)?)
    }

    /// Runs the program on a packet. Returns its verdict as an XDP action, and the mean duration in
    /// nanoseconds.
    ///
    /// Newer kernels refuse a classifier test run without a network header. Such a packet passes, as it does
    /// in the network stack.
    pub fn run(&self, packet: &[u8], repeat: u32) -> Result<(u32, u64)> {
        if self.program == INGRESS && !has_network_header(packet) {
            return Ok((PASS, 0));
        }
        let result = run_repeatedly(packet, repeat, |options| self.test_run(options))?;
        Ok((self.verdict(result.return_value)?, result.duration.as_nanos() as u64))
    }

    fn test_run(&self, options: TestRunOptions<'_>) -> Result<TestRunResult> {
        let program = self.program(self.program)?;
        let result: Result<TestRunResult, ProgramError> = match <&SchedClassifier>::try_from(program) {
            Ok(classifier) => classifier.test_run(options),
            Err(_) => <&Xdp>::try_from(program)?.test_run(options),
        };
        Ok(result?)
    }

    /// Converts a classifier's verdict to an XDP action.
    fn verdict(&self, value: u32) -> Result<u32> {
        Ok(match value {
            NEXT if self.program == INGRESS => PASS,
            SHOT if self.program == INGRESS => DROP,
            value if self.program == INGRESS => anyhow::bail!("a classifier's verdict {value}"),
            value => value,
        })
    }

    /// Runs the program once. Returns its verdict and the resulting packet.
    pub fn output(&self, packet: &[u8]) -> Result<(u32, Vec<u8>)> {
        if self.program == INGRESS && !has_network_header(packet) {
            return Ok((PASS, packet.to_vec()));
        }
        let mut out = vec![0; packet.len() + 64];
        let options =
            TestRunOptions { data_in: Some(packet), data_out: Some(&mut out), ..TestRunOptions::new() };
        let result = self.test_run(options)?;
        out.truncate(result.data_size_out as usize);
        Ok((self.verdict(result.return_value)?, out))
    }

    /// Returns all counters, summed over the CPUs.
    pub fn counters(&self) -> Result<[u64; COUNTERS]> {
        let map = self.map(name::COUNTERS)?;
        let map: PerCpuArray<_, u64> = PerCpuArray::try_from(map)?;
        let mut sums = [0; COUNTERS];
        for (index, sum) in (0..).zip(&mut sums) {
            *sum = map.get(&index, 0)?.iter().sum();
        }
        Ok(sums)
    }

    pub fn slot(&mut self, node: u8) -> Result<PeerSlot> {
        Ok(self.array::<PeerSlot>(name::SLOTS)?.get(&u32::from(node), 0)?)
    }

    /// Returns the newest recorded frame of this kind that had our own node id.
    pub fn duplicate_node(&mut self, kind: usize) -> Result<DuplicateNode> {
        Ok(self.array::<DuplicateNode>(name::RIVAL)?.get(&(kind as u32), 0)?)
    }

    /// Drains the ring buffer of wake-up notifications.
    pub fn take_notifications(&mut self) -> Result<Vec<SlotChanged>> {
        let mut ring = RingBuf::try_from(self.object.map_mut(name::NEWS).context("no ring")?)?;
        let mut records = Vec::new();
        while let Some(record) = ring.next() {
            let bytes: &[u8; size_of::<SlotChanged>()] = record.first_chunk().context("a short record")?;
            let word =
                |at: usize| u32::from_ne_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
            let stamp_ns = u64::from(word(0)) | u64::from(word(4)) << 32;
            records.push(SlotChanged { stamp_ns, node: word(8), reserved: word(12) });
        }
        Ok(records)
    }

    /// Drains the ring buffer of heartbeat gaps.
    pub fn take_gaps(&mut self) -> Result<Vec<Gap>> {
        let mut ring = RingBuf::try_from(self.object.map_mut(name::GAPS).context("no ring")?)?;
        Ok(std::iter::from_fn(|| Gap::read(&ring.next()?)).collect())
    }

    /// Drains the ring buffer of heartbeats that a replay window has rejected.
    pub fn take_outdated(&mut self) -> Result<Vec<Vec<u8>>> {
        let mut ring = RingBuf::try_from(self.object.map_mut(name::OUTDATED).context("no ring")?)?;
        Ok(std::iter::from_fn(|| OutdatedFrame::read(&ring.next()?).map(<[u8]>::to_vec)).collect())
    }

    /// Drains the ring buffer of connection messages.
    pub fn take_messages(&mut self) -> Result<Vec<Vec<u8>>> {
        let mut ring = RingBuf::try_from(self.object.map_mut(name::MESSAGES).context("no ring")?)?;
        let mut records = Vec::new();
        while let Some(record) = ring.next() {
            let (len, bytes) = record.split_first_chunk().context("a short record")?;
            records.push(bytes[..u64::from_ne_bytes(*len) as usize].to_vec());
        }
        Ok(records)
    }

    /// Submits one packet, and derives its outcome from the verdict and the counters that changed.
    pub fn submit(&mut self, packet: &[u8]) -> Result<Outcome> {
        let before = self.counters()?;
        let (verdict, _) = self.run(packet, 1)?;
        let after = self.counters()?;
        let changed: Vec<(usize, u64)> =
            before.iter().zip(&after).map(|(a, b)| b - a).enumerate().filter(|(_, n)| *n != 0).collect();
        let accepted = (Counter::Accepted.index(), 1);
        let wakeup = (Counter::Notifications.index(), 1);
        let lost = (Counter::NotificationsLost.index(), 1);
        Ok(match (verdict, &changed[..]) {
            (PASS, []) => Outcome::Foreign,
            (DROP, [one]) if *one == accepted => Outcome::Newest { wakes: false },
            (DROP, [one, two]) if *one == accepted && (*two == wakeup || *two == lost) => {
                Outcome::Newest { wakes: true }
            }
            (DROP, [one]) if *one == (Counter::Copies.index(), 1) => Outcome::Copy,
            (verdict, [(index, 1)]) => {
                let reason = Reject::ALL.get(*index).copied().context("an unexpected counter changed")?;
                anyhow::ensure!(
                    verdict == if reason.passes() { PASS } else { DROP },
                    "{reason:?}: {verdict}"
                );
                Outcome::Rejected(reason)
            }
            (verdict, changed) => anyhow::bail!("verdict {verdict} with counters {changed:?}"),
        })
    }
}

/// Returns whether a packet is long enough for the network header that its EtherType implies.
pub fn has_network_header(packet: &[u8]) -> bool {
    let network = packet.len().saturating_sub(ETHERNET_LEN);
    match packet.get(12..14) {
        Some([0x08, 0x00]) => network >= 20,
        Some([0x86, 0xdd]) => network >= 40,
        Some(_) => network > 0,
        None => false,
    }
}

/// Runs a program `repeat` times through `test_run`, and starts over after EINTR. The kernel abandons the
/// repetitions when the thread has a pending signal, is stopped or is frozen, regardless of `SA_RESTART`.
pub(crate) fn run_repeatedly(
    packet: &[u8],
    repeat: u32,
    test_run: impl Fn(TestRunOptions<'_>) -> Result<TestRunResult>,
) -> Result<TestRunResult> {
    const INTERRUPTIONS_MAX: usize = 100;
    for _ in 0..INTERRUPTIONS_MAX {
        let result = test_run(TestRunOptions { data_in: Some(packet), repeat, ..TestRunOptions::new() });
        if !result.as_ref().is_err_and(is_interrupted) {
            return result;
        }
    }
    anyhow::bail!("BPF_PROG_TEST_RUN was interrupted {INTERRUPTIONS_MAX} times in a row")
}

fn is_interrupted(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(ProgramError::SyscallError(call)) if call.io_error.kind() == ErrorKind::Interrupted)
}
