//! Recognises secrets by their form, in the files, commands and output of PBXs and of the programs around them.

use std::sync::LazyLock;

use regex_lite::{Captures, Regex};

pub(super) const MARK: &str = "[redacted]";

/// A pattern for the names of keys, options and variables that usually hold a secret.
const SECRET_NAME: &str = concat!(
    r"(?i:pass|pwd|pw\b|secret|token|(?:api|access|private)[_-]?key|cred(?:ential|s?\b)|auth",
    r"|a1[_-]hash|\bha1|(?:\b|_|admin|user)pin(?:\b|_))"
);
pub(super) static NAMES_SECRET: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(SECRET_NAME).expect("the pattern is valid"));

const VALUE: &str = r#"(?:\\?"[^"\n]*"|'[^'\n]*'|[^\s"',;&]+)"#;
const QUOTED: &str = r#"(?:\\?"[^"\n]*"|'[^'\n]*')"#;
/// The start of a line, which may be in a diff, indented or commented out.
const LINE: &str = r"(?m:^)[-+;# \t]*";

/// Patterns for programs, each with the text that precedes a password among its arguments.
const PASSWORD_OPTIONS: [(&str, &str); 7] = [
    // After a space, the next word is the name of a database.
    ("mysql|mariadb", "-p"),
    ("sshpass|fs_cli|mongo", "-p *"),
    ("redis-cli|sipsak", "-a +"),
    ("ldap", "-w *"),
    ("ipmitool|mosquitto_", "-P *"),
    (
        "curl|lftp|smbclient",
        r"(?:-[a-zA-Z]*[uU] *|--(?:proxy-)?user[ =]+)[^\s:,%]+[:,%]",
    ),
    ("kamctl", r"(?:add|passwd) +\S+ +"),
];

/// In a match, the first group is the text before the secret, and the second, if any, the text after it. A match without
/// the first group is an exception, which stays as it is.
static PATTERNS: LazyLock<Vec<Regex>> = LazyLock::new(|| {
    let all = [general_patterns(), command_patterns(), pbx_patterns()].concat();
    all.iter()
        .map(|pattern| Regex::new(pattern).expect("the patterns are valid"))
        .collect()
});

fn general_patterns() -> Vec<String> {
    vec![
        r"(?s)()-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*PRIVATE KEY-----|$)".to_owned(),
        r"()holdfast-join-\d+\.[\w-]+".to_owned(),
        // The user and password in a URL.
        r"(://)[^\s/]+(@)".to_owned(),
        // The query of a URL.
        r#"(://[^\s?"']+\?)[^\s"']+"#.to_owned(),
        // `USER:PASSWORD@HOST`. A URI without a password and an image with a digest look the same.
        concat!(
            r"\b(?i:sips?|tel|pres|xmpp|mailto|sftp|mwi):[^\s:@]*@|[\w.+-]+:[\w.-]+@sha256:",
            r#"|([\w.+-]+:)[^\s:@/<>(){},;"']+(@)"#
        )
        .to_owned(),
        // The credentials in an HTTP Authorization header.
        r"((?i:bearer|basic) +)[\w.~+/=-]{6,}".to_owned(),
        // A line of a configuration file that assigns to a secret's name. The value may have any characters.
        format!(r"({LINE}[\w.-]*{SECRET_NAME}[\w.-]*[ \t]*=>?[ \t]*).+"),
        // The same without `=`, as in Redis's `requirepass`.
        r"(?m)(^[-+ \t]*\w*(?i:pass|password|secret)[ \t]+)\S+$".to_owned(),
        // A secret's name, followed by `=`, `=>` or `:` and the value. The name may be a quoted key or index.
        format!(r#"({SECRET_NAME}[\w.-]*\\?["']?[\])]?[ \t]*(?:=>|[=:])[ \t]*){VALUE}"#),
        // A password in SQL.
        r"(\b(?i:identified by|password) +)'[^'\n]*'".to_owned(),
        // A line of PostgreSQL's `.pgpass`.
        format!(r"({LINE}[\w.*/-]+:(?:5432|\*):[\w*-]+:[\w*-]+:).+"),
        // An environment variable.
        format!(r"(\b[A-Z][A-Z0-9_]{{2,}}=){VALUE}"),
    ]
}

fn command_patterns() -> Vec<String> {
    // The arguments end where the next command begins.
    let arguments = format!(r"(?:{QUOTED}|[^\n|;&])*?");
    let options = PASSWORD_OPTIONS.map(|(program, option)| format!(r#"\b(?i:{program}){arguments}[ \t]["']?{option}"#));
    vec![
        // An option with a secret's name, followed by the value.
        format!(r"(--[\w-]*{SECRET_NAME}[\w-]* +){VALUE}"),
        format!(r"({})(?:{QUOTED}|\S+)", options.join("|")),
    ]
}

fn pbx_patterns() -> Vec<String> {
    let name = format!(r"[\w.-]*{SECRET_NAME}[\w.-]*");
    vec![
        // Asterisk's registration at a provider. The password may have any characters.
        format!(r"({LINE}(?:register|mwi)[ \t]*=[^:\n]*:)[^/\n].*(@)"),
        // The PIN of a mailbox with a number.
        format!(r"({LINE}\d+[ \t]*=>?[ \t]*)[-*#\d]+([ \t]*(?:,|(?m:$)))"),
        // The PINs of a conference and of an agent.
        format!(r"({LINE}(?:conf|agent)[ \t]*=>[ \t]*\d+,)[\d,]*\d"),
        // The PIN of a mailbox with a name. Those lines, and the dialplan's, look the same.
        format!(r"{LINE}(?i:exten|same|conf|agent)\b|({LINE}[\w.-]+[ \t]*=>[ \t]*)-?\d{{3,}}(,[ \t]*[^\d\s])"),
        // Applications of the dialplan that take a PIN or a password.
        r"(\b(?i:Authenticate|DISA)\()\d+".to_owned(),
        r"(\bMYSQL\(Connect(?: +\S+){3} +)\S+".to_owned(),
        // In a SIP trace, the digest from which a password can be guessed, and the key of the audio.
        r#"(\bresponse=\\?"?|\binline:)[\w+/=]{32,}"#.to_owned(),
        // A parameter of a Kamailio module, and a constant in PHP.
        format!(r#"((?:modparam\([^,\n]*,|define\()[ \t]*["']{name}["'][ \t]*,[ \t]*){QUOTED}"#),
        // A definition for Kamailio's preprocessor.
        format!(r#"(#!\w+[ \t]+(?:"\W)?{name}[ \t!/|]+)\S.*"#),
        // A parameter in FreeSWITCH's XML, with its attributes in either order.
        format!(r#"({SECRET_NAME}[\w.-]*["'][ \t]+value=){VALUE}"#),
        format!(r#"(\bvalue=){QUOTED}([ \t]+name=["']{name})"#),
        // FreeSWITCH's `DSN:USER:PASSWORD`.
        r#"((?:dsn["'][ \t]+value=["']|odbc://)[\w.-]+:[\w.-]*:)[^\s"']+"#.to_owned(),
        // An element of XML, as in the files that provision phones.
        format!(r"(<{name}(?: [^<>\n]*)?>)[^<\n]+(</)"),
    ]
}

/// Returns the text without anything that has the form of a secret.
pub fn scrub_patterns(text: &str) -> String {
    PATTERNS.iter().fold(text.to_owned(), |text, pattern| {
        pattern.replace_all(&text, without_secret).into_owned()
    })
}

fn without_secret(found: &Captures<'_>) -> String {
    let Some(before) = found.get(1) else {
        return found[0].to_owned();
    };
    let after = found.get(2).map_or("", |after| after.as_str());
    format!("{}{MARK}{after}", before.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_has_the_form_of_a_secret_is_removed_without_being_known() {
        for line in [
            "postgres://pbx:hunter2@db/pbx",
            "GET https://a.test/x?sig=hunter2 failed",
            "Authorization: Bearer hunter2",
            r#"{"db_password": "a hunter2"}"#,
            "pbx --api-key hunter2",
            "LICENSE=hunter2",
            "+secret => hunter2",
            "-password\t= a&b hunter2",
            "+;secret=a,hunter2",
            "+requirepass hunter2",
            "$amp_conf['AMPDBPASS'] = 'hunter2';",
            "define('DB_PASSWORD', 'hunter2');",
            "CREATE USER pbx IDENTIFIED BY 'hunter2';",
            "+localhost:5432:*:fusionpbx:hunter2",
            "holdfast join holdfast-join-1.hunter2",
            "-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----",
            "0 3 * * * /usr/bin/mysqldump -uroot -phunter2 asterisk >/mnt/dump",
            "mariadb -e 'flush logs; select 1' -p'a hunter2'",
            "curl -s -u ops:a,hunter2 https://a.test/",
            "curl --user 'ops:hunter2' https://a.test/",
            "lftp -u ops,hunter2 nas",
            "smbclient //nas/pbx -U ops%hunter2",
            "sshpass -p hunter2 scp -p a nas:",
            "fs_cli -H 127.0.0.1 -p hunter2 -x status",
            "redis-cli -a hunter2 save",
            "ldapsearch -D cn=pbx -w hunter2",
            "kamctl add 101@a.test hunter2",
            "+register => 1001:hunter2@sip.example.com",
            "register=1001@a.test:a/(hunter2:login@sip.example.com:5060/1001",
            "register => tls://1001:hunter2@sip.example.com",
            "exten => _9.,1,Dial(IAX2/office:hunter2@192.0.2.1/${EXTEN:1})",
            "client_uri=sip:1001:hunter2@sip.example.com:5060",
            "md5_cred=hunter2",
            "same => n,MYSQL(Connect id localhost pbx hunter2 cdr)",
            r#"Digest username="101", response="hunter2aaaaaaaaaaaaaaaaaaaaaaaaa""#,
            "a=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:hunter2aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa",
            r#"modparam("auth", "secret", "hunter2")"#,
            r#"modparam("uac", "credential", "1001:a.test:hunter2")"#,
            r#"#!define DBPASS "hunter2""#,
            r#"#!substdef "!TRUNK_SECRET!hunter2!g""#,
            r#"$var(password) = "hunter2";"#,
            r#"<param name="password" value="hunter2"/>"#,
            r#"<param value="hunter2" name="vm-password"/>"#,
            r#"<param name="a1-hash" value="hunter2"/>"#,
            r#"<param name="moderator-pin" value="hunter2"/>"#,
            r#"<param name="odbc-dsn" value="pbx:freeswitch:hunter2"/>"#,
            r#"<user_pass idx="1">hunter2</user_pass>"#,
        ] {
            let redacted = scrub_patterns(line);
            assert!(!redacted.contains("hunter2") && redacted.contains(MARK), "{redacted}");
        }
    }

    #[test]
    fn a_pin_is_removed_and_its_owner_stays() {
        for line in [
            "+101 => 4321,Ann,ann@example.com",
            "-101=4321,Ann,,,attach=no",
            " 101 => 4321",
            "sales => 4321,Sales",
            "conf => 600,4321",
            "agent => 1001,4321,Ann",
            "pin=4321",
            "same => n,Authenticate(4321)",
            "exten => 700,1,DISA(4321,internal)",
        ] {
            assert_eq!(scrub_patterns(line), line.replace("4321", MARK));
        }
    }

    #[test]
    fn ordinary_lines_stay() {
        for line in [
            "+exten => 100,1,Dial(PJSIP/100,20)",
            "exten => 100,hint,PJSIP/100&Custom:DND100,CustomPresence:100",
            "exten => 100,n,VoiceMail(100@default,u)",
            "exten => *100,hint,MWI:100@default",
            " same => 102,Dial(SIP/${EXTEN:1}@trunk)",
            " same => n,Dial(PJSIP/trunk/sip:${EXTEN}@192.0.2.1:5060)",
            "register => 1001@sip.example.com:5060/1001",
            "Contact: <sip:101@192.0.2.1:5060;transport=tcp>,<sips:102@[2001:db8::1]:5061>",
            "Route: <sip:192.0.2.1:5060;lr>,<sip:101@a.test>",
            "channel => 1,2,3",
            "1=toggle_mute",
            "mapping=yes",
            "credit=10",
            "#!define WITH_AUTH",
            r#"modparam("auth_db", "db_url", DBURL)"#,
            r#"<param name="sip-port" value="5060"/>"#,
            "image: pbx/asterisk:20.1@sha256:0123",
            "the repository sftp:backup@nas:/srv/pbx does not answer",
            "mysqldump -u root -p asterisk && cp -pr /a /b",
            "docker run -u 1000:1000 -p 5060:5060 pbx",
        ] {
            assert_eq!(scrub_patterns(line), line);
        }
    }
}
