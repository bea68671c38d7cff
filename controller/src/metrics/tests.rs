//! Names of a controller's metrics.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use berth_control::Publisher;
use berth_pki::{Authority, Identity, Role, SealingKey, Validity};
use berth_raft::Member;

use super::*;
use crate::connector::TlsConnector;
use crate::consensus::RaftConsensus;
use crate::divergence::Halt;
use crate::environment::SystemEnvironment;
use crate::sealing::SealingKeyFile;
use crate::state_machine::ClusterStateMachine;

/// Dashboards, alerts and people depend on these names, so a changed name is incompatible and belongs in the changelog.
#[tokio::test(flavor = "multi_thread")]
async fn metric_names_match_list() {
    let dir = tempfile::tempdir().unwrap();
    let now = SystemTime::now();
    let authority = Authority::generate("lab", Validity::for_days(now, 2)).unwrap();
    let identity = Identity::new("lab", Role::Controller, "c1").unwrap();
    let issued = authority.issue(&identity, &[], Validity::for_days(now, 1)).unwrap();
    let credentials = Credentials::from_issued(&issued).unwrap();
    let (publisher, views) = Publisher::new();
    let halt = Halt::new();
    let member = Member { id: 1, name: "c1".into(), raft_addr: "127.0.0.1:1".into(), ..Member::default() };
    let links = Arc::new(TlsConnector(credentials.clone()));
    let options = berth_raft::Options::new(1, dir.path(), vec![member], links);
    let metrics = Metrics::new("berth-controller");
    let commands = metrics.register(register_applied_commands);
    let machine_halt = halt.clone();
    let machine = move || {
        ClusterStateMachine::new(publisher.clone(), machine_halt.clone()).with_command_counter(commands.clone())
    };
    let (log, _service) = berth_raft::open_supervised(options, machine).await.unwrap();
    let path = dir.path().join("sealing.key");
    SealingKey::generate().unwrap().save(&path).unwrap();
    let sealing = SealingKeyFile::load(path, views.cluster.clone()).unwrap();
    let control = Control::new(
        Arc::new(RaftConsensus::new(log.clone(), halt, views.cluster.clone())),
        Arc::new(SystemEnvironment),
        Arc::new(sealing),
        views,
    );
    register(&metrics, &log, &control, &credentials);
    metrics.register(ApiMetrics::new).record_request("VmService/GetVm", tonic::Code::Ok, Duration::from_millis(1));
    let (mut names, listed) =
        (metrics.describe_metrics(), include_str!("../../../packaging/monitoring/metrics/controller.txt"));
    log.shutdown().await;
    // This member is alone, so the label of its peers does not appear; a test of berth-raft covers it.
    for metric in ["raft_peer_lag_entries gauge", "raft_peer_silent_milliseconds gauge"] {
        names = names.replace(metric, &format!("{metric} peer"));
    }
    assert!(names == listed, "packaging/monitoring/metrics/controller.txt should be:\n{names}");
}
