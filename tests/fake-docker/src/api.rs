//! The requests that take no time, and the fields of their answers that Holdfast reads.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::{Container, Refusal, State};

pub(crate) struct Call<'a> {
    pub method: &'a str,
    pub path: Vec<&'a str>,
    pub query: BTreeMap<String, String>,
    pub body: Value,
    pub arrived_ms: u64,
}

impl Call<'_> {
    /// Returns a parameter in seconds as milliseconds.
    pub(crate) fn time(&self, key: &str) -> Option<u64> {
        Some((self.query.get(key)?.parse::<f64>().ok()? * 1000.0).round() as u64)
    }

    pub(crate) fn filter(&self, key: &str) -> Option<String> {
        Some(
            serde_json::from_str::<Value>(self.query.get("filters")?).ok()?[key][0]
                .as_str()?
                .to_owned(),
        )
    }
}

/// A status and a body.
type Outcome = Result<(u16, Value), Refusal>;

const DONE: (u16, Value) = (204, Value::Null);

/// Docker's own health check never runs here, as if its interval were long.
fn summary(it: &Container) -> Value {
    let (state, status) = match (it.is_running, it.exit_code) {
        (true, _) if it.config["Healthcheck"].is_object() => ("running", "Up 1 second (health: starting)".to_owned()),
        (true, _) => ("running", "Up 1 second".to_owned()),
        (false, Some(code)) => ("exited", format!("Exited ({code}) 1 second ago")),
        (false, None) => ("created", "Created".to_owned()),
    };
    json!({
        "Id": it.id, "Names": [format!("/{}", it.name)], "ImageID": it.image.id, "Labels": it.config["Labels"],
        "State": state, "Status": status,
    })
}

impl State {
    pub(crate) fn perform(&mut self, call: &Call<'_>) -> Outcome {
        match (call.method, &call.path[..]) {
            ("GET", ["version"]) => {
                let parts = ["Engine", "containerd"].map(|name| json!({"Name": name, "Version": "1"}));
                Ok((200, json!({"ApiVersion": "1.41", "Components": parts})))
            }
            (_, ["containers", rest @ ..]) => self.on_containers(call, rest),
            (_, ["images", rest @ ..]) => self.on_images(call, rest),
            (_, ["exec", id, verb]) => self.on_exec(id, verb),
            ("GET", ["volumes"]) => {
                let volume = |(name, options)| json!({"Name": name, "Options": options, "Driver": "local", "Mountpoint": "", "Labels": {}});
                Ok((
                    200,
                    json!({"Volumes": Value::from_iter(self.volumes.iter().map(volume))}),
                ))
            }
            ("DELETE", ["volumes", name]) => self.volumes.remove(*name).map(|_| DONE).ok_or(Refusal::NotFound),
            _ => Err(Refusal::NotFound),
        }
    }

    fn on_containers(&mut self, call: &Call<'_>, path: &[&str]) -> Outcome {
        Ok(match (call.method, path) {
            ("GET", ["json"]) => {
                let (label, image) = (call.filter("label"), call.filter("ancestor"));
                let chosen = self.containers.iter().filter(|it| {
                    label.iter().all(|label| it.config["Labels"][label].is_string())
                        && image.iter().all(|id| *id == it.image.id)
                });
                (200, chosen.map(summary).collect())
            }
            ("POST", ["create"]) => (
                201,
                json!({"Id": self.create(&call.query["name"], call.body.clone())?, "Warnings": []}),
            ),
            ("GET", [name, "json"]) => {
                let it = self.container(name)?;
                let state = json!({"Pid": u8::from(it.is_running)});
                (
                    200,
                    json!({"Config": it.config, "HostConfig": it.config["HostConfig"], "State": state}),
                )
            }
            ("POST", [name, "update"]) => {
                self.container(name)?.config["HostConfig"]["RestartPolicy"] = call.body["RestartPolicy"].clone();
                self.emit(name, "update", &[]);
                (200, json!({}))
            }
            ("POST", [name, "start"]) => {
                let started = self.start(name)?;
                self.requested_starts.push((call.arrived_ms, started));
                DONE
            }
            ("POST", [name, "kill"]) => self.signal(name, 9).map(|_| DONE)?,
            ("POST", [name, "exec"]) => {
                let container = Some(self.container(name)?)
                    .filter(|it| it.is_running)
                    .ok_or(Refusal::Conflict)?
                    .id
                    .clone();
                let words = call.body["Cmd"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .filter_map(Value::as_str);
                let (command, id) = (Vec::from_iter(words).join(" "), self.execs.len().to_string());
                self.emit(name, &format!("exec_create: {command}"), &[("execID", &id)]);
                self.execs.push((container, command, None));
                (201, json!({"Id": id}))
            }
            ("DELETE", [name]) => self.remove(name).map(|()| DONE)?,
            _ => return Err(Refusal::NotFound),
        })
    }

    /// A command ends at once. Its exit code is its last word, if that is a number.
    fn on_exec(&mut self, id: &str, verb: &str) -> Outcome {
        let exec = id
            .parse()
            .ok()
            .and_then(|it: usize| self.execs.get_mut(it))
            .ok_or(Refusal::NotFound)?;
        if verb == "json" {
            return Ok((200, json!({"Running": false, "ExitCode": exec.2})));
        }
        let code = *exec
            .2
            .insert(exec.1.rsplit(' ').next().and_then(|it| it.parse().ok()).unwrap_or(0));
        let (container, command, _) = exec.clone();
        self.emit(&container, &format!("exec_start: {command}"), &[("execID", id)]);
        self.emit(
            &container,
            "exec_die",
            &[("execID", id), ("exitCode", &code.to_string())],
        );
        Ok((200, Value::Null))
    }

    fn on_images(&mut self, call: &Call<'_>, path: &[&str]) -> Outcome {
        Ok(match (call.method, path) {
            ("GET", ["json"]) => {
                let summary = |it: &crate::Image| {
                    json!({
                        "Id": it.id, "RepoTags": it.names, "ParentId": "", "RepoDigests": [], "Created": 0, "Size": 0,
                        "SharedSize": -1, "Labels": {}, "Containers": -1,
                    })
                };
                (200, self.images.iter().map(summary).collect())
            }
            ("GET", [name, "json"]) => {
                let it = self.image(name)?;
                if it.is_described_as_empty {
                    return Ok((200, json!({"Id": it.id, "Config": {}, "RootFS": {}})));
                }
                (
                    200,
                    json!({"Id": it.id, "Config": {"Labels": {"version": it.version}}, "RootFS": {"Type": "layers"}}),
                )
            }
            ("POST", [name, "tag"]) => {
                let id = self.image(name)?.id.clone();
                self.untag(&call.query["repo"]);
                self.image(&id)?.names.push(call.query["repo"].clone());
                (201, Value::Null)
            }
            ("DELETE", [name]) => {
                let image = self.image(name)?.clone();
                match (
                    image.names.len(),
                    self.containers.iter().any(|it| it.image.id == image.id),
                ) {
                    (2.., _) => self.untag(name),
                    (_, true) => return Err(Refusal::Conflict),
                    (_, false) => self.images.retain(|it| it.id != image.id),
                }
                (200, json!([]))
            }
            _ => return Err(Refusal::NotFound),
        })
    }
}
