//! Tests of `type = "mariadb"`: the parsed settings and the error messages.

use crate::reader::tests::{good, one_error};
use crate::services::{Dialect, Mariadb, ServiceKind};

const CLUSTER: &str = "\
[cluster]
name = \"shop\"
[[node]]
name = \"alpha\"
[[node]]
name = \"beta\"
[[node]]
name = \"gamma\"
[[link]]
type = \"ucast\"
interface = \"eth0\"
peers = { alpha = \"10.0.0.1\", beta = \"10.0.0.2\", gamma = \"10.0.0.3\" }
[[group]]
name = \"db\"
";
const TWO: &str = "prefer = [\"alpha\", \"beta\"]\n";
const MARIADB: &str = "[[group.resource]] # this\ntype = \"mariadb\"\n";

#[test]
fn defaults_apply_and_every_key_is_parsed() {
    let read = |more: &str| {
        let settings = good(&format!("{CLUSTER}{TWO}{MARIADB}{more}"));
        let ServiceKind::Mariadb(mariadb) = &settings.groups[0].services.services[0].kind else {
            panic!("no MariaDB")
        };
        mariadb.clone()
    };
    let address = |node: &str, address: &str| (node.to_owned(), address.to_owned());
    let expected = Mariadb {
        stall_timeout: None,
        recovery_timeout: None,
        max_lag: None,
        dialect: Dialect::Mariadb,
        directory: "/var/lib/mysql".into(),
        synchronous: false,
        addresses: [address("alpha", "10.0.0.1"), address("beta", "10.0.0.2")].into(),
        unit: "mariadb.service".to_owned(),
        user: None,
        copy_port: None,
    };
    assert_eq!(read(""), expected);
    let keys = "directory = \"/srv/db/\"\nsynchronous = true\nunit = \"mariadb@shop\"\nuser = \"dba\"\n\
                copy_port = 4568\naddresses = { alpha = \"10.1.0.1\", beta = \"10.1.0.2\" }\n";
    let expected = Mariadb {
        stall_timeout: None,
        recovery_timeout: None,
        max_lag: None,
        dialect: Dialect::Mariadb,
        directory: "/srv/db".into(),
        synchronous: true,
        addresses: [address("alpha", "10.1.0.1"), address("beta", "10.1.0.2")].into(),
        unit: "mariadb@shop.service".to_owned(),
        user: Some("dba".to_owned()),
        copy_port: Some(4568),
    };
    assert_eq!(read(keys), expected);
}

#[test]
fn mysql_has_its_own_unit_and_name() {
    let mysql = MARIADB.replace("mariadb", "mysql");
    let settings = good(&format!("{CLUSTER}{TWO}{mysql}"));
    let service = &settings.groups[0].services.services[0];
    let ServiceKind::Mariadb(database) = &service.kind else { panic!("no MySQL") };
    assert_eq!(
        (&*service.name, database.dialect, &*database.unit),
        ("mysql", Dialect::Mysql, "mysql.service")
    );
    one_error(&format!("{CLUSTER}{mysql}"), "# this", "may serve this MySQL");
}

#[test]
fn a_mistake_gives_one_error() {
    let three = format!("{CLUSTER}{MARIADB}");
    one_error(&three, "# this", "supports only two instances");
    let error = |more: &str, at, words| one_error(&format!("{CLUSTER}{TWO}{MARIADB}{more}"), at, words);
    error(
        "directory = \"/etc/mysql\"\n",
        "/etc/mysql",
        "/etc has its settings | write what `SELECT @@datadir` says",
    );
    error("exclusive = true\n", "exclusive", "MariaDB runs on every node of the group");
    error("user = \"root\"\n", "root", "no database may run as root");
}
