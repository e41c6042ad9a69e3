//! Tests that convert realistic heartbeat files, validate the result, and check heartbeat's parsing rules.

use std::assert_matches;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proptest::prelude::*;

use crate::import::directive::time;
use crate::import::{
    Cluster, Diagnostics, FILL_IN, ImportError, Line, Machine, Medium, Script, Sources, authkeys, groups,
    toml,
};
use crate::machine::Interface;
use crate::reader;
use crate::services::{GroupServices, OnNodes, ProgramSettings};
use crate::settings::{Cast, Settings};

/// Two nodes on two networks and a null-modem cable, as in heartbeat's documentation.
const OFFICE: &str = "\
# /etc/ha.d/ha.cf of alpha
debugfile /var/log/ha-debug
logfacility\tlocal0
keepalive 500ms        # comment
deadtime 10
warntime 5
initdead 120
udpport 695
baud 38400
serial /dev/ttyS0
bcast eth1,eth2
udp eth1
ucast eth0 192.168.1.2
auto_failback off
watchdog /dev/watchdog
node Alpha, beta
ping 192.168.1.254
ping_group uplinks 192.168.1.253 192.168.1.252
deadping 8
respawn hacluster /usr/lib/heartbeat/ipfail
respawn nobody /usr/local/bin/replication-watch --quiet
apiauth ipfail gid=haclient uid=hacluster
hopfudge 1
compression bz2
";
const RESOURCES: &str = "\
# the web address and the database
ALPHA 192.168.1.100 httpd
beta drbddisk::r0 \\
     Filesystem::/dev/drbd0::/data::ext3 IPaddr2::192.168.1.101/255.255.255.0/eth0:1/192.168.1.255 mysql
beta drbddisk::r1
";

fn diagnostics_for(file: &str) -> Diagnostics {
    Diagnostics::new(Path::new(file))
}

fn read(text: &str) -> (Cluster, Diagnostics) {
    let mut diagnostics = diagnostics_for("ha.cf");
    let config = Cluster::from_ha_cf(text, &mut diagnostics).unwrap();
    (config, diagnostics)
}

fn render(diagnostics: Diagnostics) -> String {
    diagnostics.into_list().iter().map(|diagnostic| format!("{diagnostic}\n")).collect()
}

/// Returns the machine alpha, which currently holds a virtual IP.
fn alpha() -> Machine {
    let addresses = ["192.168.1.100", "192.168.1.1"].map(|address| (address.parse().unwrap(), 24));
    Machine {
        node: Some("alpha".to_owned()),
        interfaces: vec![Interface { name: "eth0".to_owned(), addresses: addresses.to_vec() }],
        scripts: BTreeMap::from([
            ("httpd".to_owned(), Script::Unit("apache2.service".to_owned())),
            ("mysql".to_owned(), Script::ResourceD),
            ("postgresql".to_owned(), Script::Unit("postgresql.service".to_owned())),
            ("old".to_owned(), Script::Init),
        ]),
        ..Machine::default()
    }
}

/// Converts the two files. Returns the configuration and the diagnostics.
fn converted(
    ha_cf: &str,
    haresources: &str,
    machine: &Machine,
    others: &[(String, Cluster)],
) -> (String, String) {
    let (main, mut main_diagnostics) = read(ha_cf);
    let mut resource_diagnostics = diagnostics_for("haresources");
    let lines = Line::read_all(haresources, &mut resource_diagnostics);
    let groups = groups(&lines, &main, machine, &mut resource_diagnostics);
    let node = machine.node.as_deref();
    let text = toml(&Sources { main: &main, node, others, groups: &groups, machine }, &mut main_diagnostics)
        .unwrap();
    (text, render(main_diagnostics) + &render(resource_diagnostics))
}

/// Fills in the fence agents, as the operator would, and parses the result.
fn checked(text: &str, host: &str) -> Settings {
    let fill = |line: &str| match line.contains("FILL IN: the fence agent for") {
        true => "agent = \"fence_apc\"\n".to_owned(),
        false => format!("{line}\n"),
    };
    let text = &text.lines().map(fill).collect::<String>();
    reader::parse("xbeat.toml", text, host)
        .unwrap_or_else(|errors| panic!("{text}\n{}", errors.render(reader::RenderStyle::Plain)))
        .0
}

#[test]
fn a_whole_cluster_is_converted_and_valid() {
    let (text, report) = converted(OFFICE, RESOURCES, &alpha(), &[]);
    assert!(text.matches(FILL_IN).count() == 2 && report.matches("error").count() == 1, "{report}{text}");
    // Host names are case-insensitive.
    let settings = checked(&text, "Alpha");
    assert_eq!(settings.cluster, "linux-ha");
    assert_eq!(settings.timing.keepalive, Duration::from_millis(500));
    assert_eq!(settings.timing.deadtime, Duration::from_secs(10));
    assert_eq!(settings.timing.warntime, Duration::from_secs(5));
    assert_eq!(settings.timing.initdead, Duration::from_secs(120));
    let names: Vec<String> = settings.links.iter().map(|link| settings.link_name(link.id)).collect();
    assert_eq!(names, ["bcast:eth1", "bcast:eth2", "ucast:eth0", "serial:ttyS0"]);
    let ucast = settings.links[2].network().unwrap();
    assert_eq!(ucast.port, 695);
    let addresses = ["192.168.1.1", "192.168.1.2"].map(|text| Some(text.parse().unwrap()));
    assert_eq!(ucast.cast, Cast::Unicast { addresses: addresses.to_vec() });
    assert_eq!(settings.links[3].serial().unwrap().baud, 38_400);
    let groups: Vec<(&str, usize, usize, bool)> = settings
        .groups
        .iter()
        .map(|group| {
            (group.name.as_str(), group.addresses.len(), group.services.services.len(), group.auto_failback)
        })
        .collect();
    assert_eq!(groups, [("group1", 1, 1, false), ("group2", 1, 3, false), ("group3", 0, 1, false)]);
    for group in &settings.groups[..2] {
        assert_eq!((group.addresses[0].prefix, group.addresses[0].interface.as_str()), (24, "eth0"));
    }
    let exclusive: Vec<bool> =
        settings.groups.iter().map(|group| GroupServices::are_exclusive(&group.services)).collect();
    assert_eq!(exclusive, [false, true, true]);
    assert_eq!(settings.groups[1].prefer.first().map(|node| settings.node_name(*node)), Some("beta"));
    let pings: Vec<(&str, usize)> =
        settings.pings.iter().map(|ping| (ping.name.as_str(), ping.targets.len())).collect();
    assert_eq!(pings, [("192.168.1.254", 1), ("uplinks", 2)]);
    assert_eq!(settings.pings[0].deadtime + settings.reachtime, Duration::from_secs(8));
    assert_eq!(settings.watchdog.as_deref(), Some(Path::new("/dev/watchdog")));
    let program = ProgramSettings {
        name: None,
        run: PathBuf::from("/usr/local/bin/replication-watch"),
        arguments: vec!["--quiet".to_owned()],
        user: Some("nobody".to_owned()),
        failfast: false,
        nodes: OnNodes::All,
    };
    assert_eq!(settings.programs, [program]);
    for words in [
        "ha.cf: note: not needed any more: debugfile, apiauth, compression",
        "error: groups group2, group3 lack a fence",
        "a third [[node]] with witness = true prevents split brain",
        "haresources:3: note: the label eth0:1 was left out",
        "haresources:3: warning: unlike heartbeat, xbeat polls `mysql status`",
    ] {
        assert!(report.contains(words), "{words} is not in\n{report}");
    }
    assert_eq!(report.lines().count(), 10, "{report}");
}

/// Calls in haresources, each with the equivalent resource.
const CALLS: &[(&str, &str)] = &[
    ("IPaddr::10.0.0.5/24/eth0:0/10.0.0.255", "ip address=10.0.0.5/24 interface=eth0"),
    ("IPaddr2::10.0.0.5//8/eth1", "ip address=10.0.0.5/8 interface=eth1"),
    ("192.168.1.9/255.255.255.0/192.168.1.255", "ip address=192.168.1.9/24 interface=eth0"),
    ("192.168.1.9", "ip address=192.168.1.9/24 interface=eth0"),
    ("10.0.0.5/24/eth1 IPsrcaddr::10.0.0.5", "ip address=10.0.0.5/24 interface=eth1 source=true"),
    ("IPv6addr::fd00::5/64/eth0", "ip address=fd00::5/64 interface=eth0"),
    ("Filesystem::/dev/sda1::/data", "filesystem device=/dev/sda1 directory=/data"),
    (
        "Filesystem::-Ldata::/data::xfs::noatime,nodiratime",
        "filesystem device=LABEL=data directory=/data fstype=xfs options=noatime,nodiratime",
    ),
    (
        "Filesystem::10.0.0.7:/web::/var/www::nfs",
        "filesystem device=10.0.0.7:/web directory=/var/www fstype=nfs",
    ),
    ("drbddisk::r0", "drbd resource=r0"),
    ("drbdupper::r0-U", "heartbeat script=drbdupper arguments=[r0-U] exclusive=true"),
    ("LVM::vg0", "ocf agent=heartbeat:LVM parameters={volgrpname=vg0}"),
    (
        "Raid1::/etc/mdadm.conf::/dev/md0",
        "ocf agent=heartbeat:Raid1 parameters={raidconf=/etc/mdadm.conf,raiddev=/dev/md0}",
    ),
    (
        "MailTo::root@localhost::Moved",
        "ocf agent=heartbeat:MailTo parameters={email=root@localhost,subject=Moved}",
    ),
    ("Delay::5", "ocf agent=heartbeat:Delay parameters={mondelay=0,startdelay=5}"),
    ("SendArp::10.0.0.5/eth1", "ocf agent=heartbeat:SendArp parameters={ip=10.0.0.5,nic=eth1}"),
    ("apache", "ocf agent=heartbeat:apache"),
    (
        "ldirectord::ldirectord.cf",
        "ocf agent=heartbeat:ldirectord parameters={configfile=/etc/ha.d/ldirectord.cf}",
    ),
    (
        "portblock::tcp::80::block",
        "ocf agent=heartbeat:portblock parameters={action=block,portno=80,protocol=tcp}",
    ),
    ("db2::db2inst1", "ocf agent=heartbeat:db2 parameters={instance=db2inst1}"),
    ("WAS::8080", "ocf agent=heartbeat:WAS parameters={port=8080} exclusive=true"),
    ("LVSSyncDaemonSwap::master", "heartbeat script=LVSSyncDaemonSwap arguments=[master] exclusive=false"),
    ("httpd", "systemd unit=apache2.service"),
    ("postgresql", "systemd unit=postgresql.service exclusive=true"),
    ("old", "lsb service=old exclusive=true"),
    ("old::fast", "heartbeat script=/etc/init.d/old arguments=[fast] exclusive=true"),
    ("mysql", "heartbeat script=mysql exclusive=true"),
    ("mysql::a::b", "heartbeat script=mysql arguments=[a,b] exclusive=true"),
];

#[test]
fn each_script_becomes_the_equivalent_resource() {
    let mut machine = alpha();
    for script in ["drbdupper", "LVSSyncDaemonSwap"] {
        machine.scripts.insert(script.to_owned(), Script::ResourceD);
    }
    for (call, expected) in CALLS {
        let (text, report) =
            converted("node alpha beta\nbcast eth0\n", &format!("alpha {call}\n"), &machine, &[]);
        let mut errors = report.lines().filter(|line| line.contains("error"));
        assert!(errors.all(|line| line.contains("[[fence]]")), "{call}: {report}");
        checked(&text, "alpha");
        let resource = text.split("[[group.resource]]\n").nth(1).unwrap().split("\n\n").next().unwrap();
        assert_eq!(resource.contains("docs/mysql.md"), call.starts_with("mysql"), "{resource}");
        let lines = resource.lines().filter(|line| !line.starts_with('#'));
        let lines = lines.map(|line| line.replace([' ', '"'], ""));
        let found = lines.collect::<Vec<_>>().join(" ").replacen("type=", "", 1);
        assert_eq!(found, *expected, "{call}");
    }
}

#[test]
fn drbddisk_without_an_argument_covers_all_drbd_resources() {
    let machine = Machine { drbd: vec!["r0".to_owned(), "r1".to_owned()], ..alpha() };
    let (text, _) = converted("node alpha beta\nbcast eth0\n", "alpha drbddisk\n", &machine, &[]);
    assert_eq!(checked(&text, "alpha").groups[0].services.services.len(), 2, "{text}");
}

#[test]
fn a_service_of_two_active_nodes_runs_on_both() {
    let haresources = "alpha 192.168.1.7 httpd\nbeta 192.168.1.8 httpd mysql\n";
    let (text, report) = converted("node alpha beta\nbcast eth0\n", haresources, &alpha(), &[]);
    assert!(
        report.contains("error: `apache2.service` was left out") && report.matches("error").count() == 2,
        "{report}"
    );
    let services =
        checked(&text, "alpha").groups.iter().map(|group| group.services.services.len()).collect::<Vec<_>>();
    assert_eq!(services, [0, 1]);
}

#[test]
fn an_unsupported_setting_is_an_error_with_its_line() {
    let ha_cf = "node alpha beta\nbcast eth0\nrespawn hacluster /usr/lib/heartbeat/dopd\nquorum_server q\nfoo bar\nenv A=b\nrespawn root x\n";
    let haresources = "alpha MailTo::a::b::c\n192.168.1.7 httpd\nalpha IPaddr::here\nalpha nowhere\nalpha\n";
    let mut machine = alpha();
    machine.event_scripts.push(PathBuf::from("/etc/ha.d/rc.d/ifstat"));
    let (text, report) = converted(ha_cf, haresources, &machine, &[]);
    for words in [
        "ha.cf:3: error: `dopd` was not imported: remove `fencing`",
        "ha.cf:4: error: `quorum_server` was not imported: list a third [[node]]",
        "ha.cf:5: error: `foo` is not a heartbeat directive",
        "ha.cf:6: error: `env`",
        "ha.cf:7: error: `respawn root x`",
        "ha.cf: error: /etc/ha.d/rc.d/ifstat is not run any more",
        "haresources:1: error: `MailTo::a::b::c` was not imported",
        "haresources:2: error: the line begins with `192.168.1.7`",
        "haresources:3: error: `IPaddr::here` was not imported: `here` is not an IP address",
        "haresources: error: alpha has no unit and no script for `nowhere`",
        "haresources:5: error: the group of `alpha` has no resource",
    ] {
        assert!(report.contains(words), "{words} is not in\n{report}");
    }
    assert!(text.contains("unit = \"nowhere.service\""), "{text}");
}

#[test]
fn a_fence_device_is_never_dropped() {
    for (device, expected) in [
        (
            "stonith_host * external/ipmi B 10.0.0.3 mylogin mysecretpassword lan",
            "node = \"b\"\nagent = \"fence_ipmilan\"\nparameters = { ip = \"10.0.0.3\", username = \"mylogin\" }\nsecrets = \"/etc/xbeat/fence-b.toml\"",
        ),
        (
            "stonith_host * external/ipmi B 10.0.0.3 mylogin mysecretpassword lanplus",
            "parameters = { ip = \"10.0.0.3\", username = \"mylogin\", lanplus = true }",
        ),
        ("stonith_host * apcmaster 10.0.0.3 mylogin mysecretpassword", "node = \"a\"\nagent = \"fence_apc\""),
        ("stonith_host a baytech 10.0.0.3 mylogin mysecretpassword", "agent = \"FILL IN: the agent for"),
        ("stonith meatware /etc/ha.d/m", "agent = \"FILL IN: the agent for"),
    ] {
        let (text, report) = converted(
            &format!("node a b\nbcast eth0\n{device}\n"),
            "a 10.0.0.9/24/eth0\n",
            &Machine::default(),
            &[],
        );
        assert!(text.contains("tie_break = \"fence\"") && !text.contains("always"), "{text}");
        assert!(
            text.contains(expected) && report.contains("ha.cf:3: error: the fence device of"),
            "{report}{text}"
        );
        assert!(!report.contains("mysecretpassword") && !text.contains("mysecretpassword"), "{report}{text}");
        if !text.contains(FILL_IN) {
            checked(&text, "a");
        }
    }
}

#[test]
fn unknown_values_become_placeholders_that_check_rejects() {
    let (text, _) = converted(
        "node a b c\nucast eth0 10.0.0.2\nucast eth0 10.0.0.3\nping gateway\n",
        "a 10.0.0.100 drbddisk\n",
        &Machine::default(),
        &[],
    );
    assert_eq!(text.matches(FILL_IN).count(), 9, "{text}");
    let errors = reader::parse("xbeat.toml", &text, "a").unwrap_err().render(reader::RenderStyle::Plain);
    for words in ["the address of a on eth0", "`interface`", "the address of gateway", "`resource`"] {
        assert!(errors.contains(words), "{words} is not in\n{errors}");
    }
}

#[test]
fn addresses_of_nodes_come_from_this_machine_from_names_and_from_other_files() {
    let peers = |text: &str| text.lines().find(|line| line.starts_with("peers")).unwrap().to_owned();
    let two = |ha_cf: &str, machine: &Machine, others: &[(String, Cluster)]| {
        let (text, report) = converted(ha_cf, "alpha 192.168.1.100\n", machine, others);
        (peers(&text), report.contains("order of the lines"))
    };
    let expected = "peers = { alpha = \"192.168.1.1\", beta = \"192.168.1.2\" }";
    let one_peer = "node alpha beta\nucast eth0 192.168.1.2\n";
    let one_file = "node alpha beta\nucast eth0 192.168.1.2\nucast eth0 192.168.1.1\n";
    assert_eq!(two(one_peer, &alpha(), &[]), (expected.to_owned(), false));
    assert_eq!(two(one_file, &alpha(), &[]), (expected.to_owned(), false));
    // On another machine, the addresses come from both files, or from the order of the lines.
    let elsewhere = Machine { node: Some("alpha".to_owned()), ..Machine::default() };
    let beta = ("beta".to_owned(), read("node alpha beta\nucast eth0 192.168.1.1\n").0);
    assert_eq!(two(one_peer, &elsewhere, &[beta]), (expected.to_owned(), false));
    let in_order = "node alpha beta\nucast eth0 192.168.1.1\nucast eth0 192.168.1.2\n";
    assert_eq!(two(in_order, &Machine::default(), &[]), (expected.to_owned(), true));
    let mut named = alpha();
    let mut name = |host: &str, address: &str| {
        named.names.insert(host.to_owned(), vec![address.parse().unwrap()]);
    };
    name("gamma", "192.168.1.3");
    name("router", "192.168.1.254");
    name("backup", "192.168.1.2");
    let three = "node alpha beta gamma\nucast eth0 192.168.1.3\nucast eth0 backup\nping router backup\n";
    let (text, report) = converted(three, "alpha 192.168.1.100\n", &named, &[]);
    assert_eq!(peers(&text), expected.replace(" }", ", gamma = \"192.168.1.3\" }"));
    assert!(
        text.contains("targets = [\"192.168.1.254\"]") && report.contains("ping backup was left out"),
        "{report}{text}"
    );
    checked(&text, "gamma");
}

#[test]
fn three_nodes_decide_by_majority_and_share_their_serial_lines() {
    let ha_cf = "node a b c\nserial /dev/ttyS0 /dev/ttyS1\nmcast eth0 225.0.0.1 694 0 0\nauto_failback on\nautojoin other\n";
    let (text, _) = converted(ha_cf, "a IPv6addr::fd00::100/64/eth0\n", &Machine::default(), &[]);
    let settings = checked(&text, "a");
    assert_eq!(settings.links.len(), 2);
    assert_eq!(settings.links[1].serial().unwrap().devices[2].len(), 2);
    assert!(settings.groups[0].auto_failback);
    assert_eq!(settings.autojoin, crate::settings::Autojoin::Other);
}

#[test]
fn pacemaker_clusters_and_files_without_nodes_are_refused() {
    let refused = |text| Cluster::from_ha_cf(text, &mut diagnostics_for("ha.cf")).unwrap_err();
    for text in ["crm yes\nnode a b\n", "node a\npacemaker respawn\n", "totem {\nversion: 2\n}\n"] {
        assert_matches!(refused(text), ImportError::Pacemaker { .. }, "{text}");
    }
    assert_eq!(refused("keepalive 1\n"), ImportError::NoNode("ha.cf".to_owned()));
    read("crm off\nnode a b\n");
}

#[test]
fn lines_are_read_as_heartbeat_reads_them() {
    // A '#' ends the line even within a value, commas and blanks separate values, and the last value wins.
    let (config, _) =
        read("node a,b  c#d\nkeepalive 1 2\nudp eth3\nbcast eth0 eth3\nudpport 700\r\nnice_failback on\n");
    assert_eq!(config.nodes, ["a", "b", "c"]);
    assert_eq!(config.keepalive, Duration::from_secs(2));
    assert_eq!(
        config.media,
        ["eth3", "eth0"].map(|device| Medium::Bcast { device: device.to_owned(), port: 694 })
    );
    assert_eq!(config.auto_failback, Some(false));
    let (config, invalid_report) =
        read("node a b\ndeadtime 10 s\nkeepalive 2s\ninitdead 1m\nauto_failback legacy\n");
    assert_eq!(config.deadtime, Duration::from_secs(10), "the value before the one that is wrong");
    let invalid_report = render(invalid_report);
    for words in ["`deadtime s`", "`keepalive 2s`", "`initdead 1m`"] {
        assert!(invalid_report.contains(words), "{words} is not in\n{invalid_report}");
    }
}

#[test]
fn programs_run_as_heartbeat_ran_them() {
    let (config, _) = read(
        "node a\nfailfast root /opt/x -c 'a b' >/dev/null\nrespawn u /opt/y\nrespawn u /usr/lib/heartbeat/ipfail\n",
    );
    let shown: Vec<_> = config
        .programs
        .iter()
        .map(|program| (&*program.run, program.arguments.join("|"), program.failfast))
        .collect();
    let shell = "-c|exec /opt/x -c 'a b' >/dev/null".to_owned();
    assert_eq!(shown, [(Path::new("/bin/sh"), shell, true), (Path::new("/opt/y"), String::new(), false)]);
}

#[test]
fn times_are_parsed_as_heartbeat_does() {
    let ms = |ms| Some(Duration::from_millis(ms));
    for (text, span) in [
        ("2", ms(2000)),
        ("1.5", ms(1500)),
        (".5", ms(500)),
        ("100ms", ms(100)),
        ("250MS", ms(250)),
        ("1msxyz", ms(1)),
        ("500us", Some(Duration::from_micros(500))),
        ("2.5.5", ms(2500)),
        ("2s", None),
        ("1m", None),
        ("1h", None),
        ("-1", None),
        ("abc", None),
        ("", None),
    ] {
        assert_eq!(time(text), span, "{text}");
    }
}

#[test]
fn old_keys_are_never_shown() {
    let mut main_diagnostics = diagnostics_for("authkeys");
    authkeys(
        "# comment\nauth 2\n1 crc\n2 sha1 TopSecretWord\n3 md5 Another\nnonsense\n",
        &mut main_diagnostics,
    );
    let report = render(main_diagnostics);
    assert!(
        report.contains("authkeys: note: its keys are not imported") && report.contains("authkeys:6: error"),
        "{report}"
    );
    assert!(!report.contains("TopSecretWord") && !report.contains("Another"), "{report}");
}

proptest! {
    #[test]
    fn any_text_is_converted_or_refused(ha_cf in "\\PC{0,80}", rest in "[a-z0-9 ./:\\\\\n#,]{0,200}", resources in "[a-z0-9 ./:\\\\\n#]{0,120}") {
        let text = format!("node a b\n{rest}\n{ha_cf}\n");
        let mut main_diagnostics = diagnostics_for("ha.cf");
        let Ok(main) = Cluster::from_ha_cf(&text, &mut main_diagnostics) else { return Ok(()) };
        let mut resource_diagnostics = diagnostics_for("haresources");
        let machine = alpha();
        let lines = Line::read_all(&resources, &mut resource_diagnostics);
        let groups = groups(&lines, &main, &machine, &mut resource_diagnostics);
        let sources = Sources { main: &main, node: Some("a"), others: &[], groups: &groups, machine: &machine };
        if let Ok(text) = toml(&sources, &mut main_diagnostics) {
            // The output is always valid TOML.
            let errors = reader::parse("xbeat.toml", &text, "a").map_err(|errors| errors.render(reader::RenderStyle::Plain));
            if let Err(errors) = errors {
                prop_assert!(!errors.contains("correct the TOML"), "{errors}\n{text}");
            }
        }
    }
}

#[test]
fn directives_are_converted_only_where_they_mean_the_same() {
    for (lines, expected) in [
        ("rtprio 70", "scheduling = \"fifo\"\npriority = 70"),
        ("rtprio 5", "ha.cf:1: note: `rtprio 5` was left out"),
        ("logfile /var/log/ha-log", "file = \"/var/log/xbeat/ha-log\""),
        ("logfile /var/log/ha-log\nlogfacility local0", "ha.cf:1: note: `logfile` was left out"),
        ("logfile /var/log/ha-log\nuse_logd on", "not needed any more: use_logd, logfile"),
        ("apiauth cl_status uid=a,b gid=c\napiauth ipfail uid=d", "readers = [\"%c\", \"a\", \"b\"]"),
        (
            "ping 192.168.1.254\nrespawn hacluster /usr/lib/heartbeat/ipfail",
            "ha.cf:1: warning: xbeat fails over",
        ),
    ] {
        let (text, report) =
            converted(&format!("{lines}\nnode alpha beta\nbcast eth0"), "alpha 192.168.1.100", &alpha(), &[]);
        checked(&text, "alpha");
        assert!(text.contains(expected) || report.contains(expected), "{lines}\n{text}{report}");
    }
}
