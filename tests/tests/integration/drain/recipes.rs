//! Tests the guide's recipes with real proxies and clients.

use agent_tests::lab::proxies::{Manager, PlannedMove, Proxies, Proxy, Tally, VIPS};
use agent_tests::privileged;
use anyhow::{Result, ensure};

fn expect_no_loss(proxy: Proxy) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    for vip in VIPS {
        let mut proxies = Proxies::start(Manager::XbeatWithDrain, proxy, vip)?;
        for kind in [PlannedMove::Switchover, PlannedMove::Switchover, PlannedMove::Reboot] {
            let mut tally = Tally::default();
            proxies.move_under_load(kind, &mut tally)?;
            println!("{vip}, {kind:?}: {tally:?}");
            ensure!(tally.is_lossless(), "{}", proxies.machines.sh(0, "xbeat why")?);
            let is_undone =
                proxies.machines.running().all(|machine| !machine.path("/run/nginx-draining").exists());
            ensure!(is_undone, "keep-alive is still off");
        }
    }
    Ok(())
}

#[test]
fn haproxy_loses_no_request() -> Result<()> {
    expect_no_loss(Proxy::Haproxy)
}

#[test]
fn nginx_loses_no_request() -> Result<()> {
    expect_no_loss(Proxy::Nginx)
}
