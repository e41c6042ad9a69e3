//! Finds or installs the prerequisites of xtask commands. Each [`Need`] is installed only if it is missing.

mod apt;
mod competitors;
mod ebpf;
mod images;
mod python;
mod routers;
mod static_target;
mod tools;

use std::path::PathBuf;

use anyhow::Result;
use clap::ValueEnum;

use self::{apt::Programs, images::Image, tools::Tool};
pub(crate) use self::{
    apt::is_available as has_apt,
    ebpf::{TARGET, Toolchain},
    static_target::StaticTarget,
};
use crate::{arch::Arch, progress, workspace::Workspace};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The items to install [default: what `cargo xtask test` needs]
    #[arg(value_enum)]
    items: Vec<Need>,
}

/// A prerequisite of a command. Debian packages come first, since an image is an overlay on the machine's
/// files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Need {
    /// `ip`, for the demonstration
    Iproute,
    /// `ip`, `nft`, `ping` and systemd, for tests in namespaces
    NetTools,
    /// Chromium, for the test of the web page
    Browser,
    /// HAProxy, for the tests of probe ports
    Haproxy,
    /// wrk and curl, for the tests and the benchmark of `drain`
    HttpClients,
    /// pgBackRest, for the test of backups
    Pgbackrest,
    /// Tools that build RPM packages
    Packagers,
    /// Tools that build and sign apt and dnf repositories
    Repositories,
    /// Counts the core's instructions
    Valgrind,
    /// Counts the system calls of an idle agent
    Strace,
    /// The cluster software that benchmarks compare xbeat with
    Peers,
    /// BIRD, FRR and keepalived, for routed virtual IPs; their services stay off
    Routers,
    /// Rust's musl target and musl-gcc, for static binaries
    Musl,
    /// The same for arm64, for cross-compiling
    Arm64,
    /// Rust's sources, to build `core` for the BPF target
    EbpfRust,
    /// The linker for BPF objects
    BpfLinker,
    /// The test runner
    Nextest,
    /// The dependency checker
    Deny,
    /// Collects the licenses for the packages
    About,
    /// The documentation site generator
    Mdbook,
    /// Tests the Prometheus alerts
    Promtool,
    /// The Prometheus server, for the test of the alerts with real agents
    Prometheus,
    /// Lints the GitHub workflows
    Actionlint,
    /// Ansible and its linter, for the role
    Ansible,
    /// The oldest Ansible that the role supports
    AnsibleOldest,
    /// The newest one; needs Python 3.13 or micromamba
    AnsibleNewest,
    /// PostgreSQL 17 from conda-forge; needs micromamba
    Postgresql17,
    /// Valkey 9.1 from conda-forge; needs micromamba
    Valkey,
    /// PostgreSQL, MariaDB and Redis, in an image for tests
    Databases,
    /// nginx, OCF and fence agents, etcd and other services, in an image for tests
    Services,
    /// MySQL 8.4 and 9 from conda-forge, in an image for tests; needs micromamba
    Mysql,
    /// MariaDB 11.8 from Debian 13, in an image for tests
    Mariadb11,
    /// PostgreSQL 17 from Debian 13, in an image for tests
    Postgresql17Image,
    /// nginx, HAProxy and keepalived, in an image for the scenarios
    Web,
    /// nginx, PostgreSQL, Pacemaker and keepalived, in an image for `bench services`
    Pacemaker,
    /// PostgreSQL, Patroni and etcd, in an image for `bench databases`
    Patroni,
}

/// Where a [`Need`] comes from.
enum Source {
    Debian(Programs),
    Image(&'static Image),
    Tool(&'static Tool),
    Python(&'static python::Environment),
    /// A program of Debian's Prometheus package.
    Prometheus(&'static str),
    Peers,
    Routers,
    Musl(Arch),
    EbpfRust,
}

impl Need {
    const fn source(self) -> Source {
        match self {
            Self::Iproute => Source::Debian(apt::IPROUTE),
            Self::NetTools => Source::Debian(apt::NET_TOOLS),
            Self::Browser => Source::Debian(apt::BROWSER),
            Self::Haproxy => Source::Debian(apt::HAPROXY),
            Self::HttpClients => Source::Debian(apt::HTTP_CLIENTS),
            Self::Pgbackrest => Source::Debian(apt::PGBACKREST),
            Self::Packagers => Source::Debian(apt::PACKAGERS),
            Self::Repositories => Source::Debian(apt::REPOSITORIES),
            Self::Strace => Source::Debian(apt::STRACE),
            Self::Valgrind => Source::Debian(apt::VALGRIND),
            Self::Peers => Source::Peers,
            Self::Routers => Source::Routers,
            Self::Musl => Source::Musl(Arch::HOST),
            Self::Arm64 => Source::Musl(Arch::ARM64),
            Self::EbpfRust => Source::EbpfRust,
            Self::BpfLinker => Source::Tool(&tools::BPF_LINKER),
            Self::Nextest => Source::Tool(&tools::NEXTEST),
            Self::Deny => Source::Tool(&tools::DENY),
            Self::About => Source::Tool(&tools::ABOUT),
            Self::Mdbook => Source::Tool(&tools::MDBOOK),
            Self::Promtool => Source::Prometheus(tools::PROMTOOL),
            Self::Prometheus => Source::Prometheus("prometheus"),
            Self::Actionlint => Source::Tool(&tools::ACTIONLINT),
            Self::Ansible => Source::Python(&python::ANSIBLE),
            Self::AnsibleOldest => Source::Python(&python::ANSIBLE_OLDEST),
            Self::AnsibleNewest => Source::Python(&python::ANSIBLE_NEWEST),
            Self::Postgresql17 => Source::Tool(&tools::POSTGRESQL_17),
            Self::Valkey => Source::Tool(&tools::VALKEY),
            Self::Databases => Source::Image(&images::DATABASES),
            Self::Services => Source::Image(&images::SERVICES),
            Self::Mysql => Source::Image(&images::MYSQL),
            Self::Mariadb11 => Source::Image(&images::MARIADB_11),
            Self::Postgresql17Image => Source::Image(&images::POSTGRESQL_17),
            Self::Web => Source::Image(&images::WEB),
            Self::Pacemaker => Source::Image(&images::PACEMAKER),
            Self::Patroni => Source::Image(&images::PATRONI),
        }
    }

    /// The name on the command line.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map_or_default(|value| value.get_name().to_owned())
    }

    /// Finds or installs the item. Returns its program, image or directory.
    pub(crate) fn ensure(self, workspace: &Workspace) -> Result<PathBuf> {
        match self.source() {
            Source::Debian(programs) => apt::ensure(programs),
            Source::Image(image) => image.ensure(workspace),
            Source::Tool(tool) => tool.ensure(workspace),
            Source::Python(environment) => environment.ensure(workspace),
            Source::Prometheus(program) => tools::prometheus(workspace, program),
            Source::Peers => competitors::ensure(workspace).map(PathBuf::from),
            Source::Routers => routers::ensure(workspace).map(PathBuf::from),
            Source::Musl(processor) => Ok(StaticTarget::ensure(workspace, processor)?.name.into()),
            Source::EbpfRust => ebpf::ensure_rust_src(workspace),
        }
    }

    /// Describes what [`Need::ensure`] would install, and where. `None` if it is there already.
    fn pending(self, workspace: &Workspace) -> Option<String> {
        let on_machine = |packages: Vec<&str>| {
            (!packages.is_empty()).then(|| format!("on this machine, with apt-get: {}", packages.join(" ")))
        };
        match self.source() {
            Source::Debian(programs) => on_machine(apt::missing(programs)),
            Source::Image(image) => image.pending(workspace),
            Source::Tool(tool) => tool.pending(workspace),
            Source::Python(environment) => environment.pending(workspace),
            Source::Prometheus(program) => tools::find_prometheus(workspace, program)
                .is_none()
                .then(|| format!("in target/tools: {program}")),
            Source::Peers => on_machine(competitors::missing()),
            Source::Routers => on_machine(routers::missing()),
            Source::Musl(_) => {
                on_machine(apt::missing(apt::MUSL)).map(|text| text + "; with rustup: its musl target")
            }
            Source::EbpfRust => (!ebpf::has_rust_src(workspace)).then(|| "with rustup: rust-src".to_owned()),
        }
    }
}

pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    const DEFAULT: [Need; 3] = [Need::NetTools, Need::Nextest, Need::Databases];
    let needs = if args.items.is_empty() { &DEFAULT[..] } else { &args.items };
    announce(workspace, needs);
    for need in needs {
        progress::found(&need.name(), &need.ensure(workspace)?.display().to_string());
    }
    Ok(())
}

/// Prints what installing these would change, before it happens.
pub(crate) fn announce(workspace: &Workspace, needs: &[Need]) {
    for pending in needs.iter().filter_map(|need| need.pending(workspace)) {
        eprintln!("will install {pending}");
    }
}

/// Installs what is missing, for other commands. Prints nothing about what is already installed.
pub(crate) fn ensure(workspace: &Workspace, needs: &[Need]) -> Result<()> {
    announce(workspace, needs);
    needs.iter().try_for_each(|need| need.ensure(workspace).map(drop))
}
