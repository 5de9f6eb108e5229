//! Two real SIP stacks, baresip and Linphone, and a carrier's proxy. Each phone plays a tone of its own, and writes
//! what it decodes to a file.

use std::io::{Read as _, Seek as _, SeekFrom, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use holdfast_tests::clock::{now, pause};
use holdfast_tests::lab::netns::Netns;
use holdfast_tests::machines::extend_image;
use holdfast_tests::process::run_ok;
use parking_lot::Mutex;

use super::*;

/// The music on hold has the tone of a phone with this number.
pub(super) const MUSIC: u32 = 130;
const CARRIER: &str = "10.0.0.253";

fn hertz(number: u32) -> f64 {
    f64::from(400 + 60 * (number % 100 + 14 * (number / 200)))
}

/// Returns a WAV file with a phone's tone.
pub(super) fn tone(number: u32, seconds: u32) -> Vec<u8> {
    let sample =
        |index: u32| (9000.0 * (std::f64::consts::TAU * hertz(number) * f64::from(index) / 8000.0).sin()) as i16;
    let second = Vec::from_iter((0..8000).flat_map(|index| sample(index).to_le_bytes()));
    let audio = second.repeat(seconds as usize);
    let numbers = [16, 0x0001_0001, 8000, 16_000, 0x0010_0002]
        .map(u32::to_le_bytes)
        .concat();
    let [whole, part] = [36, 0].map(|header| (audio.len() as u32 + header).to_le_bytes());
    [b"RIFF", &whole[..], b"WAVEfmt ", &numbers, b"data", &part, &audio].concat()
}

/// A program of the image, which ends when this is dropped.
pub(super) struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The networks around the PBX: the office, a carrier, and a home behind NAT.
pub(super) struct Outside {
    office: Netns,
    home: Netns,
    image: PathBuf,
    directory: tempfile::TempDir,
    _carrier: Option<Running>,
}

impl Drop for Outside {
    fn drop(&mut self) {
        let _ = self.home.kill_all(PATIENCE, || ());
        let _ = Command::new("ip").args(["netns", "del", self.home.name()]).status();
    }
}

impl Outside {
    pub(super) fn new(machines: &Machines) -> Self {
        let office = machines.switch_netns();
        let mut outside = Self {
            home: Netns::named(format!("{}-home", office.name())),
            office,
            image: extend_image("phones", include_str!("add-phones.sh")).unwrap(),
            directory: tempfile::tempdir_in("/var/tmp").unwrap(),
            _carrier: None,
        };
        // The PBX reaches the carrier's subscribers only through its proxy.
        let script = format!(
            r#"ip netns add $1; ip -n $2 link add home up type veth peer name br0 netns $1
            ip -n $1 -batch - <<<$'link set lo up\nlink set br0 up\naddress add 192.168.7.2/24 dev br0\nroute add default via 192.168.7.1'
            ip -n $2 -batch - <<<$'link set lo up\naddress add 192.168.7.1/24 dev home\naddress add {CARRIER}/24 dev br0'
            nsenter --net=/run/netns/$2 sh -ec 'echo 1 >/proc/sys/net/ipv4/ip_forward
                iptables -t nat -A POSTROUTING -s 192.168.7.2 -j MASQUERADE --random
                iptables -A INPUT -s {VIP} -p udp --dport 2000:2999 -j DROP'"#
        );
        let names = [outside.home.name(), outside.office.name()];
        run_ok(
            Command::new("bash").args(["-ec", &script, "bash"]).args(names),
            PATIENCE,
        )
        .unwrap();
        let directory = outside.directory.path();
        fs::write(directory.join("carrier.cfg"), include_str!("carrier.cfg")).unwrap();
        outside._carrier = Some(outside.start(
            &outside.office,
            directory,
            "kamailio -DD -E -f /mnt/carrier.cfg -Y /mnt",
        ));
        outside
    }

    /// Starts a program that sees the directory as `/mnt`.
    fn start(&self, netns: &Netns, directory: &Path, program: &str) -> Running {
        let script = format!(
            r#"mount --bind "$2" "$1/mnt"; mount --rbind /dev "$1/dev"; mount -t proc proc "$1/proc"; exec chroot "$1" {program}"#
        );
        let log = fs::File::create(directory.join("log")).unwrap();
        let mut command = Command::new("unshare");
        command
            .args(["--mount", "--pid", "--kill-child", "sh", "-ec", &script, "sh"])
            .args([&self.image, directory]);
        command.env("HOME", "/mnt").env("RES_OPTIONS", "attempts:0");
        command
            .stdin(Stdio::piped())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        netns.enter(&mut command).unwrap();
        Running(command.spawn().unwrap())
    }

    fn prepare(&self, number: u32) -> PathBuf {
        let directory = self.directory.path().join(number.to_string());
        fs::create_dir_all(directory.join(".local/share/linphone")).unwrap();
        fs::write(directory.join("tone.wav"), tone(number, 600)).unwrap();
        directory
    }

    /// Numbers from 200 belong to the carrier. `account` has further parameters of the account.
    pub(super) fn baresip(&self, number: u32, is_at_home: bool, account: &str) -> Softphone {
        let directory = self.prepare(number);
        let (netns, address) = if is_at_home {
            (&self.home, "192.168.7.2")
        } else {
            (&self.office, "10.0.0.254")
        };
        let (server, interval) = if number < 200 { (VIP, 3600) } else { (CARRIER, 0) };
        let modules =
            ["g711", "g722", "aufile", "aubridge", "sndfile", "srtp"].map(|name| format!("module {name}.so\n"));
        let (port, audio) = (number as u16 * 10, 20_000 + 100 * number);
        let settings = format!(
            "sip_listen {address}:{port}\nnet_interface {address}\nrtp_ports {audio}-{}\naudio_source aufile,/mnt/tone.wav\n\
             audio_player aubridge,a\naudio_alert aubridge,b\nausrc_srate 8000\nausrc_channels 1\nsnd_path /mnt\n\
             module_path /usr/lib/baresip/modules\n{}module_tmp account.so\nmodule_app menu.so\nmodule_app ctrl_tcp.so\n\
             ctrl_tcp_listen 127.0.0.1:{port}\n",
            audio + 90,
            modules.concat()
        );
        fs::write(directory.join("config"), settings).unwrap();
        let account = format!("<sip:{number}@{server}>;auth_pass=secret;regint={interval};answermode=auto{account}\n");
        fs::write(directory.join("accounts"), account).unwrap();
        let running = self.start(netns, &directory, "stdbuf -oL baresip -4 -f /mnt");
        let connect = || netns.run(|| Ok(Some(TcpStream::connect(("127.0.0.1", port))?)));
        let control = Box::new(wait_for("baresip", PATIENCE, connect).unwrap());
        Softphone::new(number, server, false, directory, running, control)
    }

    pub(super) fn linphone(&self, number: u32) -> Softphone {
        let directory = self.prepare(number);
        let settings = format!(
            "[sip]\nsip_port={number}0\nsip_tcp_port=0\nsip_tls_port=0\nuse_ipv6=0\ndefault_proxy=0\n[rtp]\naudio_rtp_port={}\n\
             [sound]\nechocancellation=0\n[video]\ncapture=0\ndisplay=0\n[auth_info_0]\nusername={number}\npasswd=secret\n\
             [proxy_0]\nreg_proxy=<sip:{VIP};transport=udp>\nreg_identity=sip:{number}@{VIP}\nreg_expires=3600\nreg_sendregister=1\n",
            20_000 + 100 * number
        );
        fs::write(directory.join("settings"), settings).unwrap();
        let mut running = self.start(&self.office, &directory, "stdbuf -oL linphonec -a -c /mnt/settings");
        let control = Box::new(running.0.stdin.take().unwrap());
        let phone = Softphone::new(number, VIP, true, directory, running, control);
        for command in ["soundcard use files", "play /mnt/tone.wav", "record /mnt/heard-dec.wav"] {
            phone.command(command);
        }
        phone
    }
}

pub(super) struct Softphone {
    pub(super) number: u32,
    server: &'static str,
    pub(super) is_linphone: bool,
    directory: PathBuf,
    control: Mutex<Box<dyn Write + Send>>,
    /// The length of the decoded audio at the last look, and each pitch that it has had.
    heard: Mutex<(u64, Vec<(Instant, f64)>)>,
    _running: Running,
}

impl Softphone {
    fn new(
        number: u32,
        server: &'static str,
        is_linphone: bool,
        directory: PathBuf,
        running: Running,
        control: Box<dyn Write + Send>,
    ) -> Self {
        let (control, heard) = (Mutex::new(control), Mutex::default());
        Self {
            number,
            server,
            is_linphone,
            directory,
            control,
            heard,
            _running: running,
        }
    }

    /// Gives a command in the phone's own words.
    pub(super) fn command(&self, line: &str) {
        let (command, params) = line.split_once(' ').unwrap_or((line, ""));
        let json = serde_json::json!({ "command": command, "params": params }).to_string();
        let text = if self.is_linphone {
            format!("{line}\n")
        } else {
            format!("{}:{json},", json.len())
        };
        self.control.lock().write_all(text.as_bytes()).unwrap();
        // Linphone takes one line for each read.
        pause(Duration::from_millis(if self.is_linphone { 300 } else { 50 }));
    }

    pub(super) fn dial(&self, number: u32) {
        let verb = if self.is_linphone { "call" } else { "dial" };
        self.command(&format!("{verb} sip:{number}@{}", self.server));
    }

    pub(super) fn hang_up(&self) {
        self.command(if self.is_linphone { "terminate" } else { "hangup" });
    }

    pub(super) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.directory.join("log")).unwrap()).into_owned()
    }

    pub(super) fn has_ended(&self) -> bool {
        self.log().contains(if self.is_linphone {
            " ended ("
        } else {
            "terminated (duration"
        })
    }

    /// Notes the pitch of the last tenth of a second, if the phone has decoded more since the last look.
    pub(super) fn listen(&self) -> Option<()> {
        let files = fs::read_dir(&self.directory).ok()?.flatten().map(|entry| entry.path());
        let decoded = files.filter(|path| path.to_string_lossy().ends_with("dec.wav"));
        let mut file =
            fs::File::open(decoded.max_by_key(|path| path.metadata().and_then(|it| it.modified()).ok())?).ok()?;
        let mut header = [0; 28];
        file.read_exact(&mut header).ok()?;
        let rate = u32::from_le_bytes(*header.last_chunk()?).max(8000);
        let length = file.metadata().ok()?.len() & !1;
        let mut heard = self.heard.lock();
        if std::mem::replace(&mut heard.0, length) == length {
            return None;
        }
        let mut audio = vec![0; rate as usize / 5];
        file.seek(SeekFrom::Start(length.checked_sub(audio.len() as u64)?))
            .ok()?;
        file.read_exact(&mut audio).ok()?;
        let samples = Vec::from_iter(audio.as_chunks().0.iter().map(|bytes| i16::from_le_bytes(*bytes)));
        let crossings = samples
            .array_windows()
            .filter(|[first, second]| (*first < 0) != (*second < 0))
            .count();
        if samples.iter().filter(|sample| sample.unsigned_abs() > 1000).count() > samples.len() * 2 / 3 {
            heard.1.push((now(), 5.0 * crossings as f64));
        }
        Some(())
    }

    /// Returns the moments since this one at which the phone has heard that number.
    pub(super) fn heard(&self, number: u32, since: Instant) -> Vec<Instant> {
        let heard = self.heard.lock();
        let matching = heard
            .1
            .iter()
            .filter(|(at, pitch)| *at >= since && (pitch - hertz(number)).abs() < 15.0);
        matching.map(|(at, _)| *at).collect()
    }
}
