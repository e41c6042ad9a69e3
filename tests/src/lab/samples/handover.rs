//! Captures the handover state that one agent process passes to the next at a restart.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use super::Samples;
use crate::lab::agent::xbeat_binary;
use crate::lab::cluster::Cluster;
use crate::lab::upgrade::{copy_binary, replace_binary};

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// The boot id in the samples, which replaces that of the recording machine.
const SAMPLE_BOOT: &str = "5a3b1e00-0000-4000-8000-000000000000\n";

pub(super) struct Handover {
    binary: PathBuf,
    copy: PathBuf,
}

impl Handover {
    /// Makes the first agent run a copy of the binary, and replaces the boot id.
    pub(super) fn prepare(cluster: &mut Cluster) -> Result<Self> {
        let root = cluster.scratch().root();
        replace_boot_id(root)?;
        let handover = Self { binary: root.join("xbeat"), copy: root.join("kept") };
        copy_binary(&handover.binary)?;
        cluster.agent_mut(0)?.set_binary(&handover.binary);
        Ok(handover)
    }

    /// Restarts the agent through a wrapper that copies the state, and then executes the real binary.
    pub(super) fn record(&self, cluster: &Cluster, samples: &mut Samples, name: &str) -> Result<()> {
        let state_file = cluster.agent(0)?.directory().join("state/carried");
        let script = format!(
            "#!/bin/sh\ncp {} {} 2>/dev/null\nexec {} \"$@\"\n",
            state_file.display(),
            self.copy.display(),
            xbeat_binary()?.display()
        );
        replace_binary(&self.binary, script.as_bytes())?;
        cluster.agent(0)?.cli(&["restart"])?;
        let status = cluster.agent(0)?.status()?;
        ensure!(
            status["process"]["begun"] == "carried",
            "the next process did not resume from the handover state: {status}"
        );
        samples.insert(name.to_owned(), fs::read_to_string(&self.copy).context("nothing was handed over")?);
        Ok(())
    }
}

fn replace_boot_id(root: &Path) -> Result<()> {
    let boot = root.join("boot_id");
    fs::write(&boot, SAMPLE_BOOT)?;
    // Remove the previous cluster's mount, whose files are gone.
    let _ = umount2(BOOT_ID, MntFlags::MNT_DETACH);
    mount(Some(&boot), BOOT_ID, None::<&str>, MsFlags::MS_BIND, None::<&str>)
        .context("cannot replace the boot id")
}
