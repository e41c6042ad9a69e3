//! Runs the sessions of the manual's pages, and compares their output. tests/README.md describes them.

use std::path::Path;

use agent_tests::lab::session;
use agent_tests::privileged;
use anyhow::Result;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

fn run(page: &str) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    session::run(&Path::new(ROOT).join(page))
}

/// Defines a module for each suite, with a test for each page.
macro_rules! pages {
    ($($suite:ident { $($name:ident: $page:literal,)+ })+) => {
        const PAGES: &[&str] = &[$($($page,)+)+];
        $(mod $suite {
            $(#[test]
            fn $name() -> anyhow::Result<()> {
                super::run($page)
            })+
        })+
    };
}

pages! {
    tasks {
        readme: "README.md",
        change: "docs/change.md",
        clients: "docs/clients.md",
        doctor: "docs/doctor.md",
        failover: "docs/failover.md",
        cloud_load_balancer: "docs/guides/cloud-load-balancer.md",
        cluster: "docs/guides/cluster.md",
        drain: "docs/guides/drain.md",
        load_balancer: "docs/guides/load-balancer.md",
        observe: "docs/guides/observe.md",
        pair: "docs/guides/pair.md",
        replace_node: "docs/guides/replace-node.md",
        updates: "docs/guides/updates.md",
        virtual_mac: "docs/guides/virtual-mac.md",
        health: "docs/health.md",
        import: "docs/import.md",
        keys: "docs/keys.md",
        maintenance: "docs/maintenance.md",
        migration: "docs/migration.md",
        monitoring: "docs/monitoring.md",
        nodes: "docs/nodes.md",
        recovery: "docs/recovery.md",
        services: "docs/services.md",
        standby: "docs/standby.md",
        start: "docs/start.md",
        troubleshooting: "docs/troubleshooting.md",
        upgrade: "docs/upgrade.md",
    }
    databases {
        mariadb: "docs/mariadb.md",
        postgresql: "docs/postgresql.md",
        redis: "docs/redis.md",
    }
}

mod index {
    use std::fs;

    use super::*;

    #[test]
    fn every_page_with_a_session_has_a_test() -> Result<()> {
        let summary = fs::read_to_string(Path::new(ROOT).join("docs/SUMMARY.md"))?;
        let links = summary.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
        for page in links.map(|(link, _)| format!("docs/{link}")).chain(["README.md".to_owned()]) {
            let has_session = fs::read_to_string(Path::new(ROOT).join(&page))?.contains("\n<!-- lab ");
            assert_eq!(has_session, PAGES.contains(&page.as_str()), "{page}");
        }
        Ok(())
    }
}
