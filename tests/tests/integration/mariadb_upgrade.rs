//! Tests a rolling upgrade of a MariaDB pair from the last release under writes, and the downgrade.

use agent_tests::lab::agent::xbeat_binary;
use agent_tests::lab::installation::change_release;
use agent_tests::lab::mariadb::{Cluster, Server};
use agent_tests::lab::postgresql::ADDRESS;
use agent_tests::lab::upgrade::last_release;
use agent_tests::privileged;
use anyhow::{Result, ensure};

const SERVER_ID: &str = "my_print_defaults --mysqld | grep server_id";

#[test]
fn a_clone_that_the_last_release_began_is_replaced() -> Result<()> {
    const INTERRUPT: &str =
        "timeout 60 sh -c 'until [ -e /var/lib/mysql/xbeat-copy/shop ]; do sleep 0.005; done'";
    if privileged::skip() {
        return Ok(());
    }
    let (old, mut cluster) = (last_release()?, Cluster::prepared(Server::Mariadb)?);
    (0..3).try_for_each(|node| cluster.machines.get(node)?.copy(&old, "/usr/sbin/xbeat"))?;
    cluster.join()?;
    cluster.sh(1, INTERRUPT)?;
    cluster.machines.cut_power(1)?;
    cluster.machines.boot(1)?;
    cluster.machines.get(1)?.copy(&xbeat_binary()?, "/usr/sbin/xbeat")?;
    // Earlier releases may have left a copy beside the data directory.
    cluster.sh(1, "cd /var/lib; cp -a mysql/xbeat-copy mysql.xbeat-copy; systemctl start xbeat")?;
    cluster.expect_nothing_lost(&cluster.writers()?)?;
    cluster.sh(1, "test ! -e /var/lib/mysql/xbeat-copy; test ! -e /var/lib/mysql.xbeat-copy").map(drop)
}

#[test]
fn no_write_fails_in_an_upgrade_and_a_rollback() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let (last, this) = (last_release()?, xbeat_binary()?);
    let cluster = Cluster::prepared(Server::Mariadb)?;
    (0..3).try_for_each(|node| cluster.machines.get(node)?.copy(&last, "/usr/sbin/xbeat"))?;
    cluster.join()?;
    cluster.wait_healthy(Some(0))?;
    let writers = cluster.writers_at(ADDRESS, 1)?;
    for release in [&this, &last] {
        for node in (0..3).rev() {
            writers.speed_up()?;
            change_release(cluster.machines.get(node)?, release)?;
            cluster.expect_nothing_lost(&writers)?;
            ensure!(cluster.wait_healthy(None)? == 0, "the group has moved");
            ensure!(writers.errors().is_empty(), "writes have failed: {:?}", writers.errors());
        }
    }
    Ok(())
}

#[test]
fn a_pair_of_mariadb_loses_no_row_in_an_upgrade_and_clones_from_the_last_release() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let (old, this) = (&last_release()?, xbeat_binary()?);
    let mut cluster = Cluster::prepared(Server::Mariadb)?;
    (0..3).try_for_each(|node| cluster.machines.get(node)?.copy(old, "/usr/sbin/xbeat"))?;
    cluster.join()?;
    let writers = cluster.writers()?;
    cluster.wait_healthy(Some(0))?;

    for node in [1, 0] {
        let before = cluster.sh(node, SERVER_ID)?;
        writers.speed_up()?;
        change_release(cluster.machines.get(node)?, &this)?;
        assert_eq!(cluster.sh(node, SERVER_ID)?, before);
        if node == 1 {
            cluster.discard_data(node)?;
            cluster.wait_answer(node, "SELECT 1", "1")?;
        }
        cluster.expect_nothing_lost(&writers)?;
        ensure!(cluster.wait_healthy(None)? == 0, "the group has moved");
    }
    for holder in [0, 1] {
        change_release(cluster.machines.get(1 - holder)?, old)?;
        cluster.expect_nothing_lost(&writers)?;
        writers.speed_up()?;
        cluster.machines.cut_power(holder)?;
        cluster.wait_holder(1 - holder)?;
        cluster.boot(holder)?;
        cluster.expect_nothing_lost(&writers)?;
    }
    Ok(())
}
