//! Replicated state as clients see it, with three controllers and no hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::slice::from_ref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use berth_integration::request::{self, retry_on_members};
use berth_integration::{Api, RawLists, World, error_code, print_duration, wait_until};
use berth_proto::v1;
use berth_proto::v1::watch_vms_event::Event;

/// Maximum time of a write that is sent when the leader is killed. Operators rely on it, with default settings even on
/// two busy cores. The test prints the measured time; about 1.5 s is usual.
const MAX_FAILOVER_TIME: Duration = Duration::from_secs(3);

fn vm_names(page: &v1::ListVmsResponse) -> BTreeSet<String> {
    page.vms().map(|vm| vm.unwrap().meta.unwrap().name).collect()
}

async fn list_vm_names(api: &Api, consistency: v1::Consistency) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    let mut page_token = String::new();
    loop {
        let request =
            v1::ListVmsRequest { consistency: consistency.into(), page_token, ..v1::ListVmsRequest::default() };
        let page = api.send_ok(request).await;
        all.extend(vm_names(&page));
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return all;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_member_serves_reads_and_writes() {
    let world = World::up(0).await;
    world.create_image_without_file().await;
    let mut made = BTreeSet::new();
    for api in world.apis() {
        let name = format!("through-{}", api.member);
        let answer = api.send_ok(request::create_vm(&name)).await;
        assert_eq!(answer.vm.unwrap().meta.unwrap().name, name);
        made.insert(name);
        // Every member immediately returns what one member acknowledged.
        for other in world.apis() {
            assert_eq!(list_vm_names(&other, v1::Consistency::Linearizable).await, made, "through {}", other.member);
            let status = other.send_ok(v1::GetStatusRequest::default()).await;
            assert_eq!(
                (status.answered_by.as_str(), status.members.len(), status.vms),
                (other.member.as_str(), 3, u32::try_from(made.len()).unwrap())
            );
            let types = other.send_ok(v1::ListInstanceTypesRequest::default()).await.instance_types;
            let types: Vec<_> = types.iter().map(|kind| kind.meta.as_ref().unwrap().name.as_str()).collect();
            assert_eq!(types, ["standard-2", "standard-4", "standard-8"]);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn labels_can_be_changed_and_selected_on_any_member() {
    let world = World::up(0).await;
    world.create_image_without_file().await;
    let (api, cli) = (world.api("c1"), world.cli());
    api.send_ok(request::create_vm("web-1")).await;
    api.send_ok(request::create_vm("web-2")).await;
    let selected = async |api: &Api, terms: &str| {
        let request = v1::ListVmsRequest { label_selector: terms.to_owned(), ..v1::ListVmsRequest::default() };
        vm_names(&api.send_ok(request).await)
    };
    for (at, api) in world.apis().iter().enumerate() {
        let set = BTreeMap::from([("turn".to_owned(), at.to_string())]);
        let answer = api.send_ok(request::update_labels("web-1", set, Vec::new())).await;
        let meta = answer.vm.unwrap().meta.unwrap();
        assert_eq!((&meta.labels["turn"], meta.revision, meta.generation), (&at.to_string(), answer.revision, 1));
        for other in world.apis() {
            assert_eq!(selected(&other, &format!("turn={at}")).await, BTreeSet::from(["web-1".to_owned()]));
        }
    }
    assert_eq!(cli.run_ok(&["vm", "label", "web-1", "app=web", "turn-"]).await, "web-1 has app=web\n");
    let before = api.last_requested_revision().await;
    assert_eq!(cli.run_ok(&["vm", "label", "web-1", "app=web"]).await, "web-1 has app=web\n");
    assert_eq!(api.last_requested_revision().await, before, "setting an existing label changes nothing");
    cli.run(&["vm", "label", "web-1", "app=db", "--expected-revision", "1"]).await.assert_failed(1, "BE-2003");
    cli.run(&["vm", "label", "web-1", "app=a b"]).await.assert_failed(1, "BE-1013");
    assert_eq!(cli.run_ok(&["vm", "label", "web-1", "app-"]).await, "web-1 has no labels\n");
    world.wait_until_stable(&api).await;
    world.assert_identical_lists().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_request_returns_first_answer() {
    let world = World::up(0).await;
    world.create_image_without_file().await;
    let first_member = world.api(&world.follower().await);
    let request = request::create_vm("once");
    let first = first_member.send_ok(request.clone()).await;
    let uid = first.vm.as_ref().unwrap().meta.as_ref().unwrap().uid.clone();
    let revision = world.wait_until_stable(&first_member).await;

    let same = |answer: v1::VmAnswer, through: &str| {
        assert_eq!(answer.revision, first.revision, "through {through}");
        assert_eq!(answer.request_id, first.request_id, "through {through}");
        assert_eq!(answer.vm.unwrap().meta.unwrap().uid, uid, "through {through}");
    };
    for api in world.apis() {
        same(api.send_ok(request.clone()).await, &api.member);
    }
    assert_eq!(first_member.revision().await, revision, "a repeated request changed something");

    // Using the same ID for another request is rejected, by every member.
    let mut larger = request.clone();
    larger.spec.as_mut().unwrap().cpus = Some(2);
    let mut other_method = request::delete_vm("once");
    other_method.write.clone_from(&request.write);
    for api in world.apis() {
        assert_eq!(error_code(&api.send(larger.clone()).await.unwrap_err()), "BE-2005", "through {}", api.member);
        assert_eq!(error_code(&api.send(other_method.clone()).await.unwrap_err()), "BE-2005", "through {}", api.member);
    }
    assert_eq!(first_member.revision().await, revision, "a rejected request changed something");

    // The request is also remembered by the next leader and after a restart of all members.
    let leader = world.leader().await;
    world.kill9(&leader);
    let successor = world.api(&world.leader().await);
    same(successor.send_ok(request.clone()).await, "the next leader");
    assert_eq!(error_code(&successor.send(larger.clone()).await.unwrap_err()), "BE-2005");
    for member in world.controllers().iter().filter(|member| **member != leader) {
        world.kill9(member);
    }
    for member in world.controllers() {
        world.start(&member);
    }
    let again = world.api(&world.leader().await);
    same(again.send_ok(request.clone()).await, "a leader after a restart of all members");
    assert_eq!(error_code(&again.send(larger).await.unwrap_err()), "BE-2005");
    assert_eq!(again.revision().await, revision);
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_leader_is_replaced_within_three_seconds() {
    let world = Arc::new(World::up(0).await);
    world.create_image_without_file().await;

    // A client writes continuously through any available member.
    let over = Arc::new(AtomicBool::new(false));
    let writer = tokio::spawn({
        let (over, apis) = (Arc::clone(&over), world.apis());
        async move {
            let mut acknowledged = Vec::new();
            while !over.load(Ordering::Relaxed) {
                let name = format!("steady-{}", acknowledged.len());
                let request = request::create_vm(&name);
                let answer = retry_on_members(&apis, Duration::from_secs(30), request).await.unwrap();
                assert_eq!(answer.vm.unwrap().meta.unwrap().name, name);
                acknowledged.push(name);
            }
            acknowledged
        }
    });

    let mut made = BTreeSet::new();
    let mut slowest = Duration::ZERO;
    for round in 1..=5 {
        let leader = world.leader().await;
        let other = world.api(&world.follower().await);
        let revision = other.revision().await;
        let request = request::create_vm(&format!("after-kill-{round}"));
        let killed = Instant::now();
        world.kill9(&leader);
        let answer = retry_on_members(from_ref(&other), Duration::from_secs(30), request.clone()).await.unwrap();
        let took = killed.elapsed();
        print_duration(
            &format!("write through {} acknowledged after kill {round} of leader {leader}", other.member),
            took,
        );
        slowest = slowest.max(took);
        assert!(answer.revision > revision);
        made.insert(request.name);

        world.start(&leader);
        let restarted = world.api(&leader);
        let what = format!("{leader} has caught up");
        wait_until(&what, Duration::from_secs(20), async || match restarted.local_revision().await {
            Ok(reached) if reached >= answer.revision => Ok(()),
            Ok(reached) => Err(format!("it has revision {reached}, not {}", answer.revision)),
            Err(status) => Err(status.to_string()),
        })
        .await;
    }
    over.store(true, Ordering::Relaxed);
    let steady = writer.await.unwrap();
    println!("figure: {} other VMs acknowledged during the test", steady.len());
    assert!(steady.len() > 5, "the continuous writer created too few VMs: {steady:?}");
    made.extend(steady);
    for api in world.apis() {
        assert_eq!(list_vm_names(&api, v1::Consistency::Linearizable).await, made, "through {}", api.member);
    }
    world.wait_until_stable(&world.api("c1")).await;
    world.assert_identical_lists().await;
    assert!(slowest < MAX_FAILOVER_TIME, "a write took {slowest:?} after the leader was killed");
}

#[tokio::test(flavor = "multi_thread")]
async fn members_return_identical_bytes_at_each_revision() {
    let world = World::up(0).await;
    world.create_image_without_file().await;
    let apis = world.apis();
    let writer = tokio::spawn({
        let api = world.api(&world.follower().await);
        async move {
            for n in 0..30 {
                let mut request = request::create_vm(&format!("vm-{n}"));
                request.labels = (0..8).map(|key| (format!("key-{key}"), format!("value-{n}"))).collect();
                request.annotations = (0..8).map(|key| (format!("note-{key}"), format!("\u{fc} {n}"))).collect();
                api.send_ok(request).await;
                if n % 3 == 0 {
                    api.send_ok(request::stop_vm(&format!("vm-{n}"))).await;
                }
                if n % 5 == 0 {
                    api.send_ok(request::delete_vm(&format!("vm-{n}"))).await;
                }
            }
        }
    });
    // Meanwhile, collect the lists of all members by revision. Lists with the same revision must be identical.
    let mut observed: std::collections::BTreeMap<u64, (RawLists, BTreeSet<String>)> = std::collections::BTreeMap::new();
    while !writer.is_finished() {
        for api in &apis {
            let Some(lists) = RawLists::read(api).await.unwrap() else { continue };
            let (first, members) = observed.entry(lists.revision).or_insert_with(|| (lists.clone(), BTreeSet::new()));
            assert_eq!(&lists, first, "{} at revision {}", api.member, lists.revision);
            members.insert(api.member.clone());
        }
    }
    writer.await.unwrap();
    let shared = observed.values().filter(|(_, members)| members.len() > 1).count();
    println!("figure: {shared} of {} revisions seen on more than one member during the changes", observed.len());

    let revision = world.wait_until_stable(&apis[0]).await;
    assert_eq!(world.assert_identical_lists().await, revision);
    let before = RawLists::read(&apis[0]).await.unwrap().unwrap();

    for member in world.controllers() {
        world.kill9(&member);
    }
    let started = Instant::now();
    for member in world.controllers() {
        world.start(&member);
    }
    let leader = world.leader().await;
    print_duration("three killed controllers have elected a leader", started.elapsed());
    assert_eq!(world.api(&leader).revision().await, revision);
    assert_eq!(world.assert_identical_lists().await, revision);
    assert_eq!(RawLists::read(&world.api("c1")).await.unwrap().unwrap(), before, "the state changed");
}

/// Reads events of a watch up to this revision.
async fn read_events(events: &mut tonic::Streaming<v1::WatchVmsEvent>, up_to: u64) -> Vec<(u64, String)> {
    let mut output = Vec::new();
    loop {
        let event = tokio::time::timeout(Duration::from_secs(20), events.message()).await;
        let event = event.expect("the watch sends an event").unwrap().expect("the watch continues");
        let name = |vm: v1::Vm| vm.meta.unwrap().name;
        let text = match event.event.unwrap() {
            Event::Added(vm) => format!("added {}", name(vm)),
            Event::Modified(vm) => format!("modified {}", name(vm)),
            Event::Deleted(vm) => format!("deleted {}", name(vm)),
            Event::Bookmark(mark) => {
                assert!(!mark.initial_list_done, "a watch from a revision has no initial list");
                continue;
            }
        };
        output.push((event.revision, text));
        if event.revision >= up_to {
            return output;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_resumes_on_another_member_without_gap() {
    let world = World::up(0).await;
    world.create_image_without_file().await;
    let begin = world.wait_until_stable(&world.api("c1")).await;
    let leader = world.leader().await;
    let other = world.api(&world.follower().await);

    let mut first = world.api(&leader).watch_vms(Some(begin)).await.unwrap();
    other.send_ok(request::create_vm("a")).await;
    other.send_ok(request::create_vm("b")).await;
    let before = read_events(&mut first, world.wait_until_stable(&other).await).await;
    let observed = before.last().unwrap().0;

    // Kill the member that served the watch, then make changes.
    world.kill9(&leader);
    let ended = tokio::time::timeout(Duration::from_secs(10), first.message()).await.expect("the watch ends");
    assert!(!matches!(ended, Ok(Some(_))), "a killed member sent an event: {ended:?}");
    let timeout = Duration::from_secs(20);
    retry_on_members(from_ref(&other), timeout, request::create_vm("c")).await.unwrap();
    retry_on_members(from_ref(&other), timeout, request::delete_vm("a")).await.unwrap();
    let last = world.wait_until_stable(&other).await;

    let mut resumed = other.watch_vms(Some(observed)).await.unwrap();
    let after = read_events(&mut resumed, last).await;
    assert!(after.iter().all(|(revision, _)| *revision > observed), "events were repeated: {after:?}");
    for expected in ["added c", "deleted a"] {
        assert!(after.iter().any(|(_, text)| text == expected), "{expected} is not among {after:?}");
    }
    // Every member returns all events in the same order, even after a restart.
    world.start(&leader);
    for api in world.apis() {
        let what = format!("{} has caught up", api.member);
        wait_until(&what, timeout, async || match api.local_revision().await {
            Ok(reached) if reached >= last => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
        let mut whole = api.watch_vms(Some(begin)).await.unwrap();
        assert_eq!(
            read_events(&mut whole, last).await,
            [before.clone(), after.clone()].concat(),
            "from {}",
            api.member
        );
    }
    // A watch without a revision starts with a list, which ends with a bookmark.
    let mut listed = other.watch_vms(None).await.unwrap();
    let mut names = BTreeSet::new();
    loop {
        match listed.message().await.unwrap().unwrap().event.unwrap() {
            Event::Added(vm) => names.insert(vm.meta.unwrap().name),
            Event::Bookmark(mark) if mark.initial_list_done => break,
            unexpected => panic!("unexpected event in the initial list: {unexpected:?}"),
        };
    }
    assert_eq!(names, ["b", "c"].map(str::to_owned).into());
}

/// More mebibytes than the log may grow before a member takes a snapshot. After that, a restart begins with the
/// snapshot.
const MIB_TO_TRIGGER_SNAPSHOT: usize = 80;

#[tokio::test(flavor = "multi_thread")]
async fn watch_from_removed_revision_is_rejected() {
    let world = World::up(0).await;
    world.create_image_without_file().await;
    let leader = world.leader().await;
    let api = world.api(&leader);
    api.send_ok(request::create_vm("x")).await;
    let begin = world.wait_until_stable(&api).await;

    // Each VM adds a mebibyte to the log. Deleting it leaves only its events.
    let writing = Instant::now();
    let each = MIB_TO_TRIGGER_SNAPSHOT / 8;
    let writers: Vec<_> = (0..8)
        .map(|writer| {
            let api = api.clone();
            tokio::spawn(async move {
                for number in 0..each {
                    let mut large = request::create_vm(&format!("large-{writer}-{number}"));
                    large.spec.as_mut().unwrap().user_data = Some(vec![b'#'; 1 << 20]);
                    api.send_ok(large).await;
                    api.send_ok(request::delete_vm(&format!("large-{writer}-{number}"))).await;
                }
            })
        })
        .collect();
    for writer in writers {
        writer.await.unwrap();
    }
    print_duration(&format!("{} VMs with a mebibyte of user data each, by 8 clients", each * 8), writing.elapsed());
    assert!(api.watch_vms(Some(begin - 1)).await.is_ok(), "the leader still has the events");

    let member = world.follower().await;
    let restarted = world.api(&member);
    // The snapshot is written in the background; until it is complete, a restarted member reads the whole log.
    let what = "a restarted member no longer has events from before its snapshot";
    let (refused, _) = wait_until(what, Duration::from_secs(30), async || {
        world.kill9(&member);
        world.start(&member);
        wait_until("the restarted member has caught up", Duration::from_secs(20), async || {
            match restarted.local_revision().await {
                Ok(reached) if reached >= begin => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        restarted.watch_vms(Some(begin - 1)).await.err().ok_or_else(|| "it still has all events".to_owned())
    })
    .await;
    assert_eq!((error_code(&refused).as_str(), refused.code()), ("BE-5005", tonic::Code::OutOfRange), "{refused:?}");
    assert!(refused.message().contains("the oldest available revision is"), "{refused:?}");
    // A watch from the revision of a list works, and sends the next change.
    let mut events = restarted.watch_vms(Some(restarted.revision().await)).await.unwrap();
    let deleted = restarted.send_ok(request::delete_vm("x")).await;
    assert_eq!(read_events(&mut events, deleted.revision).await, [(deleted.revision, "deleted x".to_owned())]);
    world.assert_identical_lists().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn health_and_reflection_work_on_every_member() {
    use tonic_health::pb::health_check_response::ServingStatus;
    use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
    use tonic_reflection::pb::v1::ServerReflectionRequest;
    use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
    use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
    use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

    let world = World::up(0).await;
    for api in world.apis() {
        for service in ["", "berth.v1.VmService"] {
            let request = HealthCheckRequest { service: service.to_owned() };
            let answer = HealthClient::new(api.channel()).check(request).await.unwrap().into_inner();
            assert_eq!(answer.status(), ServingStatus::Serving, "{service:?} on {}", api.member);
        }
        let ask = async |request: MessageRequest| {
            let request = ServerReflectionRequest { message_request: Some(request), ..Default::default() };
            let arguments = tokio_stream::once(request);
            let answers = ServerReflectionClient::new(api.channel()).server_reflection_info(arguments).await.unwrap();
            answers.into_inner().message().await.unwrap().unwrap().message_response.unwrap()
        };
        let MessageResponse::ListServicesResponse(list) = ask(MessageRequest::ListServices(String::new())).await else {
            panic!("no list of services");
        };
        let services: BTreeSet<_> = list.service.into_iter().map(|service| service.name).collect();
        for service in ["Vm", "Host", "Image", "InstanceType", "Cluster", "Access", "Network", "Volume", "Agent"] {
            assert!(services.contains(&format!("berth.v1.{service}Service")), "{services:?}");
        }
        let symbol = MessageRequest::FileContainingSymbol("berth.v1.VmService".to_owned());
        let MessageResponse::FileDescriptorResponse(files) = ask(symbol).await else { panic!("no descriptors") };
        let files = files.file_descriptor_proto.iter();
        let files: Vec<prost_types::FileDescriptorProto> =
            files.map(|file| prost::Message::decode(file.as_slice()).unwrap()).collect();
        assert!(files.iter().any(|file| file.service.iter().any(|service| service.name() == "VmService")));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unconfirmed_change_is_executed_once_on_retry() {
    let world = World::up(0).await;
    world.create_image_without_file().await;
    let leader = world.leader().await;
    let others: Vec<String> = world.controllers().into_iter().filter(|member| *member != leader).collect();
    for member in &others {
        world.lab().pause(member).unwrap();
    }
    // The leader has written the request to its log before it notices that it has lost its majority.
    let endpoint = world.lab().member(&leader).unwrap().api_address().to_string();
    let create = ["vm", "create", "doubtful", "--image", "tiny", "--cpus", "1", "--memory", "64MiB", "--no-wait"];
    let cli = world.cli();
    let output = cli.run(&[&create[..], &["--endpoint", &endpoint, "--timeout", "12s"]].concat()).await;
    assert_eq!(output.exit, Some(5), "{output:#?}");
    assert!(output.err.contains("error[BE-5002]"), "{output:#?}");
    let (_, rest) = output.err.split_once("--request-id ").unwrap();
    let id = rest.split(';').next().unwrap();

    for member in &others {
        world.lab().resume(member).unwrap();
    }
    let again = [&create[..], &["--request-id", id]].concat();
    let first = cli.run_json(&again).await;
    let second = cli.run_json(&again).await;
    assert_eq!(first["metadata"]["uid"], second["metadata"]["uid"], "the VM was created once");
    let all = list_vm_names(&world.api(&world.leader().await), v1::Consistency::Linearizable).await;
    assert_eq!(all, BTreeSet::from(["doubtful".to_owned()]));
}
