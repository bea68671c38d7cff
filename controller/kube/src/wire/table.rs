//! The columns of `kubectl get`. It prints cells as they are, so ages are formatted here.

use berth_model::Timestamp;
use serde_json::{Value, json};

use crate::json::Json as _;
use crate::resource::Resource;

#[derive(Clone, Copy)]
enum Cell {
    /// The value at this JSON pointer.
    Field(&'static str),
    /// The time since the one at this pointer.
    Age(&'static str),
    /// The status of this condition.
    Condition(&'static str),
    Computed(fn(&Value) -> String),
}

use Cell::{Age, Computed, Condition, Field};

const NAME: (&str, Cell) = ("Name", Field("/metadata/name"));
const AGE: (&str, Cell) = ("Age", Age("/metadata/creationTimestamp"));
/// Columns that only `-o wide` prints.
const WIDE: [&str; 5] = ["Live-Migratable", "Paused", "Internal-IP", "Event", "Target"];

fn layout(resource: Resource) -> Vec<(&'static str, Cell)> {
    let data = (
        "Data",
        Computed(|object| (object["data"].entries().chain(object["binaryData"].entries())).count().to_string()),
    );
    let (class, modes) = (("StorageClass", Field("/spec/storageClassName")), ("Access Modes", Computed(access_modes)));
    match resource {
        Resource::VirtualMachine => {
            vec![NAME, AGE, ("Status", Field("/status/printableStatus")), ("Ready", Condition("Ready"))]
        }
        Resource::Instance => vec![
            NAME,
            AGE,
            ("Phase", Field("/status/phase")),
            ("IP", Field("/status/interfaces/0/ipAddress")),
            ("NodeName", Field("/status/nodeName")),
            ("Ready", Condition("Ready")),
            ("Live-Migratable", Condition("LiveMigratable")),
            ("Paused", Condition("Paused")),
        ],
        Resource::Migration => vec![
            NAME,
            ("Phase", Field("/status/phase")),
            ("VMI", Field("/spec/vmiName")),
            ("Target", Field("/status/migrationState/targetNode")),
        ],
        Resource::Pod => vec![NAME, ("Status", Computed(phase)), AGE, ("Node", Field("/spec/nodeName"))],
        Resource::DisruptionBudget => vec![
            NAME,
            ("Min Available", Field("/spec/minAvailable")),
            ("Max Unavailable", Field("/spec/maxUnavailable")),
            AGE,
        ],
        Resource::DataVolume => {
            vec![NAME, ("Phase", Field("/status/phase")), ("Progress", Field("/status/progress")), AGE]
        }
        Resource::VolumeSnapshot => vec![
            NAME,
            ("ReadyToUse", Computed(|snapshot| snapshot["status"]["readyToUse"].to_string())),
            ("SourcePVC", Field("/spec/source/persistentVolumeClaimName")),
            ("RestoreSize", Field("/status/restoreSize")),
            AGE,
        ],
        Resource::VmSnapshot => {
            vec![NAME, ("SourceName", Field("/spec/source/name")), ("Phase", Field("/status/phase")), AGE]
        }
        Resource::VmRestore => {
            vec![NAME, ("TargetName", Field("/spec/target/name")), ("Complete", Condition("Ready")), AGE]
        }
        Resource::VmClone => {
            vec![NAME, ("Phase", Field("/status/phase")), ("TargetName", Field("/status/targetName")), AGE]
        }
        Resource::DataSource => vec![NAME, ("Ready", Condition("Ready")), AGE],
        Resource::Claim => vec![
            NAME,
            ("Status", Computed(phase)),
            ("Volume", Field("/spec/volumeName")),
            ("Capacity", Field("/status/capacity/storage")),
            modes,
            class,
            AGE,
        ],
        Resource::PersistentVolume => {
            let claim = |volume: &Value| {
                let claim = &volume["spec"]["claimRef"];
                format!("{}/{}", claim["namespace"].text(), claim["name"].text())
            };
            let capacity = ("Capacity", Field("/spec/capacity/storage"));
            vec![NAME, capacity, modes, ("Status", Computed(phase)), ("Claim", Computed(claim)), class, AGE]
        }
        Resource::StorageClass => {
            let is_default = Field("/metadata/annotations/storageclass.kubernetes.io~1is-default-class");
            vec![NAME, ("Pool", Field("/parameters/pool")), ("Default", is_default), AGE]
        }
        Resource::Instancetype | Resource::ClusterInstancetype => {
            vec![NAME, ("CPUs", Field("/spec/cpu/guest")), ("Memory", Field("/spec/memory/guest")), AGE]
        }
        Resource::Namespace => vec![NAME, ("Status", Computed(phase)), AGE],
        Resource::Node => {
            vec![NAME, ("Status", Computed(node_status)), AGE, ("Internal-IP", Field("/status/addresses/0/address"))]
        }
        Resource::Service => vec![
            NAME,
            ("Type", Field("/spec/type")),
            ("Cluster-IP", Field("/spec/clusterIP")),
            ("External-IP", Computed(external_address)),
            ("Port(s)", Computed(service_ports)),
            AGE,
        ],
        Resource::EndpointSlice => {
            let count = Computed(|slice| slice["endpoints"].items().len().to_string());
            vec![NAME, ("AddressType", Field("/addressType")), ("Endpoints", count), AGE]
        }
        Resource::Secret => vec![NAME, ("Type", Field("/type")), data, AGE],
        Resource::ConfigMap => vec![NAME, data, AGE],
        Resource::RoleBinding => {
            let role = |binding: &Value| {
                format!("{}/{}", binding["roleRef"]["kind"].text(), binding["roleRef"]["name"].text())
            };
            vec![NAME, ("Role", Computed(role)), AGE]
        }
        Resource::ModernEvent => {
            vec![NAME, ("Type", Field("/type")), ("Reason", Field("/reason")), ("Note", Field("/note")), AGE]
        }
        Resource::Event => {
            let object = |event: &Value| {
                let object = &event["involvedObject"];
                format!("{}/{}", object["kind"].text().to_ascii_lowercase(), object["name"].text())
            };
            vec![
                ("Last Seen", Age("/lastTimestamp")),
                ("Type", Field("/type")),
                ("Reason", Field("/reason")),
                ("Object", Computed(object)),
                ("Message", Field("/message")),
                ("Event", NAME.1),
            ]
        }
        _ => vec![NAME, AGE],
    }
}

pub(crate) fn columns(resource: Resource) -> Value {
    let column = |(name, _): (&str, Cell)| {
        let (format, priority) = (if name == NAME.0 { "name" } else { "" }, u8::from(WIDE.contains(&name)));
        json!({"name": name, "type": "string", "format": format, "description": "", "priority": priority})
    };
    layout(resource).into_iter().map(column).collect()
}

pub(crate) fn cells(resource: Resource, object: &Value, now: Timestamp) -> Value {
    let cell = |(_, cell): (&str, Cell)| match cell {
        Field(pointer) => match object.pointer(pointer) {
            Some(Value::Number(number)) => number.to_string(),
            value => value.map_or("", Value::text).to_owned(),
        },
        Age(pointer) => {
            let then = object.pointer(pointer).and_then(|time| time.text().parse::<jiff::Timestamp>().ok());
            let then = then.and_then(|then| u64::try_from(then.as_second()).ok());
            then.map_or_else(|| "<unknown>".into(), |then| age((now.as_millis() / 1000).saturating_sub(then)))
        }
        Condition(kind) => condition(object, kind).to_owned(),
        Computed(compute) => compute(object),
    };
    layout(resource).into_iter().map(cell).collect()
}

fn condition<'a>(object: &'a Value, kind: &str) -> &'a str {
    let conditions = object["status"]["conditions"].items();
    conditions.iter().find(|condition| condition["type"] == kind).map_or("", |condition| condition["status"].text())
}

fn phase(object: &Value) -> String {
    if object["metadata"]["deletionTimestamp"].is_null() { object["status"]["phase"].text() } else { "Terminating" }
        .into()
}

fn access_modes(object: &Value) -> String {
    let short = |mode| match mode {
        "ReadWriteOnce" => "RWO",
        "ReadWriteMany" => "RWX",
        "ReadOnlyMany" => "ROX",
        "ReadWriteOncePod" => "RWOP",
        other => other,
    };
    object["spec"]["accessModes"].texts().map(short).collect::<Vec<_>>().join(",")
}

fn external_address(service: &Value) -> String {
    let is_internal = service["spec"]["type"] == "ClusterIP" && service["spec"]["externalIPs"].is_blank();
    let address = service["status"]["loadBalancer"]["ingress"][0]["ip"].as_str();
    address.unwrap_or(if is_internal { "<none>" } else { "<pending>" }).into()
}

fn service_ports(service: &Value) -> String {
    let text = |port: &Value| {
        let node_port = port.get("nodePort").map_or_default(|number| format!(":{number}"));
        format!("{}{node_port}/{}", port["port"], port["protocol"].text())
    };
    service["spec"]["ports"].items().iter().map(text).collect::<Vec<_>>().join(",")
}

fn node_status(node: &Value) -> String {
    if node["status"].is_null() {
        return "Unknown".into();
    }
    let ready = if condition(node, "Ready") == "True" { "Ready" } else { "NotReady" };
    if node["spec"]["unschedulable"].is_true() { format!("{ready},SchedulingDisabled") } else { ready.into() }
}

/// An age with the precision that kubectl's users know: `45s`, `3m12s`, `5h`, `12d`.
fn age(seconds: u64) -> String {
    const MINUTE: u64 = 60;
    const HOUR: u64 = 60 * MINUTE;
    const DAY: u64 = 24 * HOUR;
    const YEAR: u64 = 365 * DAY;
    /// Below each limit: the unit, and the smaller unit if it is shown too.
    type Unit = (u64, char);
    const STEPS: [(u64, Unit, Option<Unit>); 8] = [
        (2 * MINUTE, (1, 's'), None),
        (10 * MINUTE, (MINUTE, 'm'), Some((1, 's'))),
        (3 * HOUR, (MINUTE, 'm'), None),
        (8 * HOUR, (HOUR, 'h'), Some((MINUTE, 'm'))),
        (2 * DAY, (HOUR, 'h'), None),
        (8 * DAY, (DAY, 'd'), Some((HOUR, 'h'))),
        (2 * YEAR, (DAY, 'd'), None),
        (8 * YEAR, (YEAR, 'y'), Some((DAY, 'd'))),
    ];
    let (_, (unit, letter), smaller) =
        STEPS.into_iter().find(|step| seconds < step.0).unwrap_or((0, (YEAR, 'y'), None));
    match smaller.map(|(smaller, letter)| (seconds % unit / smaller, letter)) {
        Some((rest @ 1.., rest_letter)) => format!("{}{letter}{rest}{rest_letter}", seconds / unit),
        _ => format!("{}{letter}", seconds / unit),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn older_ages_are_less_precise() {
        let ages =
            [45, 119, 120, 192, 900, 3 * 3600 + 60, 9 * 3600, 50 * 3600, 12 * 86_400, 800 * 86_400].map(super::age);
        assert_eq!(ages, ["45s", "119s", "2m", "3m12s", "15m", "3h1m", "9h", "2d2h", "12d", "2y70d"]);
    }
}
