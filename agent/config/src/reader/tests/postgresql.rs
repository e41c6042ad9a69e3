//! Tests of `type = "postgresql"`: the parsed settings and the error messages.

use crate::consistency;
use crate::reader::tests::{good, one_error, read};
use crate::services::{ChannelBinding, Postgresql, ServiceKind};
use crate::settings::Settings;

const EXAMPLE: &str = include_str!("../../../../../configs/postgresql.toml");
const DATABASE: &str =
    "[[group]]\nname = \"db\"\n[[group.resource]] # this\ntype = \"postgresql\"\ndirectory = \"/data\"\n";

/// Returns a file with two servers and a witness. `more` follows the database's resource.
fn three(more: &str) -> String {
    cluster("[[node]]\nname = \"gamma\"\nwitness = true\n", ", gamma = \"10.0.0.3\"") + DATABASE + more
}

fn cluster(node: &str, peer: &str) -> String {
    format!(
        "[cluster]\nname = \"web\"\n[[node]]\nname = \"alpha\"\n[[node]]\nname = \"beta\"\n{node}\
         [[link]]\ntype = \"ucast\"\ninterface = \"eth0\"\npeers = {{ alpha = \"10.0.0.1\", beta = \"10.0.0.2\"{peer} }}\n"
    )
}

fn database(settings: &Settings) -> &Postgresql {
    let services = settings.groups.iter().flat_map(|group| &group.services.services);
    let mut databases = services.filter_map(|service| {
        let ServiceKind::Postgresql(database) = &service.kind else { return None };
        Some(database)
    });
    databases.next().expect("a database")
}

fn addresses(text: &str) -> String {
    let settings = good(text);
    let addresses = database(&settings).addresses.iter();
    addresses.map(|(node, address)| format!("{node} {address}")).collect::<Vec<_>>().join(", ")
}

#[test]
fn the_example_file_is_complete() {
    let (settings, warnings) = read(EXAMPLE).unwrap();
    assert_eq!(warnings, []);
    let group = &settings.groups[0];
    assert!(!group.services.are_exclusive(), "each node has its own data");
    let expected = Postgresql {
        stall_timeout: None,
        recovery_timeout: None,
        max_lag: None,
        directory: "/var/lib/postgresql/15/main".into(),
        synchronous: true,
        role: "xbeat".to_owned(),
        addresses: [("alpha", "10.0.0.1"), ("beta", "10.0.0.2")]
            .map(|(node, address)| (node.to_owned(), address.to_owned()))
            .into(),
        unit: None,
        user: None,
        port: None,
        channel_binding: None,
    };
    assert_eq!(*database(&settings), expected);
}

#[test]
fn every_key_is_read() {
    let keys = "synchronous = false\nrole = \"replication-user\"\nunit = \"pg\"\nuser = \"dba\"\nexclusive = false\nport = 5433\nchannel_binding = \"require\"\n\
                addresses = { alpha = \"fd00::1\", beta = \"beta.example.com\" }\nstart = \"5min\"\nname = \"main\"\n";
    let settings = good(&three(keys));
    let Postgresql { directory, synchronous, role, unit, user, port, channel_binding, .. } =
        database(&settings);
    assert_eq!((directory.to_str(), *synchronous), (Some("/data"), false));
    assert_eq!((&role[..], unit.as_deref()), ("replication-user", Some("pg.service")));
    assert_eq!(*port, Some(5433));
    assert_eq!((user.as_deref(), *channel_binding), (Some("dba"), Some(ChannelBinding::Require)));
    assert_eq!(addresses(&three(keys)), "alpha fd00::1, beta beta.example.com");
    assert_eq!(settings.groups[0].services.services[0].name, "main");
    let slash = three("").replace("\"/data\"", "\"/srv//data/\"");
    assert_eq!(database(&good(&slash)).directory.to_str(), Some("/srv/data"));
}

#[test]
fn replication_uses_the_first_link_with_an_address_for_each_eligible_node() {
    let peers = "peers = { alpha = \"10.0.0.1\"";
    assert_eq!(addresses(&three("")), "alpha 10.0.0.1, beta 10.0.0.2");
    // The link-local addresses of a direct cable are skipped. The witness is not on it, and has no database.
    let cable = "[[link]]\ntype = \"ucast\"\ninterface = \"eth1\"\npeers = { alpha = \"fe80::1\", beta = \"fe80::2\", gamma = \"none\" }\n[[link]]\n";
    let with_direct_cable = three("").replacen("[[link]]\n", cable, 1);
    assert_eq!(addresses(&with_direct_cable), "alpha 10.0.0.1, beta 10.0.0.2");

    let broadcast = three("").replace("type = \"ucast\"", "type = \"bcast\"").replace(peers, "# ");
    one_error(
        &broadcast,
        "# this",
        "no [[link]] names an address for each of alpha, beta | add addresses = { alpha = \"10.0.0.1\", beta",
    );
    good(&(broadcast + "addresses = { alpha = \"10.0.0.1\", beta = \"10.0.0.2\" }\n"));
}

#[test]
fn a_mistake_gives_one_error() {
    for (lines, at, words) in [
        ("exclusive = true", "exclusive", "For one database on a shared disk, write type = \"systemd\""),
        ("nodes = [\"alpha\"]", "nodes", "write these nodes into the group's `prefer`"),
        ("role = \"x'; DROP\"", "role", "is not the name of a role"),
        ("role = \"\"", "role", "1 to 63 letters"),
        ("synchronous = \"on\"", "synchronous", "true or false"),
        ("recovery_timeout = \"1s\"", "1s", "needs `synchronous = true`"),
        ("max_lag = \"5s\"", "5s", "is not a size"),
        ("max_lag = 0", "max_lag", "is not a size"),
        ("max_lag = \"99999999999TB\"", "TB", "is not a size"),
        ("synchronous = true\nmax_lag = \"16MB\"", "16MB", "is for asynchronous replication"),
        ("unit = \"a/b\"", "a/b", "not the name of a unit"),
        ("user = \"root\"", "root", "as in user = \"postgres\""),
        ("user = \"\"", "user", "is empty"),
        ("resource = \"r0\"", "resource = ", "or write type = \"drbd\""),
        ("adresses = {}", "adresses", "did you mean `addresses`?"),
        ("addresses = \"10.0.0.1\"", "addresses", "a table, as in addresses = { alpha"),
        (
            "addresses = { alpha = \"10.0.0.1\" }",
            "addresses",
            "lacks node `beta` | write addresses = { alpha = \"10.0.0.1\", beta",
        ),
        (
            "addresses = { alpha = \"a\", beta = \"b\", gamma = \"c\" }",
            "addresses",
            "`gamma`, which never serves",
        ),
        (
            "addresses = { alpha = \"10.0.0.1\", beta = \"10.0.0.1\" }",
            "addresses",
            "has 10.0.0.1 for `alpha` and `beta`",
        ),
        ("addresses = { alpha = \"10.0.0.1/24\", beta = \"b\" }", "addresses", "without a length or a port"),
        (
            "addresses = { alpha = \"10.0.0.1:5432\", beta = \"b\" }",
            "addresses",
            "without a length or a port",
        ),
        ("addresses = { alpha = \"fe80::1\", beta = \"b\" }", "addresses", "is not a valid node address"),
        ("addresses = { alpha = \"127.0.0.1\", beta = \"b\" }", "addresses", "is not a valid node address"),
    ] {
        one_error(&three(lines), at, words);
    }
    for (directory, words) in [
        ("data", "not an absolute path"),
        ("/", "the root of all file systems"),
        ("/srv/../data", "has `..` in it"),
        ("/etc/postgresql/15/main", "/etc has its settings | write what `SHOW data_directory` says"),
    ] {
        let text = three("").replace("\"/data\"", &format!("\"{directory}\""));
        one_error(&text, "directory = ", words);
    }
    one_error(&three("").replace("directory", "# "), "# this", "lacks `directory`");
}

#[test]
fn synchronous_replication_needs_a_third_vote() {
    let synchronous = "synchronous = true\n";
    good(&three(synchronous));
    let two = cluster("", "") + DATABASE;
    let pair = |tie_break: &str| format!("{two}[quorum]\npolicy = \"two-node\"\ntie_break = {tie_break}\n");
    let etcd = pair("\"etcd\"\n[quorum.etcd]\nendpoints = [\"https://10.1.0.9:2379\"]");
    for text in [two.clone(), pair("\"always\""), etcd] {
        let (_, warnings) = read(&text).unwrap();
        assert_eq!(
            warnings.iter().filter(|warning| warning.message.contains("the newest data")).count(),
            1,
            "{text}"
        );
        let text = text.replace("directory =", &format!("{synchronous}directory ="));
        one_error(&text, "synchronous", "needs a third vote: when a replica fails");
        one_error(&text, "synchronous", "add a witness: a [[node]] with witness = true");
    }
}

#[test]
fn every_eligible_node_has_a_replica() {
    let five = "[[node]]\nname = \"gamma\"\n[[node]]\nname = \"delta\"\n[[node]]\nname = \"omega\"\n";
    let peers = ", gamma = \"10.0.0.3\", delta = \"10.0.0.4\", omega = \"10.0.0.5\"";
    let text = cluster(five, peers) + DATABASE;
    assert!(addresses(&text).ends_with("delta 10.0.0.4, gamma 10.0.0.3, omega 10.0.0.5"));
    let three = text.replace("\"db\"", "\"db\"\nprefer = [\"alpha\", \"beta\", \"gamma\"]");
    assert_eq!(addresses(&three), "alpha 10.0.0.1, beta 10.0.0.2, gamma 10.0.0.3", "the others only vote");
}

#[test]
fn a_group_has_one_database_and_no_exclusive_service() {
    let second = "[[group.resource]] # second\ntype = \"postgresql\"\ndirectory = \"/other\"\n";
    one_error(&three(second), "# second", "give each database a [[group]] of its own");
    let elsewhere = format!("[[group]]\nname = \"other\"\n{second}");
    good(&three(&elsewhere));
    one_error(
        &three(&elsewhere.replace("/other", "/data")),
        "# second",
        "data directory /data is listed twice",
    );
    let disk = "[[group.resource]] # second\ntype = \"drbd\"\nresource = \"r0\"\n";
    one_error(
        &three(disk),
        "# second",
        "`r0` is exclusive, and `postgresql` runs on every node of the group | give it a group",
    );
    good(&three(&format!("[[group]]\nname = \"other\"\n{disk}")));
    good(&three("[[group.resource]]\ntype = \"systemd\"\nunit = \"pgbouncer\"\n"));
}

/// Two pairs in one cluster may have the same directories.
#[test]
fn services_on_other_nodes_do_not_conflict() {
    let nodes = "[[node]]\nname = \"gamma\"\n[[node]]\nname = \"delta\"\n[[node]]\nname = \"omega\"\nwitness = true\n";
    let peers = ", gamma = \"10.0.0.3\", delta = \"10.0.0.4\", omega = \"10.0.0.5\"";
    let pair = |name: &str, nodes: &str| DATABASE.replace("\"db\"", &format!("\"{name}\"\nprefer = {nodes}"));
    let first = cluster(nodes, peers) + &pair("a", "[\"alpha\", \"beta\"]");
    good(&(first.clone() + &pair("b", "[\"gamma\", \"delta\"]")));
    let errors = read(&(first + &pair("b", "[\"beta\", \"delta\"]"))).unwrap_err();
    assert_eq!(errors.len(), 1, "{errors:#?}");
}

#[test]
fn conflicting_services_and_file_systems_are_rejected() {
    let debian = "/var/lib/postgresql/15/main";
    let unit = |unit: &str| format!("type = \"systemd\"\nunit = \"{unit}\"");
    let disk =
        |directory: &str| format!("type = \"filesystem\"\ndevice = \"/dev/x\"\ndirectory = \"{directory}\"");
    let agent = |parameters: &str| {
        format!("type = \"ocf\"\nagent = \"heartbeat:pgsql\"\nparameters = {{ {parameters} }}")
    };
    for (directory, other, words) in [
        (debian, unit("postgresql@15-main"), Some("is the server in /var/lib/postgresql/15/main")),
        (debian, unit("postgresql"), Some("is the server in")),
        (debian, unit("postgresql@15-other"), None),
        (debian, unit("postgresql-exporter"), None),
        ("/var/lib/pgsql/data", unit("postgresql"), Some("is the server in")),
        ("/var/lib/pgsql/16/data", unit("postgresql-16"), Some("is the server in")),
        ("/var/lib/pgsql/16/data", unit("postgresql"), None),
        ("/srv/pg", unit("postgresql"), None),
        (debian, "type = \"lsb\"\nservice = \"postgresql\"".to_owned(), Some("starts the server in")),
        (debian, agent(&format!("pgdata = \"{debian}\"")), Some("this agent runs the server")),
        (debian, agent("pgport = 5433"), None),
        ("/var/lib/pgsql/data", agent("pgport = 5433"), Some("this agent runs the server")),
        (debian, disk("/var/lib/postgresql"), Some("mount it on every node by /etc/fstab")),
        (debian, disk("/var/lib/postgresql/15/main/pg_wal"), Some("each node needs its data")),
        (debian, disk("/var/lib/mysql"), None),
    ] {
        let text = three(&format!("[[group]]\nname = \"other\"\n[[group.resource]] # second\n{other}\n"));
        let text = text.replace("\"/data\"", &format!("\"{directory}\""));
        match words {
            Some(words) => one_error(&text, "# second", words),
            None => drop(good(&text)),
        }
    }
    let named = "unit = \"db\"\n[[group]]\nname = \"other\"\n[[group.resource]] # second\ntype = \"systemd\"\nunit = \"db\"\n";
    one_error(&three(named), "# second", "db.service is the server in /data");
    let address = "[[group.resource]]\naddress = \"10.0.0.100/24\"\ninterface = \"eth0\"\n";
    let moving = format!("addresses = {{ alpha = \"10.0.0.1\", beta = \"10.0.0.100\" }}\n{address}");
    one_error(&three(&moving), "# this", "10.0.0.100 in `addresses` is a virtual IP");
}

#[test]
fn the_file_is_the_same_for_all_nodes() {
    let items = |text: &str, node: &str| consistency::items(&crate::parse("f", text, node).unwrap().0);
    let text = three("");
    assert_eq!(items(&text, "alpha"), items(&text, "beta"));
    assert_eq!(items(&text, "alpha"), items(&text, "gamma"));
    for other in ["synchronous = true\n", "role = \"other\"\n", "unit = \"pg\"\n", "user = \"dba\"\n"] {
        assert_ne!(items(&text, "alpha"), items(&three(other), "alpha"), "{other}");
    }
    assert_eq!(items(&text, "alpha"), items(&three("start = \"5min\"\n"), "alpha"), "times may differ");
}
