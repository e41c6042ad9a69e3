//! Tests privilege separation: the database's OS user plants symlinks, FIFOs and foreign PIDs in its
//! directories, and nothing that belongs to another user may be affected.

use std::os::unix::fs::{MetadataExt as _, chown, symlink};
use std::process::Child;

use super::*;

/// A user unrelated to the database.
const OTHER_USER: &str = "daemon";

/// A data directory of the database's user, and a directory that only root can access.
struct Fixture {
    instance: Instance,
    root_only: PathBuf,
    directory: TempDir,
}

impl Fixture {
    /// Returns `None` if not running as root.
    fn new() -> Option<Self> {
        let owner = Owner::other(&user().name)?;
        let directory = tempfile::tempdir().unwrap();
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let fixture = directory.path().join("home");
        let root_only = directory.path().join("vault");
        fs::create_dir(&root_only).unwrap();
        fs::set_permissions(&root_only, fs::Permissions::from_mode(0o700)).unwrap();
        for file in ["letter", "PG_15_202209061"] {
            fs::write(root_only.join(file), "secret").unwrap();
        }
        make_home(&fixture.join("data"));
        make_home(&fixture);
        let instance = Instance { owner, ..instance(&fixture) };
        Some(Self { instance, root_only, directory })
    }

    /// Creates a file owned by the database's user.
    fn write(&self, file: &str, text: &str) {
        let file = self.instance.directory.with_file_name(file);
        make_home(file.parent().unwrap());
        fs::write(&file, text).unwrap();
        chown(&file, Some(self.instance.owner.user.as_raw()), None).unwrap();
    }

    fn link(&self, link: &str, to: &Path) {
        let link = self.instance.directory.with_file_name(link);
        make_home(link.parent().unwrap());
        symlink(to, link).unwrap();
    }

    /// Asserts that root's directory is unchanged.
    fn assert_untouched(&self) {
        let files = fs::read_dir(&self.root_only).unwrap().flatten();
        let mut names: Vec<_> = files.map(|file| file.file_name().into_string().unwrap()).collect();
        names.sort();
        assert_eq!(names, ["PG_15_202209061", "letter"]);
        for path in [self.root_only.clone(), self.root_only.join("letter")] {
            assert_eq!(fs::metadata(path).unwrap().uid(), 0);
        }
        assert_eq!(fs::read_to_string(self.root_only.join("letter")).unwrap(), "secret");
    }
}

#[test]
fn settings_are_not_written_through_a_symlink() {
    let Some(fixture) = Fixture::new() else { return };
    fixture.write("data/postgresql.conf", "include_dir 'conf.d'\n");
    fixture.link("data/conf.d", &fixture.root_only);
    let error = Settings::default().write(&fixture.instance).unwrap_err();
    assert!(error.to_string().contains("permission denied"), "{error}");
    fixture.assert_untouched();
    fs::remove_file(fixture.instance.directory.join("conf.d")).unwrap();
    assert!(Settings::default().write(&fixture.instance).unwrap());
    let written = fs::metadata(settings::file(&fixture.instance).unwrap()).unwrap();
    assert_eq!(written.uid(), fixture.instance.owner.user.as_raw());
}

#[test]
fn clone_gets_no_file_that_its_user_cannot_read() {
    let Some(fixture) = Fixture::new() else { return };
    let secret_file = fixture.root_only.join("letter");
    fixture.link("data/pg_hba.conf", &secret_file);
    fixture.write("data/pg_ident.conf", "own");
    fixture.write("data/postgresql.auto.conf", "own");
    fixture.write("data.xbeat-copy/PG_VERSION", "15");
    fixture.link("data.xbeat-copy/postgresql.auto.conf", &fixture.root_only.join("new"));
    let copy = fixture.instance.sibling("xbeat-copy");
    assert!(config_backup::restore(&fixture.instance, &copy).is_err());
    fixture.assert_untouched();
    assert!(!copy.join("pg_hba.conf").exists());
    fs::remove_file(copy.join("postgresql.auto.conf")).unwrap();
    config_backup::restore(&fixture.instance, &copy).unwrap();
    assert_eq!(fs::read_to_string(copy.join("pg_ident.conf")).unwrap(), "own");
    assert!(!copy.join("pg_hba.conf").exists());
}

#[test]
fn removing_old_data_spares_files_of_other_users() {
    let Some(fixture) = Fixture::new() else { return };
    fixture.write("data.xbeat-old/PG_VERSION", "15");
    fixture.link("data.xbeat-old/pg_wal", &fixture.root_only);
    fixture.link("data.xbeat-old/pg_tblspc/16400", &fixture.root_only);
    fixture.write("space/xbeat-a/PG_15_202209061", "");
    fixture
        .link("data.xbeat-old/pg_tblspc/16401", &fixture.instance.directory.with_file_name("space/xbeat-a"));
    directory_swap::remove_leftovers(&fixture.instance).unwrap();
    fixture.assert_untouched();
    assert!(!fixture.instance.sibling("xbeat-old").exists());
    assert!(!fixture.instance.directory.with_file_name("space/xbeat-a").exists());
}

#[test]
fn tablespace_is_created_only_where_its_user_can_write() {
    let Some(fixture) = Fixture::new() else { return };
    let error = resync::prepare_base_backup(&fixture.instance, 0, vec![fixture.root_only.clone()])
        .unwrap_err()
        .to_string();
    let remedy = format!("install -d -o {} {}", fixture.instance.owner.name, fixture.root_only.display());
    assert!(error.contains("permission denied") && error.contains(&remedy), "{error}");
    fixture.assert_untouched();
    let space = fixture.instance.directory.with_file_name("space");
    let made = resync::prepare_base_backup(&fixture.instance, 0, vec![space.clone()]).unwrap();
    assert_eq!(made.first().map(|tablespace| tablespace.target.as_path()), Some(&*space.join("xbeat-a")));
}

#[test]
fn standby_signal_replaces_a_symlink() {
    let Some(fixture) = Fixture::new() else { return };
    fixture.link("data/standby.signal", &fixture.root_only.join("letter"));
    data_directory::make_replica(&fixture.instance, &fixture.instance.directory).unwrap();
    fixture.assert_untouched();
    assert!(
        fs::symlink_metadata(fixture.instance.directory.join(data_directory::STANDBY_SIGNAL))
            .unwrap()
            .is_file()
    );
}

fn postgresql_settings(directory: &Path, user: Option<&str>) -> Postgresql {
    Postgresql {
        directory: directory.to_owned(),
        synchronous: false,
        role: "xbeat".to_owned(),
        addresses: BTreeMap::new(),
        unit: None,
        user: user.map(str::to_owned),
        port: None,
        channel_binding: None,
        stall_timeout: None,
        recovery_timeout: None,
        max_lag: None,
    }
}

/// The data directory is a symlink to a third user's directory, whose `postmaster.opts` points to programs
/// there.
#[test]
fn neither_a_link_nor_a_file_chooses_the_user_and_the_programs() {
    let Some(fixture) = Fixture::new() else { return };
    let Some(programs) = installed() else { return };
    let other_home = fixture.directory.path().join("theirs");
    fs::create_dir(&other_home).unwrap();
    fs::write(other_home.join("postgres"), "").unwrap();
    fs::write(
        other_home.join("postmaster.opts"),
        format!("{}/postgres \"-D\" \"/\"\n", other_home.display()),
    )
    .unwrap();
    let other_uid = Owner::other(OTHER_USER).unwrap().user.as_raw();
    for path in [other_home.clone(), other_home.join("postgres")] {
        chown(path, Some(other_uid), None).unwrap();
    }
    let data = fixture.instance.directory.with_file_name("linked");
    symlink(&other_home, &data).unwrap();
    let found = Instance::find(&postgresql_settings(&data, None)).unwrap();
    assert_eq!((found.owner.name, found.owner.is_guessed), (user().name, false));
    assert_eq!(found.bin_directory, programs);
    // Earlier releases ran as the owner of the directory itself.
    let found = Instance::find(&postgresql_settings(&other_home, None)).unwrap();
    assert_eq!(
        (&*found.owner.name, found.owner.is_guessed, &found.bin_directory),
        (OTHER_USER, true, &other_home),
        "a server that its user has built"
    );
    let found = Instance::find(&postgresql_settings(&other_home, Some("nobody"))).unwrap();
    assert_eq!(
        (&*found.owner.name, found.owner.is_guessed, found.bin_directory),
        ("nobody", false, programs)
    );
    for user in ["root", "nobody-else"] {
        let error = Instance::find(&postgresql_settings(&other_home, Some(user))).unwrap_err().to_string();
        assert!(error.contains(&format!("there is no user {user} for a database")), "{error}");
    }
}

/// A process with a given working directory, killed on drop.
struct Worker(Child);

impl Worker {
    fn start(directory: &Path, user: Option<&str>) -> Self {
        let mut sleep = Command::new("sleep");
        sleep.arg("1000").current_dir(directory);
        if let Some(user) = user {
            agent_kernel::account::run_as(user, &mut sleep).unwrap();
        }
        Self(sleep.spawn().unwrap())
    }

    fn is_alive(&mut self) -> bool {
        self.0.try_wait().unwrap().is_none()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test]
async fn forged_pid_file_does_not_redirect_the_stop_signal() {
    let work = async {
        if Owner::other("nobody").is_none() {
            return;
        }
        let Some(pair) = Nodes::<2>::new("guarded", false) else { return };
        let node = &pair.nodes[0];
        let server = || Server {
            instance: Instance::find(&node.settings).unwrap(),
            host: Rc::new(Host::new(Rc::default(), node.cgroup.0.child("guarded").child("server"))),
        };
        server().start().await.unwrap();
        let running = || DiskState::read(&server().instance).unwrap().postmaster;
        let process = running().unwrap().process;
        let mut worker = Worker::start(&node.settings.directory, None);
        let file = node.settings.directory.join("postmaster.pid");
        let text = fs::read_to_string(&file).unwrap();
        fs::write(&file, text.replacen(&process.to_string(), &worker.0.id().to_string(), 1)).unwrap();
        assert_eq!(running().unwrap().process, process);
        assert_eq!(
            data_directory::running_directories(&server().instance.owner)
                .iter()
                .filter(|directory| **directory == node.settings.directory)
                .count(),
            1
        );
        server().stop(server::ShutdownMode::Fast).await.unwrap();
        assert!(worker.is_alive());
        assert_eq!(running(), None);
        until(|| kill(process, None).is_err()).await;
    };
    LocalSet::new().run_until(work).await;
}

/// `xbeat check` searches for servers in other data directories.
#[test]
fn only_servers_of_the_databases_user_are_found() {
    let Some(fixture) = Fixture::new() else { return };
    let other_home = fixture.directory.path().join("theirs");
    fs::create_dir(&other_home).unwrap();
    nix::unistd::mkfifo(&other_home.join("postmaster.pid"), nix::sys::stat::Mode::all()).unwrap();
    let mut worker = Worker::start(&other_home, Some(OTHER_USER));
    assert!(!data_directory::running_directories(&fixture.instance.owner).contains(&other_home));
    assert!(worker.is_alive());
}
