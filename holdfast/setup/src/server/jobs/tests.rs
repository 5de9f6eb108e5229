//! Follows the jobs of a server in a temporary directory through a migration and `holdfast leave`.

use std::cell::RefCell;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use holdfast_proto::software::{Entry, Tree};

use super::copies::Arrival;
use super::*;

const MIRROR: &str = "rsync -a --delete /var/spool/pbx/ /srv/mirror/";
const ROOT_TABLE: &str = "var/spool/cron/crontabs/root";

struct Site {
    server: Server,
    /// Each file with its first contents.
    files: Vec<(&'static str, Vec<u8>)>,
    _top: tempfile::TempDir,
}

impl Site {
    fn new() -> Self {
        let top = tempfile::tempdir().unwrap();
        let table = format!("MAILTO=ops\n@daily uptime\n15 3 * * * {MIRROR} && echo done\n@reboot {MIRROR}\n");
        let service = format!("[Service]\nExecStart=/usr/bin/{MIRROR}\n");
        let files: Vec<(_, Vec<u8>)> = vec![
            (ROOT_TABLE, [table.as_bytes(), b"# Latin-1: \xe9\n"].concat()),
            ("var/spool/cron/crontabs/asterisk", format!("@daily {MIRROR}\n").into()),
            ("etc/cron.d/backup", "@daily root restic backup -x /\n".into()),
            ("etc/cron.daily/mirror", format!("#!/bin/sh\n{MIRROR}\n").into()),
            ("etc/systemd/system/mirror.timer", "[Timer]\nUnit=copy.service\n".into()),
            ("etc/systemd/system/timers.target.wants/mirror.timer", Vec::new()),
            ("etc/systemd/system/copy.service", service.into()),
        ];
        for (name, contents) in &files {
            let path = top.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, contents).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).unwrap();
        }
        let server = Server {
            disk: Disk::new(top.path().to_owned(), vec!["/var/spool/pbx".into()]),
            of_profile: vec![top.path().join("var/spool/cron/crontabs/asterisk")],
            services: Vec::new(),
        };
        Self {
            server,
            files,
            _top: top,
        }
    }

    /// Returns a site without jobs, whose replicated directory is TOP/spool/pbx.
    fn empty() -> Self {
        let top = tempfile::tempdir().unwrap();
        let root = top.path().canonicalize().unwrap();
        fs::create_dir_all(root.join("spool/pbx")).unwrap();
        fs::create_dir(root.join("etc")).unwrap();
        fs::write(
            root.join("etc/passwd"),
            format!("root:x:0:0::{}/root:\n", root.display()),
        )
        .unwrap();
        let replicated = vec![root.join("spool/pbx"), "/var/lib/postgresql/15/main".into()];
        let server = Server {
            disk: Disk::new(root, replicated),
            of_profile: Vec::new(),
            services: Vec::new(),
        };
        Self {
            server,
            files: Vec::new(),
            _top: top,
        }
    }

    /// Replaces DATA with the replicated directory of `empty`, and TOP with the root directory.
    fn fill(&self, text: &str) -> String {
        let text = text.replace("DATA", "TOP/spool/pbx");
        text.replace("TOP", self.server.disk.root.to_str().unwrap())
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.server.disk.root.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, self.fill(text)).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).unwrap();
    }

    /// Checks the fate of the only job, and what follows from it.
    fn assert_fate(&self, fate: Fate, case: &str) {
        let plan = self.server.plan(&[]);
        let found = Vec::from_iter(plan.verdicts.iter().map(|verdict| verdict.fate));
        assert_eq!(
            found,
            [fate],
            "{case}: {:?}",
            plan.verdicts.first().map(ToString::to_string)
        );
        let asks = [Fate::Local, Fate::Unguardable, Fate::Doubtful].contains(&fate);
        assert_eq!(plan.verdicts[0].needs_answer, asks, "{case}");
        assert_eq!(
            !plan.edits.is_empty(),
            [Fate::Shared, Fate::Local].contains(&fate),
            "{case}"
        );
        for edit in &plan.edits {
            files::rewrite(&edit.file, &edit.after).unwrap();
        }
        if !plan.edits.is_empty() {
            let again = self.server.plan(&[]);
            assert!(again.edits.is_empty() && !again.verdicts[0].needs_answer, "{case}");
            let copies = self.server.guarded();
            let is_copied = !copies.tables.is_empty() || !copies.timers.is_empty();
            assert_eq!(is_copied, fate == Fate::Shared, "{case}");
        }
    }

    fn changed(&self) -> Vec<&str> {
        let is_changed =
            |(name, first): &&(&str, Vec<u8>)| fs::read(self.server.disk.root.join(name)).unwrap() != *first;
        self.files.iter().filter(is_changed).map(|(name, _)| *name).collect()
    }
}

#[test]
fn a_migration_guards_the_jobs_that_it_lists_and_can_be_undone() {
    let site = Site::new();
    let plan = site.server.plan(&[]);
    let names = |fate| {
        let verdicts = plan.verdicts.iter().filter(|verdict| verdict.fate == fate);
        let all = Vec::from_iter(verdicts.map(ToString::to_string)).join("; ");
        all.replace(site.server.disk.root.to_str().unwrap(), "")
    };
    assert_eq!(
        names(Fate::Shared),
        format!("/{ROOT_TABLE}, line 3; /etc/cron.daily/mirror; mirror.timer")
    );
    assert!(names(Fate::Unguardable).contains("root, line 4: no node is active"));
    assert_eq!(names(Fate::Backup), "/etc/cron.d/backup, line 1");
    assert_eq!(names(Fate::Unrelated), format!("/{ROOT_TABLE}, line 2"));

    for _ in 0..2 {
        plan.apply().unwrap();
    }
    let edited = [ROOT_TABLE, "etc/cron.daily/mirror", "etc/systemd/system/copy.service"];
    assert_eq!(site.changed(), edited);
    assert!(site.server.plan(&[]).edits.is_empty());
    plan.undo().unwrap();
    assert!(site.changed().is_empty());

    fs::write(site.server.disk.root.join(ROOT_TABLE), "@daily new\n").unwrap();
    assert!(plan.apply().is_err());
    plan.undo().unwrap();
    assert_eq!(site.changed(), [ROOT_TABLE]);
}

#[test]
fn another_server_gets_only_the_guarded_jobs_that_it_lacks() {
    let site = Site::new();
    site.server.plan(&[]).apply().unwrap();
    let guarded = site.server.guarded();
    let [(name, table)] = Vec::from_iter(guarded.tables).try_into().unwrap();
    assert_eq!(name, "holdfast-user-root");
    assert_eq!(
        table,
        format!(
            "MAILTO=ops\n15 3 * * * root /usr/bin/holdfast if-active --shell || exit $(($? - 1)); {MIRROR} && echo done\n"
        )
    );
    assert_eq!(guarded.files.len(), 3);
    assert_eq!(guarded.timers, ["mirror.timer".to_owned()].into());

    let clone = Site::new();
    assert_eq!(clone.server.select(&name, &table, &mut Arrival::default()), None);
    fs::remove_file(clone.server.disk.root.join(ROOT_TABLE)).unwrap();
    assert_eq!(clone.server.select(&name, &table, &mut Arrival::default()), Some(table));
}

#[test]
fn after_leaving_the_jobs_run_as_before_and_only_where_the_pbx_is() {
    for left in [Left::WithPbx, Left::AsStandby] {
        let site = Site::new();
        site.server.plan(&[]).apply().unwrap();
        let disabled = RefCell::new(Vec::new());
        for _ in 0..2 {
            let disable = |timer: &str| {
                disabled.borrow_mut().push(timer.to_owned());
                Ok(())
            };
            site.server.release(left, disable).unwrap();
        }
        let runs_script = files::is_executable(&site.server.disk.root.join("etc/cron.daily/mirror"));
        if left == Left::WithPbx {
            assert!(site.changed().is_empty() && runs_script && disabled.borrow().is_empty());
        } else {
            assert!(site.changed() == [ROOT_TABLE] && !runs_script && *disabled.borrow() == ["mirror.timer"]);
            let table = files::read(&site.server.disk.root.join(ROOT_TABLE)).unwrap();
            assert!(table.contains(&format!(
                "\n@daily uptime\n# The PBX has left this server: 15 3 * * * {MIRROR}"
            )));
        }
    }
}

#[test]
fn a_cron_job_is_followed_to_the_data_or_needs_an_answer() {
    use Fate::*;
    let site = Site::empty();
    for (name, text) in [
        ("bin/by-path", "#!/bin/sh\nrsync -a --delete DATA/ nas:\n"),
        ("root/bin/x", "#!/bin/sh\nrsync -a --delete DATA/ nas:\n"),
        ("opt/cd", "#!/bin/sh\ncd TOP/spool\nrsync -a --delete pbx/ nas:\n"),
        ("opt/settings", "FROM=\"DATA\"\nHOW=\"-a --delete\"\n"),
        (
            "opt/own",
            "#!/bin/sh\n. \"$(dirname \"$0\")/settings\"\nrsync $HOW $FROM/ nas:\n",
        ),
        ("opt/ends", "#!/bin/sh\nrsync --delete \"$1\" \"$2\"\n"),
        ("opt/loop", "#!/bin/sh\necho $0\nTOP/opt/loop\n"),
        ("opt/python", "#!/usr/bin/python3\nshutil.copytree('DATA', a / b)\n"),
        ("opt/binary", "\0"),
    ] {
        site.write(name, text);
    }
    let root = &site.server.disk.root;
    std::os::unix::fs::symlink(root.join("spool/pbx"), root.join("link")).unwrap();
    for (command, fate) in [
        ("rsync --delete $SOURCE/ nas: >/dev/null 2>&1", Shared),
        ("by-path", Shared),
        ("flock -n /run/x nice by-path", Shared),
        ("~/bin/x", Shared),
        ("$HOME/bin/x", Shared),
        ("bin/x", Shared),
        ("cd TOP/opt && ./cd", Shared),
        ("su pbx -c 'cd TOP/opt; sh own'", Shared),
        ("TOP/opt/own", Shared),
        ("rsync --delete TOP/link/ nas:", Shared),
        ("TOP/opt/ends DATA/ nas:", Shared),
        ("TOP/opt/python", Shared),
        ("x=$(/usr/bin/pg_dump pbx)", Shared),
        ("holdfast if-active && rsync --delete DATA/ nas:", Shared),
        ("holdfast if-active tar c /srv >/mnt/nas/all", Shared),
        ("rsync --delete /mnt/nas/ DATA/ >/tmp/log", Local),
        ("A=/mnt/nas; rsync --delete $A/ $SOURCE/", Local),
        ("TOP/opt/ends /mnt/nas/ DATA/", Local),
        ("cd DATA && rsync --delete nas: . -e ssh", Local),
        ("rsync --delete DATA/ $(cat /etc/target)/", Local),
        (". $(ls)/settings; ls DATA", Local),
        ("sudo -b rsync --delete DATA/ nas:", Local),
        ("rsync -a --delete TOP/* nas:", Local),
        ("tar c / DATA", Local),
        ("su - pbx -c 'ls DATA &'", Local),
        ("/mnt/nas/job DATA", Local),
        ("cd ~nobody && rsync --delete . nas:", Doubtful),
        ("rclone sync /home nas:", Doubtful),
        ("TOP/opt/binary", Doubtful),
        ("cd $(ls) && ./x", Doubtful),
        ("$PROGRAM", Doubtful),
        ("restic backup -x --exclude=DATA/tmp /", Backup),
        ("TOP/opt/loop", Unrelated),
        ("echo by-path | sed 's|/a|/b|' | zcat", Unrelated),
        ("mysqldump pbx; ls DATA2 # DATA", Unrelated),
    ] {
        site.write(
            ROOT_TABLE,
            &format!("PATH=TOP/bin:/usr/bin\nSOURCE=DATA\n@daily {command}\n"),
        );
        site.assert_fate(fate, command);
    }
}

#[test]
fn a_timer_is_found_in_every_directory_of_units() {
    let mirror = "ExecStart=/usr/bin/rsync --delete DATA/ nas:";
    for (directory, settings, fate) in [
        ("usr/local/lib", mirror.to_owned(), Fate::Shared),
        ("lib", mirror.to_owned(), Fate::Shared),
        (
            "etc",
            "ExecStart=rsync --delete ${A}/pbx nas:\nEnvironment=\"A=TOP/spool\"".into(),
            Fate::Shared,
        ),
        (
            "etc",
            "WorkingDirectory=TOP/spool\nExecStart=-tar c pbx".into(),
            Fate::Shared,
        ),
        (
            "etc",
            format!("ExecCondition=holdfast if-active\n{mirror}"),
            Fate::Shared,
        ),
        (
            "etc",
            format!("StandardOutput=truncate:/x\n{mirror}"),
            Fate::Unguardable,
        ),
        (
            "etc",
            format!("SystemCallFilter=@file-system\n{mirror}"),
            Fate::Unguardable,
        ),
    ] {
        let site = Site::empty();
        site.write("etc/systemd/system/timers.target.wants/x.timer", "");
        site.write(&format!("{directory}/systemd/system/x.timer"), "[Timer]\n");
        site.write(
            &format!("{directory}/systemd/system/x.service"),
            &format!("[Service]\n{settings}\n"),
        );
        site.assert_fate(fate, &settings);
    }
}

#[test]
fn a_doubtful_job_is_guarded_here_once_the_operator_confirms_it() {
    let site = Site::empty();
    site.write(ROOT_TABLE, "@daily rsync --delete $(cat /etc/source) nas:\n");
    let name = site.server.plan(&[]).verdicts.remove(0).name;
    let plan = site.server.plan(&[name]);
    assert_eq!(plan.verdicts[0].fate, Fate::Local);
    plan.apply().unwrap();
    assert!(text::has_lasting_guard(&plan.edits[0].after) && site.server.guarded().tables.is_empty());
}

#[test]
fn a_script_that_escapes_its_job_has_a_guard_of_its_own_until_the_server_leaves() {
    let site = Site::empty();
    let script = "#!/bin/sh\nrsync --delete DATA/ nas:\n";
    site.write("opt/job", script);
    site.write(
        ROOT_TABLE,
        "@daily sudo -b TOP/opt/job\n@daily systemd-run TOP/opt/job\n",
    );
    let present = || files::read(&site.server.disk.root.join("opt/job")).unwrap();
    let plan = site.server.plan(&[]);
    plan.apply().unwrap();
    assert!(text::has_lasting_guard(&present()) && site.server.plan(&[]).edits.is_empty());
    plan.undo().unwrap();
    assert_eq!(present(), site.fill(script));
    plan.apply().unwrap();
    site.server.release(Left::WithPbx, |_| Ok(())).unwrap();
    assert_eq!(present(), site.fill(script));
}

#[test]
fn what_cron_ignores_and_debians_own_lines_are_no_jobs() {
    let site = Site::empty();
    site.write("etc/cron.d/old.disabled", "@reboot root ls DATA\n");
    site.write("etc/cron.daily/old.dpkg-old", "#!/bin/sh\nls DATA\n");
    site.write(
        "etc/crontab",
        "25 6 * * * root test -x /usr/sbin/anacron || { cd / && run-parts --report /etc/cron.daily; }\n",
    );
    assert!(site.server.plan(&[]).verdicts.is_empty());
}

#[test]
fn a_job_is_not_scheduled_where_one_of_its_files_is_missing_or_unsafe() {
    let job = "holdfast if-active -- TOP/opt/job";
    for (settings, is_installed) in [(Some("TO=nas:\n"), true), (Some("\n"), false), (None, false)] {
        let site = Site::empty();
        let tree = |name: &str, text: &str| Tree {
            path: site.fill(&format!("TOP/{name}")),
            entries: vec![Entry {
                contents: files::encode(&site.fill(text)),
                ..Entry::default()
            }],
            ..Tree::default()
        };
        let command = if settings.is_some() { "rsync --delete" } else { "cp -r" };
        let trees = [
            tree("etc/cron.d/holdfast-x", &format!("@daily root {job}\n")),
            tree("etc/cron.daily/x", &format!("#!/bin/sh\n{job}\n")),
            tree("etc/systemd/system/x.service", &format!("ExecStart={job}\n")),
            tree("etc/systemd/system/x.timer", "[Timer]\n"),
            tree(
                "opt/job",
                &format!("#!/bin/sh\n. TOP/opt/settings\n{command} DATA/ $TO/\n"),
            ),
            tree("opt/settings", settings.unwrap_or_default()),
            Tree {
                key: "x.timer".to_owned(),
                ..Tree::default()
            },
        ];
        let mut arrival = Arrival::default();
        let timers = site.server.receive(&trees, &mut arrival, |tree| {
            ensure!(!tree.entries[0].contents.is_empty(), "the disk is full");
            site.write(&tree.path, &files::decode(&tree.entries[0].contents));
            Ok(true)
        });
        let exists = |tree: &Tree| Path::new(&tree.path).exists();
        let scheduled = [exists(&trees[0]), exists(&trees[1]), !timers.is_empty()];
        assert_eq!(scheduled, [is_installed; 3], "{settings:?}");
        assert_eq!(arrival.notes.is_empty(), is_installed);
        if settings.is_some() {
            let parts = site.server.parts();
            let has_line = parts.iter().any(|part| part.name == "root's cron job at `@daily`");
            assert_eq!(has_line, is_installed);
        }
    }
}

#[test]
fn a_packages_cron_file_is_the_sites_once_it_is_edited() {
    const FILE: &str = "etc/cron.d/snap";
    let edited = "@daily root rsync --delete DATA/ nas:\n";
    for (text, left) in [
        ("@daily root true\n", None),
        (edited, Some(Left::WithPbx)),
        (edited, Some(Left::AsStandby)),
    ] {
        let site = Site::empty();
        site.write("var/lib/dpkg/info/snap.list", &format!("/{FILE}\n"));
        site.write(
            "var/lib/dpkg/status",
            &format!(
                "Package: snap\nStatus: install ok installed\nVersion: 1\nArchitecture: all\nMaintainer: x\n\
                 Description: x\nConffiles:\n /{FILE} d227dc34973e16a6f3b4a60a6390aad4\n"
            ),
        );
        site.write(FILE, text);
        let Some(left) = left else {
            assert!(site.server.plan(&[]).verdicts.is_empty());
            continue;
        };
        site.assert_fate(Fate::Shared, text);
        assert!(site.server.guarded().tables.contains_key("holdfast-snap"));
        site.server.release(left, |_| Ok(())).unwrap();
        let after = files::read(&site.server.disk.root.join(FILE)).unwrap();
        assert!(after.ends_with(&site.fill(edited)));
        assert_eq!(after.starts_with('#'), left == Left::AsStandby);
    }
}

#[test]
fn a_users_own_timer_that_uses_the_data_needs_an_answer() {
    for (directory, command, fate) in [
        ("root/.config", "rsync --delete DATA/ nas:", Fate::Unguardable),
        ("root/.local/share", "%h/job", Fate::Unguardable),
        ("root/.config", "/bin/sh job", Fate::Unguardable),
        ("root/.config", "uptime", Fate::Unrelated),
        ("etc", "ls DATA", Fate::Unguardable),
        ("etc", "%h/job", Fate::Doubtful),
    ] {
        let site = Site::empty();
        site.write("root/job", "#!/bin/sh\nls DATA\n");
        site.write(&format!("{directory}/systemd/user/x.timer"), "[Timer]\n");
        site.write(
            &format!("{directory}/systemd/user/x.service"),
            &format!("[Service]\nExecStart={command}\n"),
        );
        site.assert_fate(fate, command);
    }
}

#[test]
fn a_copied_job_has_the_parts_of_its_original_until_one_changes() {
    let mut site = Site::empty();
    site.write("opt/job", "#!/bin/sh\ncat DATA/calls\n");
    site.write(ROOT_TABLE, "15  3 * * * TOP/opt/job\n");
    assert!(site.server.parts().is_empty());
    site.server.plan(&[]).apply().unwrap();
    site.server.disk.avoid_own_mounts();
    let original = site.server.parts();
    for name in ["root's cron job at `15 3 * * *`", "TOP/opt/job", "the program cat"] {
        assert!(original.iter().any(|part| part.name == site.fill(name)), "{original:?}");
    }

    let (name, copy) = site.server.guarded().tables.pop_first().unwrap();
    site.write(ROOT_TABLE, "");
    site.write(&format!("etc/cron.d/{name}"), &copy);
    assert_eq!(site.server.parts(), original);
    // The digest is short, so this text has no temporary path that could make two of them equal by chance.
    site.write("opt/job", "#!/bin/sh\ncat /etc/hostname\n");
    let changed = site.server.parts();
    site.write("opt/job", "#!/bin/sh\ncat /etc/hosts\n");
    assert_eq!(changed.difference(&site.server.parts()).count(), 1);
}
