//! A unit of systemd, by D-Bus.

use std::time::Duration;

use super::{cgroup, lock};
use tokio::sync::Mutex;
use zbus::zvariant::DynamicType;
use zbus::{Connection, Message, OwnedObjectPath, OwnedVariant};

use crate::error::{Error, Result};

const SYSTEMD: &str = "org.freedesktop.systemd1";
const MANAGER: &str = "/org/freedesktop/systemd1";
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(100);

/// One connection for all units, made when first needed (a machine without systemd has no use for it), and anew when it has
/// ended: the bus may be restarted under a PBX that has to be stopped later.
static BUS: Mutex<Option<Connection>> = Mutex::const_new(None);

async fn bus() -> zbus::Result<Connection> {
    let mut kept = BUS.lock().await;
    if let Some(bus) = &*kept {
        return Ok(bus.clone());
    }
    let bus = Connection::system().await?;
    *kept = Some(bus.clone());
    Ok(bus)
}

/// The next call makes another one.
async fn forget_bus() {
    *BUS.lock().await = None;
}

pub(crate) struct Systemd {
    unit: String,
    /// The cgroup in which the service was last seen, for a kill while systemd does not answer.
    known_cgroup: std::sync::Mutex<Option<std::path::PathBuf>>,
}

impl Systemd {
    pub(crate) fn new(unit: &str) -> Self {
        Self {
            unit: unit.to_owned(),
            known_cgroup: std::sync::Mutex::default(),
        }
    }

    /// Returns when the unit is active, or has failed to become so.
    pub(crate) async fn start(&self) -> Result<()> {
        // It may have tried by itself so often, while it lacked what it needs, that systemd refuses to start it. One that has never failed can't be reset.
        let _ = self.manager("ResetFailedUnit", &(&self.unit,)).await;
        self.manager("StartUnit", &(&self.unit, "replace")).await?;
        loop {
            tokio::time::sleep(POLL).await;
            match self.state().await?.as_str() {
                "active" => return Ok(()),
                "activating" | "reloading" | "deactivating" => {}
                // It waits for what it requires; failed is what it was killed as.
                "inactive" | "failed" if self.has_job().await? => {}
                state => {
                    return Err(Error::SystemdNotActive {
                        unit: self.unit.clone(),
                        state: state.to_owned(),
                    });
                }
            }
        }
    }

    /// Asks; whether it has stopped is seen by looking.
    pub(crate) async fn stop(&self) -> Result<()> {
        self.manager("StopUnit", &(&self.unit, "replace")).await.map(drop)
    }

    /// All processes of the unit's cgroup by SIGKILL, then the word that it is to stay down, whatever its Restart= says.
    pub(crate) async fn kill(&self) -> Result<()> {
        lock(&self.known_cgroup).iter().for_each(|it| cgroup::kill_all(it));
        let killed = self.manager("KillUnit", &(&self.unit, "all", libc::SIGKILL)).await;
        self.stop().await?;
        match killed {
            // A unit that isn't loaded or has no processes has nothing to kill.
            Err(_) if !self.runs().await? => Ok(()),
            other => other.map(drop),
        }
    }

    pub(crate) async fn runs(&self) -> Result<bool> {
        Ok(!matches!(self.state().await?.as_str(), "inactive" | "failed"))
    }

    /// Returns true if the kernel shows that the service has ended.
    pub(super) fn has_exited(&self) -> bool {
        lock(&self.known_cgroup)
            .as_ref()
            .is_some_and(|it| cgroup::members_below(it).is_empty())
    }

    pub(crate) async fn up(&self) -> Result<()> {
        match self.state().await?.as_str() {
            "active" | "reloading" => {
                if lock(&self.known_cgroup).is_none() {
                    let found = self.cgroup().await.unwrap_or_default();
                    *lock(&self.known_cgroup) = found;
                }
                Ok(())
            }
            state => Err(Error::Unhealthy {
                what: format!("systemd reports that {} is {state}", self.unit),
            }),
        }
    }

    /// Returns the cgroup of a service that has processes. A target, or a service that has exited, runs its work elsewhere.
    pub(super) async fn cgroup(&self) -> Result<Option<std::path::PathBuf>> {
        if !self.unit.ends_with(".service") {
            return Ok(None);
        }
        let value = self.property("Service", "ControlGroup").await?;
        let name = String::try_from(value).map_err(|source| self.error("ControlGroup", source))?;
        Ok(cgroup::directory(&name).filter(|directory| !cgroup::members_below(directory).is_empty()))
    }

    async fn state(&self) -> Result<String> {
        let value = self.property("Unit", "ActiveState").await?;
        String::try_from(value).map_err(|source| self.error("ActiveState", source))
    }

    /// Whether a start or a stop is queued or under way.
    pub(crate) async fn has_job(&self) -> Result<bool> {
        let value = self.property("Unit", "Job").await?;
        let (id, _path) = <(u32, OwnedObjectPath)>::try_from(value).map_err(|source| self.error("Job", source))?;
        Ok(id != 0)
    }

    async fn property(&self, interface: &str, name: &str) -> Result<OwnedVariant> {
        let reply = self.manager("LoadUnit", &(&self.unit)).await?;
        let failed = |source: zbus::Error| self.error("LoadUnit", source);
        let path: OwnedObjectPath = reply.body().deserialize().map_err(failed)?;
        let question = (format!("{SYSTEMD}.{interface}"), name);
        let reply = self
            .call(path.as_str(), "org.freedesktop.DBus.Properties", "Get", &question)
            .await?;
        reply.body().deserialize().map_err(failed)
    }

    async fn manager<B>(&self, method: &str, body: &B) -> Result<Message>
    where
        B: serde::Serialize + DynamicType,
    {
        self.call(MANAGER, "org.freedesktop.systemd1.Manager", method, body)
            .await
    }

    async fn call<B>(&self, path: &str, interface: &str, method: &str, body: &B) -> Result<Message>
    where
        B: serde::Serialize + DynamicType,
    {
        let ask = || async {
            let bus = bus().await?;
            bus.call_method(Some(SYSTEMD), path, Some(interface), method, body)
                .await
        };
        let asked = async {
            match ask().await {
                // The connection has ended, perhaps long ago.
                Err(error) if !is_an_answer(&error) => {
                    forget_bus().await;
                    ask().await
                }
                answered => answered,
            }
        };
        match tokio::time::timeout(ANSWER_WITHIN, asked).await {
            Ok(answer) => answer.map_err(|source| self.error(method, source)),
            Err(_) => {
                forget_bus().await;
                Err(Error::SystemdSlow {
                    doing: self.doing(method),
                    after: ANSWER_WITHIN,
                })
            }
        }
    }

    fn error(&self, method: &str, source: zbus::Error) -> Error {
        Error::Systemd {
            doing: self.doing(method),
            source: Box::new(source),
        }
    }

    fn doing(&self, method: &str) -> String {
        format!("{method} for {}", self.unit)
    }
}

/// systemd, or the bus in its place, has said no.
fn is_an_answer(error: &zbus::Error) -> bool {
    matches!(error, zbus::Error::MethodError(..) | zbus::Error::FDO(_))
}
