//! The note that xbeat writes beside a server's data: they belong to the group, and these nodes may take over.

use std::io;
use std::path::{Path, PathBuf};

use agent_core::copies::Successors;

use super::owner::Owner;

const FILE: &str = "xbeat";
const NEWER: &str = "newer than the primary";
const ALONE: &str = "without replicas since ";
const HEADING: &str = "# Written by xbeat: these data belong to a group. On a node that follows, those of its primary replace them.\n";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Kept {
    pub(super) successors: Successors,
    pub(super) last_number: u32,
    /// For Redis: the run of the server in which it last had all data. After another start it may have read an old snapshot.
    pub(super) run: String,
    /// For MariaDB: these data were seen to have transactions that the primary had lost. Once it has used their numbers again, nobody could tell.
    pub(super) is_newer: bool,
    /// For Redis: since when no replica has received a write of this primary, in seconds since 1970.
    pub(super) alone_since: Option<u64>,
}

impl Kept {
    /// Reads the note. `None` if the data were never in the group. The main loop must not call this.
    pub(super) fn read(owner: &Owner, directory: &Path) -> io::Result<Option<Self>> {
        let text = match owner.read(&file(directory)) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let mut lines = text.lines().filter(|line| !line.starts_with('#'));
        let (successors, last_number) = Successors::parse(lines.next().unwrap_or_default());
        let run = lines.next().unwrap_or_default().to_owned();
        let remark = lines.next().unwrap_or_default();
        Ok(Some(Self {
            successors,
            last_number: Successors::last_of_earlier(last_number),
            run,
            is_newer: remark == NEWER,
            alone_since: remark.strip_prefix(ALONE).and_then(|seconds| seconds.parse().ok()),
        }))
    }

    /// Writes the note. The main loop must not call this.
    pub(super) fn write(&self, owner: &Owner, directory: &Path) -> io::Result<()> {
        let mut text = format!("{HEADING}{}\n{}\n", self.successors.to_text(self.last_number), self.run);
        if self.is_newer {
            text += NEWER;
        } else if let Some(seconds) = self.alone_since {
            text += &format!("{ALONE}{seconds}");
        }
        owner.replace(&file(directory), &text, 0o644)
    }
}

/// The path of the note.
pub(super) fn file(directory: &Path) -> PathBuf {
    directory.join(FILE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_again_and_no_number_comes_twice() {
        let (me, directory) = (Owner::me(), tempfile::tempdir().unwrap());
        assert_eq!(Kept::read(&me, directory.path()).unwrap(), None);
        let successors = Successors { edition: 3, nodes: ["beta".to_owned()].into() };
        let kept =
            Kept { successors, last_number: 8, run: "f00".to_owned(), is_newer: true, alone_since: None };
        kept.write(&me, directory.path()).unwrap();
        let read = Kept::read(&me, directory.path()).unwrap().unwrap();
        assert!(read.last_number > 8, "{read:?}");
        assert_eq!((read.successors, read.run, read.is_newer), (kept.successors, kept.run, true));
        Kept { alone_since: Some(7), ..Kept::default() }.write(&me, directory.path()).unwrap();
        assert_eq!(Kept::read(&me, directory.path()).unwrap().unwrap().alone_since, Some(7));
    }

    #[test]
    fn state_files_of_earlier_releases_are_read() {
        let read = |text: &str| {
            let directory = tempfile::tempdir().unwrap();
            std::fs::write(file(directory.path()), text).unwrap();
            Kept::read(&Owner::me(), directory.path()).unwrap().unwrap()
        };
        for name in ["redis.kept", "mariadb-primary.kept", "mariadb-replica.kept"] {
            for (release, text) in test_support::release_samples(name) {
                let (kept, lines) = (read(&text), text.lines().collect::<Vec<_>>());
                let numbers: Vec<u32> = lines[1].split(' ').map_while(|word| word.parse().ok()).collect();
                assert_eq!(
                    (kept.successors.edition, kept.run.as_str()),
                    (numbers[0], lines[2]),
                    "{name} of {release}"
                );
                assert!(kept.last_number > numbers[1] && !kept.is_newer, "{name} of {release}: {kept:?}");
            }
        }
    }

    /// The directory is what `redis.conf` says, which belongs to the server's user.
    #[test]
    fn no_note_is_written_where_the_servers_user_may_not() {
        let Some(owner) = Owner::other("nobody") else { return };
        let directory = tempfile::tempdir().unwrap();
        std::fs::set_permissions(directory.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755))
            .unwrap();
        std::fs::write(file(directory.path()), "root's").unwrap();
        let kept = Kept { run: "f00".to_owned(), ..Kept::default() };
        assert!(kept.write(&owner, directory.path()).is_err());
        assert_eq!(std::fs::read_to_string(file(directory.path())).unwrap(), "root's");
        std::os::unix::fs::chown(directory.path(), Some(owner.user.as_raw()), None).unwrap();
        kept.write(&owner, directory.path()).unwrap();
        assert_eq!(Kept::read(&owner, directory.path()).unwrap().map(|it| it.run), Some(kept.run));
    }
}
