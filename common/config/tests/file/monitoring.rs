//! The sections `[web]` and `[alerts]`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use crate::directory::Directory;
use holdfast_config::load_without_keys;
use holdfast_config::monitoring::{self, MinSeverity, Monitoring};

fn load(directory: &Directory, sections: &str) -> Result<Monitoring, String> {
    let before = fs::read_to_string(directory.config()).unwrap();
    directory.write(&format!("{before}\n{sections}"));
    let loaded = load_without_keys(&directory.config()).map(|config| monitoring::load(&config).unwrap());
    directory.write(&before);
    loaded.map_err(|error| error.to_string())
}

#[test]
fn by_default_nothing_listens_and_nothing_is_sent() {
    let directory = Directory::good();
    for sections in ["", "[web]\n[alerts]"] {
        let Monitoring { web, alerts } = load(&directory, sections).unwrap();
        assert!(!alerts.has_receiver());
        assert_eq!((web, alerts.command, alerts.webhook), (None, None, None));
    }
}

#[test]
fn each_kind_of_receiver_is_enough_alone() {
    let directory = Directory::good();
    for key in [
        "command = ['/bin/true']",
        "webhook = 'https://host.test/'",
        "more_webhooks = ['https://host.test/']",
    ] {
        let alerts = load(&directory, &format!("[alerts]\n{key}")).unwrap().alerts;
        assert!(alerts.has_receiver(), "{key}");
    }
}

#[test]
fn init_listens_on_loopback() {
    let directory = Directory::good();
    directory.write(&monitoring::render_initial(
        &load_without_keys(&directory.config()).unwrap(),
    ));
    let web = load(&directory, "").unwrap().web.unwrap();
    assert_eq!(web.listen.to_string(), "127.0.0.1:7402");
}

#[test]
fn any_other_address_requires_tls_and_a_secret() {
    let directory = Directory::good();
    let (tls, token) = ("cert = 'node.pem'\nkey = 'node.key'\n", "token_file = 'token'\n");
    for listen in ["0.0.0.0:7402", "[::]:7402", "10.0.0.131:443", "[::ffff:10.0.0.131]:443"] {
        for keys in ["", tls, token, "password_file = 'password'"] {
            let refused = load(&directory, &format!("[web]\nlisten = '{listen}'\n{keys}")).unwrap_err();
            assert!(refused.contains("requires TLS and a token or password"), "{refused}");
        }
        load(&directory, &format!("[web]\nlisten = '{listen}'\n{tls}{token}")).unwrap();
    }
    for listen in ["127.0.0.2:80", "[::1]:7402"] {
        load(&directory, &format!("[web]\nlisten = '{listen}'")).unwrap();
    }
}

#[test]
fn a_secret_is_one_line_in_a_private_file() {
    let directory = Directory::good();
    let sections = "[web]\nlisten = '0.0.0.0:7402'\ncert = 'node.pem'\nkey = 'node.key'\ntoken_file = 'token'";
    let web = load(&directory, sections).unwrap().web.unwrap();
    let with = |text: &str, mode| {
        fs::write(directory.path("token"), text).unwrap();
        fs::set_permissions(directory.path("token"), Permissions::from_mode(mode)).unwrap();
        web.credentials()
    };
    let credentials = with("\u{feff}hunter2\r\n", 0o640).unwrap();
    assert!(matches!(&credentials.access, monitoring::Access::Configured(all) if all[0].expose() == "hunter2"));
    assert!(credentials.tls.is_some() && !format!("{:?}", credentials.access).contains("hunter2"));
    for (text, mode) in [("hunter2", 0o644), (" \n", 0o600), ("hunter2\nhunter2", 0o600)] {
        let refused = with(text, mode).unwrap_err().to_string();
        assert!(refused.contains("web.token_file") && !refused.contains("hunter2"));
    }
}

#[test]
fn errors_name_the_key_and_never_quote_the_webhook() {
    let directory = Directory::good();
    for (sections, key) in [
        ("[web]\nlisten = 'localhost:7402'", "web.listen"),
        ("[web]\nlisten = '127.0.0.1:0'", "web.listen"),
        ("[web]\nlisten = '127.0.0.1:7402'\ncert = 'node.pem'", "web.key"),
        ("[alerts]\nmin_severity = 'loud'", "alerts.min_severity"),
        ("[alerts]\ncommand = ['mail']", "alerts.command"),
        ("[alerts]\ncommand = []", "alerts.command"),
        ("[alerts]\nattempts = 0", "alerts.attempts"),
        ("[alerts]\nwebhook = 'ftp://host.test/hunter2'", "alerts.webhook"),
        ("[alerts]\nwebhook = 'https://me:hunter2@host.test/'", "alerts.webhook"),
        (
            "[alerts]\nwebhook = 'https://host.test:99999/hunter2'",
            "alerts.webhook",
        ),
        ("[alerts]\nwebhook = 'https:///hunter2'", "alerts.webhook"),
        (
            "[alerts]\nmore_webhooks = 'https://host.test/hunter2'",
            "alerts.more_webhooks",
        ),
        (
            "[alerts]\nmore_webhooks = ['ftp://host.test/hunter2']",
            "alerts.more_webhooks",
        ),
        ("[alerts]\nproxy = 'http://me:hunter2@host.test'", "alerts.proxy"),
    ] {
        let refused = load(&directory, sections).unwrap_err();
        assert!(refused.contains(key) && !refused.contains("hunter2"), "{refused}");
    }
    let sections = "[alerts]\nwebhook = 'http://[::1]:8080/hunter2?a=b'\nmin_severity = 'info'";
    let alerts = load(&directory, sections).unwrap().alerts;
    assert_eq!(alerts.min_severity, MinSeverity::Info);
    assert!(!format!("{alerts:?}").contains("hunter2"));
}
