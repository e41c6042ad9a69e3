//! Injects packet loss with a TC classifier on a switch port. Frames to the host are dropped independently or
//! in bursts, and counted exactly.

use std::fs::{self, File};
use std::thread;

use agent_common::loss::{Loss, LossCount};
use anyhow::{Context as _, Result, anyhow};
use aya::maps::{Array, MapData, PerCpuArray};
use aya::programs::tc::{NlOptions, SchedClassifierLink, TcAttach, qdisc_add_clsact};
use aya::programs::{SchedClassifier, TcAttachType};
use aya::{Ebpf, EbpfLoader};
use nix::net::if_::if_nametoindex;
use nix::sched::{CloneFlags, setns};

use super::network::{Network, Port};
use crate::kernel::object;

const PROGRAM: &str = "xbeat_loss";

/// A loss model.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum LossModel {
    Independent(f64),
    /// Frames are lost in bursts (the Gilbert model). `length` is the mean length of a burst in frames, and
    /// `loss` the fraction of all frames that is lost.
    Bursts {
        loss: f64,
        length: f64,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Counts {
    pub passed: u64,
    pub lost: u64,
    pub exempt: u64,
}

/// A port that loses frames until this is dropped.
pub struct Lossy {
    ebpf: Ebpf,
    exempt: [u8; 6],
    link: Option<SchedClassifierLink>,
    /// The switch's namespace. The classifier can be removed only from there.
    switch: File,
}

impl std::fmt::Debug for Lossy {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Lossy").finish_non_exhaustive()
    }
}

impl LossModel {
    fn parameters(self, exempt: [u8; 6]) -> Loss {
        let scale = |probability: f64| {
            let scaled = probability.clamp(0.0, 1.0) * f64::from(u32::MAX);
            scaled.round() as u32
        };
        let base = Loss { spared: exempt, ..Loss::default() };
        match self {
            // The same loss in both states, so the state that the last model left does not matter.
            Self::Independent(loss) => Loss { good: scale(loss), bad: scale(loss), ..base },
            Self::Bursts { loss, length } => {
                // `loss` is the fraction of time in the bad state: to_bad / (to_bad + to_good).
                let to_good = 1.0 / length.max(1.0);
                let to_bad = if loss < 1.0 { to_good * loss / (1.0 - loss) } else { 1.0 };
                Loss { bad: u32::MAX, to_bad: scale(to_bad), to_good: scale(to_good), ..base }
            }
        }
    }
}

impl Lossy {
    /// Starts dropping frames to the host at `port`, on the switch's side. Frames from the MAC address
    /// `exempt` always pass.
    pub fn start(network: &Network, port: Port, model: LossModel, exempt: [u8; 6]) -> Result<Self> {
        let path = object("xbeat-loss.bpf.o");
        let bytes = fs::read(&path)
            .with_context(|| format!("cannot read {} (cargo xtask build-ebpf)", path.display()))?;
        let mut ebpf = EbpfLoader::new().load(&bytes).context("cannot load the loss injector")?;
        let map = ebpf.map_mut("LOSS").context("the object has no map LOSS")?;
        Array::<&mut MapData, Loss>::try_from(map)?.set(0, &model.parameters(exempt), 0)?;
        let switch = File::open(network.switch().path()).context("cannot keep the switch's namespace")?;
        let program: &mut SchedClassifier =
            ebpf.program_mut(PROGRAM).ok_or_else(|| anyhow!("the object has no {PROGRAM}"))?.try_into()?;
        program.load().context("the kernel rejected the loss injector")?;
        let name = port.name();
        let link = network.switch().run(|| {
            let index = if_nametoindex(name.as_str())?;
            // This fails if the qdisc exists already, which is fine.
            let _ = qdisc_add_clsact(index);
            let egress =
                TcAttach::Netlink { parent: TcAttachType::Egress.into(), options: NlOptions::default() };
            let id = program.attach(index, egress).context("cannot attach")?;
            Ok(program.take_link(id)?)
        })?;
        Ok(Self { ebpf, exempt, link: Some(link), switch })
    }

    /// Changes the loss model from the next frame on. The new one begins in the good state.
    pub fn set(&mut self, model: LossModel) -> Result<()> {
        let map = self.ebpf.map_mut("LOSS").context("the object has no map LOSS")?;
        Array::<&mut MapData, Loss>::try_from(map)?.set(0, &model.parameters(self.exempt), 0)?;
        let map = self.ebpf.map_mut("IS_BAD").context("the object has no map IS_BAD")?;
        Ok(Array::<&mut MapData, u64>::try_from(map)?.set(0, &0, 0)?)
    }

    pub fn counts(&self) -> Result<Counts> {
        let map = self.ebpf.map("COUNTS").context("the object has no map COUNTS")?;
        let map = PerCpuArray::<&MapData, u64>::try_from(map)?;
        let sum = |what: LossCount| -> Result<u64> { Ok(map.get(&(what as u32), 0)?.iter().sum()) };
        Ok(Counts {
            passed: sum(LossCount::Passed)?,
            lost: sum(LossCount::Lost)?,
            exempt: sum(LossCount::Spared)?,
        })
    }
}

impl Drop for Lossy {
    fn drop(&mut self) {
        let (link, switch) = (self.link.take(), &self.switch);
        let detach = move || {
            // In another namespace the index would name another interface. So if setns fails, leave the
            // classifier to be removed with the namespace.
            match setns(switch, CloneFlags::CLONE_NEWNET) {
                Ok(()) => drop(link),
                Err(_) => std::mem::forget(link),
            }
        };
        // This fails if the port no longer exists, which is fine.
        let _ = thread::scope(|scope| scope.spawn(detach).join());
    }
}
