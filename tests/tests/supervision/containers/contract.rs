//! Makes the same requests to the fake engine and to a real one, so that the fake cannot drift.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use holdfast_fake_docker::Docker;
use holdfast_tests::clock::unix_ms;
use holdfast_tests::clock::{pause, wait_for};
use holdfast_tests::containers::engine::{Engine, write_image};
use holdfast_tests::lab::LabOptions;
use serde_json::{Value, json};

use crate::common::{lab, seconds};

const LABELLED: &str = "filters=%7B%22label%22:%5B%22project%22%5D%7D";

/// Notes each answer, as far as Holdfast reads it.
struct Client<'a> {
    socket: &'a Path,
    transcript: Vec<String>,
}

impl Client<'_> {
    fn request(&self, line: &str, body: &Value) -> (String, Vec<Value>) {
        let (mut stream, mut answer) = (UnixStream::connect(self.socket).unwrap(), String::new());
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        stream.set_read_timeout(Some(seconds(60))).unwrap();
        write!(
            stream,
            "{line} HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
        .unwrap();
        stream.read_to_string(&mut answer).unwrap();
        let values = answer
            .split_once("\r\n\r\n")
            .unwrap()
            .1
            .lines()
            .flat_map(serde_json::from_str);
        (answer[9..12].to_owned(), values.collect())
    }

    fn note(&mut self, line: &str, body: &Value, fields: &[&str]) -> Value {
        let (status, mut values) = self.request(line, body);
        let value = values.pop().unwrap_or_default();
        let shown = Vec::from_iter(fields.iter().map(|it| value.pointer(it)));
        let kind = line.split(['/', '?']).take(2).collect::<String>();
        self.transcript.push(format!("{kind}: {status} {}", json!(shown)));
        value
    }

    fn get(&mut self, path: &str, fields: &[&str]) -> Value {
        self.note(&format!("GET {path}"), &Value::Null, fields)
    }

    /// Makes each request, and notes the container's state after it.
    fn change(&mut self, lines: &[&str]) {
        for line in lines {
            self.note(line, &Value::Null, &[]);
            // The shell needs a moment to set its trap, and Docker to update its list.
            pause(Duration::from_millis(400));
            let listed = self.get(
                &format!("/containers/json?all=true&{LABELLED}"),
                &["/0/Names", "/0/State", "/0/Labels/project", "/1"],
            );
            let remark = listed[0]["Status"].as_str().and_then(|it| it.split(['(', ')']).nth(1));
            self.transcript.push(format!("{line}: {remark:?}"));
        }
    }

    fn exec(&mut self, script: &str) {
        let created = self.note(
            "POST /containers/app/exec",
            &json!({"Cmd": ["/bin/sh", "-c", script]}),
            &[],
        );
        let Some(id) = created["Id"].as_str() else { return };
        self.get(&format!("/exec/{id}/json"), &["/Running", "/ExitCode"]);
        self.note(&format!("POST /exec/{id}/start"), &json!({"Detach": true}), &[]);
        let code = || Ok(self.request(&format!("GET /exec/{id}/json"), &Value::Null).1[0]["ExitCode"].as_u64());
        wait_for("the command's end", seconds(30), code).unwrap();
        self.get(&format!("/exec/{id}/json"), &["/Running", "/ExitCode"]);
    }

    fn events(&mut self, since_ms: u64) {
        let [since, until] = [since_ms, unix_ms()].map(|ms| format!("{}.{:03}000000", ms / 1000, ms % 1000));
        let (_, events) = self.request(
            &format!("GET /events?since={since}&until={until}&{LABELLED}"),
            &Value::Null,
        );
        let describe = |event: &Value| {
            let of = &event["Actor"]["Attributes"];
            json!([
                event["Action"],
                of["project"],
                of["signal"],
                of["exitCode"],
                of["execID"].is_string()
            ])
            .to_string()
        };
        let mut lines = Vec::from_iter(events.iter().map(describe));
        // Docker reports `die` and `stop` in either order.
        lines.chunk_by_mut(|one, _| one.contains("\"stop\"")).for_each(|pair| {
            if pair.last().unwrap().contains("\"die\"") {
                pair.reverse();
            }
        });
        self.transcript.extend(lines);
    }
}

fn transcript(socket: &Path) -> Vec<String> {
    let (mut client, began_ms) = (
        Client {
            socket,
            transcript: Vec::new(),
        },
        unix_ms() - 1000,
    );
    client.get("/version", &["/Components/0/Name", "/Components/1/Name"]);
    client.get("/networks/absent", &[]);
    client.get("/images/absent:1/json", &[]);
    let image = client.get("/images/pbx:1/json", &["/RootFS/Type"])["Id"]
        .as_str()
        .unwrap()
        .to_owned();
    let config = json!({
        "Image": "pbx:1", "Labels": {"project": "pbx"}, "StopTimeout": 7,
        "Cmd": ["/bin/sh", "-c", "trap 'exit 0' TERM; sleep 999 & wait"],
        "Healthcheck": {"Test": ["CMD-SHELL", "exit 0"], "Interval": 3_600_000_000_000_u64},
        "HostConfig": {"NetworkMode": "host", "RestartPolicy": {"Name": "always"}},
    });
    for (name, config) in [
        ("app", &config),
        ("app", &config),
        ("site", &json!({"Image": image, "Cmd": ["x"]})),
    ] {
        client.note(&format!("POST /containers/create?name={name}"), config, &[]);
    }
    for _ in 0..2 {
        client.get(
            "/containers/app/json",
            &[
                "/Config/Image",
                "/Config/StopTimeout",
                "/Config/Healthcheck/Test",
                "/HostConfig/RestartPolicy/Name",
                "/State/Pid",
            ],
        );
        client.note(
            "POST /containers/app/update",
            &json!({"RestartPolicy": {"Name": "no"}}),
            &[],
        );
    }
    let [start, stop, kill] = [
        "POST /containers/app/start",
        "POST /containers/app/stop?t=20",
        "POST /containers/app/kill",
    ];
    client.exec("exit 0");
    client.change(&[kill, start, start]);
    client.exec("exit 0");
    client.exec("exit 3");
    client.change(&[
        "POST /images/pbx:1/tag?repo=copy:1",
        stop,
        stop,
        start,
        kill,
        "DELETE /images/pbx:1",
        "DELETE /images/copy:1",
    ]);
    client.change(&[start, "DELETE /containers/app?force=true", start]);
    client.get(
        &format!("/containers/json?all=true&filters=%7B%22ancestor%22:%5B%22{image}%22%5D%7D"),
        &["/0/Names", "/1"],
    );
    for _ in 0..2 {
        client.get("/images/json?all=true", &["/0/RepoTags"]);
        client.get("/volumes", &["/Volumes/0/Name", "/Volumes/0/Options/device"]);
        client.change(&[
            "DELETE /containers/site?force=true",
            "DELETE /images/copy:1",
            "DELETE /volumes/data",
        ]);
    }
    client.events(began_ms);
    client.events(unix_ms());
    client.transcript
}

#[test]
fn the_fake_engine_answers_like_a_real_one() {
    let lab = lab(LabOptions {
        agent: false,
        ..LabOptions::default()
    });
    let node = &lab.nodes()[0];
    let (real, archive) = (Engine::start(node), node.dir().join("image.tar"));
    write_image(&archive, "1");
    real.wait_ready();
    real.docker(&format!("import {} pbx:1", archive.display()));
    real.docker("volume create --opt type=none --opt o=bind --opt device=/srv data");

    let (runtime, clock) = (
        tokio::runtime::Runtime::new().unwrap(),
        tokio::sync::watch::Sender::new(unix_ms()),
    );
    let (fake, socket, _inside) = (
        Docker::new(clock.subscribe(), 1),
        node.dir().join("fake.sock"),
        runtime.enter(),
    );
    fake.listen(&socket).unwrap();
    fake.state().load("pbx:1", "1", true);
    fake.state()
        .volumes
        .insert("data".to_owned(), json!({"device": "/srv"}));
    runtime.spawn(async move {
        while clock.send(unix_ms()).is_ok() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });

    let of_fake = std::thread::spawn(move || transcript(&socket));
    let (of_real, of_fake) = (
        transcript(&node.dir().join("docker/docker.sock")),
        of_fake.join().unwrap(),
    );
    assert!(of_real.iter().any(|line| line.contains("destroy")));
    let differences = Vec::from_iter(of_real.iter().zip(&of_fake).filter(|(real, fake)| real != fake));
    assert!(of_real == of_fake, "real and fake: {differences:#?}");
}
