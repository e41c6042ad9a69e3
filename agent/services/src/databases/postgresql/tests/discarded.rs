//! Tests the copy of what a rewind or a clone discards.

use super::operations::Disk;
use super::*;

fn copy_of(node: &Node) -> PathBuf {
    node.settings.directory.with_file_name("data.xbeat-discarded")
}

fn segments(directory: &Path) -> Vec<String> {
    let entries = Owner::current().entries(directory).unwrap();
    let names = entries.iter().map(|entry| entry.file_name().unwrap().to_string_lossy().into_owned());
    names.filter(|name| name.len() == 24).collect()
}

/// Makes a replica's data unusable, and waits until a clone has replaced it.
async fn force_clone(node: &Node) {
    node.crash().await;
    let instance = Instance::find(&node.settings).unwrap();
    config_backup::begin_rewind(&instance).unwrap();
    node.database.set_command(ServicesCommand::Stop);
    until(|| !instance.sibling("xbeat-rewind").exists()).await;
    node.wait_for(is_streaming).await;
    until(|| !copy_of(node).join("xbeat-resyncing").exists()).await;
}

#[tokio::test]
async fn a_rewind_keeps_the_wal_after_the_fork_unless_it_has_no_transaction() {
    let work = async {
        let Some(mut pair) = replicated_pair("kept-wal", false).await else { return };
        let [alpha, beta] = &pair.nodes;
        alpha.run("SELECT pg_switch_wal()").await;
        alpha.run("INSERT INTO t VALUES (101)").await;
        beta.wait_for_rows(101).await;
        beta.crash().await;
        let current = "SELECT pg_walfile_name(pg_current_wal_insert_lsn()) AS found";
        let first = alpha.sql(current).await.unwrap();
        alpha.run("SELECT pg_switch_wal()").await;
        alpha.run("CREATE TABLE lost AS SELECT 'only alpha has this row'::text").await;
        let last = alpha.sql(current).await.unwrap();
        alpha.crash().await;
        let wal = alpha.settings.directory.join("pg_wal");
        let recycled = wal.join("0000000100000000000000F0");
        assert!(Command::new("cp").arg("-p").arg(wal.join(&first)).arg(recycled).status().unwrap().success());

        pair.promote(1).await;
        let [alpha, beta] = &pair.nodes;
        beta.run("INSERT INTO t VALUES (102)").await;
        alpha.database.set_command(ServicesCommand::Stop);
        alpha.wait_for_rows(102).await;
        let copy = copy_of(alpha);
        let expected = [first, last];
        assert_eq!(segments(&copy), expected);
        let bytes = fs::read(copy.join(&expected[1])).unwrap();
        assert!(String::from_utf8_lossy(&bytes).contains("only alpha has this row"));

        // After the next failover, alpha lacks only a checkpoint.
        pair.wait_for_replicas(1).await;
        pair.switch_over_to(0).await;
        pair.wait_for_replicas(0).await;
        assert!(!copy.join("xbeat-resyncing").exists());
        pair.nodes[0].commit("INSERT INTO t VALUES (103)").await;
        pair.nodes[1].wait_for_rows(103).await;
        pair.nodes[0].crash().await;
        pair.promote(1).await;
        let [alpha, beta] = &pair.nodes;
        beta.run("INSERT INTO t VALUES (104)").await;
        alpha.database.set_command(ServicesCommand::Stop);
        alpha.wait_for_rows(104).await;
        assert_eq!(segments(&copy), expected);
    };
    LocalSet::new().run_until(tokio::time::timeout(TIMEOUT, work)).await.unwrap();
}

#[tokio::test]
async fn a_clone_keeps_the_last_directory_with_its_wal_until_space_runs_low() {
    let work = async {
        let Some(pair) = Nodes::<2>::new("kept-data", false) else { return };
        let wal = pair.nodes[1].settings.directory.with_file_name("wal");
        let Some(_disk) = Disk::new(&wal, 400) else { return };
        let pair = start_replication(pair).await;
        let beta = &pair.nodes[1];
        let data = &beta.settings.directory;
        let copy = copy_of(beta);
        assert!(!copy.exists(), "beta had no database");
        beta.crash().await;
        let moved = Command::new("mv").arg(data.join("pg_wal")).arg(wal.join("xbeat-a")).status();
        assert!(moved.unwrap().success());
        std::os::unix::fs::symlink(wal.join("xbeat-a"), data.join("pg_wal")).unwrap();
        beta.database.set_command(ServicesCommand::Stop);
        beta.wait_for_rows(100).await;

        for round in ["first", "second"] {
            fs::write(data.join("pg_wal/round"), round).unwrap();
            force_clone(beta).await;
            until(|| fs::read_dir(&wal).unwrap().count() == 2).await;
            assert!(copy.join("global/pg_control").exists());
            assert_eq!(fs::read_to_string(copy.join("pg_wal/round")).unwrap(), round);
        }

        // The server is stopped, and only the disk of the WAL is low on space.
        beta.crash().await;
        let free = Owner::current().file_system(&wal).unwrap().free;
        let filler = fs::File::create(wal.join("filler")).unwrap();
        nix::fcntl::posix_fallocate(&filler, 0, i64::try_from(free).unwrap() - (70 << 20)).unwrap();
        until(|| !copy.exists() && fs::read_dir(&wal).unwrap().count() == 2).await;
        pair.nodes[0].run("INSERT INTO t VALUES (101)").await;
        assert!(!segments(&data.join("pg_wal")).is_empty());
        beta.database.set_command(ServicesCommand::Stop);
        beta.wait_for_rows(101).await;
    };
    LocalSet::new().run_until(tokio::time::timeout(TIMEOUT, work)).await.unwrap();
}

/// The copy may be months old when it is dropped.
#[test]
fn a_location_that_the_current_data_has_moved_into_is_not_removed() {
    let home = tempfile::tempdir().unwrap();
    let instance = instance(home.path());
    let [old, wal, alias] = ["old", "wal", "alias"].map(|name| home.path().join(name));
    let segment = wal.join("current/segment");
    for directory in [&old, &instance.directory, &wal.join("current")] {
        fs::create_dir_all(directory).unwrap();
    }
    fs::write(&segment, "").unwrap();
    for (target, link) in [
        (&wal, alias.clone()),
        (&wal, old.join("pg_wal")),
        (&alias.join("current"), instance.directory.join("pg_wal")),
    ] {
        std::os::unix::fs::symlink(target, link).unwrap();
    }
    tablespaces::discard(&instance, &old).unwrap();
    assert!(segment.exists() && !old.exists());
}
