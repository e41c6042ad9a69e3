//! Checks that this machine has what the configured services, health checks, hooks and programs need, and
//! validates the parameters of OCF and fence agents.

use std::path::Path;
use std::{fs, io};

use agent_api::problem::{Details, Problem};
use agent_config::comparison::ComparedPath;
use agent_config::import::program_for;
use agent_config::reader::locate::{self, Step};
use agent_config::reader::{Finding, advice};
use agent_config::secrets;
use agent_config::services::{
    FenceSettings, Filesystem, OcfAgent, Probe, Recipient, ServiceKind, ServiceSettings, ServiceTimes,
    is_database,
};
use agent_config::settings::Settings;
use agent_config::shell::shell_word;
use agent_config::value::show_duration;
use agent_services::compared::{ScanError, scan_once};
use agent_services::databases::installed_redis;
use agent_services::resources::agents::metadata::{self, Metadata};
use agent_services::resources::agents::pacemaker;
use agent_services::resources::filesystem::device_names;
use agent_services::resources::systemd::shared_data;
use agent_services::sidecars::delivery;
use agent_services::util::executable;
use agent_services::util::program;
use nix::errno::Errno;
use nix::unistd::{AccessFlags, Group, User, access, geteuid};

use super::diagnostic::{Diagnostic, Kind, config_error, missing, warning};
use super::units::{check_unit, last_line, unit_state};
use super::{
    bgp, client_network, dnsmasq, drain, ipvs, mariadb, network, permissions, postgresql, redis, shell,
    witness,
};

/// Parameters that every OCF agent accepts, but that its metadata does not list.
const TRACE_PARAMETERS: [&str; 2] = ["trace_ra", "trace_file"];

#[derive(Clone, Debug, Default)]
pub(crate) struct Findings {
    /// Errors in the configuration.
    pub(crate) errors: Vec<Finding>,
    pub(crate) warnings: Vec<Finding>,
    /// The groups that this node could not serve, each with the reason.
    pub(crate) unservable_groups: Vec<(String, String)>,
    /// Information that requires no action.
    pub(crate) notes: Vec<String>,
}

impl Findings {
    /// Adds the diagnostics for the table at `path` in the configuration `text`.
    fn add(&mut self, text: &str, settings: &Settings, path: &[Step], diagnostics: Vec<Diagnostic>) {
        for Diagnostic { key, message: what, remedy, kind } in diagnostics {
            let finding = locate::finding(text, path, &key, what, remedy);
            match kind {
                Kind::Error => self.errors.push(finding),
                Kind::Warning => self.warnings.push(finding),
                Kind::Missing => {
                    let group = path.iter().find(|(list, _)| *list == "group");
                    let group = group.and_then(|(_, index)| settings.groups.get(*index));
                    self.unservable_groups
                        .extend(group.map(|group| (group.name.clone(), finding.message.clone())));
                    self.warnings.push(finding.as_environmental());
                }
            }
        }
    }
}

/// Returns the conflicts of the virtual IPs with other software on this machine, each with that software's name.
pub(crate) fn conflicts(settings: &Settings) -> Vec<(&'static str, Diagnostic)> {
    let ipvs = ipvs::check(settings).into_iter().map(|found| ("ipvs", found));
    ipvs.chain(dnsmasq::check(settings).into_iter().map(|found| ("dnsmasq", found))).collect()
}

/// Returns the findings of [`check`], the [`conflicts`], and the client networks that can fail unnoticed.
pub(super) fn check_with_conflicts(text: &str, settings: &Settings) -> Findings {
    let mut findings = check(text, settings);
    findings.add(text, settings, &[], conflicts(settings).into_iter().map(|(_, found)| found).collect());
    for (index, group) in settings.groups.iter().enumerate() {
        findings.add(text, settings, &[("group", index)], client_network::check(group, settings));
    }
    findings
}

fn check_compared(path: &ComparedPath) -> Option<Diagnostic> {
    let error = scan_once(path).err()?;
    // The executor runs as root.
    if matches!(&error, ScanError::Unreadable(_, cause) if cause.kind() == io::ErrorKind::PermissionDenied)
        && !geteuid().is_root()
    {
        return None;
    }
    let message = format!("{} cannot be compared: {error}", path.path.display());
    Some(warning("compare", message, "fix that, or change `compare` and `compare_exclude`"))
}

/// Checks everything that this node may run: the services and health checks of the groups for which it is
/// eligible, hooks, programs, the fence devices of other nodes, and notifications. `text` is the
/// configuration, for line numbers.
pub(crate) fn check(text: &str, settings: &Settings) -> Findings {
    let mut findings = Findings::default();
    let me = settings.me;
    let mut notes = Vec::new();
    let mut add =
        |path: &[Step], diagnostics: Vec<Diagnostic>| findings.add(text, settings, path, diagnostics);
    add(&[], witness::check(settings).into_iter().collect());
    add(&[], settings.bgp.iter().flat_map(|bgp| &bgp.routers).filter_map(bgp::check_router).collect());
    add(&[], settings.bgp.iter().flat_map(|bgp| &bgp.routers).filter_map(bgp::check_next_hops).collect());
    for (index, link) in settings.links.iter().enumerate() {
        add(&[("link", index)], link.network().map_or_default(|link| network::check_link(link, settings)));
    }
    for (group_index, group) in settings.groups.iter().enumerate() {
        if !group.prefer.contains(&me) {
            continue;
        }
        for address in &group.addresses {
            add(&[("group", group_index)], network::check_vip(address, settings));
            add(&[("group", group_index)], Vec::from_iter(bgp::check_routed_vip(address)));
        }
        add(&[("group", group_index)], Vec::from_iter(drain::check(group, settings)));
        add(&[("group", group_index)], group.comparison.paths.iter().filter_map(check_compared).collect());
        let mut earlier: Vec<&ServiceSettings> = Vec::new();
        let services = group.services.services.iter().enumerate();
        for (index, service) in services.filter(|(_, service)| service.nodes.has(me)) {
            if let ServiceKind::Postgresql(database) = &service.kind {
                let (note, diagnostics) = postgresql::check(&group.name, database, settings);
                notes.push(note);
                add(&[("group", group_index), ("resource", index)], diagnostics);
            }
            add(
                &[("group", group_index), ("resource", index)],
                check_database(&service.kind, settings.node_name(me)),
            );
            add(&[("group", group_index), ("resource", index)], check_service(service, &earlier));
            add(&[("group", group_index), ("resource", index)], check_shared_data(service, &group.undecided));
            earlier.push(service);
        }
        let checks = group.services.checks.iter().enumerate();
        for (index, check) in checks.filter(|(_, check)| check.nodes.has(me)) {
            add(&[("group", group_index), ("check", index)], check_probe(&check.probe));
            if let Probe::Exec { run, arguments, user } = &check.probe {
                add(
                    &[("group", group_index), ("check", index)],
                    check_program(run, arguments, user.as_deref()),
                );
            }
        }
    }
    // A node never fences itself.
    let own = settings.node_name(me);
    for (index, fence) in settings.fences.iter().enumerate().filter(|(_, fence)| fence.node != own) {
        add(&[("fence", index)], check_fence(fence));
    }
    for (key, names) in [("readers", &settings.access.readers), ("operators", &settings.access.operators)] {
        add(&[], names.iter().flat_map(|name| check_user_or_group(key, name)).collect());
    }
    check_sidecars(settings).into_iter().for_each(|(section, diagnostics)| add(&[section], diagnostics));
    findings.notes = notes;
    findings
}

/// Checks the hooks, programs and notification receivers of this node.
fn check_sidecars(settings: &Settings) -> Vec<(Step, Vec<Diagnostic>)> {
    let me = settings.me;
    let hooks = settings.hooks.iter().enumerate().filter(|(_, hook)| hook.nodes.has(me));
    let hooks = hooks.map(|(index, hook)| {
        (("hook", index), check_program(&hook.run, &hook.arguments, hook.user.as_deref()))
    });
    let programs = settings.programs.iter().enumerate().filter(|(_, program)| program.nodes.has(me));
    let programs = programs.map(|(index, program)| {
        (("program", index), check_program(&program.run, &program.arguments, program.user.as_deref()))
    });
    let notices = settings.notifications.iter().enumerate();
    let notices = notices.map(|(index, notice)| (("notice", index), check_receiver(&notice.to)));
    hooks.chain(programs).chain(notices).collect()
}

/// Checks a Redis or MariaDB server. `me` is the name of this node.
fn check_database(kind: &ServiceKind, me: &str) -> Vec<Diagnostic> {
    if let ServiceKind::Redis(database) = kind {
        return redis::check(&installed_redis(database), me);
    }
    if let ServiceKind::Mariadb(database) = kind { mariadb::check(database) } else { Vec::new() }
}

fn check_service(service: &ServiceSettings, earlier: &[&ServiceSettings]) -> Vec<Diagnostic> {
    match &service.kind {
        ServiceKind::Systemd { unit } => check_unit(unit, earlier.is_empty()),
        ServiceKind::Ocf(agent) => check_ocf_agent(agent, service.times),
        ServiceKind::Lsb { script } => check_init_script(script),
        ServiceKind::Heartbeat { script, .. } => check_executable("script", script),
        ServiceKind::Filesystem(filesystem) => check_filesystem(filesystem, earlier),
        ServiceKind::Drbd { resource } => check_drbd(resource),
        // The `postgresql` module queries the server itself.
        ServiceKind::Postgresql(_) => Vec::new(),
        ServiceKind::Redis(redis) => check_unit(&installed_redis(redis).unit, earlier.is_empty()),
        ServiceKind::Mariadb(mariadb) => check_unit(&mariadb.unit, earlier.is_empty()),
    }
}

/// Warns if a unit has data on shared storage and `exclusive` is not set. The configuration parser has
/// already warned about well-known databases.
fn check_shared_data(service: &ServiceSettings, undecided: &[String]) -> Vec<Diagnostic> {
    let ServiceKind::Systemd { unit } = &service.kind else { return Vec::new() };
    if !undecided.contains(unit) || is_database(unit) {
        return Vec::new();
    }
    let Some(location) = shared_data::find_blocking(unit) else { return Vec::new() };
    let message = format!("{unit} has data in {location}, where other nodes can reach it");
    vec![warning("unit", message, "write exclusive = true if two copies do harm, else exclusive = false")]
}

fn check_fence(fence: &FenceSettings) -> Vec<Diagnostic> {
    let mut diagnostics = check_executable("agent", &fence.agent);
    if fence.is_plugin() {
        diagnostics.push(warn_about_plugin(fence));
    } else if fence.agent.exists() {
        let known = fence_parameters(&fence.agent);
        let name = fence.name();
        // An agent without metadata may accept any parameter.
        let is_unknown = |key: &&str| !known.is_empty() && !known.iter().any(|known| known == key);
        let unknown = fence.parameters.keys().map(String::as_str).filter(is_unknown);
        diagnostics.extend(
            unknown.map(|key| {
                config_error(key, format!("{name} has no parameter `{key}`"), advice(key, &known))
            }),
        );
    }
    // Only root may read the secrets file, so it is not checked for other users.
    let may_read = |path: &&Path| access(*path, AccessFlags::R_OK) != Err(Errno::EACCES);
    if let Some(Err(error)) = fence.secrets.as_deref().filter(may_read).map(secrets::read) {
        diagnostics.push(config_error(
            "secrets",
            error.to_string(),
            "until then the node cannot be fenced".to_owned(),
        ));
    }
    diagnostics
}

/// Warns about a STONITH plugin of Linux-HA heartbeat. It returns once the device has accepted the request,
/// not once the node is off, so xbeat waits for a fixed time. The programs of fence-agents verify the power
/// state.
fn warn_about_plugin(fence: &FenceSettings) -> Diagnostic {
    let name = fence.name();
    let wait = show_duration(fence.wait());
    let message = format!(
        "{name} returns before {} is off, and the power state is not verified: its services start elsewhere {wait} later",
        fence.node
    );
    let program = program_for(&format!("external/{name}"));
    let better = program
        .map_or_else(|| "a program of fence-agents".to_owned(), |program| format!("agent = \"{program}\""));
    warning(
        "agent",
        message,
        format!("write {better}, which verifies it, or set `wait` if the device needs longer"),
    )
}

/// Returns the parameters in a fence agent's metadata, or none if it has no metadata.
fn fence_parameters(agent: &Path) -> Vec<String> {
    let metadata = metadata::read_fence_agent_blocking(agent).unwrap_or_default();
    metadata.parameters.into_iter().map(|parameter| parameter.name).collect()
}

fn check_ocf_agent(agent: &OcfAgent, times: ServiceTimes) -> Vec<Diagnostic> {
    if let Some(problem) = pacemaker::check(agent) {
        return vec![Diagnostic::new(Kind::Warning, "agent", &problem)];
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let OcfAgent { provider, agent: name, .. } = agent;
    match runtime.and_then(|runtime| runtime.block_on(metadata::read(agent))) {
        Ok(metadata) => check_against_metadata(agent, times, &metadata),
        Err(error) => {
            if let Some(problem) = executable::problem_in(&error) {
                return vec![not_runnable("agent", problem)];
            }
            let path = shell_word(format_args!("/usr/lib/ocf/resource.d/{provider}/{name}"));
            let help = format!("run `OCF_ROOT=/usr/lib/ocf {path} meta-data` to see why, or correct `agent`");
            vec![missing(
                "agent",
                format!("ocf:{provider}:{name} does not work on this machine: {error}"),
                help,
            )]
        }
    }
}

fn check_against_metadata(agent: &OcfAgent, times: ServiceTimes, metadata: &Metadata) -> Vec<Diagnostic> {
    let known: Vec<&str> = metadata.parameters.iter().map(|parameter| parameter.name.as_str()).collect();
    let unknown = agent.parameters.keys().map(String::as_str);
    let unknown = unknown.filter(|name| !known.contains(name) && !TRACE_PARAMETERS.contains(name));
    let title = format!("ocf:{}:{}", agent.provider, agent.agent);
    let mut diagnostics: Vec<Diagnostic> = unknown
        .map(|name| config_error(name, format!("{title} has no parameter `{name}`"), advice(name, &known)))
        .collect();
    let is_missing = |name: &str| !agent.parameters.contains_key(name);
    for parameter in
        metadata.parameters.iter().filter(|parameter| parameter.is_required && is_missing(&parameter.name))
    {
        let message = format!("{title} needs the parameter `{}`: {}", parameter.name, parameter.summary);
        diagnostics.push(config_error(
            "parameters",
            message,
            format!("add {} = \"...\" to `parameters`", parameter.name),
        ));
    }
    let problem = metadata.compatibility_problem(agent);
    diagnostics.extend(problem.map(|problem| Diagnostic::new(Kind::Warning, "promotable", &problem)));
    let advised = metadata.times(agent.promotable);
    for (key, what, own, advised) in [
        ("start", "`start`", times.start, advised.start),
        ("stop", "`stop`", times.stop, advised.stop),
        ("timeout", "`timeout` of `monitor`", times.monitor, advised.monitor),
    ] {
        if let (Some(own), Some(advised)) = (own, advised)
            && own < advised
        {
            let own = show_duration(own);
            let advised = show_duration(advised);
            let message = format!("{what} is {own}, and {title} advises {advised} or more");
            diagnostics.push(warning(key, message, format!("write {key} = \"{advised}\", or leave it out")));
        }
    }
    diagnostics
}

fn check_init_script(script: &Path) -> Vec<Diagnostic> {
    let name = script.file_name().unwrap_or_default().to_string_lossy();
    // systemd generates a unit for each init script that has none.
    let unit = format!("{name}.service");
    let [_, loaded, enabled] = unit_state(&unit).unwrap_or_default();
    if script.starts_with("/etc/init.d") && loaded == "masked" {
        return vec![Diagnostic::new(Kind::Missing, "service", &Details::UnitMasked { unit }.into())];
    }
    let has_unit = loaded == "loaded" && enabled != "generated";
    if script.starts_with("/etc/init.d") && has_unit {
        let message = format!("{name} is a unit of systemd here, which hides its processes from xbeat");
        return vec![warning("service", message, format!("write type = \"systemd\" and unit = \"{name}\""))];
    }
    let levels = (2..=5).filter_map(|level| fs::read_dir(format!("/etc/rc{level}.d")).ok());
    let mut links = levels.flatten().flatten().map(|link| link.file_name().to_string_lossy().into_owned());
    if links.any(|link| link.starts_with('S') && link.get(3..) == Some(&*name)) {
        let message = format!("this machine starts {name} at boot, wherever the group is");
        return vec![warning("service", message, format!("run `systemctl disable {}`", shell_word(name)))];
    }
    check_executable("service", script)
}

fn check_filesystem(filesystem: &Filesystem, earlier: &[&ServiceSettings]) -> Vec<Diagnostic> {
    let Filesystem { device, directory, .. } = filesystem;
    let shown = directory.display();
    let mut diagnostics = Vec::new();
    // An earlier service may create the device, as DRBD does.
    let is_missing =
        device.starts_with('/') && !Path::new(device).exists() || device_names::is_absent(device);
    if is_missing && earlier.is_empty() {
        diagnostics.push(missing(
            "device",
            format!("this machine has no {device}"),
            "attach the disk, or correct `device`",
        ));
    }
    diagnostics.extend(check_device(filesystem));
    let is_within = |kind: &ServiceKind| matches!(kind, ServiceKind::Filesystem(outer) if directory.starts_with(&outer.directory));
    if !directory.is_dir() && !earlier.iter().any(|service| is_within(&service.kind)) {
        diagnostics.push(missing(
            "directory",
            format!("this machine has no directory {shown}"),
            format!("run `mkdir -p {}`", shell_word(directory.display())),
        ));
    }
    if is_mounted_at_boot(&fs::read_to_string("/etc/fstab").unwrap_or_default(), directory) {
        let message = format!("this machine mounts {shown} at boot, wherever the group is");
        diagnostics.push(warning(
            "directory",
            message,
            "add noauto to the options of its line in /etc/fstab",
        ));
    }
    diagnostics
}

/// Checks that `device` reliably identifies the group's disk.
fn check_device(filesystem: &Filesystem) -> Vec<Diagnostic> {
    let device = &filesystem.device;
    let mut diagnostics = Vec::new();
    if let Some(mount_point) = device_names::mounted_elsewhere(filesystem) {
        let message = format!(
            "this machine has {device} mounted on {}: xbeat does not touch it, and the group does not start",
            mount_point.display()
        );
        diagnostics.push(missing("device", message, "correct `device`, or unmount it there"));
    }
    if device_names::may_change(device) {
        let message = format!("{device} may be another disk after a boot, or on another node");
        let persistent = device_names::persistent_name(device).unwrap_or_else(|| "UUID=...".to_owned());
        let help = format!(
            "write device = \"{persistent}\", or \"LABEL=...\"; `lsblk --fs` shows the persistent names"
        );
        diagnostics.push(warning("device", message, help));
    }
    diagnostics
}

fn is_mounted_at_boot(fstab: &str, directory: &Path) -> bool {
    fstab.lines().map(|line| line.split_whitespace().collect::<Vec<_>>()).any(|fields| {
        match fields.as_slice() {
            [device, on, _, options, ..] => {
                !device.starts_with('#')
                    && Path::new(on) == directory
                    && !options.split(',').any(|option| option == "noauto")
            }
            _ => false,
        }
    })
}

fn check_drbd(resource: &str) -> Vec<Diagnostic> {
    match program::capture_output_blocking("drbdadm", &["sh-dev", resource]) {
        Ok(output) if output.status.success() => Vec::new(),
        Ok(output) => {
            let message =
                format!("DRBD does not know {resource} on this machine: {}", last_line(&output.stderr));
            vec![missing("resource", message, "copy its file to /etc/drbd.d, or correct `resource`")]
        }
        Err(error) => {
            let message = format!("drbdadm cannot be run on this machine: {error}");
            vec![missing("resource", message, "install DRBD (Debian: drbd-utils)")]
        }
    }
}

fn check_probe(probe: &Probe) -> Vec<Diagnostic> {
    match probe {
        Probe::Http { ca: Some(ca), .. } if !ca.is_file() => {
            vec![missing(
                "ca",
                format!("this machine has no {}", ca.display()),
                "copy it there, or correct `ca`",
            )]
        }
        Probe::Exec { .. }
        | Probe::Http { .. }
        | Probe::Tcp { .. }
        | Probe::Unix { .. }
        | Probe::Process { .. } => Vec::new(),
    }
}

/// Checks a notification receiver. Any node may have to send notifications.
fn check_receiver(to: &Recipient) -> Vec<Diagnostic> {
    match to {
        Recipient::Mail(_) => delivery::sendmail()
            .err()
            .map(|problem| Diagnostic::new(Kind::Missing, "mail", &problem))
            .into_iter()
            .collect(),
        Recipient::WebHook { .. } => Vec::new(),
    }
}

/// Checks a program that runs as the user `name`, or as root if that is `None`.
fn check_program(program: &Path, arguments: &[String], name: Option<&str>) -> Vec<Diagnostic> {
    let key = "run";
    let mut diagnostics = check_executable(key, program);
    diagnostics.extend(shell::check_command(program, arguments));
    diagnostics.extend(match name {
        Some(name) => check_user(name),
        None => permissions::find_untrusted_writer(program).map(|writer| {
            let message = format!("{writer}, and {} runs as root", program.display());
            warning(key, message, "make it writable by root only (`chown root`, `chmod go-w`), or add `user`")
        }),
    });
    diagnostics
}

fn check_executable(key: &str, path: &Path) -> Vec<Diagnostic> {
    executable::inspect(path).map(|problem| not_runnable(key, &problem)).into_iter().collect()
}

fn not_runnable(key: &str, problem: &Problem) -> Diagnostic {
    let diagnostic = Diagnostic::new(Kind::Missing, key, problem);
    Diagnostic { remedy: format!("{}, or correct `{key}`", diagnostic.remedy), ..diagnostic }
}

fn check_user(name: &str) -> Option<Diagnostic> {
    let is_missing = matches!(User::from_name(name), Ok(None));
    let help = format!("run `useradd --system {}`, or correct `user`", shell_word(name));
    is_missing.then(|| missing("user", format!("this machine has no user {name}"), help))
}

/// Checks that a user, or a group written as `%name`, exists.
fn check_user_or_group(key: &str, name: &str) -> Option<Diagnostic> {
    let (is_missing, what) = match name.strip_prefix('%') {
        Some(group) => (matches!(Group::from_name(group), Ok(None)), format!("group {group}")),
        None => (matches!(User::from_name(name), Ok(None)), format!("user {name}")),
    };
    let is_number = name.trim_start_matches('%').parse::<u32>().is_ok();
    let help = format!("correct `{key}`; if only a directory service knows the name, write its number");
    (is_missing && !is_number).then(|| missing(key, format!("this machine has no {what}"), help))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use super::*;

    const METADATA: &str = r#"<resource-agent><parameters>
        <parameter name="config" required="1"><shortdesc>the configuration file</shortdesc></parameter>
        <parameter name="port"/></parameters>
        <actions><action name="start" timeout="40s"/><action name="monitor" timeout="20s"/></actions></resource-agent>"#;

    /// Checks an agent with these parameters, and with these timeouts in seconds, against [`METADATA`].
    fn check_example(parameters: &[&str], [start, monitor]: [u64; 2]) -> Vec<Diagnostic> {
        let metadata = metadata::parse(METADATA).unwrap();
        let parameters = parameters.iter().map(|name| ((*name).to_owned(), String::new()));
        let agent = OcfAgent {
            provider: "acme".to_owned(),
            agent: "web".to_owned(),
            parameters: parameters.collect::<BTreeMap<_, _>>(),
            promotable: false,
        };
        let [start, monitor] = [start, monitor].map(|time| Some(Duration::from_secs(time)));
        check_against_metadata(&agent, ServiceTimes { start, monitor, ..ServiceTimes::default() }, &metadata)
    }

    #[test]
    fn parameters_and_timeouts_are_checked_against_the_metadata() {
        assert_eq!(check_example(&["config", "trace_ra"], [40, 20]), []);
        let wrong = check_example(&["prot"], [39, 19]);
        let actual = wrong.iter().map(|found| (found.kind, found.key.as_str(), &*found.remedy));
        assert_eq!(
            actual.collect::<Vec<_>>(),
            [
                (Kind::Error, "prot", "did you mean `port`?"),
                (Kind::Error, "parameters", "add config = \"...\" to `parameters`"),
                (Kind::Warning, "start", "write start = \"40s\", or leave it out"),
                (Kind::Warning, "timeout", "write timeout = \"20s\", or leave it out"),
            ]
        );
    }

    #[test]
    fn users_and_groups_are_known_by_name_or_are_numbers() {
        for (name, is_known) in
            [("root", true), ("%root", true), ("7", true), ("nowhere", false), ("%nowhere", false)]
        {
            assert_eq!(check_user_or_group("readers", name).is_none(), is_known, "{name}");
        }
    }

    #[test]
    fn boot_mounts_are_read_from_fstab() {
        for (fstab, expected) in [
            ("/dev/sda1 /srv/db ext4 defaults 0 2", true),
            ("/dev/sda1 /srv/db/ ext4 defaults", true),
            ("/dev/sda1\t/srv/db\text4\tro,noauto 0 0", false),
            ("# /dev/sda1 /srv/db ext4 defaults", false),
            ("/dev/sda1 / ext4 defaults\n\nnonsense", false),
        ] {
            assert_eq!(is_mounted_at_boot(fstab, Path::new("/srv/db")), expected, "{fstab}");
        }
    }
}
