//! The directories of deploy/profiles, which are compiled in because an installation with Cargo has no other files.

macro_rules! directory {
    ($name:literal $(, $file:literal)*) => {
        directory!(@ $name, "profile.toml", "units.toml" $(, $file)*)
    };
    (@ $name:literal $(, $file:literal)*) => {
        ($name, &[$(($file, include_str!(concat!("../../../../../deploy/profiles/", $name, "/", $file)))),*])
    };
}

/// Each profile's name, with the names and contents of its files. A profile comes after the one that it extends.
pub const ALL: &[(&str, &[(&str, &str)])] = &[
    directory!("portsip"),
    directory!(
        "kamailio",
        "settings.sh",
        "kamailio.cfg",
        "kamailio.sh",
        "ports.sh",
        "postgresql.sh",
        "redis.sh",
        "rtpengine.sh",
        "add-subscribers.sh"
    ),
    directory!("asterisk", "directories.sh", "locks.sh"),
    directory!("freepbx", "web-directories.sh", "crontab.sh"),
    directory!(
        "freeswitch",
        "switch.py",
        "check.py",
        "prepare.py",
        "recover.py",
        "recordings.py",
        "directories.py"
    ),
    directory!(
        "fusionpbx",
        "guard-jobs.sh",
        "postgresql-version.sh",
        "takeover.py",
        "web-directories.sh"
    ),
];
